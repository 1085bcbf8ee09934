//! Finds source mutations that no test detects: `replink-mutants [--since REVISION] [FILES…]`.
//!
//! `FILES` are cargo-mutants globs, and default to the sans-I/O code. `--since` tests only the lines that
//! changed after a revision.
//!
//! cargo-mutants supplies the list of mutants, but it would rebuild the tests for each one. This tool builds
//! once, with every mutant behind a run-time switch, and then runs only the tests that reach each mutant.
//! Mutants in constant expressions cannot be switched at run time, so they are skipped.
//!
//! Results are appended to `target/mutants/outcomes`, so an interrupted run resumes. Delete a line there to
//! test that mutant again. `tests/mutants/survivors` lists the mutants that may survive, with reasons.

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "a command-line tool that prints its results")]

mod mutant;
mod tree;
mod trial;
mod weave;

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;
use std::process::ExitCode;
use std::{env, fs};

use mutant::Mutant;
use tree::Tree;
use trial::{Outcome, Tests};

/// An error that ends the run.
type Failure = Box<dyn std::error::Error + Send + Sync>;

/// The outcome recorded for a mutant that does not compile or is in a constant expression.
const NOT_BUILT: &str = "NotBuilt";

/// The outcome recorded for a mutant that survived the fast tests and has not met the slow ones yet.
const LATER: &str = "Later";

/// The outcomes in which no test detected the mutant.
const SURVIVES: [&str; 3] = ["Missed", "Unreached", LATER];

/// The default files: frames, handshakes, records, the codecs and their buffers, exchanges, the gate and the
/// mesh.
const SANS_IO: [&str; 2] = [
    "crates/{frame,handshake}/src/**/*.rs",
    "crates/transport/src/{inbound,outbound,memory,exchange,gate,mesh}/**/*.rs",
];

/// The `cargo test` arguments that select the tests of the sans-I/O code, and the replay of the fuzz corpora.
const TESTS: [&str; 2] = [
    "-p replink-frame -p replink-handshake -p replink-transport -p replink-tests -p replink-simulation --lib \
     --test mesh --test config --test handshake --test codecs --test sockets --test memory --test seeds \
     --config tests/simulation/optimized.toml",
    "-p replink-fuzz --test replay",
];

/// The mutants that may survive, grouped under comments that give the reason. Each line is a cargo-mutants
/// name without its line and column. A suffix such as `×2` allows that many survivors of the same name.
const SURVIVORS: &str = include_str!("../survivors");

fn main() -> ExitCode {
    let mut files: Vec<String> = env::args().skip(1).collect();
    let since = match &files[..] {
        [option, _, ..] if option == "--since" => files.drain(..2).next_back(),
        _ => None,
    };
    if files.is_empty() {
        files = SANS_IO.map(str::to_owned).into();
    }
    match try_all(&files, since.as_deref()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            eprintln!("failed: {failure}");
            ExitCode::FAILURE
        }
    }
}

fn try_all(files: &[String], since: Option<&str>) -> Result<(), Failure> {
    let root = env::current_dir()?;
    let folder = root.join("target/mutants");
    fs::create_dir_all(&folder)?;
    let outcomes = folder.join("outcomes");
    let known = fs::read_to_string(&outcomes).unwrap_or_default();
    let mut known = by_name(&known);
    let mut file = fs::OpenOptions::new().append(true).create(true).open(&outcomes)?;

    let diff = folder.join("changes.diff");
    if let Some(since) = since {
        mutant::write_diff(&root, since, &diff)?;
    }
    let mutants = mutant::list(&root, files, since.and(Some(&diff)))?;
    let can_be_built = |name: &str| known.get(name) != Some(&NOT_BUILT);
    let mut tree = Tree::new(&root, folder.join("tree"), &mutants, can_be_built);
    let programs = tree.build(&TESTS)?;
    for (number, mutant) in (1..).zip(&mutants) {
        if !tree.built.contains(&number) && known.insert(&mutant.name, NOT_BUILT) != Some(NOT_BUILT) {
            writeln!(file, "{NOT_BUILT} {}", mutant.name)?;
        }
    }
    println!("{} mutants, {} of them built", mutants.len(), tree.built.len());
    let tests = Tests::profile(&programs, &folder.join("tests"))?;
    println!("{} tests pass without a mutant", tests.len());

    // A survivor has to pass every test, which is slow. So run only the fast tests first, starting with the
    // mutants that `survivors` does not list.
    let explained = explained(SURVIVORS);
    let mut ordered: Vec<_> = (1..).zip(&mutants).collect();
    ordered.sort_by_key(|(_, mutant)| explained.contains_key(mutant.without_position().as_str()));
    for (number, mutant) in
        ordered.into_iter().filter(|(_, mutant)| !known.contains_key(mutant.name.as_str()))
    {
        match tests.run_mutant(number, true)? {
            Outcome::Missed | Outcome::Unreached => writeln!(file, "{LATER} {}", mutant.name)?,
            outcome => writeln!(file, "{outcome:?} {}", mutant.name)?,
        }
    }
    // Run the slow tests only for survivors that `survivors` does not explain.
    let found = fs::read_to_string(&outcomes)?;
    let found = by_name(&found);
    let unexplained = unexplained(&mutants, &found, SURVIVORS);
    let is_left = |name: &str| found.get(name) == Some(&LATER) && unexplained.contains(name);
    let left: Vec<_> = (1..).zip(&mutants).filter(|(_, mutant)| is_left(&mutant.name)).collect();
    println!("{} mutants remain for the slow tests", left.len());
    for (number, mutant) in left {
        writeln!(file, "{:?} {}", tests.run_mutant(number, false)?, mutant.name)?;
    }
    report(&mutants, &fs::read_to_string(&outcomes)?, SURVIVORS)
}

/// Parses the outcomes file into a map from mutant name to outcome. The last line for a name wins.
fn by_name(outcomes: &str) -> BTreeMap<&str, &str> {
    outcomes.lines().filter_map(|line| line.split_once(' ')).map(|(outcome, name)| (name, outcome)).collect()
}

/// Parses the survivors file into a map from name to the number of survivors that it allows.
fn explained<'a>(survivors: &'a str) -> BTreeMap<&'a str, usize> {
    let counted = |line: &'a str| {
        let (name, many) = line.rsplit_once(" ×")?;
        Some((name, many.parse().ok()?))
    };
    survivors.lines().map(|line| counted(line).unwrap_or((line, 1))).collect()
}

/// Returns the survivors whose name has more survivors than the file allows. It includes all mutants of such
/// a name, because the file does not say which of them it means.
fn unexplained<'a>(
    mutants: &'a [Mutant],
    outcomes: &BTreeMap<&str, &str>,
    survivors: &str,
) -> BTreeSet<&'a str> {
    let mut surviving = BTreeMap::<String, Vec<&str>>::new();
    for mutant in mutants {
        if outcomes.get(mutant.name.as_str()).is_some_and(|outcome| SURVIVES.contains(outcome)) {
            surviving.entry(mutant.without_position()).or_default().push(&mutant.name);
        }
    }
    let explained = explained(survivors);
    surviving.retain(|name, all| all.len() > explained.get(name.as_str()).copied().unwrap_or_default());
    surviving.into_values().flatten().collect()
}

/// Prints the unexplained survivors and a count of each outcome. Fails if any survivor is unexplained.
fn report(mutants: &[Mutant], outcomes: &str, survivors: &str) -> Result<(), Failure> {
    let outcomes = by_name(outcomes);
    let unexplained = unexplained(mutants, &outcomes, survivors);
    let mut counts = BTreeMap::<&str, usize>::new();
    for mutant in mutants {
        let name = mutant.name.as_str();
        let outcome = outcomes.get(name).copied().unwrap_or_default();
        let is_explained = SURVIVES.contains(&outcome) && !unexplained.contains(name);
        *counts.entry(if is_explained { "Explained" } else { outcome }).or_default() += 1;
        if unexplained.contains(name) {
            println!("{outcome} {name}");
        }
    }
    println!("{counts:?}");
    match unexplained.len() {
        0 => Ok(()),
        many => {
            Err(format!("{many} mutants survive; add tests, or explain them in tests/mutants/survivors")
                .into())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mutant::{Genre, Position, Span};

    /// Returns the same mutation at three positions in one function.
    fn three() -> Vec<Mutant> {
        let mutant = |line| Mutant {
            name: format!("a.rs:{line}:5: replace < with <= in f"),
            file: "a.rs".to_owned(),
            genre: Genre::BinaryOperator,
            replacement: "<=".to_owned(),
            span: Span { start: Position { line, column: 5 } },
        };
        [1, 2, 3].map(mutant).into()
    }

    /// Explaining one survivor must not excuse another of the same name.
    #[test]
    fn survivors_entry_explains_only_its_count() {
        let noticed = "Caught a.rs:1:5: replace < with <= in f\n";
        let survive = format!(
            "{noticed}Missed a.rs:2:5: replace < with <= in f\n{LATER} a.rs:3:5: replace < with <= in f\n"
        );
        for (survivors, is_explained) in [
            ("", false),
            ("a.rs: replace < with <= in f", false),
            ("# Why.\na.rs: replace < with <= in f ×2", true),
            ("a.rs: replace < with <= in f ×many", false),
        ] {
            assert_eq!(report(&three(), &survive, survivors).is_ok(), is_explained, "{survivors}");
        }
        assert!(report(&three(), noticed, "").is_ok());
    }
}
