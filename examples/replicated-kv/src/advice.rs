//! What `replace` and `confirm` advise when a replica cannot get its part of the result of `restore`.
//!
//! Neither command sees the other replicas, and without the result, neither can tell a restore from a move.
//! The advice must therefore be safe in the worst case: a restore whose new store has already acknowledged
//! writes. Beginning that again would go back to the backup a second time.

use std::path::Path;

use crate::storage::record;

/// For a replica that lacks the new [history](crate::history). A history without a majority has acknowledged
/// no write.
pub(crate) const CATCH_UP: &str = "finish the steps on the other replicas, and replace this disk once they are ready with the \
    history of step 2; a second restore discards every write since the first, so only if no majority can get that history, \
    stop all replicas, and begin again at step 1 in RECOVERY.md";

/// For a replica that has the new history. The others may have no majority without its disk.
pub(crate) const KEEP: &str = "keep the data, and enable and start the replica";

/// Returns the advice for the replica of the data directory `directory`, if `--with` names no data.
pub(crate) fn for_missing_result(directory: &Path) -> String {
    const CHECK: &str = "give --with this replica's part of the result of restore; if that has been deleted";
    match record::of_data(directory) {
        Some(record) => format!(
            "{CHECK}, note that {} has the data of {}; if step 2 has printed that history, {KEEP}; otherwise {CATCH_UP}",
            directory.display(),
            record.escape_debug()
        ),
        None => format!("{CHECK}, {CATCH_UP}"),
    }
}
