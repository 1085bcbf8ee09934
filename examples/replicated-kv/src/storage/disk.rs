//! Helpers for redb databases, and for files that get their final name only once they are complete.

use std::fs::{self, File};
use std::io;
use std::panic::catch_unwind;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use redb::backends::InMemoryBackend;
use redb::{
    DatabaseError, ReadTransaction, ReadableDatabase, ReadableTable, Table, TableDefinition, WriteTransaction,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tempfile::NamedTempFile;

use super::database_file::{Cause, DatabaseFile};
use super::pending_io::PendingIo;
use super::{LOST_DATA_REMEDY, decoded, encoded};

/// A table of named single values, such as the vote. Both databases have one.
pub(super) const METADATA: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("facts");

/// The name prefix of files that are still being written.
pub(super) const TEMP_PREFIX: &str = "part-";

/// The size of each database's page cache.
const CACHE_BYTES: usize = 64 * 1024 * 1024;

/// Where the databases are stored.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[expect(clippy::exhaustive_enums, reason = "callers must handle every variant")]
pub enum Medium {
    /// In files in the data directory.
    Disk,
    /// In memory, and lost on exit. The benchmark uses this to measure without the disk.
    Memory,
}

/// A redb database whose transactions fail with the I/O error that made it unusable.
pub(super) struct Database {
    redb: redb::Database,
    cause: Cause,
    pending: PendingIo,
}

impl Database {
    /// Opens a database, creating it if it does not exist.
    pub(super) fn open(directory: &Path, name: &'static str, medium: Medium) -> io::Result<Self> {
        let path = directory.join(name);
        let cause = Cause::default();
        let pending = PendingIo::default();
        let mut builder = redb::Database::builder();
        builder.set_cache_size(CACHE_BYTES);
        let open_file = || {
            builder.create_with_backend(DatabaseFile::open(directory, name, cause.clone(), pending.clone())?)
        };
        let opened = match medium {
            Medium::Disk if path.try_exists()? => open_file(),
            Medium::Disk => create(directory, &path).and_then(|()| open_file()),
            Medium::Memory => builder.create_with_backend(InMemoryBackend::new()),
        };
        match opened {
            Ok(redb) => Ok(Self { redb, cause, pending }),
            Err(error) => {
                let is_corrupt = matches!(error, DatabaseError::Storage(redb::StorageError::Corrupted(_)));
                let error = cause.explain(db_error(error));
                let problem = format!("{}: {error}", path.display());
                if is_corrupt
                    || matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof)
                {
                    return Err(io::Error::other(format!("{problem}; {LOST_DATA_REMEDY}")));
                }
                Err(io::Error::other(problem))
            }
        }
    }

    pub(super) fn pending_io(&self) -> PendingIo {
        self.pending.clone()
    }

    /// Begins a read transaction, which does not keep the database open.
    pub(super) fn begin_read(&self) -> io::Result<Reading> {
        let transaction = self.redb.begin_read().map_err(|error| self.cause.explain(db_error(error)))?;
        Ok(Reading { transaction, cause: self.cause.clone() })
    }

    /// Runs `work` in a write transaction, and commits if it succeeds. The commit is durable by default.
    pub(super) fn write<T>(
        &self,
        work: impl FnOnce(&mut WriteTransaction) -> io::Result<T>,
    ) -> io::Result<T> {
        let written = self.redb.begin_write().map_err(db_error).and_then(|mut transaction| {
            let output = work(&mut transaction)?;
            transaction.commit().map_err(db_error)?;
            Ok(output)
        });
        written.map_err(|error| self.cause.explain(error))
    }
}

/// A read transaction of a [`Database`].
pub(super) struct Reading {
    transaction: ReadTransaction,
    cause: Cause,
}

impl Reading {
    /// Runs `work` in the transaction.
    pub(super) fn run<T>(self, work: impl FnOnce(&ReadTransaction) -> io::Result<T>) -> io::Result<T> {
        work(&self.transaction).map_err(|error| self.cause.explain(error))
    }
}

/// Verifies the checksum of every page of a closed database. An ordinary read does not.
///
/// Returns whether redb had to repair it. That is so after every crash, and redb then drops a last
/// transaction that is damaged.
pub(super) fn check_integrity(directory: &Path, name: &str) -> io::Result<bool> {
    let check = || {
        let has_repaired = Arc::new(AtomicBool::new(false));
        let reported = Arc::clone(&has_repaired);
        let mut database = redb::Database::builder()
            .set_cache_size(CACHE_BYTES)
            .set_repair_callback(move |_| reported.store(true, Ordering::Relaxed))
            .open(directory.join(name))?;
        let is_intact = database.check_integrity()?;
        Ok::<_, DatabaseError>(!is_intact || has_repaired.load(Ordering::Relaxed))
    };
    match catch_unwind(check) {
        Ok(Ok(has_repaired)) => Ok(has_repaired),
        Ok(Err(error)) => Err(io::Error::other(format!("{name} fails its integrity check: {error}"))),
        // redb panics on some damaged pages.
        Err(_) => Err(io::Error::other(format!("{name} fails its integrity check"))),
    }
}

/// Creates an empty database under a temporary name and renames it. A partly written database cannot be
/// opened, so creating it in place would let a crash or a full disk prevent every later start.
fn create(directory: &Path, path: &Path) -> Result<(), DatabaseError> {
    let temp_file = temp_file(directory)?;
    redb::Database::create(temp_file.path())?.close()?;
    temp_file.persist_noclobber(path).map_err(|error| error.error)?;
    Ok(File::open(directory)?.sync_all()?)
}

/// Creates a temporary file in `directory`, which is deleted on drop unless it is persisted.
pub(super) fn temp_file(directory: &Path) -> io::Result<NamedTempFile> {
    tempfile::Builder::new().prefix(TEMP_PREFIX).tempfile_in(directory)
}

/// Removes the temporary files that a crash left behind.
pub(super) fn remove_temp_files(directory: &Path) -> io::Result<()> {
    for file in fs::read_dir(directory)? {
        let file = file?;
        if file.file_name().as_encoded_bytes().starts_with(TEMP_PREFIX.as_bytes()) {
            remove(&file.path())?;
        }
    }
    Ok(())
}

/// Removes a file if it exists.
pub(super) fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Converts any redb error to an `io::Error`.
pub(super) fn db_error(error: impl Into<redb::Error>) -> io::Error {
    match error.into() {
        redb::Error::Io(error) => error,
        error => io::Error::other(error),
    }
}

pub(super) fn get_meta<T: DeserializeOwned>(
    metadata: &impl ReadableTable<&'static str, &'static [u8]>,
    name: &str,
) -> io::Result<Option<T>> {
    let found = metadata.get(name).map_err(db_error)?;
    found.map(|bytes| decoded(bytes.value())).transpose()
}

pub(super) fn set_meta(
    metadata: &mut Table<'_, &'static str, &'static [u8]>,
    name: &str,
    value: &impl Serialize,
) -> io::Result<()> {
    metadata.insert(name, encoded(value)?.as_slice()).map_err(db_error)?;
    Ok(())
}
