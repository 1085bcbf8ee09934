//! Command-line arguments of the `side_by_side` benchmark.

use std::path::PathBuf;

use replink_bench::{Failure, Placement};

use super::sections::Section;

/// The sections to measure, the thread placements to use, and the output directory.
#[derive(Debug)]
pub(crate) struct Arguments {
    pub(crate) sections: Vec<Section>,
    /// Run in order. A placement that the machine does not support is skipped.
    pub(crate) placements: Vec<Placement>,
    pub(crate) out: Option<PathBuf>,
}

impl Arguments {
    /// Parses section names, `pinned`, `unpinned` and `--out DIR`. The default is every section with both
    /// placements. Ignores `--bench`, which Cargo adds.
    pub(crate) fn parse(words: impl Iterator<Item = String>) -> Result<Self, Failure> {
        let mut words = words;
        let (mut sections, mut placements, mut out) = (Vec::new(), Vec::new(), None);
        while let Some(word) = words.next() {
            match word.as_str() {
                "--bench" => {}
                "--out" => out = Some(PathBuf::from(words.next().ok_or("--out needs a directory")?)),
                "pinned" => placements.push(Placement::Pinned),
                "unpinned" => placements.push(Placement::Floating),
                name => sections.push(Section::named(name)?),
            }
        }
        if sections.is_empty() {
            sections = Section::ALL.to_vec();
        }
        if placements.is_empty() {
            placements = vec![Placement::Pinned, Placement::Floating];
        }
        Ok(Self { sections, placements, out })
    }
}
