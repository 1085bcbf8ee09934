//! The reject that a dialer sends instead of its Finish (D-12). Version 2 only.

use core::mem::offset_of;

use replink_frame::{
    Challenge, Command, GenericHeader, HandshakeFields, HandshakeFrameError, Hello, RESERVED_COMMAND_OFFSET,
    Status, Version,
};

use crate::hash::Mac;
use crate::mac::dialer_reject_v2;
use crate::reject_frame::RejectReason;
use crate::{ChannelBinding, Key, Local, PeerReject};

/// The inputs to the MAC of a dialer's reject, other than the reject itself.
pub(crate) struct DialerRejectContext<'a> {
    pub(crate) local: &'a Local,
    pub(crate) key: &'a Key,
    pub(crate) hello: &'a Hello,
    pub(crate) challenge: &'a Challenge,
    pub(crate) binding: &'a ChannelBinding,
}

/// Returns whether `frame` is a reject: a Challenge with a nonzero status. Only the command and status
/// decide, never the position in the handshake (H-7, H-8).
pub(crate) fn is_dialer_reject(frame: &[u8; 256]) -> bool {
    let header = GenericHeader::view(frame);
    header.command == Command::REPLICA_CHALLENGE && !HandshakeFields::view(header).status.is_ok()
}

impl DialerRejectContext<'_> {
    /// Builds the dialer's reject with `status`.
    pub(crate) fn make(&self, status: Status) -> [u8; 256] {
        debug_assert!(!status.is_ok());
        let hello = self.hello.fields();
        let mut reject = Challenge::new(self.local.cluster, self.local.replica, Version::V2);
        reject.set_release(self.local.release);
        let fields = reject.fields_mut();
        fields.status = status;
        // H-11: flags and share stay zero; key id and lane echo the Hello. The nonce stays zero too. An
        // acceptor's authenticated reject always has a nonce, so the two cannot be confused.
        fields.key_id = hello.key_id;
        fields.incarnation = self.local.incarnation.into();
        fields.lane = hello.lane;
        let mac = self.mac(&reject);
        mac.write_to(&mut reject.fields_mut().mac);
        *reject.bytes()
    }

    /// Parses, on the acceptor, a frame for which [`is_dialer_reject`] is true.
    ///
    /// The checks are those of a Finish, in the same order (D-4). If the MAC does not verify, the reject is
    /// returned as unauthenticated (D-5).
    pub(crate) fn read(&self, frame: &[u8; 256]) -> Result<PeerReject, RejectReason> {
        // H-10: unused bytes must be zero.
        let reject = Challenge::parse(frame)?;
        let (fields, hello) = (reject.fields(), self.hello.fields());
        if let Some(index) = fields.nonce.iter().position(|&byte| byte != 0) {
            let offset = RESERVED_COMMAND_OFFSET + offset_of!(HandshakeFields, nonce) + index;
            return Err(HandshakeFrameError::UnusedByte { offset }.into());
        }
        if reject.version() != Version::V2 {
            // H-6: the version cannot change within a handshake.
            return Err(Status::UNSUPPORTED_VERSION.into());
        }
        if reject.cluster() != self.local.cluster {
            return Err(Status::CLUSTER_MISMATCH.into());
        }
        if reject.sender() != self.hello.sender() {
            return Err(Status::DIRECTIONAL_RULE.into()); // H-1: not the replica that sent the Hello
        }
        // H-3: `matches` takes constant time.
        let authenticated = self.mac(&reject).matches(&fields.mac);
        let repeated = fields.key_id == hello.key_id
            && fields.incarnation == hello.incarnation
            && fields.lane == hello.lane
            && reject.release() == self.hello.release();
        if authenticated && !repeated {
            return Err(Status::MALFORMED_FRAME.into());
        }
        let retry_after_ms = fields.retry_after_ms.get();
        Ok(PeerReject::new(reject.sender(), fields.status, retry_after_ms, authenticated))
    }

    fn mac(&self, reject: &Challenge) -> Mac {
        dialer_reject_v2(&self.local.app, self.key, self.hello, self.challenge, reject, self.binding)
    }
}
