//! Tests of the waits after a failed connect, and after `draining` (D-16).

use std::time::Duration;

use replink_frame::{ReplicaId, Status};
use replink_handshake::{DialError, Side};

use super::harness::{Harness, changed, peer, reject, settings};
use crate::proto::mesh::{Action, DownReason, Jitter, Loss};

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
