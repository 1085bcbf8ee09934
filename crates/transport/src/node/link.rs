//! One link of a node: what all shards share of it, and what its owner has.

use std::mem;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use replink_frame::{GoodbyeReason, HEADER_SIZE, Version};
use replink_handshake::{Authenticated, Authentication, Peer, RECORD_OVERHEAD};

use super::liveness::Activity;
use super::mailbox::{Mailboxes, ShardCommand};
use super::stats::InboundStats;
use super::wait::Waiters;
use crate::driver::{Registration, Socket};
use crate::memory::FrameMemory;
use crate::mesh::{DownReason, LinkId, PINGS_UNDER_WAY_MAX, RoundTrip};
use crate::{Attention, Inbound, Outbound, OutboundLimits, SharedOutbound, sync};

/// What every shard may use of a link.
pub(crate) struct SharedLink<S> {
    pub(super) address: SocketAddr,
    pub(super) outbound: SharedOutbound<S>,
    pub(super) owner: Arc<LinkOwner>,
    pub(super) activity: Activity,
    pub(super) since: Instant,
    /// Whether a send was given back, so that the embedder wants to know when there is room.
    pub(super) drain_requested: AtomicBool,
    /// Who waits for room, or for the end of the link.
    pub(super) capacity_waiters: Waiters,
    pub(super) received: ReceiveCounters,
    /// Counters of pings, and when they were sent, until the mesh learns of them.
    pings: Mutex<Vec<(u64, Instant)>>,
    round_trip: [AtomicU64; 2],
    /// The links of the same process of the peer that this one, or one of them, was made in the place of.
    replaced: OnceLock<Vec<LinkId>>,
    /// Why its owner has ended it: shard 0 may have given it away before it hears of that.
    pub(super) failure: OnceLock<DownReason>,
}

/// As many links are remembered that a link stands for; those before are long gone.
const REPLACED_MAX: usize = 8;

/// What was received, counted by the owner.
#[derive(Default)]
pub(super) struct ReceiveCounters {
    bytes: AtomicU64,
    frames: AtomicU64,
    reads: AtomicU64,
}

impl ReceiveCounters {
    pub(super) fn count_read(&self, bytes: usize) {
        // One thread counts, others look: no need for an atomic addition.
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

impl<S: Socket> SharedLink<S> {
    pub(super) fn id(&self) -> LinkId {
        self.owner.link
    }

    pub(super) fn shard(&self) -> usize {
        self.owner.shard()
    }

    pub(super) fn peer(&self) -> &Peer {
        self.outbound.peer()
    }

    /// It takes the place of `before`. What is an answer to something that came on that one goes out on this one, if it
    /// is the same process of the peer that gets it.
    pub(super) fn inherit_from(&self, before: &Self) {
        let (peer, other) = (self.peer(), before.peer());
        if peer.incarnation != 0 && peer.incarnation == other.incarnation {
            let older = before.replaced.get().into_iter().flatten().copied();
            let replaced = std::iter::once(before.id()).chain(older).take(REPLACED_MAX).collect();
            let _ = self.replaced.set(replaced);
        }
    }

    /// Whether it is `link`, or has its place.
    pub(super) fn is_or_succeeds(&self, link: LinkId) -> bool {
        self.id() == link || self.replaced.get().is_some_and(|replaced| replaced.contains(&link))
    }

    /// Whether there never is another one of this peer beside it: version 1 has one lane (H-13), and without a key there is
    /// one link (H-12).
    pub(super) fn is_single_lane(&self) -> bool {
        self.peer().version == Version::V1 || self.peer().authentication == Authentication::Disabled
    }

    pub(super) fn socket(&self) -> &S {
        self.outbound.writer()
    }

    /// Pings the peer, in the name of shard 0: that, or another thread while it is busy. Whether there was a ping. Its
    /// answer shows that the peer was alive at `now` (C-1), whoever has asked.
    pub(super) fn ping(&self, now: Instant) -> bool {
        // Held until it is noted: another one's counter comes behind, and so does the answer's being looked at.
        let mut pings = self.pings.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(counter) = self.outbound.ping() else { return false };
        if pings.len() == PINGS_UNDER_WAY_MAX {
            pings.remove(0);
        }
        pings.push((counter, now));
        true
    }

    /// The pings that were sent since this was asked last.
    pub(super) fn take_pings(&self) -> Vec<(u64, Instant)> {
        mem::take(&mut self.pings.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Ends the connection at once, whoever has the link. What waits is dropped.
    pub(super) fn abort(&self) {
        self.outbound.close();
        self.socket().shutdown();
        self.capacity_waiters.wake();
    }

    pub(super) fn set_round_trip(&self, round_trip: RoundTrip) {
        for (cell, duration) in self.round_trip.iter().zip([round_trip.last, round_trip.smoothed]) {
            cell.store(u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX), Ordering::Relaxed);
        }
    }

    pub(super) fn round_trip(&self) -> Option<RoundTrip> {
        let [last, smoothed] = [0, 1].map(|index| self.round_trip[index].load(Ordering::Relaxed));
        let known = last != u64::MAX;
        known
            .then(|| RoundTrip { last: Duration::from_nanos(last), smoothed: Duration::from_nanos(smoothed) })
    }
}

/// A link in its owner's hands. It goes from shard to shard as a whole: bytes read ahead, counters
/// and session travel with it.
pub(crate) struct OwnedLink<S> {
    pub(super) shared: Arc<SharedLink<S>>,
    pub(super) inbound: Inbound,
    pub(super) phase: Phase,
    /// What the owner's driver knows it by; none while it goes from one owner to another.
    pub(super) registration: Option<Registration>,
    /// What the peer has said goodbye for, once it has.
    pub(super) last_said: Option<GoodbyeReason>,
    /// Whether our direction was ended.
    pub(super) finished: bool,
    /// Whether the peer has ended its direction, while ours still had something to say.
    pub(super) peer_finished: bool,
    /// Whether there is a frame for the embedder that is held.
    pub(super) has_held: bool,
    /// The shard that it is to go to, once it is its turn to deliver.
    pub(super) goes_to: Option<usize>,
    /// Bytes received and sent when it was last seen whether it is quiet.
    looked_at: (u64, [u64; 2]),
}

/// How far a link is on its way from up to gone.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Phase {
    /// A link of the same peer and lane is leaving, and what it delivers comes first (C-3): what comes is read, and
    /// control frames are answered, up to the first frame for the embedder.
    Held,
    /// Its frames go to the embedder.
    Delivering,
    /// It is down, or never came up: what comes is read, control frames are answered, and nobody is told.
    Draining,
    /// The peer has said its last: what comes is thrown away, up to the end of the stream. The link ends there, once
    /// our own goodbye is out.
    Left,
    /// The peer is at fault: what comes is thrown away, up to the end of the stream, so that nothing destroys the
    /// goodbye that says so on its way (C-3).
    Discarding,
    /// It goes to another process: nothing more is read.
    Silenced,
}

/// A link that has proved its peer, with its codecs.
pub(super) struct OpenLink<S> {
    pub(super) socket: S,
    pub(super) inbound: Inbound,
    pub(super) outbound: Outbound,
}

impl<S> OpenLink<S> {
    /// A link whose handshake is just over.
    pub(super) fn new(link: Authenticated<S>, limits: OutboundLimits) -> Self {
        let (socket, session) = link.into_parts();
        let (receiving, sending) = session.split();
        let inbound = Inbound::new(receiving, limits.frame_size);
        Self { socket, inbound, outbound: Outbound::new(sending, limits) }
    }

    pub(super) fn peer(&self) -> &Peer {
        self.inbound.peer()
    }
}

impl<S: Socket> OwnedLink<S> {
    /// `post` reaches its owner.
    pub(super) fn new(
        link: OpenLink<S>,
        address: SocketAddr,
        owner: LinkOwner,
        activity: Activity,
        mailboxes: Arc<Mailboxes<S>>,
        memory: Option<&Arc<dyn FrameMemory>>,
        now: Instant,
    ) -> Self {
        let OpenLink { socket, inbound, outbound } = link;
        let inbound = match memory {
            Some(memory) => inbound.with_memory(Arc::clone(memory)),
            None => inbound,
        };
        let owner = Arc::new(owner);
        let attended = Arc::clone(&owner);
        // What is wanted shows in the state of the queue: the owner is only told to look.
        let attention = move |_: Attention| {
            if attended.request_flush() {
                mailboxes.send(attended.shard(), ShardCommand::Flush(Arc::clone(&attended)));
            }
        };
        let shared = Arc::new(SharedLink {
            address,
            outbound: SharedOutbound::new(outbound, socket, attention),
            owner,
            activity,
            since: now,
            drain_requested: AtomicBool::new(false),
            capacity_waiters: Waiters::default(),
            received: ReceiveCounters::default(),
            pings: Mutex::default(),
            round_trip: [const { AtomicU64::new(u64::MAX) }; 2],
            replaced: OnceLock::new(),
            failure: OnceLock::new(),
        });
        Self {
            shared,
            inbound,
            phase: Phase::Delivering,
            registration: None,
            last_said: None,
            finished: false,
            peer_finished: false,
            has_held: false,
            goes_to: None,
            looked_at: (0, [0; 2]),
        }
    }

    /// To be called with each control frame: a link on which nothing else has gone since the one before lets its
    /// memory go. `now` is in nanoseconds; two frames that come together say nothing.
    pub(super) fn relax_if_quiet(&mut self, now: u64) {
        let bytes = [self.shared.received.stats().bytes, self.shared.outbound.stats().written_bytes];
        let (looked, before) = self.looked_at;
        if now.saturating_sub(looked) < QUIET_FOR_MIN {
            return;
        }
        self.looked_at = (now, bytes);
        let quiet = bytes.iter().zip(before).all(|(now, before)| now - before <= QUIET_BYTES_MAX);
        if quiet {
            self.inbound.relax();
            self.shared.outbound.relax();
        }
    }
}

/// How long there was nothing on a quiet link, in nanoseconds: a ping and a pong may come one behind the other.
const QUIET_FOR_MIN: u64 = 10_000_000;

/// What goes in one direction of a quiet link between two control frames that come: a ping and a pong, in a record
/// each where the link is sealed.
const QUIET_BYTES_MAX: u64 = 2 * (HEADER_SIZE + RECORD_OVERHEAD) as u64;

/// Which shard owns a link, and whether that shard has been asked to flush it.
///
/// This is separate from [`SharedLink`] so that the link's send queue can refer to it without a reference
/// cycle.
pub(super) struct LinkOwner {
    pub(super) link: LinkId,
    shard: sync::AtomicUsize,
    /// Whether a flush command is on its way to the owner.
    flush_requested: sync::AtomicBool,
}

impl LinkOwner {
    pub(super) fn new(link: LinkId, shard: usize) -> Self {
        Self { link, shard: sync::AtomicUsize::new(shard), flush_requested: sync::AtomicBool::new(false) }
    }

    /// Returns the shard that owns the link, or has it in its mailbox.
    pub(super) fn shard(&self) -> usize {
        self.shard.load(Ordering::Acquire)
    }

    pub(super) fn set_shard(&self, shard: usize) {
        self.shard.store(shard, Ordering::Release);
    }

    /// Marks a flush as requested. Returns whether the caller must send the command.
    pub(super) fn request_flush(&self) -> bool {
        // The load is cheaper than the swap, and usually decides.
        !self.flush_requested.load(Ordering::Acquire) && !self.flush_requested.swap(true, Ordering::AcqRel)
    }

    /// Like [`Self::request_flush`], but also publishes the caller's earlier lock-free writes.
    ///
    /// If the owner is clearing the request right now, either it sees those writes or this returns `true`.
    pub(super) fn force_flush_request(&self) -> bool {
        !self.flush_requested.swap(true, Ordering::AcqRel)
    }

    /// Clears the request. The owner calls this before it flushes.
    pub(super) fn clear_flush_request(&self) {
        self.flush_requested.swap(false, Ordering::AcqRel);
    }
}

/// How a link ends for the embedder.
#[derive(Clone, Copy)]
pub(super) enum Ending {
    Down(DownReason),
    /// Nothing was lost, and this one has its place.
    Renewed(LinkId),
}

impl Ending {
    /// Whether what waits to be sent still goes out. What does not is told of once the connection has ended.
    pub(super) fn is_graceful(self) -> bool {
        matches!(self, Self::Renewed(_) | Self::Down(DownReason::Left(_) | DownReason::Ended(_)))
    }
}
