//! The log of one run: its last lines for failure reports, a hash of all of it, and coverage counts.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;

use super::hash::Hash;

/// The number of lines that a failure shows.
const TAIL: usize = 250;

/// How often each labelled situation occurred.
pub type Coverage = BTreeMap<&'static str, u64>;

/// The log of one run.
#[derive(Debug, Default)]
pub struct Trace {
    hash: Hash,
    tail: VecDeque<String>,
    coverage: Coverage,
    verbose: bool,
}

impl Trace {
    /// Creates a log. If `verbose`, lines are also printed as they are added.
    pub fn new(verbose: bool) -> Self {
        Self { verbose, ..Self::default() }
    }

    /// Mixes a number into the hash, for events too frequent to log.
    pub fn mix(&mut self, value: u64) {
        self.hash.mix(value);
    }

    /// Mixes bytes into the hash.
    pub(crate) fn mix_bytes(&mut self, bytes: &[u8]) {
        self.hash.mix_bytes(bytes);
    }

    /// Adds a line. Text after ` -- ` is left out of the hash, so rewording a message does not change it.
    #[expect(clippy::print_stderr, reason = "a replay prints its log")]
    pub fn note(&mut self, nanos: u64, what: fmt::Arguments<'_>) {
        let line = format!("{:>10}us {what}", nanos / 1_000);
        let hashed = line.split_once(" -- ").map_or(&*line, |(facts, _prose)| facts);
        self.hash.mix_bytes(hashed.as_bytes());
        if self.verbose {
            eprintln!("{line}");
        }
        if self.tail.len() == TAIL {
            self.tail.pop_front();
        }
        self.tail.push_back(line);
    }

    /// Counts one occurrence of a coverage label.
    pub fn count(&mut self, what: &'static str) {
        *self.coverage.entry(what).or_default() += 1;
    }

    /// The hash of everything so far.
    pub fn hash(&self) -> u64 {
        self.hash.value()
    }

    /// The last lines.
    pub fn tail(&self) -> Vec<String> {
        self.tail.iter().cloned().collect()
    }

    /// Returns the coverage counts so far.
    pub fn coverage(&self) -> &Coverage {
        &self.coverage
    }
}
