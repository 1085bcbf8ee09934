//! The files that tell a backup from a data directory.
//!
//! A backup has the same two databases as a data directory. It adds their checksums, and its `owner` file
//! matches no replica, so `serve` refuses it.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use replink_tokio::ReplicaId;
use replink_transport::config::open_file;

use super::{LOG, OWNER, OWNER_SLACK_BYTES, STATE, read_owner};

/// The BLAKE3 hashes of the databases, in the format of `b3sum`.
pub(super) const CHECKSUMS: &str = "checksums";

/// What follows the replica's ID in the `owner` file of a backup. This text is a stored format and must not
/// change.
const OWNER_SUFFIX: &str = "as a backup, which needs replicated-kv restore\n";

/// Makes a backup of the closed databases in `directory`, which came from `replica`.
pub(super) fn seal(directory: &Path, replica: ReplicaId) -> io::Result<()> {
    let owner = format!("replica {replica} {OWNER_SUFFIX}");
    for (name, text) in [(CHECKSUMS, checksums(directory)?), (OWNER, owner)] {
        let mut file = File::create_new(directory.join(name))?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
    }
    Ok(())
}

/// Returns whether the `backup` command wrote `directory`.
pub(super) fn is_backup(directory: &Path) -> bool {
    match read_owner(directory, OWNER_SLACK_BYTES) {
        Ok(owner) => owner.ends_with(OWNER_SUFFIX),
        Err(_) => directory.join(CHECKSUMS).exists(),
    }
}

/// Fails unless the databases in `copy` have the checksums that `backup` records.
pub(super) fn verify(backup: &Path, copy: &Path) -> io::Result<()> {
    let actual = checksums(copy)?;
    let mut recorded = Vec::new();
    open_file(backup.join(CHECKSUMS))
        .and_then(|file| file.take(actual.len() as u64 + 1).read_to_end(&mut recorded))
        .map_err(|error| io::Error::other(format!("cannot read its checksums: {error}")))?;
    if recorded != actual.as_bytes() {
        return Err(io::Error::other("its databases do not match its checksums"));
    }
    Ok(())
}

fn checksums(directory: &Path) -> io::Result<String> {
    let line = |name| {
        let hash = blake3::Hasher::new().update_reader(File::open(directory.join(name))?)?.finalize();
        Ok(format!("{hash}  {name}\n"))
    };
    [LOG, STATE].into_iter().map(line).collect()
}

/// Returns whether `directory` is a data directory, a copy of one, or a backup.
pub(crate) fn holds_data(directory: &Path) -> bool {
    directory.join(LOG).exists()
}

/// Returns the copies directly inside `directory`. `cp` and `mv` put one there if their target exists.
pub(crate) fn nested_copies(directory: &Path) -> impl Iterator<Item = PathBuf> {
    // The caller reports an unreadable directory when it opens the databases.
    let entries = fs::read_dir(directory).into_iter().flatten().filter_map(Result::ok);
    entries.map(|entry| entry.path()).filter(|path| holds_data(path))
}

/// Fails if `directory` is a backup. A replica that started from one would have forgotten its later votes and
/// entries.
pub(crate) fn refuse_backup(directory: &Path) -> io::Result<()> {
    if is_backup(directory) {
        return Err(io::Error::other(format!(
            "{} is a backup, and no replica may start from it; to replace one disk, empty it with replicated-kv \
             replace; to restore the whole store, run replicated-kv restore",
            directory.display()
        )));
    }
    for nested in nested_copies(directory) {
        tracing::warn!(
            "this replica ignores the data in {}; if restore wrote those files, they belong directly in {}",
            nested.display(),
            directory.display()
        );
    }
    Ok(())
}
