//! Writes a command's new directory under a temporary name, so that a failure leaves no partial result.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use crate::storage::holds_data;

/// How the name of the temporary directory begins. The dot keeps the remains of a killed command out of a
/// shell's `*`.
const PREFIX: &str = ".partial-";

/// A temporary directory beside the target. Dropping it deletes whatever has not been published.
pub(crate) struct Staging {
    temporary: TempDir,
    parent: PathBuf,
    target: PathBuf,
}

impl Staging {
    /// Fails if `target` exists, even as an empty directory or a dangling link.
    pub(crate) fn new(target: &Path) -> io::Result<Self> {
        if target.components().as_path().symlink_metadata().is_ok() {
            return Err(io::Error::other(format!(
                "{} exists; delete it if it is from an earlier try, or give --to a new directory",
                target.display()
            )));
        }
        let parent = target.parent().filter(|parent| *parent != Path::new("")).unwrap_or(Path::new("."));
        let unwritable = |error| io::Error::other(format!("cannot write in {}: {error}", parent.display()));
        let parent = parent.canonicalize().map_err(unwritable)?;
        warn_of_remains(&parent);
        let temporary = tempfile::Builder::new()
            .prefix(PREFIX)
            .permissions(Permissions::from_mode(0o700))
            .tempdir_in(&parent)
            .map_err(unwritable)?;
        Ok(Self { temporary, parent, target: target.to_owned() })
    }

    /// Fails if the target would be inside a data directory or a backup.
    pub(crate) fn refuse_inside_data(&self) -> io::Result<()> {
        let Some(outer) = self.parent.ancestors().find(|ancestor| holds_data(ancestor)) else {
            return Ok(());
        };
        Err(io::Error::other(format!(
            "{} would be inside the data directory or backup {}; name a directory outside it",
            self.target.display(),
            outer.display()
        )))
    }

    /// Returns the path at which the caller creates the result.
    pub(crate) fn output(&self) -> PathBuf {
        self.temporary.path().join("output")
    }

    /// Creates an empty directory for files that are no part of the result.
    pub(crate) fn scratch(&self) -> io::Result<PathBuf> {
        tempfile::tempdir_in(&self.temporary).map(TempDir::keep)
    }

    /// Renames the result to the target. That fails if another command has put its own result there
    /// meanwhile.
    pub(crate) fn publish(self) -> io::Result<()> {
        File::open(self.output())?.sync_all()?;
        fs::rename(self.output(), &self.target)
            .map_err(|error| io::Error::other(format!("cannot create {}: {error}", self.target.display())))?;
        File::open(&self.parent)?.sync_all()
    }
}

/// Names the temporary directories of other commands. It deletes none, because another machine may share
/// `parent` and still be writing one.
fn warn_of_remains(parent: &Path) {
    for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
        if entry.file_name().as_encoded_bytes().starts_with(PREFIX.as_bytes()) {
            tracing::warn!(
                "{} is the incomplete result of another command, and may be as large as the store; delete it unless \
                 that command is still running",
                entry.path().display()
            );
        }
    }
}
