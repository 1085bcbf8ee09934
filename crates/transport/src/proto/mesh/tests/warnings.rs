//! Operator warnings: when each is emitted, and that rate limiting never lets one hide another.

use std::time::Duration;

use replink_frame::{Command, GoodbyeReason, ReplicaId, Version};
use replink_handshake::Side;

use super::harness::{Harness, address, changed, peer, settings};
use crate::proto::mesh::{Action, DownReason, Loss, MeshSettings, MeshWarning};

fn warnings(actions: impl IntoIterator<Item = Action>) -> Vec<MeshWarning> {
    let warning = |action| match action {
        Action::Warn(warning) => Some(warning),
        _ => None,
    };
    actions.into_iter().filter_map(warning).collect()
}

#[test]
fn denied_commands_are_reported_per_peer_and_command() {
    let mut harness = Harness::new(2, settings(3));
    for replica in [0, 1] {
        for command in [Command::PREPARE, Command::PREPARE_OK] {
            for first in [true, false] {
                let (link, _) = harness.establish(&peer(replica, Side::Acceptor), 9);
                harness.handle_fault(link, DownReason::Denied(command), 0);
                let denied = MeshWarning::Denied { peer: ReplicaId(replica), address: address(9), command };
                assert_eq!(denied.peer(), ReplicaId(replica));
                let expected = if first { vec![denied] } else { vec![] };
                assert_eq!(warnings(harness.actions()), expected);
            }
        }
    }
}

/// One peer's links do not count as another's lanes. Heartbeats are off, so only the lane timer wakes the
/// mesh.
#[test]
fn missing_lanes_are_counted_for_each_peer() {
    let mut harness = Harness::new(
        2,
        changed(settings(3), |settings| {
            settings.lanes = 2;
            settings.heartbeat_interval = Duration::ZERO;
        }),
    );
    for replica in [0, 1] {
        harness.establish(&peer(replica, Side::Acceptor), 9);
    }
    let missing = [0, 1].map(|peer| MeshWarning::LanesMissing { peer: ReplicaId(peer), up: 1, lanes: 2 });
    assert_eq!(warnings(harness.wait_ms(3000).into_iter().map(|(_, action)| action)), missing);
}

/// A process that migrates from machine to machine never returns to an address. Removing it from the roster
/// clears its history.
#[test]
fn a_process_that_keeps_moving_is_not_a_clone() {
    let mut harness = Harness::new(1, settings(2));
    let zero = peer(0, Side::Acceptor);
    for from in [7, 8, 9] {
        assert_eq!(warnings(harness.take_over(&zero, from)), []);
    }
    harness.reconfigure(settings(2), 0);
    harness.reconfigure(changed(settings(2), |settings| _ = settings.members.remove(&ReplicaId(0))), 0);
    harness.reconfigure(settings(2), 0);
    harness.actions();
    for from in [9, 8] {
        assert_eq!(warnings(harness.take_over(&zero, from)), []);
    }
}

/// A fault is reported even if the link is being renewed.
#[test]
fn a_denied_command_on_a_closing_link_is_reported() {
    let mut harness = Harness::new(1, settings(2));
    let (old, _) = harness.establish(&peer(0, Side::Acceptor), 9);
    harness.establish(&peer(0, Side::Acceptor), 9);
    let reason = DownReason::Denied(Command::PREPARE);
    harness.handle_fault(old, reason, 0);
    let emitted = harness.actions();
    assert!(
        emitted.contains(&Action::Down { link: old, peer: ReplicaId(0), lane: 0, reason }),
        "{emitted:?}"
    );
    assert_eq!(warnings(emitted).len(), 1);
}

/// H-1: an acceptor sees no dial failures, so this warning is its only sign of a missing peer.
#[test]
fn an_absent_peer_is_reported_every_minute() {
    let mut harness =
        Harness::new(1, changed(settings(3), |settings| settings.heartbeat_interval = Duration::ZERO));
    let emitted = |harness: &mut Harness, seconds: u64| -> Vec<(u128, MeshWarning)> {
        let emitted = harness.wait_ms(seconds * 1000).into_iter();
        emitted
            .filter_map(|(at, action)| match action {
                Action::Warn(warning) => Some((at / 1000, warning)),
                _ => None,
            })
            .collect()
    };
    let absent = MeshWarning::Absent { peer: ReplicaId(0) };
    assert_eq!(
        emitted(&mut harness, 100),
        [(5, absent), (65, absent)],
        "replica 2 is dialed, so it is not absent"
    );
    let (link, _) = harness.establish(&peer(0, Side::Acceptor), 9);
    assert_eq!(emitted(&mut harness, 100), []);
    harness.handle_closed(link, DownReason::Lost(Loss::Ended), 0);
    assert_eq!(emitted(&mut harness, 31), [(230, absent)]);
}

/// Some deployment tools reload the configuration every few seconds.
#[test]
fn reloads_do_not_hide_an_absent_peer() {
    let mut harness = Harness::new(1, settings(2));
    let mut emitted = |settings: MeshSettings| {
        harness.reconfigure(settings, harness.random);
        harness.wait_ms(20_000).into_iter().filter(|(_, action)| matches!(action, Action::Warn(_))).count()
    };
    assert_eq!([(); 5].map(|()| emitted(settings(2))), [1, 0, 0, 1, 0], "after 5 s, and a minute later");
    let alone = || changed(settings(2), |settings| _ = settings.members.remove(&ReplicaId(0)));
    assert_eq!([(); 5].map(|()| emitted(alone())), [0; 5], "a removed peer is not absent");
}

/// A late peer gets the full time for its lanes, and is reported once however often a lane reconnects.
#[test]
fn the_wait_for_lanes_starts_with_the_first_link() {
    let mut harness = Harness::new(
        1,
        changed(settings(2), |settings| {
            settings.lanes = 3;
            settings.heartbeat_interval = Duration::ZERO;
        }),
    );
    harness.wait_ms(100_000);
    let lane = |lane| changed(peer(0, Side::Acceptor), |peer| peer.lane = lane);
    harness.establish(&lane(0), 9);
    assert_eq!(harness.wait_ms(1900), []);
    harness.establish(&lane(1), 9);
    assert_eq!(harness.wait_ms(2000).len(), 1);
    for _ in 0..3 {
        let up = harness.mesh.link(ReplicaId(0), 1).unwrap();
        harness.handle_closed(up, DownReason::Lost(Loss::Ended), 0);
        harness.establish(&lane(1), 9);
        let emitted = harness.wait_ms(5000);
        assert!(!emitted.iter().any(|(_, action)| matches!(action, Action::Warn(_))), "{emitted:?}");
    }
}

/// The time that its last link takes to close does not postpone the warning.
#[test]
fn absence_is_counted_from_the_goodbye() {
    let mut harness =
        Harness::new(1, changed(settings(2), |settings| settings.heartbeat_interval = Duration::ZERO));
    let (link, _) = harness.establish(&peer(0, Side::Acceptor), 9);
    harness.handle_goodbye(link, GoodbyeReason::SHUTDOWN, 0);
    harness.wait_ms(4000);
    harness.handle_closed(link, DownReason::Lost(Loss::Ended), 0);
    assert_eq!(harness.wait_ms(25_900), []);
    assert_eq!(warnings(harness.wait_ms(100).into_iter().map(|(_, action)| action)).len(), 1);
}

/// A NAT gives each connection the next of two addresses. The dialer's goodbye on the old link may arrive
/// before the new link, or after it, or only after a long backlog.
#[test]
fn renewals_through_a_nat_with_two_addresses_are_not_clones() {
    enum Goodbye {
        Early,
        Late,
        StillQueued,
    }
    for goodbye in [Goodbye::Early, Goodbye::Late, Goodbye::StillQueued] {
        let mut harness = Harness::new(1, settings(2));
        let zero = peer(0, Side::Acceptor);
        let (mut old, _) = harness.establish(&zero, 8);
        for (counter, from) in (1..).zip([9, 8, 9, 8]) {
            harness.wait_ms(500);
            harness.mesh.handle_ping_sent(old, counter, harness.now);
            harness.wait_ms(1);
            if let Goodbye::Early = goodbye {
                harness.handle_goodbye(old, GoodbyeReason::SUPERSEDED, 0);
            }
            let (new, mut actions) = harness.establish(&zero, from);
            if !matches!(goodbye, Goodbye::Early) {
                harness.mesh.handle_pong(old, counter, harness.now); // a heartbeat from before the renewal
            }
            if let Goodbye::Late = goodbye {
                harness.handle_goodbye(old, GoodbyeReason::SUPERSEDED, 0);
            }
            actions.extend(harness.actions());
            assert_eq!(warnings(actions), []);
            old = new;
        }
    }
}

/// The peer's name resolves to two addresses of one process, and renewals alternate between them.
#[test]
fn a_dialers_own_renewals_are_not_clones() {
    let mut harness = Harness::new(0, settings(2));
    harness.actions();
    for to in [1, 2, 1, 2] {
        assert_eq!(warnings(harness.take_over(&peer(1, Side::Dialer), to)), []);
    }
}

/// Version 1 has neither pings nor renewals, so every takeover counts.
#[test]
fn version_1_clones_are_detected_without_pings() {
    let mut harness = Harness::new(1, settings(2));
    let zero = changed(peer(0, Side::Acceptor), |peer| (peer.version, peer.incarnation) = (Version::V1, 0));
    assert_eq!([8, 9, 8].map(|from| warnings(harness.establish(&zero, from).1).len()), [0, 0, 1]);
}
