//! Liveness: what keeps a link from timing out, and what defends it against another process (C-1).

use std::time::Duration;

use replink_frame::{ReplicaId, Status};
use replink_handshake::{Peer, Side};

use super::harness::{Harness, address, changed, peer, settings};
use crate::proto::mesh::{Action, DownReason, LinkId, Loss, Verdict};

const REFUSED: Verdict = Verdict::Refuse { status: Status::DUPLICATE_REPLICA, retry_after_ms: 0 };

/// Returns the mesh of replica 1, and replica 0 as its peer before and after a restart.
fn acceptor() -> (Harness, Peer, Peer) {
    let first = peer(0, Side::Acceptor);
    (Harness::new(1, settings(2)), first, changed(first, |peer| peer.incarnation = 8))
}

/// Waits for the next ping and reports it as sent with `counter`.
fn ping(harness: &mut Harness, link: LinkId, counter: u64) {
    let until = harness.until_next();
    assert!(harness.wait(until).iter().any(|(_, action)| *action == Action::Ping { link }));
    harness.mesh.handle_ping_sent(link, counter, harness.now);
}

/// An attacker who holds back a dead replica's records and releases them one by one keeps the link from
/// timing out, but cannot keep the restarted replica out.
#[test]
fn delayed_traffic_does_not_defend_an_old_link() {
    let (mut harness, first, restarted) = acceptor();
    let (old, _) = harness.establish(&first, 8);
    for counter in 1..=3 {
        ping(&mut harness, old, counter);
        harness.wait_ms(10);
        harness.mesh.handle_pong(old, counter, harness.now);
    }
    // The peer is now dead. Its held-back frames are released one per second.
    let died = harness.now;
    for counter in 4..=9 {
        ping(&mut harness, old, counter);
        harness.mesh.handle_activity(old, harness.now);
    }
    harness.mesh.handle_pong(old, 4, harness.now); // answers a ping sent five seconds ago
    assert!(harness.now - died > Duration::from_secs(5), "the link has outlived the heartbeat timeout");
    assert_eq!(
        harness.mesh.handle_candidate(&restarted, address(9), harness.now, harness.now),
        Verdict::Admit
    );
}

/// Delayed pongs inflate the measured round trip, which must not extend the old link's protection.
#[test]
fn an_inflated_round_trip_does_not_defend_an_old_link() {
    let (mut harness, first, restarted) = acceptor();
    let (old, _) = harness.establish(&first, 8);
    ping(&mut harness, old, 1);
    harness.wait_ms(10);
    harness.mesh.handle_pong(old, 1, harness.now);
    for counter in 2..=8 {
        ping(&mut harness, old, counter); // the peer answers all of these and then dies
        harness.mesh.handle_activity(old, harness.now);
    }
    for counter in 2..=8 {
        harness.wait_ms(900);
        harness.mesh.handle_pong(old, counter, harness.now);
    }
    assert!(harness.mesh.round_trip(old).unwrap().smoothed > Duration::from_secs(3));
    assert_eq!(
        harness.mesh.handle_candidate(&restarted, address(9), harness.now, harness.now),
        Verdict::Admit
    );
}

#[test]
fn a_pong_proves_liveness_at_the_time_of_its_ping() {
    let (mut harness, first, restarted) = acceptor();
    let (old, _) = harness.establish(&first, 8);
    ping(&mut harness, old, 1);
    let sent = harness.now;
    harness.wait_ms(300);
    harness.mesh.handle_pong(old, 1, harness.now);
    let window = Duration::from_millis(2300);
    harness.now = sent + window;
    assert_eq!(harness.mesh.handle_candidate(&restarted, address(9), harness.now, harness.now), REFUSED);
    harness.now += Duration::from_nanos(1);
    assert_eq!(
        harness.mesh.handle_candidate(&restarted, address(9), harness.now, harness.now),
        Verdict::Admit
    );
    // A pong for a ping that was never sent proves nothing.
    harness.mesh.handle_pong(old, 77, harness.now);
    assert_eq!(
        harness.mesh.handle_candidate(&restarted, address(9), harness.now, harness.now),
        Verdict::Admit
    );
}

/// Covers pings that were already answered or never sent, while another ping is outstanding.
#[test]
fn a_pong_that_matches_no_ping_is_ignored() {
    let (mut harness, first, _) = acceptor();
    let (link, _) = harness.establish(&first, 8);
    ping(&mut harness, link, 1);
    harness.wait_ms(10);
    harness.mesh.handle_pong(link, 1, harness.now);
    ping(&mut harness, link, 2);
    harness.wait_ms(300);
    for echo in [0, 1, 3, u64::MAX] {
        harness.mesh.handle_pong(link, echo, harness.now);
        assert_eq!(harness.mesh.round_trip(link).unwrap().last, Duration::from_millis(10), "echo {echo}");
    }
    harness.mesh.handle_pong(link, 2, harness.now);
    assert_eq!(
        harness.mesh.round_trip(link).unwrap().last,
        Duration::from_millis(300),
        "ping 2 was still outstanding"
    );
}

/// A new or imported link counts as alive before it has been pinged.
#[test]
fn a_handshake_proves_liveness_for_two_intervals() {
    let (mut harness, first, restarted) = acceptor();
    let (old, _) = harness.establish(&first, 8);
    harness.now += Duration::from_secs(2);
    assert_eq!(harness.mesh.handle_candidate(&restarted, address(9), harness.now, harness.now), REFUSED);
    harness.mesh.handle_activity(old, harness.now);
    harness.now += Duration::from_millis(1);
    assert_eq!(
        harness.mesh.handle_candidate(&restarted, address(9), harness.now, harness.now),
        Verdict::Admit
    );
}

#[test]
fn without_pings_the_newcomer_wins() {
    let (_, first, restarted) = acceptor();
    let mut harness =
        Harness::new(1, changed(settings(2), |settings| settings.heartbeat_interval = Duration::ZERO));
    let (old, _) = harness.establish(&first, 8);
    harness.mesh.handle_activity(old, harness.now);
    assert_eq!(
        harness.mesh.handle_candidate(&restarted, address(9), harness.now, harness.now),
        Verdict::Admit
    );
}

/// A dialer that reaches a second process on another lane applies the same rule.
#[test]
fn a_dialer_judges_the_first_process_by_its_pongs() {
    let mut harness = Harness::new(0, changed(settings(2), |settings| settings.lanes = 2));
    harness.actions();
    let first = peer(1, Side::Dialer);
    let (old, _) = harness.establish(&first, 1);
    harness.wait_ms(2001);
    harness.mesh.handle_activity(old, harness.now);
    let second = changed(first, |peer| (peer.lane, peer.incarnation) = (1, 8));
    harness.establish(&second, 2);
    assert_eq!((harness.mesh.link(ReplicaId(1), 0), harness.mesh.links().count()), (None, 1));
}

/// A large frame may take longer than the timeout, and the sender's pongs are queued behind it.
#[test]
fn unanswered_pings_do_not_end_an_active_link() {
    let (mut harness, first, _) = acceptor();
    let (link, _) = harness.establish(&first, 8);
    for counter in 1..=60 {
        ping(&mut harness, link, counter);
        harness.mesh.handle_activity(link, harness.now);
    }
    assert_eq!(harness.mesh.links().count(), 1);
    // The peer falls silent.
    let emitted = harness.wait_ms(5000);
    let lost = DownReason::Lost(Loss::Silent(Duration::from_secs(5)));
    assert!(
        emitted.iter().any(|(_, action)| matches!(action, Action::Down { reason, .. } if *reason == lost))
    );
}

/// C-2: the sender's pings are queued behind its frame, so it depends on this end's pings.
#[test]
fn without_heartbeats_pings_are_sent_while_a_frame_is_arriving() {
    let (_, first, _) = acceptor();
    let off = changed(settings(2), |settings| settings.heartbeat_interval = Duration::ZERO);
    let mut harness = Harness::new(1, off);
    let (link, _) = harness.establish(&first, 8);
    assert_eq!(harness.wait_ms(10_000), []);
    harness.mesh.handle_partial_frame(link, true, harness.now);
    let emitted = harness.wait_ms(10_000);
    assert_eq!(emitted.len(), 10, "{emitted:?}");
    assert!(emitted.iter().all(|(_, action)| *action == Action::Ping { link }));
    harness.mesh.handle_partial_frame(link, false, harness.now);
    assert_eq!(harness.wait(Duration::from_secs(3600)), [], "silence does not end the link");
    assert_eq!(harness.mesh.next_timeout(), None);
    // Heartbeats can be turned on and off again.
    harness.reconfigure(settings(2), 0);
    assert_eq!(harness.wait_ms(4_000).len(), 4);
    harness.reconfigure(changed(settings(2), |settings| settings.heartbeat_interval = Duration::ZERO), 0);
    assert_eq!(harness.wait_ms(10_000), []);
}
