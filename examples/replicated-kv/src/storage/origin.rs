//! [`Origin`]: what a move was made from. With it, `replace` refuses to overwrite writes that the move lacks.
//!
//! A *move* is a `restore --require-majority`, which promises to keep every acknowledged write. Its sources
//! may be out of date by the time its result is put in place. But a write that was acknowledged since is on a
//! majority of the disks, and each of those then ends with a later entry than the source did. They all refuse
//! the result, so it never gets a majority.
//!
//! This also holds across histories, because a restored history continues the terms of its source.

use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};
use std::path::Path;

use replink_transport::config::open_file;
use serde::{Deserialize, Serialize};

use super::{ORIGIN, Position, Summary};

/// Room for thousands of positions. A store has at most 256 replicas.
const FILE_BYTES_MAX: u64 = 1024 * 1024;

/// The contents of the file [`ORIGIN`], as JSON. This is a stored format.
///
/// The file stays with the data, also in a backup.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Origin {
    /// Where the data ended when `restore` wrote it.
    pub(crate) result: Position,
    /// Where its source ended.
    pub(crate) source: Position,
    /// What `restore` knew of other histories: the disks that it left out, and the one that the source came
    /// from.
    pub(crate) superseded: Vec<Position>,
}

/// Why the result of a move may not replace a replica's data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Conflict {
    /// The data may have acknowledged writes that the source lacks.
    Unseen,
    /// The data ends later than the source, but `restore` has seen it, and has left it out. So would a second
    /// try.
    LeftOut,
}

impl Origin {
    /// Returns `None` if `directory` has no such file.
    pub(super) fn read(directory: &Path) -> io::Result<Option<Self>> {
        let file = match open_file(directory.join(ORIGIN)) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            opened => opened?,
        };
        Ok(Some(serde_json::from_str(&io::read_to_string(file.take(FILE_BYTES_MAX))?)?))
    }

    pub(super) fn to_json(&self) -> io::Result<String> {
        Ok(serde_json::to_string(self)? + "\n")
    }

    /// Creates the file in a new directory. The caller syncs that directory.
    pub(super) fn write(&self, directory: &Path) -> io::Result<()> {
        let mut file = File::create_new(directory.join(ORIGIN))?;
        file.write_all(self.to_json()?.as_bytes())?;
        file.sync_all()
    }

    /// Returns why the result of this move may not replace `old`, if there is a reason.
    pub(crate) fn conflict_with(&self, old: &Summary) -> Option<Conflict> {
        let position = old.effective_position();
        let is_superseded =
            self.superseded.iter().any(|seen| seen.history == position.history && seen.last >= position.last);
        if position.last > self.source.last && !self.is_unrecorded_restore_of_source(old) {
            return Some(if is_superseded { Conflict::LeftOut } else { Conflict::Unseen });
        }
        // The old store may have gone on beside another try of this move, and have reached a higher term. The
        // writes of that try then look earlier than the source, which lacks them.
        let is_from_another_move = old.origin.is_some() && !old.may_belong_to(self.source.history);
        (is_from_another_move && !is_superseded).then_some(Conflict::Unseen)
    }

    /// Returns whether `old` is a result of `restore` without an origin and without later entries, whose
    /// source was no later than this one. Its only entry shows the term and the index of that source.
    fn is_unrecorded_restore_of_source(&self, old: &Summary) -> bool {
        let last = old.position.last;
        let limit = self.source.last.after_restore();
        old.origin.is_none() && old.ends_at_restore && last.term == limit.term && last <= limit
    }
}

#[cfg(test)]
mod tests {
    use super::super::summary::examples::{disk, moved, position};
    use super::*;

    /// A move from the history 1 to the history 9.
    fn origin() -> Origin {
        Origin { result: position(9, 6, 0, 101), source: position(1, 5, 1, 100), superseded: Vec::new() }
    }

    #[test]
    fn stored_format_is_read() {
        let text = r#"{"result":{"history":"0000000000000009","last":{"term":6,"leader":0,"index":101}},
            "source":{"history":"0000000000000001","last":{"term":5,"leader":1,"index":100}},"superseded":[]}"#;
        assert_eq!(serde_json::from_str::<Origin>(text).unwrap(), origin());
    }

    #[test]
    fn later_entry_of_any_history_conflicts() {
        for history in [0, 1, 2] {
            for (term, leader, index) in [(5, 1, 101), (5, 2, 90), (6, 0, 90)] {
                let later = disk(position(history, term, leader, index));
                assert_eq!(origin().conflict_with(&later), Some(Conflict::Unseen), "{later}");
            }
            for (term, leader, index) in [(5, 1, 100), (5, 0, 200), (4, 2, 200)] {
                let earlier = disk(position(history, term, leader, index));
                assert_eq!(origin().conflict_with(&earlier), None, "{earlier}");
            }
        }
    }

    #[test]
    fn restored_directory_counts_as_its_source_until_it_has_a_later_entry() {
        let mut first_try = moved(origin().source, 2);
        assert_eq!(origin().conflict_with(&first_try), None);
        // A follower that has installed a snapshot can have an empty log too.
        first_try.position.last.index += 1;
        assert_eq!(origin().conflict_with(&first_try), Some(Conflict::Unseen));
        assert_eq!(origin().conflict_with(&moved(position(1, 5, 2, 100), 2)), Some(Conflict::Unseen));
    }

    #[test]
    fn restored_directory_without_an_origin_counts_as_its_source() {
        let unrecorded = |source| Summary { origin: None, ..moved(source, 2) };
        assert_eq!(origin().conflict_with(&unrecorded(origin().source)), None);
        for later in [position(1, 5, 1, 101), position(1, 6, 0, 90)] {
            assert_eq!(origin().conflict_with(&unrecorded(later)), Some(Conflict::Unseen));
        }
    }

    #[test]
    fn writes_of_another_try_conflict_even_in_an_earlier_term() {
        let mut first_try = moved(position(1, 2, 1, 90), 2);
        first_try.position = position(2, 4, 1, 150);
        assert_eq!(origin().conflict_with(&first_try), Some(Conflict::Unseen));
        let informed = Origin { superseded: vec![first_try.position], ..origin() };
        assert_eq!(informed.conflict_with(&first_try), None);
    }

    #[test]
    fn disk_counts_as_left_out_only_until_it_has_a_later_entry() {
        let origin = Origin { superseded: vec![position(2, 8, 0, 50)], ..origin() };
        assert_eq!(origin.conflict_with(&disk(position(2, 8, 0, 50))), Some(Conflict::LeftOut));
        assert_eq!(origin.conflict_with(&disk(position(2, 8, 0, 51))), Some(Conflict::Unseen));
    }
}
