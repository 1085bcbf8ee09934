//! Whom and what warnings are about: none hides another one.

use std::time::Duration;

use replink_transport::frame::{Command, GoodbyeReason, ReplicaId};
use replink_transport::handshake::Side;
use replink_transport::mesh::{Action, DownReason, Loss, MeshSettings, MeshWarning};

use crate::one::{One, address, changed, peer, settings};

fn warnings(actions: impl IntoIterator<Item = Action>) -> Vec<MeshWarning> {
    let warning = |action| match action {
        Action::Warn(warning) => Some(warning),
        _ => None,
    };
    actions.into_iter().filter_map(warning).collect()
}

#[test]
fn each_peer_and_command_that_is_denied_is_told_of() {
    let mut one = One::new(2, settings(3));
    for replica in [0, 1] {
        for command in [Command::PREPARE, Command::PREPARE_OK] {
            for first in [true, false] {
                let (link, _) = one.establish(&peer(replica, Side::Acceptor), 9);
                one.mesh.at_fault(link, DownReason::Denied(command), one.now, 0);
                let denied = MeshWarning::Denied { peer: ReplicaId(replica), address: address(9), command };
                assert_eq!(denied.peer(), ReplicaId(replica));
                let expected = if first { vec![denied] } else { vec![] };
                assert_eq!(warnings(one.actions()), expected);
            }
        }
    }
}

/// Links of one peer are no lanes of another one. Nothing else is due that the mesh would wake up for.
#[test]
fn missing_lanes_are_counted_for_each_peer() {
    let mut one = One::new(
        2,
        changed(settings(3), |settings| {
            settings.lanes = 2;
            settings.heartbeat_interval = Duration::ZERO;
        }),
    );
    for replica in [0, 1] {
        one.establish(&peer(replica, Side::Acceptor), 9);
    }
    let missing = [0, 1].map(|peer| MeshWarning::LanesMissing { peer: ReplicaId(peer), up: 1, lanes: 2 });
    assert_eq!(warnings(one.wait_ms(3000).into_iter().map(|(_, action)| action)), missing);
}

/// A process that goes from machine to machine comes back to none; nor does one that left the roster in between.
#[test]
fn a_process_that_moves_on_is_no_copy() {
    let mut one = One::new(1, settings(2));
    let zero = peer(0, Side::Acceptor);
    for from in [7, 8, 9] {
        assert_eq!(warnings(one.establish(&zero, from).1), []);
    }
    one.mesh.reconfigure(settings(2), one.now, 0);
    one.mesh.reconfigure(
        changed(settings(2), |settings| _ = settings.members.remove(&ReplicaId(0))),
        one.now,
        0,
    );
    one.mesh.reconfigure(settings(2), one.now, 0);
    one.actions();
    for from in [9, 8] {
        assert_eq!(warnings(one.establish(&zero, from).1), []);
    }
}

/// The link is being made anew just then: what was wrong on it is told all the same.
#[test]
fn what_is_denied_on_a_link_that_leaves_is_told() {
    let mut one = One::new(1, settings(2));
    let (old, _) = one.establish(&peer(0, Side::Acceptor), 9);
    one.establish(&peer(0, Side::Acceptor), 9);
    let reason = DownReason::Denied(Command::PREPARE);
    one.mesh.at_fault(old, reason, one.now, 0);
    let told = one.actions();
    assert!(told.contains(&Action::Down { link: old, peer: ReplicaId(0), lane: 0, reason }), "{told:?}");
    assert_eq!(warnings(told).len(), 1);
}

/// H-1: whoever is to be dialed can't find out by itself why nobody comes.
#[test]
fn a_peer_that_does_not_come_is_told_of_each_minute() {
    let mut one = One::new(1, changed(settings(3), |settings| settings.heartbeat_interval = Duration::ZERO));
    let told = |one: &mut One, seconds: u64| -> Vec<(u128, MeshWarning)> {
        let wanted = one.wait_ms(seconds * 1000).into_iter();
        wanted
            .filter_map(|(at, action)| match action {
                Action::Warn(warning) => Some((at / 1000, warning)),
                _ => None,
            })
            .collect()
    };
    let absent = MeshWarning::Absent { peer: ReplicaId(0) };
    assert_eq!(told(&mut one, 100), [(30, absent), (90, absent)], "and not of replica 2, which is dialed");
    let (link, _) = one.establish(&peer(0, Side::Acceptor), 9);
    assert_eq!(told(&mut one, 100), []);
    one.mesh.closed(link, DownReason::Lost(Loss::Ended), one.now, 0);
    assert_eq!(told(&mut one, 31), [(230, absent)]);
}

/// Some tools have the configuration read again every few seconds.
#[test]
fn reloads_hide_no_peer_that_does_not_come() {
    let mut one = One::new(1, settings(2));
    let mut told = |settings: MeshSettings| {
        one.mesh.reconfigure(settings, one.now, one.random);
        one.wait_ms(20_000).into_iter().filter(|(_, action)| matches!(action, Action::Warn(_))).count()
    };
    assert_eq!([(); 5].map(|()| told(settings(2))), [0, 1, 0, 0, 1], "after 30 s, and a minute later");
    let alone = || changed(settings(2), |settings| _ = settings.members.remove(&ReplicaId(0)));
    assert_eq!([(); 5].map(|()| told(alone())), [0; 5], "who was taken out is not missed");
}

/// Whoever comes at last has time for all lanes, and is told of once, however often one of them is made anew.
#[test]
fn lanes_have_their_time_from_the_first_one_on() {
    let mut one = One::new(
        1,
        changed(settings(2), |settings| {
            settings.lanes = 3;
            settings.heartbeat_interval = Duration::ZERO;
        }),
    );
    one.wait_ms(100_000);
    let lane = |lane| changed(peer(0, Side::Acceptor), |peer| peer.lane = lane);
    one.establish(&lane(0), 9);
    assert_eq!(one.wait_ms(1900), []);
    one.establish(&lane(1), 9);
    assert_eq!(one.wait_ms(2000).len(), 1);
    for _ in 0..3 {
        let up = one.mesh.link(ReplicaId(0), 1).unwrap();
        one.mesh.closed(up, DownReason::Lost(Loss::Ended), one.now, 0);
        one.establish(&lane(1), 9);
        let wanted = one.wait_ms(5000);
        assert!(!wanted.iter().any(|(_, action)| matches!(action, Action::Warn(_))), "{wanted:?}");
    }
}

/// Its last link may take a while to end, which is no news of it.
#[test]
fn a_peer_that_has_left_is_told_of_after_the_same_time() {
    let mut one = One::new(1, changed(settings(2), |settings| settings.heartbeat_interval = Duration::ZERO));
    let (link, _) = one.establish(&peer(0, Side::Acceptor), 9);
    one.mesh.goodbye(link, GoodbyeReason::SHUTDOWN, one.now, 0);
    one.wait_ms(4000);
    one.mesh.closed(link, DownReason::Lost(Loss::Ended), one.now, 0);
    assert_eq!(one.wait_ms(25_900), []);
    assert_eq!(warnings(one.wait_ms(100).into_iter().map(|(_, action)| action)).len(), 1);
}
