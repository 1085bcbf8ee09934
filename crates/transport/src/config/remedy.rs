//! What to do about a file or a directory that other users can access. A command comes last, so that the
//! reader can paste it.

use std::path::Path;

use super::text::shell_path;

/// `chmod` succeeds without an effect on some file systems, such as a Windows drive under WSL.
const WITHOUT_MODES: &str = "move the file if its file system keeps no modes; otherwise";

/// For an entry of another user behind a directory that all users can write to. In a volume, the reader
/// cannot change that directory's mode.
pub(super) const FOREIGN_ENTRY: &str = "if that user runs the replica, run this as that user; otherwise create it \
    again as root or as the replica's user, or use a sticky directory";

/// For a `cluster.toml` or a directory that all users can write to.
pub(super) fn close_to_writers(path: &Path) -> String {
    format!("{WITHOUT_MODES} run chmod o-w {}", shell_path(path))
}

/// For a file with a secret. The command alone would lock out a replica that reads it as any other user does.
pub(super) fn make_private(file: &Path) -> String {
    format!(
        "{WITHOUT_MODES} give it to the replica's user or group, and then run chmod g-w,o= {}",
        shell_path(file)
    )
}
