//! [`SecretFileError`]: why a key file, a pair file or a `cluster.toml` was refused.

use std::io;
use std::path::PathBuf;

use thiserror::Error;

use super::text::path_text;

/// The maximum size of a key file or a pair file, in bytes.
pub const SECRET_FILE_BYTES_MAX: usize = 64 * 1024;

/// The reason why a secret file was refused.
#[derive(Error, Debug)]
#[non_exhaustive]
pub enum SecretFileError {
    /// The file cannot be opened or read.
    #[error("can't be read: {0}")]
    Unreadable(#[from] io::Error),
    /// The file is larger than [`SECRET_FILE_BYTES_MAX`].
    #[error("has more than {SECRET_FILE_BYTES_MAX} bytes")]
    TooLong,
    /// All users can write the file, or they can read it and it is not on a read-only mount.
    #[error("is accessible to all users (mode {mode:04o})")]
    OpenToAll {
        /// The permission bits of the file.
        mode: u32,
    },
    /// All users can reach a directory on the way to the file, and write to it.
    #[error("could be replaced, because all users can write to {}", path_text(.directory))]
    OpenDirectory {
        /// The directory, which is neither sticky nor in a volume.
        directory: PathBuf,
    },
    /// All users can write to a directory on the way to the file, and another user owns something behind it.
    #[error(
        "may have been replaced, because all users can write to {}, and {} belongs to user {owner}",
        path_text(.directory),
        path_text(.entry)
    )]
    ForeignEntry {
        /// The directory, which is not sticky.
        directory: PathBuf,
        /// The file, or a link or directory on the way to it.
        entry: PathBuf,
        /// The user id of the entry's owner.
        owner: u32,
    },
    /// The file is writable by its group. [`SystemSources`](super::SystemSources) only warns about this;
    /// stricter sources may refuse it.
    #[error("is writable by its group (mode {mode:04o})")]
    WritableForGroup {
        /// The permission bits of the file.
        mode: u32,
    },
    /// The file belongs neither to this process's user nor to root. [`SystemSources`](super::SystemSources)
    /// only warns about this; stricter sources may refuse it.
    #[error("belongs to user {owner}, who is neither this process's user nor root")]
    ForeignOwner {
        /// The user id of the owner.
        owner: u32,
    },
}
