//! The cluster's shape and each replica's settings, as drawn from the seed, and the time bounds that follow
//! from them.

use std::sync::Arc;
use std::time::Duration;

use replink_frame::{HEADER_SIZE, ReplicaId, Version};
use replink_sim::Random;
use replink_sim::internals::network::{HostId, MILLISECOND, SECOND, address_of, name_of};
use replink_transport::config::{Config, Policy};
use replink_transport::mesh::RETIRE_SPREAD;
use replink_transport::node::Placement;

use super::hosts::REPLICAS;
use super::keys::with_secrets;

/// `handshake_timeout`.
pub(super) const HANDSHAKE_TIMEOUT: u64 = 2 * SECOND;
/// The longest `heartbeat_timeout` of any configuration.
const HEARTBEAT_TIMEOUT: u64 = 2_500 * MILLISECOND;
/// Twice the longest `heartbeat_interval`: the grace period for a shard that was not polled.
pub(super) const ALIVE_WINDOW: u64 = SECOND;
/// The longest that a link may be silent and stay up while no embedder is busy. The extra second allows for a
/// reload.
const SILENCE_MAX: u64 = HEARTBEAT_TIMEOUT + ALIVE_WINDOW + SECOND;
/// Without heartbeats, the longest that a peer's host may be silent while the link stays up.
pub(super) const VANISHED_WITHIN: u64 = 30 * SECOND;
/// The longest that a graceful close (C-3) may take, allowing several seconds for a busy embedder.
pub(super) const LEAVE_TIME_MAX: u64 = HEARTBEAT_TIMEOUT + 8 * SECOND;
/// `link_max_age`, when it is set.
const LINK_MAX_AGE: u64 = 20 * SECOND;
/// The lowest age at which the embedder may see a link renewed for age. Renewal can be up to a tenth early,
/// and a busy embedder may have seen the link come up late.
pub(super) const RENEWAL_AGE_MIN: u64 = LINK_MAX_AGE / 10 * 9 - 8 * SECOND;
/// `reconnect_min` and `reconnect_max`.
const RECONNECT: (u64, u64) = (50 * MILLISECOND, SECOND);

/// How long after the last fault a link may still fail because of it: the heartbeat timeout can expire before
/// the next ping or the data in flight gets through.
pub(super) const SETTLING: u64 = 2 * SECOND;

/// The time after the last fault by which every pair must be connected on every lane. It is the sum of:
///
/// - `heartbeat_timeout` to notice a dead peer, plus two intervals if the shard was not polled;
/// - `handshake_timeout` for a hanging attempt to end;
/// - `reconnect_max` until the next attempt;
/// - another `handshake_timeout`, `reconnect_max` and jitter of `reconnect_min`, in case that attempt is
///   rejected because the acceptor has not noticed the dialer's restart or has no free pending slot;
/// - `RETIRE_SPREAD`, within which a retired key may end the link once more;
/// - one second for network delays.
const CONNECTED_WITHIN: u64 = HEARTBEAT_TIMEOUT
    + ALIVE_WINDOW
    + 2 * HANDSHAKE_TIMEOUT
    + 2 * RECONNECT.1
    + RECONNECT.0
    + RETIRE_SPREAD.as_secs() * SECOND
    + SECOND;

/// How the replicas authenticate.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum AuthMode {
    /// With one shared key.
    Shared,
    /// With a key for each pair (K-3).
    Pairs,
    /// With a shared key. This host speaks version 1, and the others allow it (H-6).
    Old(HostId),
    /// Without a key at first, then migrating to one (H-12).
    Migrating,
}

/// The time needed to find a peer that has moved: an attempt at the old address, a DNS query (at most one per
/// second), and the backoff before the next attempt.
const FOUND_WITHIN: u64 = HANDSHAKE_TIMEOUT + SECOND + RECONNECT.1 + RECONNECT.0;

/// The largest body when a connection buffers less than 1,000 bytes.
const NARROW: usize = 3_000;

/// The parameters that stay fixed for a whole run.
#[derive(Debug)]
pub(super) struct Plan {
    pub(super) auth: AuthMode,
    pub(super) lanes: u16,
    pub(super) shards: [usize; REPLICAS as usize],
    pub(super) body_max: usize,
    /// The longest interval between sends, in milliseconds. `attack_every` is the same for the attacker's
    /// actions.
    pub(super) send_every: usize,
    pub(super) attack_every: usize,
    /// Whether heartbeats are on. Without them, the kernel must detect vanished hosts.
    pub(super) heartbeats: bool,
    /// The range of the fault phase's duration, in seconds. It is long enough to detect a vanished host.
    pub(super) faults_for: (usize, usize),
    /// The longest time in milliseconds between two faults.
    pub(super) fault_every: usize,
    /// The longest time in milliseconds that a vanished host stays down.
    pub(super) vanishes_for: usize,
    /// Whether replicas are dialed by DNS name, and so may restart at another address.
    pub(super) has_names: bool,
    forward_secrecy: bool,
    placements: [u64; REPLICAS as usize],
}

/// The settings of one replica that its operator can change.
#[derive(Clone, Debug)]
pub(super) struct Settings {
    /// The number of the secret that it offers.
    pub(super) offers: u32,
    /// The number of a second secret that it accepts.
    pub(super) accepts: Option<u32>,
    /// Its progress in the migration to a key.
    pub(super) stage: Stage,
    /// The replica removed from its roster, if any.
    pub(super) without: Option<HostId>,
    pub(super) queue_frames: u32,
    pub(super) max_pending: u32,
    pub(super) short_timeouts: bool,
}

/// A replica's progress from no authentication to a key (H-12).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Stage {
    /// Authentication is off.
    Open,
    /// The replica has the key, and accepts peers with or without it.
    Migrating,
    /// The key is required.
    Closed,
}

impl Plan {
    pub(super) fn new(random: &mut Random, capacity: usize) -> Self {
        let body_max = match capacity {
            0..1_000 => NARROW,
            1_000..10_000 => 20_000,
            10_000..50_000 => 100_000,
            _ => 320_000,
        };
        let auth = match random.below(12) {
            0 | 1 => AuthMode::Pairs,
            2 => AuthMode::Old(HostId(u8::try_from(random.below(2)).unwrap())),
            3 => AuthMode::Migrating,
            _ => AuthMode::Shared,
        };
        let mut plan = Self {
            auth,
            lanes: u16::try_from(random.between(1, 3)).unwrap(),
            shards: std::array::from_fn(|_| random.between(1, 3)),
            body_max,
            // With little traffic, shards other than the first are almost never polled.
            send_every: random.pick(&[15, 30, 300, 3_000]),
            attack_every: random.pick(&[100, 400, 3_000]),
            has_names: random.once_in(4),
            forward_secrecy: random.once_in(4),
            placements: std::array::from_fn(|_| random.number()),
            heartbeats: !random.once_in(8),
            faults_for: (5, 11),
            fault_every: 900,
            vanishes_for: 3_000,
        };
        if plan.has_weak_links() {
            (plan.lanes, plan.forward_secrecy) = (1, false);
        }
        if !plan.heartbeats || plan.has_weak_links() {
            (plan.faults_for, plan.fault_every, plan.vanishes_for) = ((60, 120), 20_000, 100_000);
            // Keep the total number of sends and attacks about the same as in a short run.
            (plan.send_every, plan.attack_every) = (10 * plan.send_every, 10 * plan.attack_every);
        }
        plan
    }

    /// Whether buffers are so small that a frame takes many round trips and delays the frames after it.
    pub(super) fn is_narrow(&self) -> bool {
        self.body_max == NARROW
    }

    /// Whether there are links without heartbeats and goodbyes (H-13).
    pub(super) fn has_weak_links(&self) -> bool {
        matches!(self.auth, AuthMode::Old(_) | AuthMode::Migrating)
    }

    /// Returns how long a link of this version may be silent. `None` means that it has no heartbeats, and
    /// [`VANISHED_WITHIN`] applies to the peer's host instead.
    pub(super) fn silence_max(&self, version: Version) -> Option<u64> {
        (self.heartbeats && version == Version::V2).then_some(SILENCE_MAX)
    }

    /// Returns the time after the last fault by which every pair must be connected.
    pub(super) fn connected_within(&self) -> u64 {
        let by_system = !self.heartbeats || self.has_weak_links();
        let by_system = if by_system { VANISHED_WITHIN } else { 0 };
        CONNECTED_WITHIN + by_system + if self.has_names { FOUND_WITHIN } else { 0 }
    }

    /// Returns the policy by which the replica at `host` assigns links to shards.
    pub(super) fn placement(&self, host: HostId) -> Placement {
        let choice = self.placements[usize::from(host.0)];
        match choice % 3 {
            0 => Placement::Balanced,
            1 => Placement::ByPeer,
            _ => Placement::Function(Arc::new(move |peer| {
                let shard = choice >> (u32::from(peer.replica.0) + 3 * u32::from(peer.lane % 8)) & 7;
                usize::try_from(shard).unwrap_or(0)
            })),
        }
    }

    /// Returns the `sealed` setting.
    fn sealed(&self) -> Policy {
        match self.placements[0] >> 32 & 3 {
            0 => Policy::Off,
            1 if !self.has_weak_links() => Policy::Required,
            _ => Policy::Optional,
        }
    }

    /// Builds the configuration of the replica at `host` from `settings`.
    pub(super) fn config(&self, host: HostId, settings: &Settings) -> Config {
        let frame_size = u32::try_from(self.body_max + HEADER_SIZE).unwrap();
        let required = |wanted| if wanted { Policy::Required } else { Policy::Off };
        let (interval, timeout) = if settings.short_timeouts { (300, 1_500) } else { (500, 2_500) };
        let interval = if self.heartbeats { interval } else { 0 };
        let mut config = Config::builder("orders")
            .handshake_timeout(Duration::from_nanos(HANDSHAKE_TIMEOUT))
            .max_pending(settings.max_pending)
            .max_pending_per_address(settings.max_pending / 2)
            .lanes(self.lanes)
            .forward_secrecy(required(self.forward_secrecy))
            .sealed(self.sealed())
            .max_frame_size(frame_size)
            .send_queue_bytes(self.queue_bytes())
            .send_queue_frames(settings.queue_frames)
            .heartbeat_interval(Duration::from_millis(interval))
            .heartbeat_timeout(Duration::from_millis(timeout))
            .link_max_age(Duration::from_nanos(if settings.short_timeouts { LINK_MAX_AGE } else { 0 }))
            .reconnect_min(Duration::from_nanos(RECONNECT.0))
            .reconnect_max(Duration::from_nanos(RECONNECT.1));
        for member in (0..REPLICAS).map(HostId).filter(|&member| settings.without != Some(member)) {
            let id = ReplicaId(member.0);
            config = if self.has_names {
                config.node(id, name_of(member))
            } else {
                config.node(id, address_of(member))
            };
        }
        if let AuthMode::Old(old) = self.auth {
            let speaks = if old == host { Version::V1 } else { Version::V2 };
            config = config.min_version(Version::V1).version(speaks);
        }
        match settings.stage {
            Stage::Open => config.enabled(false).build(),
            stage => {
                let config = config.migrating(stage == Stage::Migrating);
                with_secrets(config, self.auth == AuthMode::Pairs, host, settings.offers, settings.accepts)
            }
        }
        .unwrap()
    }

    /// Returns the byte limit of one link's send queue.
    pub(super) fn queue_bytes(&self) -> u64 {
        3 * (self.body_max + HEADER_SIZE) as u64
    }
}

impl Settings {
    pub(super) fn new(random: &mut Random, plan: &Plan) -> Self {
        let stage = if plan.auth == AuthMode::Migrating { Stage::Open } else { Stage::Closed };
        let mut settings = Self {
            offers: 0,
            accepts: None,
            stage,
            without: None,
            queue_frames: 0,
            max_pending: 0,
            short_timeouts: false,
        };
        settings.change_limits(random);
        settings
    }

    /// Draws new limits and timeouts.
    pub(super) fn change_limits(&mut self, random: &mut Random) {
        self.queue_frames = random.pick(&[2, 8, 64]);
        self.max_pending = random.pick(&[8, 16, 40]);
        self.short_timeouts = random.once_in(2);
    }
}
