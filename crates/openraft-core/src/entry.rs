//! The check of an entry before it is proposed.

use replink_tokio::CodecError;
use replink_tokio::transport::frame::HEADER_SIZE;
use thiserror::Error;

use crate::router::Router;
use crate::types::{Types, Value};
use crate::wire::{Encoding, Header};

/// The bytes reserved for an append with longer terms and node IDs than the one that is measured.
const SIZE_MARGIN: usize = 256;

/// Why an entry must not be proposed, from `Group::check_entry`.
#[derive(Error, Clone, Debug)]
#[non_exhaustive]
pub enum EntryError {
    /// The entry cannot be encoded, or a follower would not decode the same entry.
    #[error("the entry cannot be encoded: {0}")]
    Encode(CodecError),
    /// The entry does not fit in a frame.
    #[error(
        "the entry needs a frame of {frame_size} bytes, but cluster.link.max_frame_size is {max_frame_size}; split the \
         entry, or raise the limit on every replica"
    )]
    #[non_exhaustive]
    TooLarge {
        /// The size of a frame with only this entry, including a small margin.
        frame_size: usize,
        /// This replica's limit.
        max_frame_size: usize,
    },
}

/// Checks that the node `leader` could send an entry with `data`. `to_entry` gives the entry the highest
/// index.
pub fn check_entry<T: Types, D: Value>(
    router: &Router,
    leader: &T::NodeId,
    vote: &T::Vote,
    data: &D,
    to_entry: impl FnOnce(D) -> T::Entry,
) -> Result<(), EntryError> {
    let copy = router.encoding.round_trip(data).map_err(EntryError::Encode)?;
    let append_size =
        append_size::<T>(router.encoding, leader, vote, &to_entry(copy)).map_err(EntryError::Encode)?;
    // A simulated cluster has no handle.
    let Some(handle) = router.cluster.handle() else { return Ok(()) };
    let frame_size = HEADER_SIZE + append_size + SIZE_MARGIN;
    let max_frame_size = handle.config().link.max_frame_size as usize;
    if frame_size > max_frame_size {
        return Err(EntryError::TooLarge { frame_size, max_frame_size });
    }
    Ok(())
}

/// Encodes an append with only `entry`, and returns its size.
///
/// This can fail although the entry's data has passed, because the entry adds levels of nesting.
fn append_size<T: Types>(
    encoding: Encoding,
    leader: &T::NodeId,
    vote: &T::Vote,
    entry: &T::Entry,
) -> Result<usize, CodecError> {
    let log_id = T::log_id(entry);
    let mut append = Vec::new();
    // The leader's ID stands in for the target's, and `log_id` for `prev_log_id` and `leader_commit`.
    encoding.write(&mut append, leader)?;
    encoding.write(&mut append, &(vote, Some(&log_id), Some(&log_id)))?;
    encoding.write_entry(&mut append, entry)?;
    Ok(Header::SIZE + append.len())
}
