//! Counts instructions per operation with callgrind, and checks them against the budgets in
//! `instructions.toml`. See "Instruction counts" in `docs/internals/testing.md`.
#![allow(clippy::print_stdout, clippy::unwrap_used, reason = "a tool for developers")]

mod budget;
mod callgrind;
mod machine;
mod operations;
mod report;

use std::collections::BTreeMap;
use std::fs;
use std::process::ExitCode;

use budget::{Budget, Budgets};
use operations::{END_TO_END, OPERATIONS};

/// An absolute path, so that the tool works from any directory.
const BUDGET_FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/instructions.toml");

const USAGE: &str = "usage: instructions check | update | run <operation> <times>";

const NO_VALGRIND: &str = "valgrind is not installed; instructions are not counted";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let done = match arguments[..] {
        ["check"] => check(),
        ["update"] => update(),
        ["run", name, times] => run(name, times),
        [callgrind::MACHINE] => {
            println!("{}", machine::name());
            Ok(())
        }
        _ => Err(USAGE.to_owned()),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(message) => {
            println!("{message}");
            ExitCode::FAILURE
        }
    }
}

/// Fails if an operation exceeds its budget, or if the operations and the budgets do not match.
fn check() -> Result<(), String> {
    let Some(machine) = callgrind::machine()? else {
        println!("{NO_VALGRIND}");
        return Ok(());
    };
    let report = report::of(&machine, read()?.get(&machine), &count()?);
    print!("{report}");
    if report.fails() { Err("the instruction budget check failed; see above".to_owned()) } else { Ok(()) }
}

/// Saves the current counts as the budgets for this machine class.
fn update() -> Result<(), String> {
    let machine = callgrind::machine()?.ok_or(NO_VALGRIND)?;
    let found = count()?;
    let mut budgets = read()?;
    print!("{}", report::of(&machine, budgets.get(&machine), &found));
    budgets.insert(machine, found);
    let text = budget::format(&budgets).map_err(|error| error.to_string())?;
    fs::write(BUDGET_FILE, text).map_err(|error| format!("{BUDGET_FILE}: {error}"))
}

/// Counts every operation.
fn count() -> Result<Budget, String> {
    let mut counts = BTreeMap::new();
    for operation in OPERATIONS {
        counts.insert(operation.name.to_owned(), callgrind::count(operation.name)?);
    }
    let clock = callgrind::build_clock()?;
    for operation in END_TO_END {
        counts.insert(operation.name.to_owned(), callgrind::count_end_to_end(operation, &clock)?);
    }
    let rustc = env!("REPLINK_RUSTC").to_owned();
    Ok(Budget { rustc, counts })
}

fn read() -> Result<Budgets, String> {
    let text = fs::read_to_string(BUDGET_FILE).map_err(|error| format!("{BUDGET_FILE}: {error}"))?;
    budget::parse(&text).map_err(|error| format!("{BUDGET_FILE}: {error}"))
}

/// Runs one operation `times` times. This is the subcommand that callgrind measures.
fn run(name: &str, times: &str) -> Result<(), String> {
    let run = operations::find(name).ok_or_else(|| format!("there is no operation {name}"))?;
    run(times.parse().map_err(|_| USAGE.to_owned())?);
    Ok(())
}
