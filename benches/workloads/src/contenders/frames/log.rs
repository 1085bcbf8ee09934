//! [`Log`]: where a follower stores an entry before it answers.

use std::fs::File;
use std::os::unix::fs::FileExt;

use anyhow::{Context, Result};

use super::Frame;
use crate::job::Workload;

/// Has no file, and stores nothing, unless the workload [syncs](crate::job::Shape::syncs).
pub(super) struct Log(Option<File>);

impl Log {
    pub(super) fn open(workload: Workload) -> Result<Self> {
        let file = workload.shape().syncs.then(tempfile::tempfile).transpose();
        Ok(Self(file.context("cannot create a file in the temporary directory")?))
    }

    /// Overwrites the previous entry. As in a preallocated log, the sync then has no metadata to write.
    #[inline]
    pub(super) fn store(&self, entry: &Frame) -> Result<()> {
        if let Some(file) = &self.0 {
            file.write_all_at(&entry.0, 0)?;
            file.sync_data()?;
        }
        Ok(())
    }
}
