//! What a node shows of itself.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use replink_frame::{Flags, ReplicaId, Status};
use replink_handshake::{Authentication, Peer};

use super::event::RejectedBy;
use super::lane::PeerLane;
use crate::OutboundStats;
use crate::exchange::UnreachableReason;
#[cfg(doc)]
use crate::mesh::DownReason;
use crate::mesh::{LinkId, Role, RoundTrip};
use crate::security::KeyStats;

/// A snapshot of a node. Counts are since the node was made.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct NodeStats {
    /// The links that are up.
    pub links: Vec<LinkStats>,
    /// The keys of the configuration in force, the offered one first; with pair secrets those of all
    /// pairs.
    pub keys: Vec<KeyStats>,
    /// Connections that have not authenticated.
    pub pending: u32,
    /// Connections that were accepted from the listener.
    pub accepted: u64,
    /// Connections that were closed unread: not allowed, or too many.
    pub closed_unread: u64,
    /// Handshakes that ended without an answer: the stream failed, or time was up.
    pub broken: u64,
    /// Handshakes that succeeded, and those that were turned away, by status and by whom. The
    /// ones that succeeded count as "by us".
    pub handshakes: Vec<(Status, RejectedBy, u64)>,
    /// Errors of `accept`.
    pub accept_errors: u64,
    /// Links that ended because a record that came on them was broken ([S-3](crate::protocol#s-3)), by peer: someone on
    /// the way changes what is sent, or the peer is faulty. A peer on whose links none was is not named.
    pub broken_records: Vec<(ReplicaId, u64)>,
    /// Links that came up weaker than this end would have had them, by peer: not sealed or not
    /// forward-secret, since the peer has that off or speaks version 1.
    pub weaker_links: Vec<(ReplicaId, u64)>,
    /// Links that were up and are not any more: their counts are in here.
    pub ended: EndedStats,
    /// How many links ended for which [reason](DownReason::name), by peer.
    pub links_ended: Vec<(ReplicaId, &'static str, u64)>,
    /// How many links were made anew without a loss, by peer: because of their key or their age. They are none of those
    /// that ended for a reason.
    pub links_renewed: Vec<(ReplicaId, u64)>,
    /// Attempts to make a link that came to nothing, by peer and by why.
    pub dial_failures: Vec<(ReplicaId, UnreachableReason, u64)>,
    /// Every link that there should be, by peer and lane.
    pub peers: Vec<PeerStats>,
    /// The shards, in order.
    pub shards: Vec<ShardStats>,
    /// How often a frame was given back because a link's queue was full.
    pub backpressure: u64,
    /// How long handshakes took that made a link, from the first attempt to connect, or from the connection that
    /// came in.
    pub handshake_times: Histogram,
    /// How long pings took to be answered, on all links.
    pub round_trips: Histogram,
}

/// One link that there should be.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct PeerStats {
    /// With whom.
    pub peer: ReplicaId,
    /// On which of the pair's lanes.
    pub lane: u16,
    /// What the peer does in the cluster.
    pub role: Role,
    /// Whether it is up.
    pub up: bool,
    /// How long ago the peer last showed life on it, or on one before it ([C-1](crate::protocol#c-1)). `None` when it
    /// never did.
    pub last_life: Option<Duration>,
}

impl PeerStats {
    /// A link that is not up and never was: to try out what is made of these.
    pub fn new(peer: ReplicaId, lane: u16, role: Role) -> Self {
        Self { peer, lane, role, up: false, last_life: None }
    }
}

/// A shard, as others see it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ShardStats {
    /// How long ago it last turned: waited, or looked what there is to do. Zero while it waits.
    pub last_turn: Duration,
}

impl ShardStats {
    /// A shard that turned so long ago: to try out what is made of these.
    pub fn new(last_turn: Duration) -> Self {
        Self { last_turn }
    }
}

impl NodeStats {
    /// How many of the links that are up are sealed (section 5).
    pub fn sealed_links(&self) -> usize {
        self.links.iter().filter(|link| link.peer.flags.contains(Flags::SEALED)).count()
    }

    /// How many of the links that are up nobody has proved ([H-12](crate::protocol#h-12)).
    pub fn unauthenticated_links(&self) -> usize {
        let disabled = |link: &&LinkStats| link.peer.authentication == Authentication::Disabled;
        self.links.iter().filter(disabled).count()
    }

    /// What all links have received, those that are up and those that are not any more.
    pub fn received(&self) -> InboundStats {
        let mut sum = self.ended.received;
        self.links.iter().for_each(|link| sum.add(&link.received));
        sum
    }

    /// What all links have sent, those that are up and those that are not any more; what waits is
    /// that of the links that are up.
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

/// What links did that are no longer up.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
#[non_exhaustive]
pub struct EndedStats {
    /// How many there were.
    pub links: u64,
    /// What they received.
    pub received: InboundStats,
    /// What they sent; nothing waits any more.
    pub sent: OutboundStats,
}

impl EndedStats {
    /// Adds a link's traffic since the last call with the same `tally`. The first call also counts the link.
    pub(super) fn add(&mut self, received: InboundStats, sent: OutboundStats, tally: &mut Tally) {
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
    /// Which.
    pub link: LinkId,
    /// Who is at the other end, and what was agreed on.
    pub peer: Peer,
    /// Where the other end is.
    pub address: SocketAddr,
    /// The shard that owns it.
    pub shard: usize,
    /// How long it has been up.
    pub up_for: Duration,
    /// What was received.
    pub received: InboundStats,
    /// What was sent, and what waits.
    pub sent: OutboundStats,
    /// What its pings have shown, once one was answered.
    pub round_trip: Option<RoundTrip>,
}

impl LinkStats {
    /// A link that has just come up: to try out what is made of these.
    pub fn new(link: LinkId, peer: Peer, address: SocketAddr, shard: usize) -> Self {
        Self {
            link,
            peer,
            address,
            shard,
            up_for: Duration::ZERO,
            received: InboundStats::default(),
            sent: OutboundStats::default(),
            round_trip: None,
        }
    }
}

/// What a link has received.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
#[non_exhaustive]
pub struct InboundStats {
    /// Bytes received.
    pub bytes: u64,
    /// Frames delivered to the embedder.
    pub frames: u64,
    /// Reads of the stream that gave something.
    pub reads: u64,
}

impl InboundStats {
    fn add(&mut self, other: &Self) {
        self.bytes += other.bytes;
        self.frames += other.frames;
        self.reads += other.reads;
    }

    /// What has come since `before`.
    fn since(&self, before: &Self) -> Self {
        Self {
            bytes: self.bytes - before.bytes,
            frames: self.frames - before.frames,
            reads: self.reads - before.reads,
        }
    }
}

fn add_written(sum: &mut OutboundStats, other: &OutboundStats) {
    sum.written_frames += other.written_frames;
    sum.written_bytes += other.written_bytes;
    sum.writes += other.writes;
}

/// How much of an ended link's traffic is already in [`EndedStats`]. A closing link is added more than once.
#[derive(Clone, Copy, Default)]
pub(super) struct Tally {
    /// Whether the link itself is in [`EndedStats::links`].
    counted: bool,
    received: InboundStats,
    sent: OutboundStats,
}

/// A link's receive counters. Only the owning shard writes them, so they need no atomic addition.
#[derive(Default)]
pub(super) struct ReceiveCounters {
    bytes: AtomicU64,
    frames: AtomicU64,
    reads: AtomicU64,
}

impl ReceiveCounters {
    pub(super) fn count_read(&self, bytes: usize) {
        self.bytes.store(self.bytes.load(Ordering::Relaxed) + bytes as u64, Ordering::Relaxed);
        self.reads.store(self.reads.load(Ordering::Relaxed) + 1, Ordering::Relaxed);
    }

    pub(super) fn count_frame(&self) {
        self.frames.store(self.frames.load(Ordering::Relaxed) + 1, Ordering::Relaxed);
    }

    pub(super) fn stats(&self) -> InboundStats {
        InboundStats {
            bytes: self.bytes.load(Ordering::Relaxed),
            frames: self.frames.load(Ordering::Relaxed),
            reads: self.reads.load(Ordering::Relaxed),
        }
    }
}

/// The live counters behind [`NodeStats`], which documents them.
#[derive(Default)]
pub(super) struct Counters {
    pub(super) pending: AtomicU32,
    pub(super) accepted: AtomicU64,
    pub(super) closed_unread: AtomicU64,
    pub(super) broken: AtomicU64,
    pub(super) accept_errors: AtomicU64,
    pub(super) backpressure: AtomicU64,
    pub(super) broken_records: CounterMap<ReplicaId>,
    pub(super) weaker: CounterMap<ReplicaId>,
    pub(super) dial_failures: CounterMap<(ReplicaId, UnreachableReason)>,
    pub(super) downs: CounterMap<(ReplicaId, &'static str)>,
    pub(super) renewed: CounterMap<ReplicaId>,
    pub(super) handshake_times: DurationCounter,
    pub(super) round_trips: DurationCounter,
    handshakes: CounterMap<(Status, RejectedBy)>,
    /// When each peer was last heard on a link that is down, in nanoseconds since the node's epoch.
    last_heard: Mutex<BTreeMap<PeerLane, u64>>,
    ended: Mutex<EndedStats>,
}

impl Counters {
    pub(super) fn count_handshake(&self, status: Status, by: RejectedBy) {
        self.handshakes.count((status, by));
    }

    /// Locks the totals of ended links.
    pub(super) fn ended(&self) -> MutexGuard<'_, EndedStats> {
        lock(&self.ended)
    }

    pub(super) fn record_last_heard(&self, target: PeerLane, heard: u64) {
        lock(&self.last_heard).entry(target).and_modify(|last| *last = heard.max(*last)).or_insert(heard);
    }

    pub(super) fn last_heard(&self, target: PeerLane) -> Option<u64> {
        lock(&self.last_heard).get(&target).copied()
    }

    pub(super) fn retain_last_heard(&self, keep: impl Fn(PeerLane) -> bool) {
        lock(&self.last_heard).retain(|&target, _| keep(target));
    }

    /// Returns the counters. The fields about links, peers, keys and shards are left empty.
    pub(super) fn snapshot(&self) -> NodeStats {
        NodeStats {
            pending: self.pending.load(Ordering::Relaxed),
            accepted: self.accepted.load(Ordering::Relaxed),
            closed_unread: self.closed_unread.load(Ordering::Relaxed),
            broken: self.broken.load(Ordering::Relaxed),
            handshakes: self.handshakes.triples(),
            accept_errors: self.accept_errors.load(Ordering::Relaxed),
            broken_records: self.broken_records.pairs(),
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
pub(super) struct CounterMap<K>(Mutex<BTreeMap<K, u64>>);

impl<K> Default for CounterMap<K> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K: Copy + Ord> CounterMap<K> {
    pub(super) fn count(&self, key: K) {
        *lock(&self.0).entry(key).or_default() += 1;
    }

    fn pairs(&self) -> Vec<(K, u64)> {
        lock(&self.0).iter().map(|(&key, &count)| (key, count)).collect()
    }
}

impl<A: Copy, B: Copy> CounterMap<(A, B)> {
    fn triples(&self) -> Vec<(A, B, u64)> {
        lock(&self.0).iter().map(|(&(a, b), &count)| (a, b, count)).collect()
    }
}

/// Locks `mutex` even if it is poisoned. A panic cannot leave a counter invalid.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The upper bounds of the buckets, in microseconds: from a round trip within one machine to what a human notices.
const BOUNDS_MICROS: [u64; 16] = [
    50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000,
    2_500_000, 5_000_000,
];

/// How long something took, each time that it was done, since the node was made.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
#[non_exhaustive]
pub struct Histogram {
    /// For each upper bound how many took no longer, ascending; what took longer than the last one is in
    /// [`Histogram::count`] only.
    pub buckets: Vec<(Duration, u64)>,
    /// How many there were.
    pub count: u64,
    /// How long all took together.
    pub sum: Duration,
}

/// Counts, by one thread, what others look at.
#[derive(Default)]
pub(super) struct DurationCounter {
    buckets: [AtomicU64; BOUNDS_MICROS.len()],
    beyond: AtomicU64,
    sum_nanos: AtomicU64,
}

impl DurationCounter {
    pub(super) fn count(&self, took: Duration) {
        let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        let index = BOUNDS_MICROS.partition_point(|&bound| bound < micros);
        self.buckets.get(index).unwrap_or(&self.beyond).fetch_add(1, Ordering::Relaxed);
        let nanos = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX);
        self.sum_nanos.fetch_add(nanos, Ordering::Relaxed);
    }

    pub(super) fn histogram(&self) -> Histogram {
        let mut count = 0;
        let buckets = BOUNDS_MICROS.iter().zip(&self.buckets).map(|(&bound, bucket)| {
            count += bucket.load(Ordering::Relaxed);
            (Duration::from_micros(bound), count)
        });
        let buckets = buckets.collect();
        let sum = Duration::from_nanos(self.sum_nanos.load(Ordering::Relaxed));
        Histogram { buckets, count: count + self.beyond.load(Ordering::Relaxed), sum }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_is_in_its_bucket_and_all_above() {
        let times = DurationCounter::default();
        let took = [Duration::from_micros(50), Duration::from_nanos(51_001), Duration::from_secs(60)];
        for &took in &took {
            times.count(took);
        }
        let histogram = times.histogram();
        assert_eq!(histogram.buckets[0], (Duration::from_micros(50), 1));
        assert_eq!(histogram.buckets[1], (Duration::from_micros(100), 2));
        assert_eq!(histogram.buckets.last(), Some(&(Duration::from_secs(5), 2)));
        assert_eq!((histogram.count, histogram.sum), (3, took.iter().sum()));
    }
}
