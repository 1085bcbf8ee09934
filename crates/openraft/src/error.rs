//! [`CallError`]: why an RPC has no response, and how soon openraft should try again.

use std::io;
use std::time::Duration;

use openraft::errors::{NetworkError, RPCError, Timeout, Unreachable};
use openraft::type_config::alias::VoteOf;
use openraft::vote::{RaftLeaderId, RaftVote};
use openraft::{RPCTypes, RaftTypeConfig};
use replink_tokio::{CodecError, ErrorKind, PeerError};
use thiserror::Error;

use crate::wire::Refusal;

#[derive(Error, Debug)]
pub(crate) enum CallError {
    #[error("its record has no usable slot and address")]
    NoSlot,
    #[error("the request cannot be encoded: {0}")]
    Encode(CodecError),
    #[error("{0}")]
    Peer(PeerError),
    #[error("{0}")]
    Refused(Refusal),
    #[error("its reply cannot be decoded: {0}")]
    Decode(CodecError),
    #[error("its response is about other log entries than the request")]
    Mismatch,
    #[error("the snapshot cannot be sent: {0}")]
    Snapshot(io::Error),
}

impl CallError {
    /// Converts the error of an RPC that the owner of `vote` has sent to `target`.
    ///
    /// openraft retries at once after `Timeout` or `Network`, which suits a request that was lost on its way. Every
    /// other error would only recur, so it becomes `Unreachable`, after which openraft backs off.
    pub(crate) fn into_rpc_error<C: RaftTypeConfig>(
        self,
        action: RPCTypes,
        vote: &VoteOf<C>,
        target: &C::NodeId,
        timeout: Duration,
    ) -> RPCError<C> {
        let message = || format!("{action} to node {target}: {self}");
        let lost = match &self {
            Self::Peer(error) if error.may_have_arrived() => Some(error.kind()),
            _ => None,
        };
        match lost {
            Some(ErrorKind::Timeout) => {
                let id = vote.leader_id().node_id().clone();
                Timeout { action, id, target: target.clone(), timeout }.into()
            }
            Some(ErrorKind::PeerDown) => NetworkError::from_string(message()).into(),
            _ => Unreachable::from_string(message()).into(),
        }
    }
}
