//! The events that a shard yields to its embedder.

use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use replink_frame::{Flags, ReplicaId, Status};
use replink_handshake::{Peer, PeerReject, Rejection, settings_of};

use super::own_address::AddressMismatch;
use crate::Admitted;
use crate::exchange::UnreachableReason;
use crate::membership::{JoinRequest, MembershipEvent};
use crate::mesh::{self, DownReason, LinkId};
use crate::proto::endpoint::SET_A_KEY;

/// An event from [`Shard::poll`](super::Shard::poll).
///
/// A link's events come from the shard that owns it. All other events come from shard 0.
///
/// # Ordering
///
/// Each link yields one [`Event::Up`], then its frames, then one [`Event::Down`] or [`Event::Renewed`]. This
/// holds even if the link moves between shards.
///
/// Links on different shards are not ordered, except those of the same peer and lane. A newer link may be up
/// while an older one is still closing. All events of the older link then precede the frames of the newer one
/// ([C-3](crate::protocol#c-3)), and outgoing frames use the newer one.
#[derive(Debug)]
#[non_exhaustive]
pub enum Event<'a> {
    /// A link has come up, and this shard owns it.
    Up(LinkUp),
    /// An application frame has arrived.
    Frame {
        /// The link that carried the frame.
        link: LinkId,
        /// The sender.
        peer: ReplicaId,
        /// The link's lane.
        lane: u16,
        /// The frame, borrowed from the receive buffer.
        frame: Admitted<'a>,
    },
    /// A link is down and yields nothing more.
    ///
    /// If either end closed it gracefully, all of the peer's frames have been delivered and queued frames are
    /// still written. Otherwise frames in both directions may be lost.
    Down(LinkDown),
    /// A link was replaced without loss, because of its key or its age. This takes the place of
    /// [`Event::Down`].
    ///
    /// All of the peer's frames on the old link have been delivered. The new link is already up, and its
    /// frames follow. Frames queued on the old link are still written. If any of them is lost, the new link goes
    /// down ([R-3](crate::protocol#r-3)), and [`Warning::Undelivered`] counts those that had not been written.
    Renewed {
        /// The old link.
        link: LinkId,
        /// The replica at the other end.
        peer: ReplicaId,
        /// The lane of both links.
        lane: u16,
        /// The new link.
        by: LinkId,
    },
    /// A send queue that returned [`Backpressure`](crate::SendCause::Backpressure) is empty again.
    Drained {
        /// The link whose queue is empty.
        link: LinkId,
        /// The replica at the other end.
        peer: ReplicaId,
        /// The link's lane.
        lane: u16,
    },
    /// A link has moved to another shard, which yields its further events.
    Released {
        /// The link that moved.
        link: LinkId,
        /// The replica at the other end.
        peer: ReplicaId,
        /// The index of the new owner.
        to: usize,
    },
    /// A link has moved here from a shard that emitted [`Event::Released`].
    Adopted {
        /// The link that moved.
        link: LinkId,
        /// The replica at the other end.
        peer: ReplicaId,
        /// The index of the previous owner.
        from: usize,
    },
    /// This node refused a connection, or a peer rejected this node's handshake.
    Rejected(Refusal),
    /// A peer that this replica dials cannot be reached. Emitted for each new reason, and then once a minute.
    Unreachable(Unreachable),
    /// A condition that needs an operator's attention.
    Warning(Warning),
    /// A new configuration is in force.
    Reloaded(Reloaded),
    /// A holder of the key asks to join. Only a node that has called
    /// [`Handle::follow_log`](super::Handle::follow_log) emits this and [`Event::Membership`].
    Join(JoinRequest),
    /// A replica has joined or was refused, or a peer has a newer roster.
    Membership(MembershipEvent),
    /// The node has shut down or handed off, and its last link has ended. This is the last event of every
    /// shard.
    Stopped,
}

/// The details of [`Event::Up`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct LinkUp {
    /// The link's ID.
    pub link: LinkId,
    /// The peer's identity and the negotiated parameters.
    pub peer: Peer,
    /// The peer's socket address.
    pub address: SocketAddr,
}

/// The details of [`Event::Down`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct LinkDown {
    /// The link's ID.
    pub link: LinkId,
    /// The peer's identity and the negotiated parameters.
    pub peer: Peer,
    /// The peer's socket address.
    pub address: SocketAddr,
    /// Why the link ended.
    pub reason: DownReason,
    /// The number of queued frames that will never be written, including pings and pongs.
    ///
    /// Frames that were written may be lost too, unless the link closed gracefully. In that case this is 0,
    /// the queue is still written, and [`Warning::Undelivered`] reports any failure. Everything that a
    /// previous process had sealed before a hand-off counts as one frame, both here and in that warning.
    pub undelivered: u64,
}

/// The details of [`Event::Unreachable`].
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Unreachable {
    /// The replica that was dialed.
    pub peer: ReplicaId,
    /// The lane that was dialed.
    pub lane: u16,
    /// The last address tried, or `None` if the peer's name has not resolved.
    pub address: Option<SocketAddr>,
    /// The kind of failure.
    pub reason: UnreachableReason,
    /// The status of the reject, if the handshake was rejected.
    pub status: Option<Status>,
    /// How long the peer has been unreachable.
    pub since: Duration,
    /// The number of failed dials in that time, on all lanes.
    pub attempts: u64,
    /// A description of the failure for an operator.
    pub explanation: String,
}

/// The details of [`Event::Reloaded`].
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Reloaded {
    /// The configuration keys whose values changed, such as `cluster.link.max_frame_size`. It never holds
    /// values.
    pub changed: Vec<&'static str>,
}

/// The end of a connection that rejected the other.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
#[expect(clippy::exhaustive_enums, reason = "a connection has exactly two ends")]
pub enum RejectedBy {
    /// This node.
    Us,
    /// The peer.
    Peer,
}

impl RejectedBy {
    /// Returns the word used in events, logs and metrics.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Us => "us",
            Self::Peer => "peer",
        }
    }
}

/// The details of [`Event::Rejected`].
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Refusal {
    /// The socket address of the other end.
    pub address: SocketAddr,
    /// The replica that this node dialed, or the one that an incoming client claimed to be.
    pub peer: Option<ReplicaId>,
    /// The reason for the reject.
    pub status: Status,
    /// Whether the reject frame carried a valid MAC ([H-7](crate::protocol#h-7)).
    pub authenticated: bool,
    /// Which end rejected the other.
    pub by: RejectedBy,
    /// A description for an operator, with a hint at the fix.
    pub explanation: String,
}

impl Refusal {
    /// Describes a refusal by this node that carried no MAC.
    pub(super) fn unsigned(
        address: SocketAddr,
        peer: Option<ReplicaId>,
        status: Status,
        explanation: String,
    ) -> Self {
        Self { address, peer, status, authenticated: false, by: RejectedBy::Us, explanation }
    }

    /// Describes a handshake that this node rejected.
    pub(super) fn by_us(address: SocketAddr, rejection: &Rejection) -> Self {
        Self {
            address,
            peer: rejection.claimed,
            status: rejection.status,
            authenticated: rejection.authenticated,
            by: RejectedBy::Us,
            explanation: rejection.to_string(),
        }
    }

    /// Describes a reject from a peer. `flags` are the link features that this node supports.
    pub(super) fn by_peer(address: SocketAddr, reject: PeerReject, flags: Flags) -> Self {
        let missing = match (Flags::SEALED | Flags::EPHEMERAL).without(flags) {
            Flags::NONE => Flags::POST_QUANTUM.without(flags),
            // Without these, `POST_QUANTUM` is absent whatever its setting is.
            missing => missing,
        };
        let lacks_required_feature =
            reject.authenticated && reject.status == Status::POLICY_MISMATCH && missing != Flags::NONE;
        let explanation = if lacks_required_feature {
            format!(
                "replica {} rejected us with {}, authenticated: it requires a feature that is \"off\" here; compare {} on both \
                 ends",
                reject.from,
                reject.status,
                settings_of(missing)
            )
        } else {
            reject.to_string()
        };
        Self {
            address,
            peer: Some(reject.from),
            status: reject.status,
            authenticated: reject.authenticated,
            by: RejectedBy::Peer,
            explanation,
        }
    }
}

/// A condition that needs an operator's attention. Its `Display` text says what to do.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Warning {
    /// A problem found by the mesh.
    Mesh(mesh::MeshWarning),
    /// An unauthenticated link has come up. Either authentication is disabled, or this node is migrating and
    /// the peer has no key yet ([H-12](crate::protocol#h-12)).
    Unauthenticated {
        /// The replica that the peer claims to be.
        peer: ReplicaId,
        /// The peer's socket address.
        address: SocketAddr,
    },
    /// This node is still migrating, so it admits peers without a key ([H-12](crate::protocol#h-12)). Emitted
    /// hourly.
    Migrating {
        /// The number of unauthenticated links that are up.
        unauthenticated: usize,
    },
    /// A peer offered a feature that is off here, and disconnected after reading our challenge.
    ///
    /// It probably requires that feature, and runs a release that sends no reject
    /// ([D-12](crate::protocol#d-12)). A release that does causes [`Event::Rejected`] instead.
    Declined {
        /// The replica that the peer claims to be. It has not authenticated.
        peer: ReplicaId,
        /// The peer's socket address.
        address: SocketAddr,
        /// The features that the peer offered and this node declined.
        flags: Flags,
    },
    /// The listener cannot accept connections.
    Accept {
        /// The operating system's error.
        error: String,
    },
    /// A link that was closing gracefully could not write all its queued frames. Its connection ended first,
    /// or [`Handle::leave_max`](super::Handle::leave_max) passed.
    Undelivered {
        /// The replica at the other end.
        peer: ReplicaId,
        /// The link's lane.
        lane: u16,
        /// The link. Its shard emits [`Event::Down`] or [`Event::Renewed`] for it.
        link: LinkId,
        /// The number of frames that were not written, including pings and pongs.
        frames: u64,
    },
    /// Reports of refused connections were suppressed, because there were too many.
    RefusalsUntold {
        /// The number of failures that were not reported individually.
        count: u64,
    },
    /// Peers cannot reach this replica at its address in `cluster.nodes`.
    ///
    /// Emitted at start, on a reload, and when the replica's own name resolves to new addresses.
    OwnAddress(AddressMismatch),
    /// The node's links do not fit the limit on open files. Emitted at start.
    DescriptorLimit {
        /// The descriptors that the process needs with all links up.
        needed: u64,
        /// The soft limit, `RLIMIT_NOFILE`.
        limit: u64,
    },
    /// The node's threads do not fit the limit of the process's cgroup or user. Emitted at start.
    ThreadLimit {
        /// The threads that count against the limit once the node runs.
        needed: u64,
        /// The limit: `pids.max` or `RLIMIT_NPROC`.
        limit: u64,
    },
    /// A reload removed a majority of the voters, or made them standbys. It was applied regardless.
    VotersRemoved {
        /// The replicas that are no longer voters.
        removed: Vec<ReplicaId>,
        /// The number of voters before the reload.
        before: usize,
    },
    /// The roster from `follow_log` has a member for which the pair file has no secret. Only that member gets no link.
    NoPairSecret {
        /// The member.
        peer: ReplicaId,
    },
    /// A reload dropped the key of every link, and no peer has proved a key that remains. It was applied regardless.
    ///
    /// After the last step of a rotation, this is emitted only once a handshake has failed for lack of the new key.
    KeyDropped {
        /// The number of links that used a dropped key.
        links: usize,
    },
}

impl Warning {
    /// Returns a stable one-word name for the kind of warning.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Mesh(warning) => warning.kind(),
            Self::Unauthenticated { .. } => "unauthenticated",
            Self::Migrating { .. } => "migrating",
            Self::Declined { .. } => "declined",
            Self::Accept { .. } => "accept",
            Self::Undelivered { .. } => "undelivered",
            Self::RefusalsUntold { .. } => "refusals_untold",
            Self::OwnAddress(_) => "own_address",
            Self::DescriptorLimit { .. } | Self::ThreadLimit { .. } => "resource_limit",
            Self::VotersRemoved { .. } => "voters_removed",
            Self::NoPairSecret { .. } => "no_pair_secret",
            Self::KeyDropped { .. } => "key_dropped",
        }
    }
}

impl fmt::Display for Warning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Mesh(warning) => warning.fmt(f),
            Self::OwnAddress(mismatch) => mismatch.fmt(f),
            Self::DescriptorLimit { needed, limit } => write!(
                f,
                "this process needs about {needed} file descriptors with all links up, but its limit of open files \
                 is {limit}: raise it (ulimit -n, LimitNOFILE) or lower cluster.link.lanes"
            ),
            Self::ThreadLimit { needed, limit } => write!(
                f,
                "this replica brings the number of threads to {needed}, but the limit is {limit}: raise it \
                 (ulimit -u, TasksMax, pids.max) or use fewer shards"
            ),
            Self::VotersRemoved { removed, before } => {
                let ids: Vec<_> = removed.iter().map(ToString::to_string).collect();
                write!(
                    f,
                    "the reload removed a majority of the voters ({} of {before}: replicas {}), so the rest count as \
                     a majority without them; if that was not intended, restore cluster.nodes and reload",
                    removed.len(),
                    ids.join(", ")
                )
            }
            Self::NoPairSecret { peer } => write!(
                f,
                "replica {peer} is in the roster, but the pair file has no secret for it, so it gets no link; unless it is \
                 being removed, add the secret and reload"
            ),
            Self::KeyDropped { links } => write!(
                f,
                "the reload dropped the key of every link ({links}), and no peer has proved that it has the new key, so \
                 the links stay down unless the peers load it too; to keep them, accept the old key again, as \
                 replink rotate does until all replicas have the new one"
            ),
            Self::Unauthenticated { peer, address } => {
                write!(f, "accepted {address} as replica {peer} without authentication: {SET_A_KEY}")
            }
            Self::Migrating { unauthenticated } => write!(
                f,
                "this replica is still migrating, with {unauthenticated} links without authentication: remove \
                 cluster.auth.migrating once all replicas have a key"
            ),
            Self::Declined { peer, address, flags } => write!(
                f,
                "most likely policy_mismatch: replica {peer} at {address} offered {flags}, which cluster.link has \
                 \"off\" here, and disconnected after our challenge; compare {} on both ends",
                settings_of(*flags)
            ),
            Self::Accept { error } => {
                write!(
                    f,
                    "can't accept connections: {error}; retrying; if this persists, raise the limit of open files"
                )
            }
            Self::Undelivered { peer, lane, frames, .. } => write!(
                f,
                "{frames} frames for replica {peer} on lane {lane} were still queued when their link finished \
                 closing: the peer reads too slowly, or is gone"
            ),
            Self::RefusalsUntold { count } => write!(
                f,
                "{count} more connections failed or were refused and were not logged; the metrics count all of them"
            ),
        }
    }
}
