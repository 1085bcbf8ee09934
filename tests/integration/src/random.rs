//! A seeded random number generator. A failing test prints the seed that reproduces it.

use std::mem::DropGuard;

pub use replink_sim::Random;

/// The environment variable that overrides a test's seeds: one seed to reproduce a failure, or a range
/// `from..to`.
pub const SEED_VARIABLE: &str = "REPLINK_TEST_SEED";

/// Runs `test` with the seeds `0..count`, or with those in [`SEED_VARIABLE`]. Prints the seed if `test`
/// panics.
#[expect(clippy::print_stderr, reason = "the seed is needed to reproduce a failure")]
pub fn for_each_seed(count: u64, mut test: impl FnMut(&mut Random)) {
    let range = match std::env::var(SEED_VARIABLE) {
        Ok(given) => parse(&given),
        Err(_) => 0..count,
    };
    for seed in range {
        let on_panic =
            DropGuard::new(seed, |seed| eprintln!("the seed was {seed}; repeat with {SEED_VARIABLE}={seed}"));
        test(&mut Random::new(seed));
        DropGuard::dismiss(on_panic);
    }
}

fn parse(text: &str) -> std::ops::Range<u64> {
    let number = |text: &str| text.parse::<u64>().unwrap();
    text.split_once("..")
        .map_or_else(|| number(text)..number(text) + 1, |(from, to)| number(from)..number(to))
}
