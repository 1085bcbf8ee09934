//! What a mesh is configured with.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use replink_frame::{Command, CommandClass, Flags, GoodbyeReason, KeyId, ReplicaId, Version};
use replink_handshake::{Authentication, Peer};

use super::LEAVE_MAX;
use crate::Lack;

/// How many heartbeat intervals ago a ping may have been sent, for its pong to say that the peer is
/// demonstrably alive ([C-1](crate::protocol#c-1)).
pub const ALIVE_INTERVALS: u32 = 2;

/// What a [`Mesh`](super::Mesh) is configured with.
///
/// No duration is longer than [`DURATION_MAX`](crate::DURATION_MAX), which those of a
/// configuration never are.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct MeshSettings {
    /// The cluster's replicas, this one among them, and what each of them does.
    pub members: BTreeMap<ReplicaId, Role>,
    /// Links to each peer. Version 1 has one.
    pub lanes: u16,
    /// The keys that a link may stay up with; `None` where authentication is disabled ([H-12](crate::protocol#h-12)).
    pub keys: Option<Vec<KeyId>>,
    /// Whether links without authentication may stay beside `keys` ([H-12](crate::protocol#h-12)).
    pub migrating: bool,
    /// The one peer that a key of `keys` is for; none for those of a shared secret ([K-3](crate::protocol#k-3)).
    pub pairs: HashMap<KeyId, ReplicaId>,
    /// What this end gives its links where the peer takes part: a link that comes up with less is told of.
    pub flags: Flags,
    /// Without which no link with a key may stay.
    pub required: Flags,
    /// The lowest version that a link with a key may stay in.
    pub min_version: Version,
    /// Lanes of one peer that are dialed at once. The others wait, so that a start is no flood for the peer.
    pub dials_at_once: usize,
    /// Time between two pings; zero for none but while a frame is arriving ([C-2](crate::protocol#c-2)), and then
    /// silence ends no link.
    pub heartbeat_interval: Duration,
    /// How long a silent link is kept.
    pub heartbeat_timeout: Duration,
    /// The longest first wait before a lost link is dialed anew.
    pub reconnect_min: Duration,
    /// The longest wait before it; after an authenticated reject the shortest.
    pub reconnect_max: Duration,
    /// How old a link gets before it is made anew; zero for any age.
    pub link_max_age: Duration,
    /// What each role may send.
    pub commands: CommandPolicy,
}

impl MeshSettings {
    /// What an empty `[cluster.link]` means, for a cluster of `members` whose links stay up with `keys`; but
    /// with no `flags`, so that no link is taken for a weaker one.
    pub fn new(members: BTreeMap<ReplicaId, Role>, keys: Option<Vec<KeyId>>) -> Self {
        Self {
            members,
            lanes: 1,
            keys,
            migrating: false,
            pairs: HashMap::new(),
            flags: Flags::NONE,
            required: Flags::NONE,
            min_version: Version::V1,
            dials_at_once: 8,
            heartbeat_interval: Duration::from_secs(1),
            heartbeat_timeout: Duration::from_secs(5),
            reconnect_min: Duration::from_millis(50),
            reconnect_max: Duration::from_secs(2),
            link_max_age: Duration::ZERO,
            commands: CommandPolicy::default(),
        }
    }

    /// How long a link must stay up for the next wait to start over at `reconnect_min`: as long
    /// as the longest wait. So a link that comes and goes is dialed no more often than one that
    /// never comes.
    pub fn stay_up_min(&self) -> Duration {
        self.reconnect_max
    }

    /// How long a link may take to leave ([C-3](crate::protocol#c-3)): `heartbeat_timeout`, or [`LEAVE_MAX`] where
    /// there is none.
    pub fn leave_max(&self) -> Duration {
        if self.heartbeat_timeout.is_zero() { LEAVE_MAX } else { self.heartbeat_timeout }
    }

    /// For how long a process may go on that gives its links to another one, on which nobody answers meanwhile. The peers may
    /// have heard nothing for an interval by then. `None` where there are no heartbeats.
    pub(crate) fn hand_over_silence(&self) -> Option<Duration> {
        let silence = self.heartbeat_timeout.saturating_sub(self.heartbeat_interval) * 3 / 4;
        (!self.heartbeat_interval.is_zero()).then_some(silence)
    }

    /// How long it may take to make another link beside one of a retired key. Heartbeats may be much faster than handshakes
    /// are, which have to wait for each other besides.
    pub(super) fn renew_max(&self) -> Duration {
        self.leave_max().max(LEAVE_MAX)
    }

    /// What a link with this peer could have by this end's settings, and has not: the peer has it off, or speaks
    /// version 1, which has none of it ([H-13](crate::protocol#h-13)). Where this end itself dials with version 1, or
    /// has authentication disabled ([H-12](crate::protocol#h-12)), nobody declined.
    pub fn lacks(&self, peer: &Peer) -> Flags {
        Lack::of(self.flags, peer).map_or(Flags::NONE, Lack::flags)
    }

    /// A peer that was sent a ping no longer ago than this and a round trip, and has answered it, is demonstrably alive
    /// ([C-1](crate::protocol#c-1)): [`ALIVE_INTERVALS`] heartbeat intervals. Zero where there are none, and then no
    /// peer is.
    pub fn alive_window(&self) -> Duration {
        self.heartbeat_interval.saturating_mul(ALIVE_INTERVALS)
    }

    /// Whether links with this peer are pinged at regular intervals: version 1 has no pings (H-13).
    pub(crate) fn pings(&self, peer: &Peer) -> bool {
        peer.version == Version::V2 && !self.heartbeat_interval.is_zero()
    }

    /// Whether a link may stay that was made with such a proof by such a peer.
    pub(super) fn accepts_key(&self, peer: &Peer) -> bool {
        match (peer.authentication, &self.keys) {
            (Authentication::PreSharedKey(id), Some(keys)) => {
                keys.contains(&id) && self.pairs.get(&id).is_none_or(|&only| only == peer.replica)
            }
            (Authentication::Disabled, keys) => keys.is_none() || self.migrating,
            _ => false,
        }
    }

    /// Whether a link may stay that is what the handshake with `peer` made it. Without a key it has none of that (H-12).
    fn accepts_terms(&self, peer: &Peer) -> bool {
        let is_enough = peer.version >= self.min_version && peer.flags.contains(self.required);
        is_enough || matches!(peer.authentication, Authentication::Disabled)
    }

    /// Whether `replica` may send `command`, by its role. One that is not on the roster may send nothing.
    pub fn permits(&self, replica: ReplicaId, command: Command) -> bool {
        self.members.get(&replica).is_some_and(|&role| self.commands.permits(role, command))
    }

    /// Whether the roster has a place for such a link.
    pub(crate) fn has_place(&self, peer: ReplicaId, lane: u16) -> bool {
        self.members.contains_key(&peer) && lane < self.lanes
    }

    /// Why there can be no link like this; `None` when there can.
    pub(super) fn retires(&self, peer: &Peer) -> Option<GoodbyeReason> {
        if !self.has_place(peer.replica, peer.lane) {
            Some(GoodbyeReason::OPERATOR)
        } else if !self.accepts_key(peer) || !self.accepts_terms(peer) {
            Some(GoodbyeReason::KEY_RETIRED)
        } else {
            None
        }
    }
}

/// What a replica does in the cluster.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
#[non_exhaustive]
pub enum Role {
    /// Takes part in decisions.
    #[default]
    Voter,
    /// Follows, and takes no part.
    Standby,
}

impl Role {
    /// The word for it in a `cluster.toml`.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Voter => "voter",
            Self::Standby => "standby",
        }
    }
}

/// Which of the embedder's commands a role may not send. By default every role may send all.
///
/// Only the embedder's own commands can be denied: handshake and control frames belong to the
/// link.
///
/// ```
/// use replink_transport::frame::Command;
/// use replink_transport::mesh::{CommandPolicy, Role};
///
/// let policy = CommandPolicy::default().deny(Role::Standby, Command::PREPARE);
/// assert!(policy.permits(Role::Voter, Command::PREPARE));
/// assert!(!policy.permits(Role::Standby, Command::PREPARE));
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct CommandPolicy {
    voter: Denied,
    standby: Denied,
}

/// One bit per command.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct Denied([u64; 4]);

impl CommandPolicy {
    /// The same policy, but `role` may not send `command`. Without effect on commands that are
    /// not the embedder's.
    pub fn deny(mut self, role: Role, command: Command) -> Self {
        if command.class() == CommandClass::Embedder {
            let denied = match role {
                Role::Voter => &mut self.voter,
                Role::Standby => &mut self.standby,
            };
            denied.0[usize::from(command.0 >> 6)] |= 1 << (command.0 & 63);
        }
        self
    }

    /// Whether there is anything that some role may not send.
    pub fn is_restricted(&self) -> bool {
        *self != Self::default()
    }

    /// Whether `role` may send `command`.
    pub fn permits(&self, role: Role, command: Command) -> bool {
        let denied = match role {
            Role::Voter => &self.voter,
            Role::Standby => &self.standby,
        };
        denied.0[usize::from(command.0 >> 6)] & (1 << (command.0 & 63)) == 0
    }
}
