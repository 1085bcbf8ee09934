//! [`Registry`]: the links and the handshakes of one endpoint.

use std::collections::BTreeMap;
use std::fmt;
use std::mem;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Instant;

use replink_frame::{ReplicaId, Status};
use replink_handshake::{DialError, DialTarget, Peer};

use super::lane::{Entry, Lane, Phase};
use crate::exchange::{AcceptFailure, DialFailure};
use crate::mesh::{DownReason, LinkId, Loss, PROBE_LANE};
use crate::node::failures::Failures;
use crate::node::stats::{Counters, add_written, key_stats};
use crate::node::{EndedStats, LinkStats, PeerStats, RejectedBy};
use crate::{Config, InboundError, NodeStats};

/// The state that all clones of an endpoint and all of its links share.
pub struct Registry {
    replica: ReplicaId,
    pub(super) counters: Counters,
    state: Mutex<State>,
}

pub(super) struct State {
    config: Arc<Config>,
    /// The lanes that have had a link or a dial.
    lanes: BTreeMap<(ReplicaId, u16), Lane>,
    /// The highest `cluster.link.lanes` of an earlier configuration.
    lanes_before: u16,
    next_id: u64,
    /// The traffic of the links that have ended.
    pub(super) ended: EndedStats,
    failures: Failures,
    /// The tasks that wait for a lane to change. Changes are rare, so each wakes all of them.
    watchers: Vec<Waker>,
}

impl State {
    pub(super) fn lane(&mut self, peer: &Peer) -> &mut Lane {
        self.lanes.entry((peer.replica, peer.lane)).or_default()
    }

    pub(super) fn watch(&mut self, task: &Waker) {
        if !self.watchers.iter().any(|watcher| watcher.will_wake(task)) {
            self.watchers.push(task.clone());
        }
    }

    fn peers(&self, replica: ReplicaId, now: Instant) -> Vec<PeerStats> {
        let mut peers = Vec::new();
        // A server may use any lane. But one that a reload has removed is not down.
        let removed = self.config.link.lanes..self.lanes_before;
        for node in self.config.nodes.iter().filter(|node| node.id != replica) {
            let lanes = self.lanes.range((node.id, 0)..=(node.id, u16::MAX));
            let mut used = lanes
                .filter(|((_, number), lane)| !removed.contains(number) || lane.current().is_some())
                .peekable();
            if used.peek().is_none() {
                peers.push(PeerStats::new(node.id, 0, node.role));
            }
            peers.extend(used.map(|(&(_, number), lane)| PeerStats {
                up: lane.current().is_some(),
                last_life: lane.heard_at.map(|at| now.saturating_duration_since(at)),
                ..PeerStats::new(node.id, number, node.role)
            }));
        }
        peers.sort_by_key(|peer| (peer.peer, peer.lane));
        peers
    }
}

impl Registry {
    /// Creates the registry of `replica`.
    pub fn new(config: &Config, replica: ReplicaId) -> Arc<Self> {
        let state = State {
            config: Arc::new(config.clone()),
            lanes: BTreeMap::new(),
            lanes_before: 0,
            next_id: 0,
            ended: EndedStats::default(),
            failures: Failures::default(),
            watchers: Vec::new(),
        };
        Arc::new(Self { replica, counters: Counters::default(), state: Mutex::new(state) })
    }

    /// Records a reload, and forgets the unused lanes of peers that it has removed.
    pub fn set_config(&self, config: &Config) {
        let mut state = self.lock();
        state.lanes_before = state.lanes_before.max(state.config.link.lanes);
        state.config = Arc::new(config.clone());
        state.lanes.retain(|&(peer, _), lane| config.node(peer).is_some() || !lane.links.is_empty());
    }

    // Handshakes.

    /// Counts a connection that the server has accepted.
    pub fn count_accepted(&self) {
        self.counters.accepted.fetch_add(1, Ordering::Relaxed);
    }

    /// Records how many connections have not authenticated yet.
    pub fn set_pending(&self, pending: u32) {
        self.counters.pending.store(pending, Ordering::Relaxed);
    }

    /// Counts a handshake that has succeeded. `is_weaker` means that its link lacks protection which this end offered.
    pub fn count_handshake(&self, peer: &Peer, began: Instant, is_weaker: bool) {
        self.counters.count_handshake(Status::OK, RejectedBy::Us);
        self.counters.handshake_times.count(began.elapsed());
        if is_weaker && peer.lane != PROBE_LANE {
            self.counters.weaker.count(peer.replica);
        }
    }

    /// Records why an accepted connection has not become a link.
    pub fn accept_failed(&self, failure: &AcceptFailure) {
        match failure {
            AcceptFailure::Rejected(rejection) if !rejection.is_declined_introduction() => {
                self.count_reject(rejection.claimed, rejection.status, RejectedBy::Us);
            }
            AcceptFailure::RejectedByPeer(reject) => {
                self.count_reject(Some(reject.from), reject.status, RejectedBy::Peer);
            }
            AcceptFailure::Outdated(status) => self.count_reject(None, *status, RejectedBy::Us),
            AcceptFailure::Refused(refused) => {
                self.counters.closed_unread.fetch_add(1, Ordering::Relaxed);
                self.count_reject(None, refused.status(), RejectedBy::Us);
            }
            _ => _ = self.counters.broken.fetch_add(1, Ordering::Relaxed),
        }
    }

    /// Records why a dial of `target` has failed.
    pub fn dial_failed(&self, target: DialTarget, failure: &DialFailure) {
        self.counters.dial_failures.count((target.peer, failure.reason()));
        if target.lane != PROBE_LANE {
            self.lock().lanes.entry((target.peer, target.lane)).or_default();
        }
        match failure {
            DialFailure::Handshake(DialError::Rejected(reject)) => {
                self.count_reject(Some(target.peer), reject.status, RejectedBy::Peer);
            }
            _ => match failure.status() {
                Some(status) => self.count_reject(Some(target.peer), status, RejectedBy::Us),
                None => {
                    self.lock().failures.record_unreachable(target.peer, failure.reason(), Instant::now());
                }
            },
        }
    }

    fn count_reject(&self, peer: Option<ReplicaId>, status: Status, by: RejectedBy) {
        self.counters.count_handshake(status, by);
        if let Some(peer) = peer {
            self.lock().failures.record_reject(peer, status, by, Instant::now());
        }
    }

    // Renewal.

    /// Is ready while no link to `target` accepts frames, or while the newest is due for renewal.
    pub fn poll_link_needed(&self, target: DialTarget, context: &mut Context<'_>) -> Poll<()> {
        let mut state = self.lock();
        if state.lanes.get(&(target.peer, target.lane)).is_none_or(Lane::needs_link) {
            return Poll::Ready(());
        }
        state.watch(context.waker());
        Poll::Pending
    }

    /// Returns whether a new link with `peer` would renew one that has not ended.
    pub fn would_renew(&self, peer: &Peer) -> bool {
        self.any_renewed_by(peer, |link| link.phase != Phase::Ended)
    }

    /// Returns whether the same process has a link on this lane from a handshake that began later
    /// ([D-15](crate::protocol#d-15)).
    pub fn is_overtaken(&self, peer: &Peer, began: Instant) -> bool {
        self.any_renewed_by(peer, |link| link.began > began && matches!(link.phase, Phase::Open | Phase::Due))
    }

    fn any_renewed_by(&self, peer: &Peer, predicate: impl FnMut(&Entry) -> bool) -> bool {
        let state = self.lock();
        state.lanes.get(&(peer.replica, peer.lane)).is_some_and(|lane| lane.renewed_by(peer).any(predicate))
    }

    // Links.

    /// Adds a link. If the server `renews` its links, the older ones of the same process learn that they are replaced.
    pub(super) fn add(&self, peer: &Peer, address: SocketAddr, began: Instant, renews: bool) -> Added {
        let now = Instant::now();
        let mut state = self.lock();
        let id = LinkId(state.next_id);
        state.next_id += 1;
        let lane = state.lane(peer);
        let mut tasks = Vec::new();
        let mut is_renewal = false;
        for older in lane.renewed_by(peer).filter(|_| renews) {
            is_renewal = true;
            older.is_replaced.store(true, Ordering::Release);
            tasks.extend(older.task.clone());
        }
        let is_replaced = Arc::default();
        lane.heard_at = Some(now);
        lane.links.push(Entry {
            stats: LinkStats::new(id, *peer, address, 0),
            began,
            up_since: now,
            phase: Phase::Open,
            renews,
            is_delivering: true,
            is_replaced: Arc::clone(&is_replaced),
            task: None,
        });
        tasks.append(&mut state.watchers);
        drop(state);
        tasks.into_iter().for_each(Waker::wake);
        Added { id, is_replaced, is_renewal }
    }

    /// Changes the lane of `peer`, and wakes the tasks that wait for such a change.
    pub(super) fn change_lane(&self, peer: &Peer, change: impl FnOnce(&mut State)) {
        let mut state = self.lock();
        change(&mut state);
        state.lane(peer).remove_finished();
        let watchers = mem::take(&mut state.watchers);
        drop(state); // A waker may run arbitrary code.
        watchers.into_iter().for_each(Waker::wake);
    }

    /// Counts a link that has ended without a renewal.
    pub(super) fn count_down(&self, peer: &Peer, reason: DownReason) {
        self.counters.downs.count((peer.replica, reason.name()));
        self.lock().failures.record_down(peer.replica, peer.lane, reason, Instant::now());
        match reason {
            // The link came up here, but to the operator a late reject is a failed handshake (H-9).
            DownReason::Rejected(reject) => {
                self.count_reject(Some(peer.replica), reject.status, RejectedBy::Peer);
            }
            DownReason::Lost(Loss::Violation(InboundError::Record(_))) => {
                self.counters.broken_records.count(peer.replica);
            }
            _ => {}
        }
    }

    // Snapshots.

    pub(super) fn replica(&self) -> ReplicaId {
        self.replica
    }

    pub(super) fn config(&self) -> Arc<Config> {
        Arc::clone(&self.lock().config)
    }

    pub(super) fn stats(&self) -> NodeStats {
        let state = self.lock();
        let now = Instant::now();
        let mut links = Vec::new();
        let mut ended = state.ended;
        for lane in state.lanes.values() {
            let current = lane.current().map(|link| link.stats.link);
            for link in lane.links.iter().filter(|link| link.phase != Phase::Ended) {
                if current == Some(link.stats.link) {
                    links.push(LinkStats {
                        up_for: now.saturating_duration_since(link.up_since),
                        ..link.stats
                    });
                } else {
                    add_link(&mut ended, &link.stats);
                }
            }
        }
        NodeStats {
            keys: key_stats(&state.config, &links),
            links,
            ended,
            peers: state.peers(self.replica, now),
            ..self.counters.snapshot()
        }
    }

    pub(super) fn failures(&self) -> Failures {
        let mut state = self.lock();
        let peers = state.peers(self.replica, Instant::now());
        state.failures.retain(&peers);
        state.failures.clone()
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for Registry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Registry").field("replica", &self.replica).finish_non_exhaustive()
    }
}

/// A link that [`Registry::add`] has added.
pub(super) struct Added {
    pub(super) id: LinkId,
    pub(super) is_replaced: Arc<AtomicBool>,
    /// Whether it has replaced a link of the same process.
    pub(super) is_renewal: bool,
}

/// Adds the traffic of a link that is no longer up to the `totals`.
pub(super) fn add_link(totals: &mut EndedStats, link: &LinkStats) {
    totals.links += 1;
    totals.received.add(&link.received);
    add_written(&mut totals.sent, &link.sent);
}
