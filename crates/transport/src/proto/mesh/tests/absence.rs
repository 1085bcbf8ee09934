//! Tests of the waits after a failed connect, after a link to a second process, and after `draining` (D-16).

use std::time::Duration;

use replink_frame::{ReplicaId, Status};
use replink_handshake::{DialError, Side};

use super::harness::{Harness, changed, peer, reject, settings};
use crate::proto::mesh::{Action, DownReason, Jitter, LinkId, Loss};

const PEER: ReplicaId = ReplicaId(1);

fn dialer(replicas: u8, lanes: u16) -> Harness {
    Harness::new(0, changed(settings(replicas), |settings| settings.lanes = lanes))
}

/// Fails every connect for `seconds`, and returns their number. The next dial is due afterwards.
fn refuse_connects(harness: &mut Harness, seconds: u64) -> u64 {
    let end = harness.now + Duration::from_secs(seconds);
    let mut jitter = Jitter::new(seconds);
    let mut dials = 0;
    while harness.now < end {
        for action in harness.actions() {
            let Action::Dial { peer, lane } = action else { panic!("{action:?}") };
            harness.mesh.handle_peer_absent(peer, lane, harness.now, jitter.draw());
            dials += 1;
        }
        harness.now += harness.until_next();
    }
    dials
}

#[test]
fn absent_lanes_are_dialed_often_but_share_one_rate() {
    // The backoff alone dials each lane once a second.
    for (replicas, lanes, rates) in
        [(2, 1, 10..=11), (3, 2, 40..=44), (2, 16, 40..=50), (33, 1, 40..=55), (2, 128, 120..=136)]
    {
        let mut harness = dialer(replicas, lanes);
        refuse_connects(&mut harness, 5);
        let rate = refuse_connects(&mut harness, 10) / 10;
        assert!(rates.contains(&rate), "{replicas} replicas with {lanes} lanes got {rate} dials a second");
    }
}

#[test]
fn removed_peers_no_longer_share_the_rate() {
    let mut harness = dialer(33, 1);
    refuse_connects(&mut harness, 5);
    harness.reconfigure(settings(2), 0);
    assert!(refuse_connects(&mut harness, 1) >= 10);
}

#[test]
fn the_first_link_ends_the_waits_of_the_other_lanes() {
    let mut harness = dialer(2, 8);
    harness.mesh.handle_peer_reachable(PEER, harness.now); // The first lookup of a host name does this.
    refuse_connects(&mut harness, 5);
    let [Action::Dial { lane, .. }] = harness.actions()[..] else { panic!("one lane is due") };
    let (_, actions) = harness.establish(&changed(peer(1, Side::Dialer), |peer| peer.lane = lane), 1);
    assert_eq!(actions.iter().filter(|action| matches!(action, Action::Dial { .. })).count(), 7);
}

/// Completes a handshake on `lane` with the peer's process `incarnation`.
fn reach(harness: &mut Harness, lane: u16, incarnation: u64) -> (LinkId, Vec<Action>) {
    let mut process = peer(1, Side::Dialer);
    process.lane = lane;
    process.incarnation = incarnation;
    harness.establish(&process, 1)
}

/// The crashed process counts as alive for as long as its last frames are being taken on lane 1.
#[test]
fn the_next_link_ends_the_wait_of_a_lane_that_took_a_restart_for_a_duplicate() {
    let mut harness = dialer(2, 2);
    harness.actions();
    let (with_backlog, _) = reach(&mut harness, 1, 7);
    let (refused, actions) = reach(&mut harness, 0, 8);
    assert!(actions.contains(&Action::Close { link: refused }));

    harness.handle_closed(with_backlog, DownReason::Lost(Loss::Ended), 0);
    assert!(!harness.actions().contains(&Action::Dial { peer: PEER, lane: 0 }));
    let (_, actions) = reach(&mut harness, 1, 8);
    assert!(actions.contains(&Action::Dial { peer: PEER, lane: 0 }), "{actions:?}");
}

#[test]
fn a_real_duplicate_gets_only_one_early_dial() {
    let mut harness = dialer(2, 4);
    harness.actions();
    reach(&mut harness, 1, 7);
    for (lane, is_dialed) in [(2, true), (3, false)] {
        reach(&mut harness, 0, 8);
        let (_, actions) = reach(&mut harness, lane, 7);
        assert_eq!(actions.contains(&Action::Dial { peer: PEER, lane: 0 }), is_dialed);
    }
}

#[test]
fn a_peer_that_keeps_crashing_is_always_dialed_soon() {
    let mut harness = dialer(2, 1);
    for _ in 0..8 {
        refuse_connects(&mut harness, 1);
        harness.actions();
        let (link, _) = harness.establish(&peer(1, Side::Dialer), 1);
        harness.handle_closed(link, DownReason::Lost(Loss::Ended), u64::MAX);
        harness.actions();
        assert_eq!(harness.until_next().as_millis(), 49);
    }
}

/// Otherwise anyone on the path could raise the rate of handshakes, by refusing every second connect.
#[test]
fn failed_connects_do_not_change_the_backoff_of_failed_handshakes() {
    let mut harness = dialer(2, 1);
    for expected_ms in [49, 99, 199, 399, 799, 1599, 1999, 1999] {
        refuse_connects(&mut harness, 3);
        harness.actions();
        harness.fail(1, Some(&DialError::Mac));
        assert_eq!(harness.until_next().as_millis(), expected_ms);
    }
}

#[test]
fn a_peer_that_shuts_down_is_dialed_as_soon_as_it_asks() {
    let mut harness = dialer(2, 1);
    harness.actions();
    for (retry_after_ms, wait_ms) in [(0, 50), (250, 250), (9000, 9000), (u32::MAX, 60_000)] {
        harness.fail(1, Some(&DialError::Rejected(reject(1, Status::DRAINING, true, retry_after_ms))));
        assert_eq!(harness.wait_ms(wait_ms - 1), []);
        assert_eq!(harness.wait_ms(51).len(), 1);
    }
    harness.fail(1, None); // Its exit cuts a handshake short.
    assert_eq!(harness.until_next().as_millis(), 49);
}
