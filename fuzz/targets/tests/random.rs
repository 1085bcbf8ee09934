//! Runs each target briefly on random mutations of its corpus and seeds. This needs no libFuzzer, but has no
//! coverage feedback.
//!
//! `REPLINK_FUZZ_SECONDS` sets the time per target (default 2), `REPLINK_FUZZ_SEED` seeds the generator
//! (default 1), and `REPLINK_FUZZ_TARGET` selects a single target. A failure prints the settings that
//! reproduce it.

use std::env;
use std::mem::DropGuard;
use std::time::{Duration, Instant};

use replink_tests::random::Random;

#[path = "replay/support.rs"]
mod support;

use support::inputs;

/// Counts allocations for the targets that check memory use. This binary has only one test, so no other test
/// disturbs the count.
#[global_allocator]
static MEMORY: peak_alloc::PeakAlloc = peak_alloc::PeakAlloc;

/// The most inputs per target.
const INPUTS_MAX: u64 = 1_000_000;

/// The longest input in bytes.
const LEN_MAX: usize = 2048;

type Target = (&'static str, fn(&[u8]));

const TARGETS: [Target; 15] = [
    ("frame_parse", |input| _ = replink_fuzz::frame_parse::run(input)),
    ("acceptor", |input| _ = replink_fuzz::acceptor::run(input)),
    ("dialer", |input| _ = replink_fuzz::dialer::run(input)),
    ("remac", |input| _ = replink_fuzz::remac::run(input)),
    ("exchange", |input| _ = replink_fuzz::exchange::run(input)),
    ("inbound", |input| _ = replink_fuzz::inbound::run_measured(input, || MEMORY.current_usage())),
    ("sealed", |input| _ = replink_fuzz::sealed::run_measured(input, || MEMORY.current_usage())),
    ("ticket", |input| _ = replink_fuzz::ticket::run(input)),
    ("config", |input| _ = replink_fuzz::config::run(input)),
    ("pair_file", |input| _ = replink_fuzz::pair_file::run(input)),
    ("session", |input| _ = replink_fuzz::session::run(input)),
    ("introduction", |input| _ = replink_fuzz::introduction::run(input)),
    ("live", |input| _ = replink_fuzz::live::run(input)),
    ("typed_arrays", |input| _ = replink_fuzz::typed_arrays::run(input)),
    ("empty_log", |input| _ = replink_fuzz::empty_log::run(input)),
];

#[test]
fn every_target_passes_on_random_mutations() {
    let number = |name: &str, default| match env::var(name) {
        Ok(text) => text.parse().expect("a number"),
        Err(_) => default,
    };
    let (seed, seconds) = (number("REPLINK_FUZZ_SEED", 1), number("REPLINK_FUZZ_SECONDS", 2));
    let only = env::var("REPLINK_FUZZ_TARGET").ok();
    for (target, run) in TARGETS {
        if only.as_ref().is_some_and(|only| only != target) {
            continue;
        }
        let pool = inputs(target).concat();
        let deadline = Instant::now() + Duration::from_secs(seconds);
        let mut random = Random::new(seed);
        let mut count = 0;
        while count < INPUTS_MAX && Instant::now() < deadline {
            let input = mutate(&pool, &mut random);
            let on_panic = DropGuard::new(&input, |input| {
                let hex: String = input.iter().map(|byte| format!("{byte:02x}")).collect();
                println!("REPLINK_FUZZ_TARGET={target} REPLINK_FUZZ_SEED={seed}; the input: {hex}");
            });
            run(&input);
            DropGuard::dismiss(on_panic);
            count += 1;
        }
        println!("{target}: {count} inputs");
    }
}

/// Returns an input from `pool` with a few mutations, or occasionally purely random bytes.
fn mutate(pool: &[Vec<u8>], random: &mut Random) -> Vec<u8> {
    if random.below(16) == 0 {
        let len = random.below(400);
        return random.bytes(len);
    }
    let mut input = pool[random.below(pool.len())].clone();
    for _ in 0..1 + random.below(6) {
        let from = random.below(input.len() + 1);
        let to = (from + 1 + random.below(16)).min(input.len());
        match random.below(7) {
            0 if from < to => input[from] = random.number() as u8,
            1 if from < to => input[from] ^= 1 << random.below(8),
            2 if from < to => input[from] = [0, 1, 6, 42, 127, 128, 254, 255][random.below(8)],
            3 => drop(input.drain(from..to)),
            4 => {
                let again = input[from..to].to_vec();
                input.splice(from..from, again);
            }
            5 => {
                let len = 1 + random.below(6);
                input.splice(from..from, random.bytes(len));
            }
            _ => {
                let other = &pool[random.below(pool.len())];
                input.truncate(from);
                input.extend_from_slice(&other[random.below(other.len() + 1).min(other.len())..]);
            }
        }
    }
    input.truncate(LEN_MAX);
    input
}
