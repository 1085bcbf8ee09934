//! Numbered headers, for the contenders that carry whole frames.

use replink_transport::frame::{ClusterId, Command, GenericHeader};

#[inline]
pub(super) fn numbered(
    cluster: ClusterId,
    command: Command,
    sequence: u64,
    body_len: usize,
) -> GenericHeader {
    let mut header = GenericHeader::new(cluster, command, body_len);
    header.reserved_command[..8].copy_from_slice(&sequence.to_le_bytes());
    header
}

#[inline]
pub(super) fn sequence(header: &GenericHeader) -> u64 {
    u64::from_le_bytes(std::array::from_fn(|index| header.reserved_command[index]))
}
