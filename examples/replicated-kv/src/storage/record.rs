//! The *record* of restored data: one line of text that names its replica and its [history](crate::history).
//!
//! `restore` writes it to the file [`RESTORED`], and `replace` copies it to the data directory. The commands
//! compare records where they cannot read the databases, because a replica has locked them, or a later step
//! has deleted them.

use std::io::{self, Read, Write};
use std::path::Path;

use replink_tokio::{HistoryId, ReplicaId};
use replink_transport::config::open_file;

use super::snapshot::SnapshotReader;
use super::state::SNAPSHOT;
use super::{RESTORED, disk, is_unfinished, owner_id};

/// More than the length of a record.
const BYTES_MAX: u64 = 128;

/// Returns a record. This text is a stored format and must not change.
pub(super) fn new(replica: ReplicaId, history: HistoryId) -> String {
    format!("replica {replica} of the history {history}")
}

/// Stores `record` in `directory`. The caller syncs that directory.
pub(super) fn write(directory: &Path, record: &str) -> io::Result<()> {
    let mut file = disk::temp_file(directory)?;
    file.write_all(record.as_bytes())?;
    file.as_file().sync_all()?;
    file.persist(directory.join(RESTORED))?;
    Ok(())
}

/// Returns the record in a data directory or in a result of `restore`. A result of 0.1.5 or older has none
/// until it is used.
pub(crate) fn stored(directory: &Path) -> Option<String> {
    if is_unfinished(directory) {
        return None;
    }
    let file = open_file(directory.join(RESTORED)).ok()?;
    io::read_to_string(file.take(BYTES_MAX)).ok()
}

/// Returns the record that describes the snapshot in a data directory.
///
/// A replica that has caught up by itself has no stored record. It does have a snapshot, because no log of a
/// restored store reaches back to the first entry.
pub(crate) fn of_snapshot(directory: &Path) -> Option<String> {
    if is_unfinished(directory) {
        return None;
    }
    let (_, snapshot) = open_file(directory.join(SNAPSHOT)).and_then(SnapshotReader::new).ok()?;
    Some(new(owner_id(directory)?, snapshot.history()?))
}

/// Returns the record of a data directory, whether its data has come from `replace` or from a leader.
pub(crate) fn of_data(directory: &Path) -> Option<String> {
    of_snapshot(directory).or_else(|| stored(directory))
}
