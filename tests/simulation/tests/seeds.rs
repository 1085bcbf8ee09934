//! Whole clusters on a virtual network and clock, seed after seed. `docs/testing.md` says what is
//! checked and how a failure is repeated.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use replink_simulation::{Choice, Coverage, Defect, Failure, Rule, run};

/// Set to a seed to repeat its run and see all of its log.
const SEED: &str = "REPLINK_SEED";

/// Set to the number of seeds to run, or to `from..to`.
const SEEDS: &str = "REPLINK_SEEDS";

/// Set to print the trace hash of each seed. A refactoring must leave the sorted output unchanged.
const HASHES: &str = "REPLINK_HASHES";

/// Seeds of a plain test run.
const COUNT: u64 = 2_000;

/// Within so many seeds whatever is broken on purpose has to be found.
const DEFECT_SEEDS: u64 = 1_000;

/// Failures after which the rest is left.
const FAILURES_MAX: usize = 5;

/// What the plain run must have met: a fault that does not happen proves nothing.
const TO_MEET: &[&str] = &[
    "a name is found",
    "a body is kept",
    "a copy of a process",
    "a name also leads nowhere",
    "a name is not found",
    "a process hands over",
    "a replica comes back elsewhere",
    "a replica gets its first key",
    "a replica takes nobody without the key",
    "a window that is shut",
    "accept fails",
    "accept: aborted",
    "accept: out of files",
    "accepted and not taken",
    "all hear of a second process",
    "attack: a Hello and garbage",
    "attack: a Hello with another key",
    "attack: a Hello without a key during a graceful close",
    "attack: a flood",
    "attack: a frame without a handshake",
    "attack: a retired key",
    "attack: another pair's key",
    "attack: answers with a stolen key",
    "attack: echoes",
    "attack: garbage",
    "attack: half a Hello",
    "attack: poses as a replica",
    "attack: says that it has said all, and stays",
    "attack: silence",
    "attack: what a dialer said",
    "attack: what an acceptor said",
    "backlog is full",
    "backpressure",
    "batch taken in part",
    "block given back",
    "block provided",
    "completion comes late",
    "completion out of order",
    "connect: no port is free",
    "connect: out of files",
    "connect is never answered",
    "connection refused",
    "connects fail",
    "delays",
    "down: closed",
    "down: ended",
    "down: handed over",
    "down: left",
    "down: not served",
    "down: rejected",
    "down: reset",
    "down: silent",
    "down: superseded",
    "down: timed out",
    "down: violation",
    "drained",
    "dropped with operations under way",
    "embedder is busy",
    "embedder is slow",
    "events left untaken",
    "frame beyond the read-ahead",
    "frames never went out",
    "hand-over: a link is refused",
    "hand-over: links go on",
    "hand-over: not all links in time",
    "hand-over: sockets are mixed up",
    "hand-over: the next process dies",
    "keepalive: no answer",
    "limits change",
    "link is asked to move",
    "link moved",
    "link of version 1",
    "link without authentication",
    "machine vanishes",
    "new key offered",
    "old key dropped",
    "one direction is gone",
    "one pair is apart",
    "one replica is apart",
    "operation carried out late",
    "operations are late",
    "path: a bit is flipped",
    "path: a few bytes at a time",
    "path: a forged refusal",
    "path: bytes are dropped",
    "path: bytes are repeated",
    "path: bytes of another link",
    "process dies",
    "received less than there was room for",
    "received when asked",
    "registration fails",
    "registrations fail",
    "rejected",
    "released with bytes that had come",
    "released with operations under way",
    "reload: no room for a frame",
    "reload: what takes a restart",
    "reload: without this replica",
    "renewed",
    "renewed despite an intruder",
    "reset",
    "roster changes",
    "rotation begins",
    "sealed link moved",
    "sent on a link at its end",
    "short read",
    "short write",
    "shut down",
    "the intruder is refused",
    "the name server fails",
    "the name server hangs",
    "told again of a peer that stays away",
    "told of an unreachable peer",
    "two processes of one replica",
    "warned of a copy",
    "warned of a peer that does not come",
    "warned of accept",
    "warned of frames that did not go out",
    "warned of two processes",
    "woken for nothing",
    "write is interrupted",
    "write would block",
];

#[test]
fn every_seed_keeps_all_rules() {
    let (from, to) = seeds();
    let met = run_all(from, to);
    if (from, to) == (0, COUNT) {
        let missed: Vec<_> = TO_MEET.iter().filter(|what| !met.contains_key(*what)).collect();
        assert!(missed.is_empty(), "no run met {missed:?}; met: {met:#?}");
    }
}

#[test]
fn the_same_seed_gives_the_same_run() {
    for seed in [3, 1_000, u64::MAX] {
        let first = run(seed, Choice::default()).unwrap_or_else(|failure| panic!("{}", describe(&failure)));
        let second = run(seed, Choice::default()).unwrap_or_else(|failure| panic!("{}", describe(&failure)));
        assert_eq!(first, second, "seed {seed}");
        assert!(first.nanos > 0 && first.hash != 0);
    }
}

/// What is broken on purpose, around the code under test, is found out, and found out as what it is.
#[test]
fn every_defect_is_found_by_its_rule() {
    let defects = Mutex::new(Defect::ALL.into_iter());
    let found = Mutex::new(Vec::new());
    let one = || {
        loop {
            let Some(defect) = defects.lock().unwrap().next() else { break };
            let failure = (0..DEFECT_SEEDS)
                .find_map(|seed| run(seed, Choice { defect: Some(defect), ..Choice::default() }).err());
            found.lock().unwrap().push((defect, failure));
        }
    };
    on_all_processors(one);
    let found = found.into_inner().unwrap();
    let wrong = found.iter().filter(|(defect, failure)| {
        failure.as_ref().is_none_or(|failure| failure.rule != Some(defect.breaks()))
    });
    let wrong: Vec<_> = wrong
        .map(|(defect, failure)| (defect, failure.as_ref().map(|failure| (failure.seed, &failure.broken))))
        .collect();
    assert!(wrong.is_empty(), "not found by the rule that they break: {wrong:#?}");
    let broken: BTreeSet<Rule> = found.iter().map(|(defect, _)| defect.breaks()).collect();
    assert!(broken.into_iter().eq(Rule::ALL), "a rule that nothing breaks says nothing");
}

/// Does nothing unless it is asked to.
#[test]
#[expect(clippy::print_stderr, reason = "this is for whoever repeats a failure")]
fn replay() {
    let Ok(seed) = std::env::var(SEED) else { return };
    match run(seed.parse().unwrap(), Choice { aloud: true, defect: None }) {
        Ok(report) => eprintln!("{report:#?}"),
        Err(failure) => panic!("{}", failure.broken),
    }
}

#[expect(clippy::print_stderr, reason = "hashes are printed on request")]
fn run_all(from: u64, to: u64) -> Coverage {
    let (next, met, failures) =
        (AtomicU64::new(from), Mutex::new(Coverage::new()), Mutex::new(Vec::<Box<Failure>>::new()));
    let one = || {
        while failures.lock().unwrap().len() < FAILURES_MAX {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= to {
                break;
            }
            match run(seed, Choice::default()) {
                Ok(report) => {
                    if std::env::var_os(HASHES).is_some() {
                        eprintln!("seed {seed} hash {:016x}", report.hash);
                    }
                    let mut met = met.lock().unwrap();
                    report.coverage.iter().for_each(|(what, count)| *met.entry(what).or_default() += count);
                }
                Err(failure) => failures.lock().unwrap().push(failure),
            }
        }
    };
    on_all_processors(one);
    let failures = failures.into_inner().unwrap();
    if let Some(first) = failures.first() {
        let all: Vec<_> = failures.iter().map(|failure| (failure.seed, &failure.broken)).collect();
        panic!("{}\nall that failed: {all:#?}", describe(first));
    }
    met.into_inner().unwrap()
}

fn on_all_processors(work: impl Fn() + Sync) {
    let threads = thread::available_parallelism().map_or(1, usize::from);
    thread::scope(|scope| (0..threads).for_each(|_| drop(scope.spawn(&work))));
}

fn seeds() -> (u64, u64) {
    let Ok(given) = std::env::var(SEEDS) else { return (0, COUNT) };
    match given.split_once("..") {
        Some((from, to)) => (from.parse().unwrap(), to.parse().unwrap()),
        None => (0, given.parse().unwrap()),
    }
}

fn describe(failure: &Failure) -> String {
    let Failure { seed, broken, tail, .. } = failure;
    let log = tail.join("\n");
    format!(
        "{log}\n\nseed {seed}: {broken}\nrepeat with: {SEED}={seed} cargo test -p replink-simulation -- \
         replay --nocapture"
    )
}
