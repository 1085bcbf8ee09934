//! Replacing a link by its successor (C-3, D-13, D-14), including a goodbye that arrives before the successor
//! does.

use std::assert_matches;
use std::time::Duration;

use replink_frame::{GoodbyeReason, ReplicaId};
use replink_handshake::{Authentication, Peer, Side};

use super::harness::{Harness, KEY, OTHER_KEY, changed, peer, settings};
use crate::proto::mesh::{Action, DownReason, LinkId, Loss, MeshSettings};

#[test]
fn an_acceptor_keeps_a_superseded_link_until_its_successor_arrives() {
    let mut harness = Harness::new(1, settings(2));
    let (old, _) = harness.establish(&peer(0, Side::Acceptor), 9);
    harness.handle_goodbye(old, GoodbyeReason::SUPERSEDED, 0);
    assert_eq!(harness.actions(), []);
    assert_eq!(harness.mesh.link(ReplicaId(0), 0), Some(old), "the old link is still up");
    // The link is not pinged after the peer's goodbye, even after a reload.
    harness.reconfigure(settings(2), 0);
    assert_eq!(harness.wait_ms(2000), []);
    let (new, actions) = harness.establish(&peer(0, Side::Acceptor), 9);
    let renewed = Action::Renewed { link: old, peer: ReplicaId(0), lane: 0, by: new };
    assert!(actions.contains(&renewed), "{actions:?}");
}

#[test]
fn a_dialer_keeps_a_superseded_link_only_while_renewing_it() {
    let age = Duration::from_secs(60);
    for renewing in [true, false] {
        let mut harness = Harness::new(
            0,
            changed(settings(2), |settings| {
                settings.heartbeat_interval = Duration::ZERO;
                settings.link_max_age = age;
            }),
        );
        harness.actions();
        let (old, _) = harness.establish(&peer(1, Side::Dialer), 1);
        if renewing {
            assert_eq!(harness.wait(age).len(), 1, "the renewal is dialed");
        }
        harness.handle_goodbye(old, GoodbyeReason::SUPERSEDED, 0);
        let goodbye = Action::Goodbye { link: old, reason: GoodbyeReason::SUPERSEDED };
        assert_eq!(harness.actions().contains(&goodbye), !renewing);
        assert_eq!(harness.mesh.link(ReplicaId(1), 0), renewing.then_some(old));
        if renewing {
            harness.wait(harness.mesh.settings().leave_max() / 2);
            assert_eq!(harness.mesh.link(ReplicaId(1), 0), Some(old), "the handshake gets time to finish");
        }
    }
}

/// Returns an acceptor that closed a link for its retired key and got `SUPERSEDED` back. The link is fully
/// delivered and its connection has ended, but the successor has not arrived.
fn awaiting_successor() -> (Harness, LinkId) {
    let mut harness = Harness::new(1, settings(2));
    let (old, _) = harness.establish(&peer(0, Side::Acceptor), 9);
    harness
        .reconfigure(changed(settings(2), |settings| settings.keys = Some(vec![OTHER_KEY])), harness.random);
    let goodbye = Action::Goodbye { link: old, reason: GoodbyeReason::KEY_RETIRED };
    while !harness.actions().contains(&goodbye) {
        harness.mesh.handle_activity(old, harness.now);
        harness.now += Duration::from_millis(100);
    }
    harness.handle_goodbye(old, GoodbyeReason::SUPERSEDED, 0);
    harness.handle_closed(old, DownReason::Lost(Loss::Ended), 0);
    assert_eq!(harness.actions(), [], "no Down: the dialer considers the link renewed");
    (harness, old)
}

fn with_the_other_key(replica: u8, side: Side) -> Peer {
    changed(peer(replica, side), |peer| peer.authentication = Authentication::PreSharedKey(OTHER_KEY))
}

#[test]
fn a_closed_link_is_renewed_when_the_announced_successor_arrives() {
    let (mut harness, old) = awaiting_successor();
    assert!(!harness.mesh.is_finished());
    let (new, actions) = harness.establish(&with_the_other_key(0, Side::Acceptor), 9);
    let renewed = Action::Renewed { link: old, peer: ReplicaId(0), lane: 0, by: new };
    assert_eq!(actions.last(), Some(&renewed), "{actions:?}");
    assert_eq!(actions.len(), 2, "no action on the ended connection: {actions:?}");
}

#[test]
fn the_wait_for_an_announced_successor_is_bounded() {
    let down = |link| Action::Down {
        link,
        peer: ReplicaId(0),
        lane: 0,
        reason: DownReason::Ended(GoodbyeReason::KEY_RETIRED),
    };
    let (mut harness, old) = awaiting_successor();
    let leave_max = harness.mesh.settings().leave_max();
    let emitted = harness.wait(leave_max);
    assert_eq!(emitted.iter().map(|(_, action)| action).collect::<Vec<_>>(), [&down(old)]);

    let (mut harness, old) = awaiting_successor();
    harness.shutdown();
    assert_eq!(harness.actions(), [down(old)], "no successor can arrive after a shutdown");
    assert!(harness.mesh.is_finished());

    // A link from another process of that replica is not a successor.
    let (mut harness, old) = awaiting_successor();
    let restarted = changed(with_the_other_key(0, Side::Acceptor), |peer| peer.incarnation += 1);
    let (_, actions) = harness.establish(&restarted, 9);
    assert_eq!(actions[0], down(old), "{actions:?}");
}

/// Otherwise one end would wait for replies that the other has abandoned.
#[test]
fn both_ends_agree_on_renewed_or_down() {
    let down = |link, peer| Action::Down {
        link,
        peer: ReplicaId(peer),
        lane: 0,
        reason: DownReason::Ended(GoodbyeReason::OPERATOR),
    };
    for (local, side) in [(0, Side::Dialer), (1, Side::Acceptor)] {
        let mut harness = Harness::new(local, settings(2));
        harness.actions();
        let other = 1 - local;
        let (old, _) = harness.establish(&peer(other, side), 9);
        // The peer is removed and added again before it answers the goodbye. Its new link is not a renewal,
        // so the old one goes down at both ends.
        for replicas in [1, 2] {
            let members = settings(2).members.into_iter();
            let members = members.filter(|&(id, _)| replicas == 2 || id.0 == local).collect();
            harness.reconfigure(changed(settings(2), |settings| settings.members = members), 0);
        }
        let (new, actions) = harness.establish(&peer(other, side), 9);
        assert!(!actions.iter().any(|action| matches!(action, Action::Down { .. } | Action::Renewed { .. })));
        harness.handle_goodbye(old, GoodbyeReason::OPERATOR, 0);
        assert_eq!(harness.actions(), [down(old, other)]);
        assert_eq!(harness.mesh.link(ReplicaId(other), 0), Some(new));
    }
}

/// Returns a dialer with a renewed link that has received the peer's goodbye but still has much to send.
fn replaced(settings: MeshSettings) -> (Harness, LinkId) {
    let mut harness = Harness::new(0, settings);
    harness.actions();
    let (old, _) = harness.establish(&peer(1, Side::Dialer), 1);
    harness.establish(&peer(1, Side::Dialer), 1);
    harness.handle_goodbye(old, GoodbyeReason::SUPERSEDED, 0);
    harness.actions();
    (harness, old)
}

fn no_heartbeats() -> MeshSettings {
    changed(settings(2), |settings| settings.heartbeat_interval = Duration::ZERO)
}

/// Reports send progress on `link` for `duration`. Returns whether the mesh closed the link in that time.
fn sends_for(harness: &mut Harness, link: LinkId, duration: Duration) -> bool {
    let end = harness.now + duration;
    while harness.now < end {
        harness.now += Duration::from_secs(1);
        harness.mesh.handle_send_progress(link, harness.now);
        if harness.actions().contains(&Action::Close { link }) {
            return true;
        }
    }
    false
}

#[test]
fn a_closing_link_that_makes_progress_gets_more_time() {
    let leave_max = no_heartbeats().leave_max();
    let (mut harness, old) = replaced(no_heartbeats());
    assert!(!sends_for(&mut harness, old, leave_max * 10));
    assert_eq!(harness.wait(leave_max * 9 / 10), [], "a short stall is tolerated");
    assert_eq!(harness.wait(leave_max / 10).len(), 1, "a long stall closes the link");

    let (mut harness, old) = replaced(no_heartbeats());
    harness.shutdown();
    assert!(sends_for(&mut harness, old, leave_max), "a shutdown extends no deadline");

    // A second renewal, as in a rollback, does not cut the first link short.
    let (mut harness, old) = replaced(no_heartbeats());
    let (third, _) = harness.establish(&peer(1, Side::Dialer), 1);
    harness.handle_goodbye(LinkId(third.0 - 1), GoodbyeReason::SUPERSEDED, 0);
    assert!(!sends_for(&mut harness, old, leave_max * 20));

    // Without a successor, nothing shows that the peer is alive.
    let (mut harness, old) = replaced(no_heartbeats());
    harness.handle_closed(LinkId(old.0 + 1), DownReason::Lost(Loss::Ended), 0);
    assert!(!sends_for(&mut harness, old, Duration::from_secs(59)));
    assert!(sends_for(&mut harness, old, Duration::from_secs(1)));
}

#[test]
fn a_link_is_not_renewed_for_its_age_while_an_older_one_closes() {
    let age = Duration::from_secs(3);
    let (mut harness, old) = replaced(changed(no_heartbeats(), |settings| settings.link_max_age = age));
    for _ in 0..10 {
        harness.mesh.handle_send_progress(old, harness.now);
        assert_eq!(harness.wait(age), []);
    }
    harness.handle_closed(old, DownReason::Lost(Loss::Ended), 0);
    assert_matches!(harness.wait_ms(200)[..], [(_, Action::Dial { .. })]);
}

/// D-14: the holder of a leaked key cannot hold up the replica's new link for longer by continuing to send.
#[test]
fn a_link_with_a_retired_key_closes_within_a_minute() {
    let only_other = changed(no_heartbeats(), |settings| settings.keys = Some(vec![OTHER_KEY]));
    let both = changed(no_heartbeats(), |settings| settings.keys = Some(vec![KEY, OTHER_KEY]));
    for closes_before in [true, false] {
        let mut harness = Harness::new(1, both.clone());
        let (old, _) = harness.establish(&peer(0, Side::Acceptor), 9);
        if closes_before {
            harness.establish(&with_the_other_key(0, Side::Acceptor), 9);
            harness.reconfigure(only_other.clone(), 0);
        } else {
            harness.reconfigure(only_other.clone(), 0);
            harness.establish(&with_the_other_key(0, Side::Acceptor), 9);
        }
        assert!(
            !sends_for(&mut harness, old, Duration::from_secs(59)),
            "a slow replica gets the whole minute"
        );
        assert!(sends_for(&mut harness, old, Duration::from_secs(2)), "{closes_before}");
    }
    // The limit applies even if the heartbeat timeout is longer, and is lifted if the key is accepted again.
    for accepted_again in [false, true] {
        let slow = |settings: MeshSettings| {
            changed(settings, |settings| settings.heartbeat_timeout = Duration::from_secs(120))
        };
        let mut harness = Harness::new(1, slow(both.clone()));
        let (old, _) = harness.establish(&peer(0, Side::Acceptor), 9);
        harness.establish(&with_the_other_key(0, Side::Acceptor), 9);
        harness.reconfigure(slow(only_other.clone()), 0);
        if accepted_again {
            harness.reconfigure(slow(both.clone()), 0);
        }
        assert_eq!(sends_for(&mut harness, old, Duration::from_secs(200)), !accepted_again);
    }
}

/// If the successor has already ended, or cannot come, the link does not wait for one.
#[test]
fn a_link_whose_successor_is_gone_is_down() {
    for (local, side) in [(0, Side::Dialer), (1, Side::Acceptor)] {
        let other = ReplicaId(1 - local);
        let mut harness = Harness::new(local, no_heartbeats());
        harness.actions();
        let (old, _) = harness.establish(&peer(other.0, side), 9);
        let (new, _) = harness.establish(&peer(other.0, side), 9);
        assert!(
            harness.mesh.is_leaving(old)
                && !harness.mesh.is_leaving(new)
                && !harness.mesh.is_leaving(LinkId(99))
        );
        harness.handle_closed(new, DownReason::Lost(Loss::Ended), 0);
        harness.actions();
        harness.handle_goodbye(old, GoodbyeReason::SUPERSEDED, 0);
        let down = Action::Down { link: old, peer: other, lane: 0, reason: DownReason::Superseded };
        assert_eq!(harness.actions(), [down]);
    }
    let mut harness = Harness::new(1, no_heartbeats());
    let (link, _) = harness.establish(&peer(0, Side::Acceptor), 9);
    harness.shutdown();
    harness.actions();
    harness.handle_goodbye(link, GoodbyeReason::SUPERSEDED, 0);
    let reason = DownReason::Ended(GoodbyeReason::SHUTDOWN);
    assert_eq!(harness.actions(), [Action::Down { link, peer: ReplicaId(0), lane: 0, reason }]);
}

/// No successor waits for the link of a replaced process, so that link gets its full time to deliver the
/// goodbye.
#[test]
fn a_link_that_is_already_down_is_not_closed_for_silence() {
    let mut harness = Harness::new(1, settings(2));
    let (old, _) = harness.establish(&peer(0, Side::Acceptor), 9);
    harness.wait_ms(3000);
    let (_, actions) = harness.establish(&changed(peer(0, Side::Acceptor), |peer| peer.incarnation += 1), 9);
    assert!(actions.contains(&Action::Goodbye { link: old, reason: GoodbyeReason::SUPERSEDED }));
    let closed = |emitted: Vec<(u128, Action)>| {
        emitted.into_iter().any(|(_, action)| action == Action::Close { link: old })
    };
    assert!(!closed(harness.wait_ms(4900)));
    assert!(closed(harness.wait_ms(100)));
}
