//! Changes of the source that no test notices, tried in minutes: `replink-mutants [--since REVISION] [FILES…]`, which are
//! patterns as cargo-mutants takes them. Without any it is the pure part; with a revision, the lines that have changed since.
//!
//! What is changed, and how, says cargo-mutants. It builds the tests once for each change; this builds them once with all
//! changes, each behind a question whether it is on, and then runs for each one the tests that come by it. What is
//! evaluated when a program is compiled can't ask, and is left out.
//!
//! It goes on where it was stopped: `outcomes` in `target/mutants` has what came of each change, and a line that is taken
//! out there is tried again. `tests/mutants/survivors` says of those that may survive why.

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "says what it does and finds")]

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

/// Why nothing was found out.
type Failure = Box<dyn std::error::Error + Send + Sync>;

/// In the place of an outcome where a change doesn't compile, or is one of what the compiler evaluates.
const NOT_BUILT: &str = "NotBuilt";

/// The same where the fast tests notice nothing, and the others have yet to be run.
const LATER: &str = "Later";

/// What no test has noticed.
const SURVIVES: [&str; 3] = ["Missed", "Unreached", LATER];

/// Frames, handshakes, records, the codecs and the memory that they lend, exchanges, gate and mesh.
const PURE: [&str; 3] = [
    "crates/{frame,handshake}/src/**/*.rs",
    "crates/transport/src/{inbound,outbound,memory,exchange,gate,mesh}/**/*.rs",
    "crates/transport/src/outbound/shared.rs",
];

/// What `cargo test` takes for the tests of the pure part, and of those that the targets of the fuzzer are held to.
const TESTS: [&str; 2] = [
    "-p replink-frame -p replink-handshake -p replink-transport -p replink-tests -p replink-simulation --lib \
     --test mesh --test config --test handshake --test codecs --test sockets --test memory --test seeds",
    "-p replink-fuzz --test replay",
];

/// Changes that may survive: under a line with the reason, each as cargo-mutants calls it, without its line and column, and
/// with `×2` behind it where there are two of that name.
const SURVIVORS: &str = include_str!("../survivors");

fn main() -> ExitCode {
    let mut files: Vec<String> = env::args().skip(1).collect();
    let since = match &files[..] {
        [option, _, ..] if option == "--since" => files.drain(..2).next_back(),
        _ => None,
    };
    if files.is_empty() {
        files = PURE.map(str::to_owned).into();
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
    println!("{} changes, {} of them in the build", mutants.len(), tree.built.len());
    let tests = Tests::look(&programs, &folder.join("tests"))?;
    println!("{} tests pass without a change", tests.len());

    // What survives takes all tests that there are: first comes what the fast ones find, and of that what nobody has
    // explained.
    let explained = explained(SURVIVORS);
    let mut in_turn: Vec<_> = (1..).zip(&mutants).collect();
    in_turn.sort_by_key(|(_, mutant)| explained.contains_key(mutant.without_position().as_str()));
    for (number, mutant) in
        in_turn.into_iter().filter(|(_, mutant)| !known.contains_key(mutant.name.as_str()))
    {
        match tests.judge(number, true)? {
            Outcome::Missed | Outcome::Unreached => writeln!(file, "{LATER} {}", mutant.name)?,
            outcome => writeln!(file, "{outcome:?} {}", mutant.name)?,
        }
    }
    // Where it is known why they find nothing the others are spared.
    let found = fs::read_to_string(&outcomes)?;
    let found = by_name(&found);
    let unexplained = unexplained(&mutants, &found, SURVIVORS);
    let is_left = |name: &str| found.get(name) == Some(&LATER) && unexplained.contains(name);
    let left: Vec<_> = (1..).zip(&mutants).filter(|(_, mutant)| is_left(&mutant.name)).collect();
    println!("{} are left for the tests that take longer", left.len());
    for (number, mutant) in left {
        writeln!(file, "{:?} {}", tests.judge(number, false)?, mutant.name)?;
    }
    report(&mutants, &fs::read_to_string(&outcomes)?, SURVIVORS)
}

/// What came of each change: the last that was written counts.
fn by_name(outcomes: &str) -> BTreeMap<&str, &str> {
    outcomes.lines().filter_map(|line| line.split_once(' ')).map(|(outcome, name)| (name, outcome)).collect()
}

/// The lines of the list of survivors, and how many changes of that name each one stands for.
fn explained<'a>(survivors: &'a str) -> BTreeMap<&'a str, usize> {
    let counted = |line: &'a str| {
        let (name, many) = line.rsplit_once(" ×")?;
        Some((name, many.parse().ok()?))
    };
    survivors.lines().map(|line| counted(line).unwrap_or((line, 1))).collect()
}

/// The changes that no test notices, of which more survive than the list of survivors explains: which of them are the others
/// can't be told.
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

/// Says what came of all. That no test notices a change is an error, unless the list of survivors says why.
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
        many => Err(format!("{many} survive, and nobody says why, or not of so many").into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mutant::{Genre, Place, Span};

    /// The same change in three places of one function.
    fn three() -> Vec<Mutant> {
        let mutant = |line| Mutant {
            name: format!("a.rs:{line}:5: replace < with <= in f"),
            file: "a.rs".to_owned(),
            genre: Genre::BinaryOperator,
            replacement: "<=".to_owned(),
            span: Span { start: Place { line, column: 5 } },
        };
        [1, 2, 3].map(mutant).into()
    }

    /// One that makes no difference says nothing of the next one beside it.
    #[test]
    fn a_line_explains_as_many_as_it_says() {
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
