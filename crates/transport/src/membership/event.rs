//! [`MembershipEvent`]: what introductions report to the embedder and the operator.

use std::fmt;

use replink_frame::ReplicaId;

use super::{CommittedRoster, HistoryId, Member};
use crate::config::Address;

/// A change of the membership that an introduction has brought about. Its `Display` text is for an operator.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum MembershipEvent {
    /// This node has given a joiner its id.
    Joined(Member),
    /// This node has refused a joiner.
    JoinRefused {
        /// The address that the joiner gave as its own.
        address: Address,
        /// The reason that the joiner got.
        reason: String,
    },
    /// A peer has a newer roster. This node links with its members too, until its own roster is as new.
    Learned {
        /// The peer.
        from: ReplicaId,
        /// Its committed roster.
        roster: CommittedRoster,
    },
    /// A peer has a newer roster that lacks this replica, or gives its id to another. The node keeps running
    /// until the embedder stops it.
    Removed {
        /// The peer.
        from: ReplicaId,
        /// The version of its committed roster.
        version: u64,
    },
    /// A peer has a roster of another history, which this node ignores. Either that roster names another
    /// [`HistoryId`], or it is newer although a majority of this replica's voters knows of no change.
    OtherHistory {
        /// The peer.
        from: ReplicaId,
        /// Its committed roster.
        roster: CommittedRoster,
        /// The history of this replica's committed roster.
        own: Option<HistoryId>,
    },
}

impl MembershipEvent {
    /// Returns a stable one-word name for the kind of event.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Joined(_) => "joined",
            Self::JoinRefused { .. } => "join_refused",
            Self::Learned { .. } => "learned",
            Self::Removed { .. } => "removed",
            Self::OtherHistory { .. } => "other_history",
        }
    }
}

impl fmt::Display for MembershipEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Joined(member) => write!(f, "{} has joined as replica {}", member.address, member.id),
            Self::JoinRefused { address, reason } => {
                write!(f, "refused the join of {address}: {}", reason.escape_debug())
            }
            Self::Learned { from, roster } => {
                let ids: Vec<_> = roster.members().iter().map(|member| member.id.to_string()).collect();
                let (version, ids) = (roster.version(), ids.join(", "));
                write!(
                    f,
                    "replica {from} has the newer roster {version}; linking with its members too: {ids}"
                )
            }
            Self::Removed { from, version } => write!(
                f,
                "this replica is not a member in roster {version}, which replica {from} has committed; stop it, or join \
                 again with an empty log"
            ),
            Self::OtherHistory { from, roster, own } => {
                write!(f, "replica {from} belongs to another history: its roster {} ", roster.version())?;
                match roster.history().zip(*own) {
                    Some((other, own)) if other != own => {
                        write!(f, "is of history {other}, and ours is {own}")?;
                    }
                    _ => f.write_str("is unknown to a majority of our voters")?,
                }
                f.write_str(
                    "; the cluster was restored or founded again, so stop the replicas of the wrong history",
                )
            }
        }
    }
}
