//! The file of a redb database, which remembers why it failed.
//!
//! redb returns an I/O error once, to whichever thread caused it, and from then on answers every caller with
//! "Previous I/O error occurred". The error that stops Raft is usually one of the later ones.

use std::fs::{File, TryLockError};
use std::io;
use std::ops::Bound;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

use redb::backends::FileBackend;
use redb::{BackendError, DatabaseError, StorageBackend};

use super::pending_io::PendingIo;

/// The I/O error that made redb give up on a file. Clones share it.
#[derive(Clone, Default, Debug)]
pub(super) struct Cause(Arc<Mutex<Option<String>>>);

impl Cause {
    /// Replaces redb's "Previous I/O error occurred" with that error. Returns any other `error` unchanged.
    pub(super) fn explain(&self, error: io::Error) -> io::Error {
        let inner = error.get_ref().and_then(|inner| inner.downcast_ref());
        if !matches!(inner, Some(redb::Error::PreviousIo)) {
            return error;
        }
        // The kind stays `Other`, so that no caller retries: free space does not make the database usable
        // again.
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone().map_or(error, io::Error::other)
    }

    /// Overwrites any earlier error. redb stops using the file once it gives up, so it has tolerated that
    /// one.
    fn record(&self, problem: String) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(problem);
    }
}

/// Returns whether redb has the database in `file` open, in any program.
pub(super) fn is_open_in_redb(file: &File) -> bool {
    let is_locked = |file| FileBackend::new(file).query_lock_range(Bound::Unbounded, Bound::Unbounded);
    matches!(file.try_clone().map(is_locked), Ok(Ok(true)))
}

/// redb's own file backend, with errors that name the file and are recorded in a [`Cause`].
///
/// It also holds `flock` on the file. `backup`, `confirm` and `replace` find a running replica by that lock,
/// and on Linux it is independent of redb's locks of byte ranges.
#[derive(Debug)]
pub(super) struct DatabaseFile {
    backend: FileBackend,
    /// A duplicate of the backend's descriptor, so that our lock and redb's never exclude each other.
    file: File,
    name: &'static str,
    cause: Cause,
    pending: PendingIo,
}

impl DatabaseFile {
    /// Opens the existing database `name` in `directory`.
    pub(super) fn open(
        directory: &Path,
        name: &'static str,
        cause: Cause,
        pending: PendingIo,
    ) -> Result<Self, DatabaseError> {
        let file = File::options().read(true).write(true).open(directory.join(name))?;
        // redb would start a new database in an empty file, and a replica that lost its vote could vote
        // twice.
        if file.metadata()?.len() == 0 {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "the file is empty").into());
        }
        Ok(Self { backend: FileBackend::new(file.try_clone()?), file, name, cause, pending })
    }

    fn call<T>(
        &self,
        action: &str,
        call: impl FnOnce() -> Result<T, BackendError>,
    ) -> Result<T, BackendError> {
        self.pending.track(call).map_err(|error| self.failed(action, &error.into()).into())
    }

    fn failed(&self, action: &str, error: &io::Error) -> io::Error {
        let problem = format!("cannot {action} {}: {error}", self.name);
        self.cause.record(problem.clone());
        io::Error::new(error.kind(), problem)
    }
}

impl StorageBackend for DatabaseFile {
    fn len(&self) -> Result<u64, BackendError> {
        self.call("get the size of", || self.backend.len())
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.call("read", || self.backend.read(offset, out))
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.call("resize", || self.backend.set_len(len))
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.call("sync", || self.backend.sync_data())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.call("write", || self.backend.write(offset, data))
    }

    fn close(&self) -> Result<(), BackendError> {
        let closed = self.backend.close();
        // A read transaction may keep the descriptor open. This fails only where there are no locks.
        drop(self.file.unlock());
        closed
    }

    // The trait's default lock methods take no locks, which would let two processes open the database.

    fn try_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        // Ours comes second, because redb takes and releases `flock` to look for another holder.
        let is_refused =
            || cfg!(target_os = "linux") && matches!(self.file.try_lock(), Err(TryLockError::WouldBlock));
        Ok(self.backend.try_lock_range(start, end)? && !is_refused())
    }

    fn try_lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.backend.try_lock_shared_range(start, end)
    }

    fn lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.backend.lock_range(start, end)
    }

    fn lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.backend.lock_shared_range(start, end)
    }

    fn unlock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.backend.unlock_range(start, end)
    }

    fn query_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.backend.query_lock_range(start, end)
    }
}
