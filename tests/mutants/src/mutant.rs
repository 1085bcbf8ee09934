//! The changes, as cargo-mutants lists them.

use std::fs::File;
use std::path::Path;
use std::process::Command;

use serde::Deserialize;

use crate::Failure;

/// One change of the source.
#[derive(Deserialize, Clone, Debug)]
pub(crate) struct Mutant {
    /// Says where it is and what it does; also what it is found by in the outcomes.
    pub(crate) name: String,
    pub(crate) file: String,
    pub(crate) genre: Genre,
    /// What stands there instead.
    pub(crate) replacement: String,
    pub(crate) span: Span,
}

impl Mutant {
    /// Its name, which stays the same when other lines come before it.
    pub(crate) fn without_position(&self) -> String {
        let described = self.name.strip_prefix(&self.file).and_then(|rest| rest.split_once(": "));
        format!("{}: {}", self.file, described.map_or("", |(_, change)| change))
    }
}

#[derive(Deserialize, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Genre {
    FnValue,
    BinaryOperator,
    UnaryOperator,
    MatchArm,
    MatchArmGuard,
    StructField,
}

#[derive(Deserialize, Clone, Copy, Debug)]
pub(crate) struct Span {
    pub(crate) start: Place,
}

/// Line and column, both from 1.
#[derive(Deserialize, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Place {
    pub(crate) line: usize,
    pub(crate) column: usize,
}

/// Those of the files that these patterns mean; with a `diff`, those in the lines that it has changed.
pub(crate) fn list(root: &Path, files: &[String], diff: Option<&Path>) -> Result<Vec<Mutant>, Failure> {
    let mut cargo = Command::new("cargo");
    cargo.current_dir(root).args(["mutants", "--list", "--json", "--workspace"]);
    for pattern in files {
        cargo.args(["-f", pattern]);
    }
    if let Some(diff) = diff {
        cargo.arg("--in-diff").arg(diff);
    }
    let output = cargo.output()?;
    if !output.status.success() {
        let said = String::from_utf8_lossy(&output.stderr);
        return Err(
            format!("cargo mutants lists nothing (cargo install cargo-mutants --locked): {said}").into()
        );
    }
    let mutants: Vec<Mutant> = serde_json::from_slice(&output.stdout)?;
    if mutants.is_empty() { Err(format!("nothing to change in {files:?}").into()) } else { Ok(mutants) }
}

/// Writes what has changed in the sources of the crates `since` a revision into `file`.
pub(crate) fn write_diff(root: &Path, since: &str, file: &Path) -> Result<(), Failure> {
    let mut git = Command::new("git");
    git.current_dir(root)
        .args(["diff", "--no-color", since, "--", "crates/*.rs"])
        .stdout(File::create(file)?);
    if git.status()?.success() {
        Ok(())
    } else {
        Err(format!("git knows of no changes since {since}").into())
    }
}
