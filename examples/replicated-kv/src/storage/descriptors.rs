//! Opens snapshot files, waiting if the process or the system is out of file descriptors.
//!
//! Raft stops on any storage error, so a temporary shortage must not be reported as one. These functions
//! block.

use std::fs::File;
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::thread;
use std::time::Duration;

use replink_transport::config::open_file;
use rustix::io::Errno;
use tempfile::NamedTempFile;

use super::Ending;
use super::disk::TEMP_PREFIX;

const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Opens a regular file for reading.
pub(super) fn open(path: &Path, ending: &Ending) -> io::Result<File> {
    retry(ending, || open_file(path))
}

/// Returns a second handle to `file`, which shares its position.
pub(super) fn duplicate(file: &File, ending: &Ending) -> io::Result<File> {
    retry(ending, || file.try_clone())
}

/// Makes the creation, renaming and removal of files in `directory` durable.
pub(super) fn sync_directory(directory: &Path, ending: &Ending) -> io::Result<()> {
    retry(ending, || File::open(directory))?.sync_all()
}

/// Creates a temporary file in `directory`, which is deleted on drop unless it is persisted.
pub(super) fn temp_file(directory: &Path, ending: &Ending) -> io::Result<NamedTempFile> {
    let mut options = File::options();
    options.read(true).write(true).create_new(true).mode(0o600);
    // `tempfile_in` would hide the error number that `retry` needs.
    tempfile::Builder::new()
        .prefix(TEMP_PREFIX)
        .make_in(directory, |path| retry(ending, || options.open(path)))
}

/// Calls `open` until it no longer fails with `EMFILE` or `ENFILE`, or the replica shuts down.
fn retry(ending: &Ending, mut open: impl FnMut() -> io::Result<File>) -> io::Result<File> {
    let mut has_warned = false;
    loop {
        match open() {
            Err(error) if matches!(Errno::from_io_error(&error), Some(Errno::MFILE | Errno::NFILE)) => {
                if !has_warned {
                    tracing::warn!("a snapshot is waiting for a free file descriptor: {error}");
                    has_warned = true;
                }
                ending.check()?;
                thread::sleep(RETRY_INTERVAL);
            }
            result => return result,
        }
    }
}
