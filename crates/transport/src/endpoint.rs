//! What a link has not that its end would have it have.

use std::fmt;
use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::sync::Arc;

use replink_frame::{Flags, ReplicaId, Version};
use replink_handshake::{
    Acceptor, AcceptorConfig, Authentication, Dialer, DialerConfig, FlagPolicy, KeyRing, Local, Peer, Roster,
    Side, settings_of,
};
use thiserror::Error;

use crate::OutboundLimits;

/// What one replica is, and what its links are to be: all that a handshake in either role goes by.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct EndpointSettings {
    /// Who this node is.
    pub local: Local,
    /// The keys to prove oneself with; `None` where authentication is disabled ([H-12](crate::protocol#h-12)).
    pub keys: Option<Arc<KeyRing>>,
    /// Whether this node is on its way to keys: it dials with its key and then without, and lets both in
    /// ([H-12](crate::protocol#h-12)).
    pub migrating: bool,
    /// The replicas of the cluster, this one among them.
    pub roster: Roster,
    /// The version to dial with.
    pub version: Version,
    /// The lowest version of a peer that dials ([H-6](crate::protocol#h-6)).
    pub min_version: Version,
    /// What links can have, and must have.
    pub flags: FlagPolicy,
    /// The releases of peers that get in (`release_mismatch`).
    pub releases: RangeInclusive<u32>,
    /// How much may wait on a link, and how large a frame may be.
    pub limits: OutboundLimits,
    /// The address of this machine to dial from; `None` lets the system choose.
    pub source: Option<IpAddr>,
}

impl EndpointSettings {
    /// What an empty `[cluster.link]` means: version 2 in both directions, peers of any release, and links that are sealed
    /// and have forward secrecy where the peer takes part.
    pub fn new(local: Local, keys: Option<Arc<KeyRing>>, roster: Roster) -> Self {
        let supported = if keys.is_some() { Flags::SEALED | Flags::EPHEMERAL } else { Flags::NONE };
        Self {
            local,
            keys,
            migrating: false,
            roster,
            version: Version::V2,
            min_version: Version::V2,
            flags: FlagPolicy::new(supported, Flags::NONE),
            releases: 0..=u32::MAX,
            limits: OutboundLimits::default(),
            source: None,
        }
    }
}

/// One replica, ready to shake hands in both roles: over a stream of any kind, by whatever drives it.
///
/// With `cluster.toml` it is `Config::endpoint` that makes one. Without, it is made of settings:
///
/// ```
/// use std::sync::Arc;
///
/// use replink_transport::frame::{Flags, ReplicaId};
/// use replink_transport::handshake::{App, FlagPolicy, Key, KeyRing, Local, Secret, cluster_id};
/// use replink_transport::{Endpoint, EndpointError, EndpointSettings, incarnation};
///
/// let app = App::default();
/// let secret = Secret::new(b"of a file, and 32 bytes or more!".to_vec())?;
/// let ring = Arc::new(KeyRing::new(Key::derive(&app, &secret), []));
/// let roster = (0..3).map(ReplicaId).collect();
/// let process = incarnation()?; // once, when it starts
/// let local = |replica| Local::new(App::default(), cluster_id("orders"), ReplicaId(replica)).incarnation(process);
///
/// let mut settings = EndpointSettings::new(local(0), Some(Arc::clone(&ring)), roster);
/// settings.flags = FlagPolicy::new(Flags::EPHEMERAL, Flags::SEALED); // no link that is not sealed
/// let endpoint = Endpoint::new(settings)?;
/// assert_eq!(endpoint.local().replica, ReplicaId(0));
///
/// let stranger = EndpointSettings::new(local(9), Some(ring), roster);
/// assert_eq!(Endpoint::new(stranger).err(), Some(EndpointError::UnknownReplica(ReplicaId(9))));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// [`exchange`](crate::exchange) shakes hands with it.
#[derive(Clone, Debug)]
pub struct Endpoint {
    local: Local,
    roster: Roster,
    /// `None` where authentication is disabled ([H-12](crate::protocol#h-12)).
    keyed: Option<Keyed>,
    outbound_limits: OutboundLimits,
    migrating: bool,
    source: Option<IpAddr>,
}

/// How this node dials and answers with its keys.
#[derive(Clone, Debug)]
pub(crate) struct Keyed {
    pub(crate) dialer: Dialer,
    pub(crate) acceptor: Acceptor,
}

/// Settings that describe no endpoint.
#[derive(Error, Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum EndpointError {
    /// The replica is not one of `cluster.nodes`.
    #[error("replica {0} is not in cluster.nodes; add it, or use another replica id")]
    UnknownReplica(ReplicaId),
    /// Something is required that no link of this endpoint can have: it dials with version 1
    /// ([H-13](crate::protocol#h-13)), or without authentication ([H-12](crate::protocol#h-12)).
    #[error("{flags} is required, which no link of version 1 or without authentication can have")]
    Unavailable {
        /// What.
        flags: Flags,
    },
    /// Links without a key come up while a node migrates ([H-12](crate::protocol#h-12)): there has to be a key to
    /// migrate to, and nothing can be required that such a link can't have.
    #[error("a migrating node needs a key, and can't require sealed links or forward secrecy")]
    CannotMigrate,
    /// Peers could not tell two processes of this replica apart, and would give each the other's place.
    #[error("there is no incarnation: draw a random number, not 0, once when the process starts")]
    NoIncarnation,
}

impl Endpoint {
    /// An endpoint of these settings.
    ///
    /// # Errors
    ///
    /// [`EndpointError`].
    pub fn new(settings: EndpointSettings) -> Result<Self, EndpointError> {
        let EndpointSettings {
            local,
            keys,
            migrating,
            roster,
            version,
            min_version,
            flags,
            releases,
            limits,
            source,
        } = settings;
        if !roster.contains(local.replica) {
            return Err(EndpointError::UnknownReplica(local.replica));
        }
        // H-12, H-13: a link without authentication or of version 1 has no flags at all.
        let has_flags = keys.is_some() && version == Version::V2;
        if flags.required != Flags::NONE && !has_flags {
            return Err(EndpointError::Unavailable { flags: flags.required });
        }
        if keys.is_some() && local.incarnation == 0 {
            return Err(EndpointError::NoIncarnation);
        }
        if migrating && (keys.is_none() || flags.required != Flags::NONE) {
            return Err(EndpointError::CannotMigrate);
        }
        let keyed = keys.map(|ring| Keyed {
            dialer: Dialer::new(
                DialerConfig::new(local.clone(), ring.clone())
                    .version(version)
                    .flags(if version == Version::V1 { FlagPolicy::default() } else { flags })
                    .releases(releases.clone()),
            ),
            acceptor: Acceptor::new(
                AcceptorConfig::new(local.clone(), ring, roster)
                    .min_version(min_version)
                    .flags(flags)
                    .releases(releases),
            ),
        });
        Ok(Self { local, roster, keyed, outbound_limits: limits, migrating, source })
    }

    /// Who this node is.
    pub fn local(&self) -> &Local {
        &self.local
    }

    /// The handshake version that this node dials with.
    pub fn version(&self) -> Version {
        self.keyed.as_ref().map_or(Version::V1, |keyed| keyed.dialer.config().version) // H-12
    }

    /// How many keys there are to dial `peer` with ([K-2](crate::protocol#k-2), [K-3](crate::protocol#k-3)); 0 without
    /// authentication.
    pub fn key_count(&self, peer: ReplicaId) -> usize {
        let count = |keyed: &Keyed| keyed.dialer.config().ring.ids_between(self.local.replica, peer).count();
        self.keyed.as_ref().map_or(0, count)
    }

    /// Whether this node is on its way to keys ([H-12](crate::protocol#h-12)).
    pub fn is_migrating(&self) -> bool {
        self.migrating
    }

    /// The address of this machine to dial from; `None` lets the system choose.
    pub fn source(&self) -> Option<IpAddr> {
        self.source
    }

    /// The limits of `[cluster.link]` for frames and send queues.
    pub fn outbound_limits(&self) -> OutboundLimits {
        self.outbound_limits
    }

    /// What a link with `peer` has not that this end would have it have, where its handshake was bound to nothing, or
    /// took place `inside_tls`: there seals are wanted only where they are required ([S-6](crate::protocol#s-6)).
    pub fn lack(&self, peer: &Peer, inside_tls: bool) -> Option<Lack> {
        let FlagPolicy { supported, required, .. } = self.keyed.as_ref()?.acceptor.config().flags;
        let supported = if inside_tls { supported.without(Flags::SEALED) } else { supported };
        Lack::of(supported | required, peer)
    }

    /// Whether a link with `peer` is one without authentication that this end has to tell of (H-12): where it is
    /// disabled on both ends, the one that lets the other in does.
    pub(crate) fn tells_of_no_proof(&self, peer: &Peer) -> bool {
        let tells = self.migrating || peer.side == Side::Acceptor;
        peer.authentication == Authentication::Disabled && tells
    }

    /// What operators are to be told of a link with `peer` that has come up, so that nobody gets less protection than
    /// his configuration says without a word: what it [lacks](Endpoint::lack), and that nobody has proved anything. Nodes,
    /// and whoever else makes links here, log it as warnings.
    pub fn warnings(&self, peer: &Peer, inside_tls: bool) -> impl Iterator<Item = String> + use<> {
        let replica = peer.replica;
        let lack =
            self.lack(peer, inside_tls).map(|lack| format!("the link with replica {replica} is {lack}"));
        let no_proof = self.tells_of_no_proof(peer);
        let no_proof = no_proof
            .then(|| format!("took the other end for replica {replica} without authentication: {SET_A_KEY}"));
        lack.into_iter().chain(no_proof)
    }

    pub(crate) fn roster(&self) -> Roster {
        self.roster
    }

    pub(crate) fn keyed(&self) -> Option<&Keyed> {
        self.keyed.as_ref()
    }
}

/// What it means that a link is not [`Flags::SEALED`].
const NOT_SEALED: &str = "not sealed, so whoever is on the path can read and change what it carries";

/// What it means that a link is not [`Flags::EPHEMERAL`] (S-5).
const NOT_FORWARD_SECRET: &str =
    "not forward-secret, so every holder of the secret can read it, also from a recording";

/// What to do about links without authentication.
pub(crate) const SET_A_KEY: &str = "set a key there and here, with cluster.auth.migrating for as long as not all replicas \
                                    have one";

/// That a link is weaker than this end would have it: the peer has something off, or speaks version 1, which has none
/// of it ([H-13](crate::protocol#h-13)). What this end requires is never missing: then there is no link.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Lack(Flags);

impl Lack {
    /// What a link with `peer` has not of what this end has `offered`. Where this end itself dials with version 1, or
    /// nobody asks for a proof (H-12), nobody declined.
    pub(crate) fn of(offered: Flags, peer: &Peer) -> Option<Self> {
        let ours = peer.authentication == Authentication::Disabled
            || (peer.version == Version::V1 && peer.side == Side::Dialer);
        let missing = if ours { Flags::NONE } else { offered.without(peer.flags) };
        (missing != Flags::NONE).then_some(Self(missing))
    }

    /// That these flags are missing.
    pub(crate) fn new(missing: Flags) -> Self {
        Self(missing)
    }

    /// What is missing.
    pub fn flags(self) -> Flags {
        self.0
    }
}

impl fmt::Display for Lack {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let lacks = [(Flags::SEALED, NOT_SEALED), (Flags::EPHEMERAL, NOT_FORWARD_SECRET)];
        let lacks = lacks.into_iter().filter(|&(flag, _)| self.0.contains(flag));
        f.write_str("weaker than this end would have it: ")?;
        for (index, (_, lack)) in lacks.enumerate() {
            write!(f, "{}{lack}", if index == 0 { "" } else { ", and " })?;
        }
        write!(f, "; compare {} and cluster.auth.version on both ends", settings_of(self.0))
    }
}
