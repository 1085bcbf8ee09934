//! [`Log`]: where a follower stores an entry before it answers.

use std::fs::File;
use std::os::unix::fs::FileExt;

use anyhow::Context;

use super::Frame;
use crate::exit::exit_on_error;
use crate::job::Workload;

/// Has no file, and stores nothing, unless the workload [syncs](crate::job::Shape::syncs).
///
/// An error ends the process on the spot. Returning it would close the follower's connections first, and the
/// leader could then end the process with "connection reset" before the cause is printed.
pub(super) struct Log(Option<File>);

impl Log {
    pub(super) fn open(workload: Workload) -> Self {
        let file = workload.shape().syncs.then(tempfile::tempfile).transpose();
        Self(exit_on_error(file.context("cannot create a file in the temporary directory")))
    }

    /// Overwrites the previous entry. As in a preallocated log, the sync then has no metadata to write.
    #[inline]
    pub(super) fn store(&self, entry: &Frame) {
        if let Some(file) = &self.0 {
            let stored = file.write_all_at(&entry.0, 0).and_then(|()| file.sync_data());
            exit_on_error(stored.context("cannot write to a file in the temporary directory"));
        }
    }
}
