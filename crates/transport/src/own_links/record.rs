//! The two things that a link holds in its endpoint's [`Registry`].
//!
//! They can end in either order. The [`LinkRecord`] lasts as long as the connection, and the [`Delivery`] until the server
//! has taken the link's last frame.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Instant;

use replink_handshake::Peer;

use super::lane::Phase;
use super::registry::{Registry, add_link};
use crate::live::{LinkEnd, LiveLink};
use crate::mesh::{DownReason, LinkId, Loss};
use crate::{InboundError, Outbound};

/// What a link has done since its last report.
#[derive(Clone, Copy, Default, Debug)]
#[expect(clippy::exhaustive_structs, reason = "only replink's own crates see it")]
pub struct Traffic {
    /// The reads that returned data.
    pub reads: u64,
    /// The bytes that they returned.
    pub read_bytes: u64,
    /// The frames that the server has taken.
    pub frames: u64,
    /// The writes.
    pub writes: u64,
    /// The bytes that the stream has accepted.
    pub written_bytes: u64,
    /// The frames that were refused because the queue was full.
    pub backpressure: u64,
}

/// One link's entry in the registry. Dropping it without [`LinkRecord::end`] counts the link as lost.
#[derive(Debug)]
pub struct LinkRecord {
    registry: Arc<Registry>,
    peer: Peer,
    id: LinkId,
    is_replaced: Arc<AtomicBool>,
    /// The phase that this link last reported to the registry.
    phase: Phase,
}

/// Keeps the frames of a link behind those of the links that it has renewed ([C-3](crate::protocol#c-3)).
/// [Finish](Delivery::finish) or drop it once the server has taken the link's last frame, or has given the link up.
#[derive(Debug)]
pub struct Delivery {
    registry: Arc<Registry>,
    peer: Peer,
    id: LinkId,
    is_renewal: bool,
}

impl LinkRecord {
    /// Adds a link whose handshake `began` then. If the server `renews` its links, this one replaces the older ones of the
    /// same process.
    pub fn new(
        registry: &Arc<Registry>,
        peer: &Peer,
        address: SocketAddr,
        began: Instant,
        renews: bool,
    ) -> (Self, Delivery) {
        let added = registry.add(peer, address, began, renews);
        let record = Self {
            registry: Arc::clone(registry),
            peer: *peer,
            id: added.id,
            is_replaced: added.is_replaced,
            phase: Phase::Open,
        };
        (
            record,
            Delivery {
                registry: Arc::clone(registry),
                peer: *peer,
                id: added.id,
                is_renewal: added.is_renewal,
            },
        )
    }

    /// Returns whether the registry and `rules` have news for each other. The link should then [report](Self::report) soon.
    #[inline]
    pub fn is_behind(&self, rules: &LiveLink) -> bool {
        self.phase != phase_of(rules) || self.has_news(rules)
    }

    /// Returns whether a replacement is up, even if the link's rules have not heard of it yet.
    #[inline]
    pub fn is_replaced(&self) -> bool {
        self.is_replaced.load(Ordering::Acquire)
    }

    #[inline]
    fn has_news(&self, rules: &LiveLink) -> bool {
        self.is_replaced() && !rules.is_replaced()
    }

    /// Tells `rules` if their link has been replaced, or if one that it has replaced is still closing.
    pub fn update(&self, rules: &mut LiveLink, now: Instant) {
        if self.has_news(rules) {
            rules.handle_replacement(now);
        }
        if self.registry.lock().lane(&self.peer).before(self.id, &self.peer).next().is_some() {
            rules.handle_older_link(now);
        }
    }

    /// Reports the link's state. `task` is woken when the link is replaced.
    pub fn report(&mut self, rules: &LiveLink, outbound: &Outbound, traffic: Traffic, task: &Waker) {
        self.report_traffic(rules, outbound, traffic, task);
        let phase = phase_of(rules);
        if self.phase != phase {
            self.set_phase(phase);
        }
        if self.has_news(rules) {
            task.wake_by_ref(); // The replacement came up before the registry had this waker.
        }
    }

    fn report_traffic(&self, rules: &LiveLink, outbound: &Outbound, traffic: Traffic, task: &Waker) {
        let counters = &self.registry.counters;
        counters.backpressure.fetch_add(traffic.backpressure, Ordering::Relaxed);
        let seen = rules.observations();
        let mut state = self.registry.lock();
        let lane = state.lane(&self.peer);
        // Frames are a sign of life too, and the rules look for others only once the server has taken all frames.
        lane.heard_at =
            lane.heard_at.max(if traffic.frames > 0 { Some(Instant::now()) } else { seen.heard_at });
        let Some(entry) = lane.entry(self.id) else { return };
        entry.task = Some(task.clone());
        let link = &mut entry.stats;
        link.received.reads += traffic.reads;
        link.received.bytes += traffic.read_bytes;
        link.received.frames += traffic.frames;
        link.sent.writes += traffic.writes;
        link.sent.written_bytes += traffic.written_bytes;
        link.sent.written_frames = outbound.ever_queued() - outbound.queued_frames() as u64;
        link.sent.queued_frames = outbound.queued_frames();
        link.sent.queued_bytes = outbound.queued_bytes();
        if let Some(round_trip) = seen.round_trip.filter(|_| seen.round_trip != link.round_trip) {
            counters.round_trips.count(round_trip.last);
            link.round_trip = Some(round_trip);
        }
    }

    /// Records how the link has ended.
    pub fn end(mut self, end: &LinkEnd, rules: &LiveLink, outbound: &Outbound) {
        let is_replaced = self.is_replaced();
        if is_replaced && end.is_graceful() && outbound.is_empty() {
            self.registry.counters.renewed.count(self.peer.replica);
        } else if is_replaced {
            if !outbound.is_empty() {
                tracing::warn!(
                    peer = %self.peer.replica,
                    lane = self.peer.lane,
                    "a replaced link has ended with up to {} frames unsent: {end}",
                    outbound.queued_frames()
                );
            }
            self.registry.count_down(&self.peer, DownReason::Superseded);
        } else {
            self.registry.count_down(&self.peer, down_reason(end, rules));
        }
        self.set_phase(Phase::Ended);
    }

    fn set_phase(&mut self, phase: Phase) {
        self.phase = phase;
        self.registry.change_lane(&self.peer, |state| {
            let Some(entry) = state.lane(&self.peer).entry(self.id) else { return };
            entry.phase = phase;
            if phase == Phase::Ended {
                entry.task = None;
                let stats = entry.stats;
                add_link(&mut state.ended, &stats);
            }
        });
    }
}

impl Drop for LinkRecord {
    fn drop(&mut self) {
        if self.phase != Phase::Ended {
            self.registry.count_down(&self.peer, DownReason::Lost(Loss::Unserved));
            self.set_phase(Phase::Ended);
        }
    }
}

impl Delivery {
    /// Returns whether the link has replaced an older one of the same process.
    pub fn is_renewal(&self) -> bool {
        self.is_renewal
    }

    /// Is ready once those older links have delivered all of their frames.
    pub fn poll_turn(&self, context: &mut Context<'_>) -> Poll<()> {
        let mut state = self.registry.lock();
        if !state.lane(&self.peer).holds_back(self.id, &self.peer) {
            return Poll::Ready(());
        }
        state.watch(context.waker());
        Poll::Pending
    }

    /// Is ready once those older links have nothing left to write, or a newer link has come up that waits for that instead.
    pub fn poll_older_written(&self, context: &mut Context<'_>) -> Poll<()> {
        let mut state = self.registry.lock();
        if !state.lane(&self.peer).writes_before_newest(self.id, &self.peer) {
            return Poll::Ready(());
        }
        state.watch(context.waker());
        Poll::Pending
    }

    /// Lets newer links deliver their frames.
    pub fn finish(&self) {
        self.registry.change_lane(&self.peer, |state| {
            if let Some(entry) = state.lane(&self.peer).entry(self.id) {
                entry.is_delivering = false;
            }
        });
    }
}

impl Drop for Delivery {
    fn drop(&mut self) {
        self.finish();
    }
}

#[inline]
fn phase_of(rules: &LiveLink) -> Phase {
    if rules.refusal().is_some() {
        if rules.has_output() { Phase::Closing } else { Phase::Written }
    } else if rules.wants_replacement() {
        Phase::Due
    } else {
        Phase::Open
    }
}

/// Returns the reason that a node would give for `end`.
fn down_reason(end: &LinkEnd, rules: &LiveLink) -> DownReason {
    match (end, rules.observations().own_goodbye) {
        (LinkEnd::Violation(InboundError::LateReject(reject)), _) => DownReason::Rejected(*reject),
        (LinkEnd::Violation(error), _) => DownReason::Lost(Loss::Violation(*error)),
        (LinkEnd::Left(reason), _) if !end.is_graceful() => DownReason::Left(*reason),
        (_, Some(goodbye)) => DownReason::Ended(goodbye),
        (LinkEnd::Left(reason), None) => DownReason::Left(*reason),
        (LinkEnd::Silent(silence), None) => DownReason::Lost(Loss::Silent(*silence)),
        (LinkEnd::Io(error), None) => DownReason::Lost(Loss::of(error.kind())),
        (LinkEnd::Closed | LinkEnd::Truncated | LinkEnd::Unanswered(_) | LinkEnd::Over, None) => {
            DownReason::Lost(Loss::Ended)
        }
    }
}
