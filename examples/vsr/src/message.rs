//! The messages of the protocol, and their layout in frames.

use replink_transport::Bytes;
use replink_transport::frame::{ClusterId, GenericHeader, commands};
use zerocopy::little_endian::{U16, U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use crate::{GroupId, Operation};

commands! {
    /// The type of a [`Message`], which is the command of its frame.
    pub enum Kind {
        /// The primary has appended `operations`, and its log now ends at `op`.
        Prepare = 32,
        /// A backup has the primary's log up to `op`.
        PrepareOk = 33,
        /// The primary's heartbeat. Its log ends at `op`.
        Commit = 34,
        /// The sender has left all earlier views.
        StartViewChange = 35,
        /// A backup's whole log, for the primary of the new view.
        DoViewChange = 36,
        /// The primary's whole log. It also answers `GetState`.
        StartView = 37,
        /// A backup has missed operations, or the start of the view.
        GetState = 38,
        /// The sender has restarted without its state.
        Recovery = 39,
        /// The answer to the `Recovery` with the same `nonce`. Only the primary includes its log.
        RecoveryResponse = 40,
    }
}

/// A message between the replicas of one group. Every message describes the state of its sender.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Message {
    /// The type of the message.
    pub kind: Kind,
    /// The group of the sender and the recipient.
    pub group: GroupId,
    /// The sender's view.
    pub view: u32,
    /// The last view whose log the sender has installed.
    pub log_view: u32,
    /// The length of the sender's log, which is also the number of its last operation.
    pub op: u32,
    /// The number of operations that the sender knows to be committed.
    pub commit: u32,
    /// Identifies one recovery. It is zero in other messages.
    pub nonce: u64,
    /// The part of the log that the [`Kind`] describes.
    pub operations: Vec<Operation>,
}

/// This protocol's fields in the `reserved_command` bytes of a frame's header.
#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
struct Fields {
    group: U16,
    log_view: U32,
    op: U32,
    commit: U32,
    nonce: U64,
}

impl Message {
    /// Returns the header and the body of the message's frame.
    pub fn encode(&self, cluster: ClusterId) -> (GenericHeader, Bytes) {
        let body: Vec<u8> = self.operations.iter().flat_map(|operation| operation.to_le_bytes()).collect();
        let fields = Fields {
            group: self.group.into(),
            log_view: self.log_view.into(),
            op: self.op.into(),
            commit: self.commit.into(),
            nonce: self.nonce.into(),
        };
        let mut header = GenericHeader::new(cluster, self.kind.into(), body.len()).with_fields(&fields);
        header.view = self.view.into();
        (header, body.into())
    }

    /// Reads a frame. Returns `None` if its command is unknown or its body is not a list of operations.
    pub fn decode(header: &GenericHeader, body: &[u8]) -> Option<Self> {
        let fields: &Fields = header.fields();
        let operations = <[U64]>::ref_from_bytes(body).ok()?;
        Some(Self {
            kind: Kind::try_from(header.command).ok()?,
            group: fields.group.get(),
            view: header.view.get(),
            log_view: fields.log_view.get(),
            op: fields.op.get(),
            commit: fields.commit.get(),
            nonce: fields.nonce.get(),
            operations: operations.iter().map(|operation| operation.get()).collect(),
        })
    }
}
