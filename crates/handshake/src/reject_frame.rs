//! Construction of the acceptor's reject frame (H-7, H-11).

use replink_frame::{
    Challenge, Command, Flags, GenericHeader, HandshakeFields, HandshakeFrameError, KeyId, ReplicaId, Status,
    Version,
};

use crate::mac::acceptor_v2;
use crate::policy::PROBE_LANE;
use crate::{ChannelBinding, Key, Local, Rejection};

/// The reason for refusing a peer.
pub(crate) struct RejectReason {
    pub(crate) status: Status,
    pub(crate) retry_after_ms: u32,
    pub(crate) frame_error: Option<HandshakeFrameError>,
    /// The required flags that the peer did not offer.
    pub(crate) missing: Flags,
}

impl From<Status> for RejectReason {
    fn from(status: Status) -> Self {
        Self { status, retry_after_ms: 0, frame_error: None, missing: Flags::NONE }
    }
}

impl From<HandshakeFrameError> for RejectReason {
    fn from(error: HandshakeFrameError) -> Self {
        Self { frame_error: Some(error), ..error.status().into() }
    }
}

/// The inputs to the MAC of a version 2 reject.
pub(crate) struct RejectAuth<'a> {
    pub(crate) key: &'a Key,
    pub(crate) nonce: [u8; 32],
    pub(crate) binding: &'a ChannelBinding,
}

/// Builds the reject for a peer whose first frame was `first_frame`, which may be arbitrary bytes.
///
/// `proof` looks up the key from the key id and replica id that a version 2 Hello claims. If it returns
/// `None`, the reject has no MAC.
pub(crate) fn reject<'a>(
    local: &Local,
    first_frame: &[u8; 256],
    refusal: &RejectReason,
    proof: impl FnOnce(KeyId, ReplicaId) -> Option<RejectAuth<'a>>,
) -> ([u8; 256], Rejection) {
    let header = GenericHeader::view(first_frame);
    let is_hello = header.command == Command::REPLICA_HELLO;
    let theirs = HandshakeFields::view(header);
    // D-1: answer a Hello in its own version, even if it is malformed. Any other frame has no version, and
    // gets a version 1 reject.
    let version_byte = if is_hello { theirs.version } else { Version::V1.wire() };

    let mut reject = Challenge::new(local.cluster, local.replica, Version::V1);
    let mut authenticated = false;
    let fields = reject.fields_mut();
    fields.version = version_byte;
    fields.status = refusal.status;
    match Version::from_wire(version_byte) {
        Some(Version::V1) => fields.status = refusal.status.to_v1(),
        Some(Version::V2) => {
            fields.retry_after_ms = refusal.retry_after_ms.into();
            fields.incarnation = local.incarnation.into();
            // H-11: flags and share stay zero; key id and lane echo the Hello.
            fields.key_id = theirs.key_id;
            fields.lane = theirs.lane;
            reject.set_release(local.release);
            if let Some(proof) = proof(theirs.key_id, header.replica) {
                authenticated = true;
                reject.fields_mut().nonce = proof.nonce;
                let mac = acceptor_v2(&local.app, proof.key, first_frame, &reject, proof.binding);
                mac.write_to(&mut reject.fields_mut().mac);
            }
        }
        None => {} // The layout of an unknown version is unknown.
    }
    let rejection = Rejection {
        status: refusal.status,
        claimed: is_hello.then_some(header.replica),
        authenticated,
        frame_error: refusal.frame_error,
        missing: refusal.missing,
        is_introduction: Version::from_wire(version_byte) == Some(Version::V2)
            && theirs.lane.get() == PROBE_LANE
            && theirs.flags().contains(Flags::INTRODUCTION),
    };
    (*reject.bytes(), rejection)
}
