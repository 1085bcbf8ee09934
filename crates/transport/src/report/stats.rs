//! The statistics of a node or an endpoint: the public snapshots, and the live counters behind them.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use replink_frame::{Flags, ReplicaId, Status};
use replink_handshake::{Authentication, KeyRing, Peer};

use crate::config::{Config, NodeConfig};
use crate::membership::{CommittedRoster, Findings, Standing};
use crate::proto::codec::OutboundStats;
use crate::proto::exchange::UnreachableReason;
#[cfg(doc)]
use crate::proto::mesh::DownReason;
use crate::proto::mesh::{LinkId, Role, RoundTrip};
use crate::proto::peer_lane::PeerLane;
use crate::security::KeyStats;
use crate::sync::lock;

/// A snapshot of a node, from [`Handle::stats`](crate::Handle::stats). Counters start when the node is
/// created.
///
/// [`EndpointHandle::stats`](crate::EndpointHandle::stats) returns the same for links without a node.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct NodeStats {
    /// The links that are up. The size of each one's send queue includes the queues of the closing links on
    /// its lane.
    pub links: Vec<LinkStats>,
    /// The links that accept no more frames, and still send or deliver their backlog, as after a renewal.
    /// Their traffic is already in `ended`, and `keys` does not count them.
    pub closing_links: Vec<LinkStats>,
    /// The configured keys, with the offered one first. With pairwise secrets, the keys of all pairs.
    pub keys: Vec<KeyStats>,
    /// Incoming connections that have not authenticated yet.
    pub pending: u32,
    /// Connections accepted from the listener.
    pub accepted: u64,
    /// Connections closed before any byte was read, because of the allow list or a connection limit.
    pub closed_unread: u64,
    /// Incoming handshakes that ended without a reject, because the connection failed or timed out.
    pub broken: u64,
    /// Finished handshakes, by status and rejecting end. Successful ones count as [`RejectedBy::Us`].
    pub handshakes: Vec<(Status, RejectedBy, u64)>,
    /// Failed calls of `accept`.
    pub accept_errors: u64,
    /// The operating system's error code, while the listener [has
    /// failed](crate::node::Warning::ListenerFailed).
    pub listener_error: Option<i32>,
    /// Links ended by a record that failed verification ([S-3](crate::protocol#s-3)), by peer. Either the
    /// traffic was altered in transit or the peer is faulty. Peers with a count of zero are omitted.
    pub broken_records: Vec<(ReplicaId, u64)>,
    /// Links that came up without sealing or forward secrecy although this node offers it, by peer. The peer
    /// has the feature off or speaks version 1.
    pub weaker_links: Vec<(ReplicaId, u64)>,
    /// The totals of links that are no longer up.
    pub ended: EndedStats,
    /// Links that went down, by peer and [reason](DownReason::name).
    pub links_ended: Vec<(ReplicaId, &'static str, u64)>,
    /// Links that were renewed because of their key or age, by peer. They are not in `links_ended`. If the
    /// backlog of one is lost afterwards, its replacement counts there.
    pub links_renewed: Vec<(ReplicaId, u64)>,
    /// Failed dials, by peer and reason.
    pub dial_failures: Vec<(ReplicaId, UnreachableReason, u64)>,
    /// One entry for each peer and lane in the configuration.
    pub peers: Vec<PeerStats>,
    /// One entry for each shard, by index.
    pub shards: Vec<ShardStats>,
    /// How often a full send queue has refused a frame, message or request, or has made `queue_async` wait.
    pub backpressure: u64,
    /// The durations of handshakes that produced a link, from the first connect or from the accept.
    pub handshake_times: Histogram,
    /// The round-trip times of pings on all links.
    pub round_trips: Histogram,
    /// The state of the membership, once [`Handle::follow_log`](crate::Handle::follow_log) has been called.
    pub membership: Option<MembershipStats>,
}

/// The membership of a node that takes part in [introductions](crate::membership).
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct MembershipStats {
    /// The version of the embedder's committed roster.
    pub version: u64,
    /// That roster.
    pub roster: CommittedRoster,
    /// Whether that roster has this replica.
    pub standing: Standing,
    /// The version of a peer's newer roster, if the node has learned one.
    pub learned_version: Option<u64>,
    /// The members that only that roster has. Their links are in [`NodeStats::links`], but they are not in
    /// [`NodeStats::peers`].
    pub learned: Vec<NodeConfig>,
    /// The version of a peer's roster that shows that this replica was removed.
    pub removed_at: Option<u64>,
    /// The newest roster that any key holder has announced, if it is newer than the committed one. The node
    /// may not believe it. To a replica with an empty log, it shows that a cluster of this name exists
    /// already.
    pub announced: Option<CommittedRoster>,
    /// The peers that have lately announced a roster of [another
    /// history](crate::membership::MembershipEvent::OtherHistory).
    pub other_history: Vec<ReplicaId>,
    /// Whether such a roster has this replica at its address, while it has no links to a majority of its own
    /// voters that includes another replica. It may have lost its disk and founded a second cluster, so
    /// it should not serve.
    pub is_contested: bool,
    /// The events so far, by [kind](crate::membership::MembershipEvent::kind).
    pub events: Vec<(&'static str, u64)>,
    /// The announcements that this node has made, by result: `answered`, `unsupported` or `failed`.
    pub announcements: Vec<(&'static str, u64)>,
}

/// The state of one configured peer and lane.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct PeerStats {
    /// The peer's replica ID.
    pub peer: ReplicaId,
    /// The lane.
    pub lane: u16,
    /// The peer's role in the cluster.
    pub role: Role,
    /// Whether a link is up.
    pub up: bool,
    /// The time since the peer's last sign of liveness on this lane ([C-1](crate::protocol#c-1)), on the
    /// current or an earlier link. `None` if there has been none.
    pub last_life: Option<Duration>,
    /// How long a frame has been ready without the server taking any from this lane, across renewals. `None`
    /// if no frame is known to wait, and on links without a node.
    pub frame_wait: Option<Duration>,
}

impl PeerStats {
    /// Creates the entry for a lane that has never been up. Useful for testing code that reads statistics.
    pub fn new(peer: ReplicaId, lane: u16, role: Role) -> Self {
        Self { peer, lane, role, up: false, last_life: None, frame_wait: None }
    }
}

/// A snapshot of one shard.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ShardStats {
    /// The time since the shard was last polled. Zero while it waits for I/O, and after an orderly stop.
    pub last_turn: Duration,
}

impl ShardStats {
    /// Creates a snapshot. Useful for testing code that reads statistics.
    pub fn new(since_last_poll: Duration) -> Self {
        Self { last_turn: since_last_poll }
    }
}

impl NodeStats {
    /// Sets the closing links, and adds their queues to those of their lanes.
    pub(crate) fn with_closing_links(mut self, closing_links: Vec<LinkStats>) -> Self {
        for closing in &closing_links {
            let lane = PeerLane::from(&closing.peer);
            if let Some(link) = self.links.iter_mut().find(|link| PeerLane::from(&link.peer) == lane) {
                link.sent.queued_frames += closing.sent.queued_frames;
                link.sent.queued_bytes += closing.sent.queued_bytes;
            }
        }
        Self { closing_links, ..self }
    }

    /// Returns `keys`, with the closing links counted too. Those may use a key that is no longer configured.
    pub(crate) fn keys_in_use(&self) -> Vec<KeyStats> {
        let mut keys = self.keys.clone();
        for key in self.closing_links.iter().filter_map(|link| link.peer.authentication.key_id()) {
            match keys.iter_mut().find(|known| known.key == key) {
                Some(known) => known.links += 1,
                None => keys.push(KeyStats { key, offered: false, links: 1 }),
            }
        }
        keys
    }

    /// Returns how many of the links that are up are sealed (section 5 of the protocol).
    pub fn sealed_links(&self) -> usize {
        self.links.iter().filter(|link| link.peer.flags.contains(Flags::SEALED)).count()
    }

    /// Returns how many of the links that are up are unauthenticated ([H-12](crate::protocol#h-12)).
    pub fn unauthenticated_links(&self) -> usize {
        let disabled = |link: &&LinkStats| link.peer.authentication == Authentication::Disabled;
        self.links.iter().filter(disabled).count()
    }

    /// Returns the total received on all current and past links.
    pub fn received(&self) -> InboundStats {
        let mut sum = self.ended.received;
        self.links.iter().for_each(|link| sum.add(&link.received));
        sum
    }

    /// Returns the total sent on all current and past links. The queue sizes cover current links only.
    pub fn sent(&self) -> OutboundStats {
        let mut sum = self.ended.sent;
        for link in &self.links {
            sum.queued_frames += link.sent.queued_frames;
            sum.queued_bytes += link.sent.queued_bytes;
            add_written(&mut sum, &link.sent);
        }
        sum
    }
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

/// The totals of links that are no longer up.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
#[non_exhaustive]
pub struct EndedStats {
    /// The number of such links.
    pub links: u64,
    /// Their received traffic.
    pub received: InboundStats,
    /// Their sent traffic. The queue sizes are zero.
    pub sent: OutboundStats,
}

impl EndedStats {
    /// Adds a link's traffic since the last call with the same `tally`. The first call also counts the link.
    pub(crate) fn add(&mut self, received: InboundStats, sent: OutboundStats, tally: &mut Tally) {
        self.links += u64::from(!tally.counted);
        self.received.add(&received.since(&tally.received));
        self.sent.written_frames += sent.written_frames - tally.sent.written_frames;
        self.sent.written_bytes += sent.written_bytes - tally.sent.written_bytes;
        self.sent.writes += sent.writes - tally.sent.writes;
        *tally = Tally { counted: true, received, sent };
    }
}

/// A snapshot of one link.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct LinkStats {
    /// The link's ID.
    pub link: LinkId,
    /// The peer's identity and the negotiated parameters.
    pub peer: Peer,
    /// The peer's socket address.
    pub address: SocketAddr,
    /// The index of the owning shard.
    pub shard: usize,
    /// How long the link has been up.
    pub up_for: Duration,
    /// The received traffic.
    pub received: InboundStats,
    /// The sent traffic and the size of the send queue. That size includes the items that wait in the
    /// message layer, each as one frame.
    pub sent: OutboundStats,
    /// Whether items wait in the message layer because the peer has not taken earlier ones.
    pub waits_for_credit: bool,
    /// Whether the link's handshake is bound to a TLS session, which protects its frames even if they are
    /// not sealed.
    pub is_inside_tls: bool,
    /// The round-trip time, once a ping has been answered.
    ///
    /// On a node it is never shorter than the age of the oldest unanswered ping. A ping does not count if
    /// its pong has mostly waited behind frames that this server had not taken.
    pub round_trip: Option<RoundTrip>,
}

impl LinkStats {
    /// Creates the snapshot of a link that has just come up. Useful for testing code that reads statistics.
    pub fn new(link: LinkId, peer: Peer, address: SocketAddr, shard: usize) -> Self {
        Self {
            link,
            peer,
            address,
            shard,
            up_for: Duration::ZERO,
            received: InboundStats::default(),
            sent: OutboundStats::default(),
            waits_for_credit: false,
            is_inside_tls: false,
            round_trip: None,
        }
    }
}

/// Returns how many of `links` use each key of `config`.
pub(crate) fn key_stats(config: &Config, links: &[LinkStats]) -> Vec<KeyStats> {
    let stats = |ring: &KeyRing, key| KeyStats {
        key,
        offered: ring.is_offered(key),
        links: links.iter().filter(|link| link.peer.authentication.key_id() == Some(key)).count(),
    };
    config.auth.keys.iter().flat_map(|ring| ring.ids().map(move |key| stats(ring, key))).collect()
}

/// Counters of received traffic.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
#[non_exhaustive]
pub struct InboundStats {
    /// Bytes received.
    pub bytes: u64,
    /// Frames delivered to the embedder.
    pub frames: u64,
    /// Socket reads that returned data.
    pub reads: u64,
}

impl InboundStats {
    pub(crate) fn add(&mut self, other: &Self) {
        self.bytes += other.bytes;
        self.frames += other.frames;
        self.reads += other.reads;
    }

    /// Returns the traffic since `before`.
    fn since(&self, before: &Self) -> Self {
        Self {
            bytes: self.bytes - before.bytes,
            frames: self.frames - before.frames,
            reads: self.reads - before.reads,
        }
    }
}

pub(crate) fn add_written(sum: &mut OutboundStats, other: &OutboundStats) {
    sum.written_frames += other.written_frames;
    sum.written_bytes += other.written_bytes;
    sum.writes += other.writes;
}

/// How much of an ended link's traffic is already in [`EndedStats`]. A closing link is added more than once.
#[derive(Clone, Copy, Default)]
pub(crate) struct Tally {
    /// Whether the link itself is in [`EndedStats::links`].
    counted: bool,
    received: InboundStats,
    sent: OutboundStats,
}

impl Tally {
    pub(crate) fn is_counted(&self) -> bool {
        self.counted
    }
}

/// A link's receive counters. Only the owning shard writes them, so they need no atomic addition.
#[derive(Default)]
pub(crate) struct ReceiveCounters {
    bytes: AtomicU64,
    frames: AtomicU64,
    reads: AtomicU64,
    /// The value of `bytes` when the input last ended within a frame.
    partial_frame_offset: AtomicU64,
}

impl ReceiveCounters {
    #[inline]
    pub(crate) fn count_read(&self, bytes: usize) {
        self.bytes.store(self.bytes.load(Ordering::Relaxed) + bytes as u64, Ordering::Relaxed);
        self.reads.store(self.reads.load(Ordering::Relaxed) + 1, Ordering::Relaxed);
    }

    #[inline]
    pub(crate) fn count_frame(&self) {
        self.frames.store(self.frames.load(Ordering::Relaxed) + 1, Ordering::Relaxed);
    }

    /// Records that the input so far ends within a frame.
    pub(crate) fn record_partial_frame(&self) {
        self.partial_frame_offset.store(self.bytes.load(Ordering::Relaxed), Ordering::Relaxed);
    }

    pub(crate) fn partial_frame_offset(&self) -> u64 {
        self.partial_frame_offset.load(Ordering::Relaxed)
    }

    pub(crate) fn stats(&self) -> InboundStats {
        InboundStats {
            bytes: self.bytes.load(Ordering::Relaxed),
            frames: self.frames.load(Ordering::Relaxed),
            reads: self.reads.load(Ordering::Relaxed),
        }
    }
}

/// The live counters behind [`NodeStats`], which documents them.
#[derive(Default)]
pub(crate) struct Counters {
    pub(crate) pending: AtomicU32,
    pub(crate) accepted: AtomicU64,
    pub(crate) closed_unread: AtomicU64,
    pub(crate) broken: AtomicU64,
    pub(crate) accept_errors: AtomicU64,
    pub(crate) listener_error: Mutex<Option<i32>>,
    pub(crate) backpressure: AtomicU64,
    pub(crate) broken_records: CounterMap<ReplicaId>,
    pub(crate) weaker: CounterMap<ReplicaId>,
    pub(crate) dial_failures: CounterMap<(ReplicaId, UnreachableReason)>,
    pub(crate) downs: CounterMap<(ReplicaId, &'static str)>,
    pub(crate) renewed: CounterMap<ReplicaId>,
    pub(crate) membership_events: CounterMap<&'static str>,
    pub(crate) announcements: CounterMap<&'static str>,
    findings: Mutex<Findings>,
    pub(crate) handshake_times: DurationCounter,
    pub(crate) round_trips: DurationCounter,
    handshakes: CounterMap<(Status, RejectedBy)>,
    /// When each peer was last heard on a link that is down, in nanoseconds since the node's epoch.
    last_heard: Mutex<BTreeMap<PeerLane, u64>>,
    ended: Mutex<EndedStats>,
}

impl Counters {
    pub(crate) fn findings(&self) -> Findings {
        lock(&self.findings).clone()
    }

    pub(crate) fn set_findings(&self, findings: &Findings) {
        let mut published = lock(&self.findings);
        if *published != *findings {
            published.clone_from(findings);
        }
    }

    pub(crate) fn count_handshake(&self, status: Status, by: RejectedBy) {
        self.handshakes.count((status, by));
    }

    /// Locks the totals of ended links.
    pub(crate) fn ended(&self) -> MutexGuard<'_, EndedStats> {
        lock(&self.ended)
    }

    pub(crate) fn record_last_heard(&self, target: PeerLane, heard: u64) {
        lock(&self.last_heard).entry(target).and_modify(|last| *last = heard.max(*last)).or_insert(heard);
    }

    pub(crate) fn last_heard(&self, target: PeerLane) -> Option<u64> {
        lock(&self.last_heard).get(&target).copied()
    }

    pub(crate) fn retain_last_heard(&self, keep: impl Fn(PeerLane) -> bool) {
        lock(&self.last_heard).retain(|&target, _| keep(target));
    }

    /// Returns the counters. The fields about links, peers, keys and shards are left empty.
    pub(crate) fn snapshot(&self) -> NodeStats {
        let broken_records = self.broken_records.pairs();
        NodeStats {
            pending: self.pending.load(Ordering::Relaxed),
            accepted: self.accepted.load(Ordering::Relaxed),
            closed_unread: self.closed_unread.load(Ordering::Relaxed),
            broken: self.broken.load(Ordering::Relaxed),
            handshakes: self.handshakes.triples(),
            accept_errors: self.accept_errors.load(Ordering::Relaxed),
            listener_error: *lock(&self.listener_error),
            broken_records,
            weaker_links: self.weaker.pairs(),
            links_ended: self.downs.triples(),
            links_renewed: self.renewed.pairs(),
            dial_failures: self.dial_failures.triples(),
            backpressure: self.backpressure.load(Ordering::Relaxed),
            handshake_times: self.handshake_times.histogram(),
            round_trips: self.round_trips.histogram(),
            ..NodeStats::default()
        }
    }
}

/// Counts rare events by key. Keys that never occurred are absent.
pub(crate) struct CounterMap<K>(Mutex<BTreeMap<K, u64>>);

impl<K> Default for CounterMap<K> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K: Copy + Ord> CounterMap<K> {
    pub(crate) fn count(&self, key: K) {
        *lock(&self.0).entry(key).or_default() += 1;
    }

    pub(crate) fn pairs(&self) -> Vec<(K, u64)> {
        lock(&self.0).iter().map(|(&key, &count)| (key, count)).collect()
    }
}

impl<A: Copy, B: Copy> CounterMap<(A, B)> {
    fn triples(&self) -> Vec<(A, B, u64)> {
        lock(&self.0).iter().map(|(&(a, b), &count)| (a, b, count)).collect()
    }
}

/// The upper bounds of the buckets in microseconds, from a loopback round trip to several seconds.
const BOUNDS_MICROS: [u64; 16] = [
    50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000,
    2_500_000, 5_000_000,
];

/// A cumulative histogram of durations since the node was created.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
#[non_exhaustive]
pub struct Histogram {
    /// Upper bounds in ascending order, each with the number of samples at or below it. Samples above the
    /// last bound appear only in [`Histogram::count`].
    pub buckets: Vec<(Duration, u64)>,
    /// The number of samples.
    pub count: u64,
    /// The sum of all samples.
    pub sum: Duration,
}

/// The live counters behind a [`Histogram`].
#[derive(Default)]
pub(crate) struct DurationCounter {
    buckets: [AtomicU64; BOUNDS_MICROS.len()],
    overflow: AtomicU64,
    sum_nanos: AtomicU64,
}

impl DurationCounter {
    pub(crate) fn count(&self, duration: Duration) {
        let micros = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
        let index = BOUNDS_MICROS.partition_point(|&bound| bound < micros);
        self.buckets.get(index).unwrap_or(&self.overflow).fetch_add(1, Ordering::Relaxed);
        let nanos = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        self.sum_nanos.fetch_add(nanos, Ordering::Relaxed);
    }

    pub(crate) fn histogram(&self) -> Histogram {
        let mut count = 0;
        let buckets = BOUNDS_MICROS.iter().zip(&self.buckets).map(|(&bound, bucket)| {
            count += bucket.load(Ordering::Relaxed);
            (Duration::from_micros(bound), count)
        });
        let buckets = buckets.collect();
        let sum = Duration::from_nanos(self.sum_nanos.load(Ordering::Relaxed));
        Histogram { buckets, count: count + self.overflow.load(Ordering::Relaxed), sum }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_are_cumulative() {
        let times = DurationCounter::default();
        let duration = [Duration::from_micros(50), Duration::from_nanos(51_001), Duration::from_secs(60)];
        for &duration in &duration {
            times.count(duration);
        }
        let histogram = times.histogram();
        assert_eq!(histogram.buckets[0], (Duration::from_micros(50), 1));
        assert_eq!(histogram.buckets[1], (Duration::from_micros(100), 2));
        assert_eq!(histogram.buckets.last(), Some(&(Duration::from_secs(5), 2)));
        assert_eq!((histogram.count, histogram.sum), (3, duration.iter().sum()));
    }
}
