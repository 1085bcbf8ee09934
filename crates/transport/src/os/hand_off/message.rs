//! Encodes the hand-off messages, except for the link state. Integers are little-endian.

use replink_frame::{ClusterId, ReplicaId};

use super::{HandOffError, NodeState, RefusalCode, VERSION};

const MAGIC: &[u8; 8] = b"replhand";

pub(super) const GREETING_LEN: usize = 48;
pub(super) const HEAD_LEN: usize = 16;
pub(super) const NODE_LEN: usize = 32;
pub(super) const ANSWER_LEN: usize = 8;

/// Encodes the successor's first message: the magic, the version, 7 zero bytes and a nonce.
pub(super) fn greeting(nonce: &[u8; 32]) -> [u8; GREETING_LEN] {
    let mut bytes = [0; GREETING_LEN];
    bytes[..8].copy_from_slice(MAGIC);
    bytes[8] = VERSION;
    bytes[16..].copy_from_slice(nonce);
    bytes
}

/// Validates a greeting and returns its nonce.
pub(super) fn read_greeting(bytes: &[u8; GREETING_LEN]) -> Result<[u8; 32], HandOffError> {
    let (head, nonce) = bytes.split_at(16);
    if head[..8] != MAGIC[..] {
        return Err(HandOffError::Format { what: "the greeting has the wrong magic number" });
    }
    if head[8] != VERSION {
        return Err(HandOffError::Version { found: head[8] });
    }
    match nonce.try_into() {
        Ok(nonce) if head[9..] == [0; 7] && nonce != [0; 32] => Ok(nonce),
        _ => Err(HandOffError::Format { what: "the greeting has a zero nonce or nonzero reserved bytes" }),
    }
}

/// The type of a message from the predecessor.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Node = 1,
    Listener = 2,
    Link = 3,
    End = 4,
}

/// Encodes a message header: the kind, 7 zero bytes and the length of the body.
pub(super) fn head(kind: Kind, len: u64) -> [u8; HEAD_LEN] {
    let mut bytes = [0; HEAD_LEN];
    bytes[0] = kind as u8;
    bytes[8..].copy_from_slice(&len.to_le_bytes());
    bytes
}

pub(super) fn read_head(bytes: [u8; HEAD_LEN]) -> Result<(Kind, u64), HandOffError> {
    let [kind, reserved @ .., l0, l1, l2, l3, l4, l5, l6, l7] = bytes;
    if reserved != [0; 7] {
        return Err(HandOffError::Format { what: "nonzero reserved bytes in a message header" });
    }
    let len = u64::from_le_bytes([l0, l1, l2, l3, l4, l5, l6, l7]);
    let (kind, len_is_right) = match kind {
        1 => (Kind::Node, len == NODE_LEN as u64),
        2 => (Kind::Listener, len == 0),
        3 => (Kind::Link, true), // `StateHead::check` bounds the length
        4 => (Kind::End, len == 0),
        _ => return Err(HandOffError::Format { what: "unknown message kind" }),
    };
    if len_is_right { Ok((kind, len)) } else { Err(HandOffError::Format { what: "wrong message length" }) }
}

/// Encodes the node message: incarnation, release, replica, 3 zero bytes and cluster.
pub(super) fn node(node: NodeState) -> [u8; NODE_LEN] {
    let mut bytes = [0; NODE_LEN];
    bytes[..8].copy_from_slice(&node.incarnation.to_le_bytes());
    bytes[8..12].copy_from_slice(&node.release.to_le_bytes());
    bytes[12] = node.replica.0;
    bytes[16..].copy_from_slice(&node.cluster.0);
    bytes
}

pub(super) fn read_node(bytes: [u8; NODE_LEN]) -> Result<NodeState, HandOffError> {
    let [i0, i1, i2, i3, i4, i5, i6, i7, r0, r1, r2, r3, replica, 0, 0, 0, cluster @ ..] = bytes else {
        return Err(HandOffError::Format { what: "nonzero reserved bytes in the node message" });
    };
    Ok(NodeState {
        cluster: ClusterId(cluster),
        replica: ReplicaId(replica),
        incarnation: u64::from_le_bytes([i0, i1, i2, i3, i4, i5, i6, i7]),
        release: u32::from_le_bytes([r0, r1, r2, r3]),
    })
}

/// Encodes the successor's answer to a message: all zeros to accept, or 1, the refusal code and 6 zero bytes.
pub(super) fn answer(refusal: Option<RefusalCode>) -> [u8; ANSWER_LEN] {
    match refusal {
        None => [0; ANSWER_LEN],
        Some(RefusalCode(reason)) => [1, reason, 0, 0, 0, 0, 0, 0],
    }
}

pub(super) fn read_answer(bytes: [u8; ANSWER_LEN]) -> Result<(), HandOffError> {
    match bytes {
        [0, 0, 0, 0, 0, 0, 0, 0] => Ok(()),
        [1, reason, 0, 0, 0, 0, 0, 0] => Err(HandOffError::Refused(RefusalCode(reason))),
        _ => Err(HandOffError::Format { what: "malformed answer" }),
    }
}
