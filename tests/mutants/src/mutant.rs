//! Obtains the list of mutants from cargo-mutants.

use std::fs::File;
use std::path::Path;
use std::process::Command;

use serde::Deserialize;

use crate::Failure;

/// One mutation of the source, in cargo-mutants' JSON format.
#[derive(Deserialize, Clone, Debug)]
pub(crate) struct Mutant {
    /// The position and a description. It is also the key in the outcomes file.
    pub(crate) name: String,
    pub(crate) file: String,
    pub(crate) genre: Genre,
    /// The text that replaces the original code.
    pub(crate) replacement: String,
    pub(crate) span: Span,
}

impl Mutant {
    /// Returns the name without its line and column, so that edits elsewhere in the file do not change it.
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
    pub(crate) start: Position,
}

/// A line and a column, both starting at 1.
#[derive(Deserialize, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Position {
    pub(crate) line: usize,
    pub(crate) column: usize,
}

/// Lists the mutants in the files that match the globs `files`. With a `diff`, lists only those in changed
/// lines.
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
        let stderr = String::from_utf8_lossy(&output.stderr);
        return Err(format!("`cargo mutants --list` failed (is cargo-mutants installed?): {stderr}").into());
    }
    let mutants: Vec<Mutant> = serde_json::from_slice(&output.stdout)?;
    if mutants.is_empty() { Err(format!("no mutants in {files:?}").into()) } else { Ok(mutants) }
}

/// Writes the diff of the crates' sources since revision `since` to `file`.
pub(crate) fn write_diff(root: &Path, since: &str, file: &Path) -> Result<(), Failure> {
    let mut git = Command::new("git");
    git.current_dir(root)
        .args(["diff", "--no-color", since, "--", "crates/*.rs"])
        .stdout(File::create(file)?);
    if git.status()?.success() { Ok(()) } else { Err(format!("`git diff {since}` failed").into()) }
}
