//! Copies the working tree, inserts the mutants into the copy, and builds its tests.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fs, io};

use serde_json::Value;

use crate::Failure;
use crate::mutant::Mutant;
use crate::trial::TestProgram;
use crate::weave::weave;

/// The source of `crate::mutated`, which selects the active mutant and logs the mutants that a test reaches.
const SWITCH: &str = include_str!("switch.rs");

/// The most build attempts. The compiler reports some errors only after others are fixed.
const ROUNDS_MAX: usize = 30;

pub(crate) struct Tree<'a> {
    original: &'a Path,
    folder: PathBuf,
    mutants: &'a [Mutant],
    /// The numbers of the mutants that are in the copy.
    pub(crate) built: BTreeSet<u32>,
}

/// For each file in the copy, the byte range and number of each mutant.
type Ranges = BTreeMap<String, Vec<(Range<usize>, u32)>>;

impl<'a> Tree<'a> {
    /// Prepares a copy with the `mutants` whose name satisfies `can_be_built`.
    pub(crate) fn new(
        original: &'a Path,
        folder: PathBuf,
        mutants: &'a [Mutant],
        can_be_built: impl Fn(&str) -> bool,
    ) -> Self {
        let known = (1..).zip(mutants).filter(|(_, mutant)| can_be_built(&mutant.name));
        Self { original, folder, mutants, built: known.map(|(number, _)| number).collect() }
    }

    /// Builds the tests that each `cargo test` argument list selects. Removes mutants that do not compile,
    /// and retries.
    pub(crate) fn build(&mut self, commands: &[&str]) -> Result<Vec<TestProgram>, Failure> {
        for _ in 0..ROUNDS_MAX {
            let ranges = self.write()?;
            let mut programs = BTreeSet::new();
            let mut errors = Vec::new();
            for arguments in commands {
                self.run_cargo(arguments, &mut programs, &mut errors)?;
                if !errors.is_empty() {
                    break;
                }
            }
            if errors.is_empty() {
                return Ok(programs.into_iter().collect());
            }
            for error in &errors {
                let culprits = culprits(error, &ranges);
                if culprits.is_empty() {
                    return Err(format!("compile error outside all mutants: {}", error["rendered"]).into());
                }
                self.built.retain(|number| !culprits.contains(number));
            }
            eprintln!("{} errors; {} mutants remain", errors.len(), self.built.len());
        }
        Err(format!("the mutants still don't compile after {ROUNDS_MAX} rounds").into())
    }

    /// Writes the copy. Skips unchanged files, so that cargo rebuilds as little as possible.
    fn write(&mut self) -> Result<Ranges, Failure> {
        let mut files = BTreeMap::<&str, Vec<(u32, &Mutant)>>::new();
        for (number, mutant) in (1..).zip(self.mutants).filter(|(number, _)| self.built.contains(number)) {
            files.entry(&mutant.file).or_default().push((number, mutant));
        }
        let listed = Command::new("git")
            .current_dir(self.original)
            .args(["ls-files", "-z", "--cached", "--others", "--exclude-standard"])
            .output()?;
        let (mut ranges, mut built) = (Ranges::new(), BTreeSet::new());
        for name in String::from_utf8(listed.stdout)?.split_terminator('\0') {
            let mut bytes = match fs::read(self.original.join(name)) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue, // deleted, but still in git's index
                bytes => bytes?,
            };
            if let Some(mutants) = files.get(name) {
                let woven =
                    weave(&String::from_utf8(bytes)?, mutants).map_err(|error| format!("{name}: {error}"))?;
                built.extend(woven.ranges.iter().map(|(_, number)| *number));
                ranges.insert(name.to_owned(), woven.ranges);
                bytes = woven.text.into_bytes();
            }
            let package = name.strip_suffix("lib.rs");
            if package.is_some_and(|package| files.keys().any(|file| file.starts_with(package))) {
                bytes.extend_from_slice(SWITCH.as_bytes());
            }
            let path = self.folder.join(name);
            if fs::read(&path).ok().is_none_or(|found| found != bytes) {
                fs::create_dir_all(path.parent().unwrap_or(&self.folder))?;
                fs::write(path, bytes)?;
            }
        }
        self.built = built;
        Ok(ranges)
    }

    fn run_cargo(
        &self,
        arguments: &str,
        programs: &mut BTreeSet<TestProgram>,
        errors: &mut Vec<Value>,
    ) -> Result<(), Failure> {
        let output = Command::new("cargo")
            .current_dir(&self.folder)
            .env("CARGO_TARGET_DIR", self.folder.join("target"))
            .args(["test", "--no-run", "--message-format=json"])
            .args(arguments.split_whitespace())
            .output()?;
        for line in output.stdout.split(|byte| *byte == b'\n').filter(|line| !line.is_empty()) {
            let mut message: Value = serde_json::from_slice(line)?;
            if let (Some(path), Some(manifest)) =
                (message["executable"].as_str(), message["manifest_path"].as_str())
                && message["profile"]["test"] == true
            {
                let package_folder = Path::new(manifest).parent().unwrap_or(&self.folder).to_owned();
                programs.insert(TestProgram { path: path.into(), package_folder });
            }
            // Errors without spans are only summaries.
            if message["message"]["level"] == "error"
                && message["message"]["spans"] != Value::Array(Vec::new())
            {
                errors.push(message["message"].take());
            }
        }
        if !output.status.success() && errors.is_empty() {
            return Err(String::from_utf8_lossy(&output.stderr).into());
        }
        Ok(())
    }
}

/// Returns the mutants that caused a compile error: the innermost one around each of its spans.
fn culprits(error: &Value, ranges: &Ranges) -> BTreeSet<u32> {
    let spans = error["spans"].as_array().into_iter().flatten();
    let mut found = BTreeSet::new();
    for span in spans {
        let (Some(file), Some(start), Some(end)) =
            (span["file_name"].as_str(), span["byte_start"].as_u64(), span["byte_end"].as_u64())
        else {
            continue;
        };
        let (start, end) = (usize::try_from(start).unwrap_or(0), usize::try_from(end).unwrap_or(0));
        let in_file =
            ranges.iter().filter(|(name, _)| file.ends_with(name.as_str())).flat_map(|(_, ranges)| ranges);
        let around = in_file.filter(|(range, _)| range.start <= start && end <= range.end);
        found.extend(around.min_by_key(|(range, _)| range.len()).map(|(_, number)| *number));
    }
    found
}
