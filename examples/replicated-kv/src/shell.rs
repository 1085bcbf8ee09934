//! Quotes the paths in the commands that the store suggests.

use std::path::Path;

/// Formats `path` as one word of a shell command.
pub(crate) fn shell_word(path: &Path) -> String {
    let text = path.to_string_lossy();
    // Quoting fails only for a zero byte, which no file's path has.
    shlex::try_quote(&text).map_or_else(|_| text.to_string(), Into::into)
}
