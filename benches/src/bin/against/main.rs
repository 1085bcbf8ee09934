//! Compares `replink bench` in the working tree with another revision: `against REV [--seconds S] [--drivers
//! poll,blocking]`.
//!
//! Builds `REV` in a temporary worktree. The two binaries then run alternately for several rounds, so a
//! temporary slowdown of the machine affects both. The table compares the link results that both of them
//! report.

mod arguments;
mod builds;
mod figures;
mod runs;
mod usage;

use std::process::ExitCode;

use arguments::Arguments;
use builds::Build;
use figures::Rounds;

/// The error returned when a build or a run fails.
type Failure = Box<dyn std::error::Error + Send + Sync>;

/// The number of runs of each build, per driver.
const ROUNDS: usize = 5;

fn main() -> ExitCode {
    match Arguments::parse(std::env::args().skip(1)).and_then(|arguments| compare(&arguments)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            progress(&format!("failed: {failure}"));
            ExitCode::FAILURE
        }
    }
}

fn compare(arguments: &Arguments) -> Result<(), Failure> {
    let (old, new) = (Build::of_revision(&arguments.revision)?, Build::of_working_tree()?);
    // Use the same placement for both builds: pinned if both support it, and unpinned otherwise.
    let both_pin = old.can_unpin && new.can_unpin;
    show(&format!(
        "old: {}, new: {}; {}; {ROUNDS} rounds of {} s each\n",
        old.name,
        new.name,
        if both_pin {
            "ends are pinned"
        } else {
            "ends are not pinned, because one build does not support it"
        },
        arguments.seconds
    ));
    for driver in &arguments.drivers {
        let mut rounds = Rounds::default();
        let mut failed = None;
        for round in 1..=ROUNDS {
            progress(&format!("driver {driver}: round {round} of {ROUNDS}"));
            let run = |build: &Build| runs::run(build, driver, arguments.seconds, both_pin);
            match run(&old).and_then(|old| Ok((old, run(&new)?))) {
                Ok((old, new)) => rounds.add(old, new),
                Err(failure) => {
                    failed = Some(failure);
                    break;
                }
            }
        }
        match failed {
            None => show(&format!("driver {driver}\n{}", rounds.table())),
            Some(failure) => show(&format!("driver {driver}: not measured, {failure}\n")),
        }
    }
    Ok(())
}

/// Prints results to stdout.
#[expect(clippy::print_stdout, reason = "the tool prints its results")]
fn show(text: &str) {
    println!("{text}");
}

/// Prints a progress message to stderr.
#[expect(clippy::print_stderr, reason = "stdout is reserved for results")]
fn progress(text: &str) {
    eprintln!("{text}");
}
