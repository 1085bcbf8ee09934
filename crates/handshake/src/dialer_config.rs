//! The dialer's configuration, and the target of one dial.

use alloc::sync::Arc;
use core::ops::RangeInclusive;

use replink_frame::{ReplicaId, Version};

use crate::{FlagPolicy, KeyRing, Local, NewestLink};

/// The settings of a [`Dialer`](crate::Dialer).
///
/// Callers may build this struct with a literal, so it will never gain a field.
#[derive(Clone, Debug)]
#[expect(clippy::exhaustive_structs, reason = "released code builds it with a literal")]
pub struct DialerConfig {
    /// This node's identity.
    pub local: Local,
    /// The keys to try, in order ([K-2](crate::protocol#k-2)).
    pub ring: Arc<KeyRing>,
    /// The protocol version to request. There is no fallback ([H-6](crate::protocol#h-6)).
    pub version: Version,
    /// The link features to offer and to require. Must be empty with version 1
    /// ([H-13](crate::protocol#h-13)).
    pub flags: FlagPolicy,
    /// The accepted range of peer software releases. Version 1 does not check it.
    pub releases: RangeInclusive<u32>,
}

impl DialerConfig {
    /// Creates a configuration for version 2 that accepts any release and offers no link features, so links
    /// are not sealed.
    pub fn new(local: Local, ring: Arc<KeyRing>) -> Self {
        let (flags, releases) = (FlagPolicy::default(), 0..=u32::MAX);
        Self { local, ring, version: Version::V2, flags, releases }
    }

    /// Sets the protocol version.
    pub fn version(self, version: Version) -> Self {
        Self { version, ..self }
    }

    /// Sets the link features to offer and to require.
    pub fn flags(self, flags: FlagPolicy) -> Self {
        Self { flags, ..self }
    }

    /// Sets the accepted range of peer releases.
    pub fn releases(self, releases: RangeInclusive<u32>) -> Self {
        Self { releases, ..self }
    }
}

/// The peer, lane and key of one dial.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct DialTarget {
    /// The replica expected at the other end.
    pub peer: ReplicaId,
    /// The index among the parallel links to this peer. Always 0 with version 1.
    pub lane: u16,
    /// The index among the ring's keys for this peer. 0 is the offered key. After an `unknown_key` reject,
    /// the dialer tries the next index ([K-2](crate::protocol#k-2)).
    pub key_index: usize,
    /// `None` if this end does not renew its links.
    pub(crate) newest: Option<NewestLink>,
    /// Whether the caller can exchange the KEM records.
    pub(crate) is_hybrid: bool,
}

impl DialTarget {
    /// Targets lane 0 of `peer` with the offered key.
    pub fn new(peer: ReplicaId) -> Self {
        Self { peer, lane: 0, key_index: 0, newest: None, is_hybrid: false }
    }

    /// Sets the lane.
    pub fn lane(self, lane: u16) -> Self {
        Self { lane, ..self }
    }

    /// Sets the key index.
    pub fn key_index(self, key_index: usize) -> Self {
        Self { key_index, ..self }
    }

    /// Offers to continue the `newest` link of the lane. The caller must then follow
    /// [R-2](crate::protocol#r-2) and [R-3](crate::protocol#r-3). A node and `replink-compio` call this
    /// themselves.
    pub fn renewing(self, newest: NewestLink) -> Self {
        Self { newest: Some(newest), ..self }
    }

    /// Lets the dialer offer [`POST_QUANTUM`](replink_frame::Flags::POST_QUANTUM). The caller must then
    /// answer the Challenge with [`AwaitChallenge::advance`](crate::AwaitChallenge::advance).
    /// `replink-transport` calls this itself.
    pub fn hybrid(self) -> Self {
        Self { is_hybrid: true, ..self }
    }
}

impl From<ReplicaId> for DialTarget {
    /// Equivalent to [`DialTarget::new`].
    fn from(peer: ReplicaId) -> Self {
        Self::new(peer)
    }
}
