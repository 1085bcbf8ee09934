//! The work that a flush does for the senders that wait.

use std::sync::Arc;

use replink_frame::{ClusterId, Command};
use replink_transport::internals::{Host, HostSettings, LinkQueue};
use replink_transport::mesh::LinkId;

use super::super::places::VISITS;
use super::*;
use crate::internals::base::Options;

const PEER: ReplicaId = ReplicaId(1);

const LIMITS: PeerLimits =
    PeerLimits { awaits_status: false, payload_max: 1 << 20, is_extended: true, is_plain: false };

/// A node without links, which is all that a queue needs.
struct IdleNode;

impl Host for IdleNode {
    fn replica(&self) -> ReplicaId {
        ReplicaId(0)
    }
    fn cluster(&self) -> ClusterId {
        ClusterId([1; 16])
    }
    fn now(&self) -> Instant {
        unreachable!("a queue is given the time")
    }
    fn permits(&self, _: ReplicaId, _: Command) -> bool {
        true
    }
    fn settings(&self) -> HostSettings {
        HostSettings {
            members: Vec::new(),
            learned: Vec::new(),
            committed_voters: Vec::new(),
            payload_max: LIMITS.payload_max,
            bulk_rate: None,
            shutdown_by: None,
        }
    }
    fn settings_version(&self) -> u64 {
        0
    }
    fn link(&self, _: LinkId) -> Option<Arc<dyn LinkQueue>> {
        None
    }
    fn has_links(&self) -> bool {
        false
    }
    fn release(&self, _: ReplicaId, _: u16) {}
    fn reserve_bulk_slot(&self, earliest: Instant, _: Duration) -> Instant {
        earliest
    }
    fn count_backpressure(&self) {}
    fn restrict_hand_off(&self, _: Vec<LinkId>, _: u64) {}
    fn announce_shutdown(&self, _: Instant) {}
    fn shutdown(&self) {}
    fn is_stopping(&self) -> bool {
        false
    }
}

/// Lets `senders` wait and return one at a time, with a flush and a `pause` before each. Checks that they are
/// woken once each and in order, and returns the number of places that the flushes have visited.
fn visits_to_serve(senders: usize, pause: Duration) -> usize {
    let mut cx = Context::new(Box::new(IdleNode), Options::default(), 0, 0);
    let mut queue = Queue::default();
    let tokens: Vec<_> = (0..senders).map(|_| cx.new_token(PEER)).collect();
    for &token in &tokens {
        queue.wait(token, cost_of(0));
    }
    let mut now = Instant::now();
    VISITS.set(0);
    for &token in &tokens {
        now += pause;
        queue.advance(LIMITS, &mut Vec::new(), PEER, &mut cx, now);
        assert_eq!(cx.pop_ready(), Some(token));
        queue.fill(token, Item::message(Bytes::new()).into());
        assert!(queue.pop().is_some());
    }
    queue.check_invariants();
    assert!(queue.is_empty() && cx.pop_ready().is_none());
    VISITS.get()
}

/// With the pause, reservations end before their senders return, and later senders are woken too.
#[test]
fn a_flush_does_not_visit_the_notified_senders_again() {
    const SENDERS: usize = 6000; // The queue has capacity for 4,096 of them.
    for pause in [Duration::ZERO, Duration::from_millis(1)] {
        let visits = visits_to_serve(SENDERS, pause);
        // Each place is admitted once and can expire once, and each flush ends these two scans at a place.
        assert!((SENDERS..=4 * SENDERS).contains(&visits), "{visits} visits with pauses of {pause:?}");
    }
}

/// A sender that has returned from its wait sends as much as it may, and then waits again.
#[test]
fn the_bursts_of_a_crowd_stay_within_their_bound() {
    const PAYLOAD: [u8; 36] = [0; 36];
    let (cost, pool) = (cost_of(PAYLOAD.len()), BufferPool::default());
    for senders in [10, 1000, 2500] {
        let mut cx = Context::new(Box::new(IdleNode), Options::default(), 0, 0);
        let mut queue = Queue::default();
        for _ in 0..senders {
            queue.wait(cx.new_token(PEER), cost);
        }
        queue.advance(LIMITS, &mut Vec::new(), PEER, &mut cx, Instant::now());
        while let Some(token) = cx.pop_ready() {
            assert!(queue.try_pack_in_place(token, &PAYLOAD, 1 << 16, &pool));
            while queue.try_pack_behind(&PAYLOAD, true, 1 << 16, &pool, || cx.new_token(PEER)) {}
            queue.wait(cx.new_token(PEER), cost);
        }
        queue.check_invariants();
        let (count, accepted) = queue.accepted();
        assert!(count > 5 * senders, "{senders} senders have sent only {count} messages");
        let bursts = BURSTS_MAX.min(senders as u64 * (BURST_MAX + cost));
        assert!(accepted <= WAIT_THRESHOLD + bursts, "{senders} senders have queued {accepted}");
    }
}
