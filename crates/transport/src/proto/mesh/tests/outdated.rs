//! Renewing links on request, after a change of a setting that only new connections get.

use std::time::Duration;

use replink_frame::{GoodbyeReason, ReplicaId, Version};
use replink_handshake::{Authentication, Side};

use super::harness::{Harness, OTHER_KEY, address, changed, peer, settings};
use crate::proto::mesh::{Action, DownReason, LinkId, Loss, MeshSettings, RETIRE_SPREAD, Verdict};

const DIAL: Action = Action::Dial { peer: ReplicaId(1), lane: 0 };
const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);

fn no_heartbeats() -> MeshSettings {
    changed(settings(2), |settings| settings.heartbeat_interval = Duration::ZERO)
}

/// Returns a mesh with one link, on which it is `side`.
fn linked(side: Side, settings: MeshSettings) -> (Harness, LinkId) {
    let local = u8::from(side == Side::Acceptor);
    let mut harness = Harness::new(local, settings);
    harness.actions();
    let (link, _) = harness.establish(&peer(1 - local, side), 9);
    (harness, link)
}

fn renew_links(harness: &mut Harness) {
    harness.mesh.renew_links(harness.now, harness.random);
}

fn wait(harness: &mut Harness, duration: Duration) -> Vec<Action> {
    harness.wait(duration).into_iter().map(|(_, action)| action).collect()
}

fn request(link: LinkId) -> Action {
    Action::Goodbye { link, reason: GoodbyeReason::KEY_RETIRED }
}

/// Returns an acceptor that has just asked for a successor.
fn requesting(settings: MeshSettings) -> (Harness, LinkId) {
    let (mut harness, link) = linked(Side::Acceptor, settings);
    renew_links(&mut harness);
    for _ in 0..10 {
        harness.now += SECOND;
        harness.mesh.handle_activity(link, harness.now);
        if harness.actions().contains(&request(link)) {
            return (harness, link);
        }
    }
    panic!("no goodbye");
}

/// Reports send progress on `link` every second. Returns how long the mesh kept the link, up to two minutes.
fn sends_until_closed(harness: &mut Harness, link: LinkId) -> Option<Duration> {
    (1..120).map(Duration::from_secs).find(|_| {
        harness.now += SECOND;
        harness.mesh.handle_send_progress(link, harness.now);
        harness.actions().contains(&Action::Close { link })
    })
}

#[test]
fn a_dialer_renews_once_and_keeps_the_link_while_that_fails() {
    let (mut harness, old) = linked(Side::Dialer, no_heartbeats());
    renew_links(&mut harness);
    harness.reconfigure(no_heartbeats(), 0); // a further reload does not cancel it
    assert_eq!(wait(&mut harness, RETIRE_SPREAD), [DIAL]);
    harness.fail(1, None);
    assert_eq!(wait(&mut harness, MINUTE), [DIAL]);
    assert_eq!(harness.mesh.link(ReplicaId(1), 0), Some(old));
    let (by, _) = harness.establish(&peer(1, Side::Dialer), 9);
    harness.handle_goodbye(old, GoodbyeReason::SUPERSEDED, 0);
    assert_eq!(harness.actions(), [Action::Renewed { link: old, peer: ReplicaId(1), lane: 0, by }]);
    assert_eq!(wait(&mut harness, MINUTE), [Action::Close { link: old }]);
}

#[test]
fn an_acceptor_asks_for_a_successor_once_the_dialer_would_renew_the_link() {
    for age in [Duration::ZERO, MINUTE] {
        let (mut harness, old) = linked(Side::Acceptor, no_heartbeats());
        harness.wait(age);
        harness.random = 0; // the shortest wait
        renew_links(&mut harness);
        let grace = no_heartbeats().stay_up_min().saturating_sub(age) + RETIRE_SPREAD;
        assert_eq!(harness.until_next(), grace);
        assert_eq!(wait(&mut harness, grace), [request(old)]);
        let (by, _) = harness.establish(&peer(0, Side::Acceptor), 9);
        harness.handle_goodbye(old, GoodbyeReason::SUPERSEDED, 0);
        assert_eq!(harness.actions(), [Action::Renewed { link: old, peer: ReplicaId(0), lane: 0, by }]);
        assert_eq!(wait(&mut harness, MINUTE), [Action::Close { link: old }]);
    }
}

#[test]
fn an_acceptor_does_not_ask_if_the_dialer_renews_the_link_first() {
    let (mut harness, old) = linked(Side::Acceptor, no_heartbeats());
    renew_links(&mut harness);
    harness.wait(RETIRE_SPREAD);
    harness.handle_goodbye(old, GoodbyeReason::SUPERSEDED, 0);
    assert_eq!(wait(&mut harness, 4 * SECOND + SECOND / 2), []);
    harness.establish(&peer(0, Side::Acceptor), 9);
    assert_eq!(wait(&mut harness, MINUTE), [Action::Close { link: old }]);
}

#[test]
fn a_connection_that_began_before_the_change_is_renewed_too() {
    let mut dialer = Harness::new(0, no_heartbeats());
    assert_eq!(dialer.actions(), [DIAL]);
    renew_links(&mut dialer);
    dialer.now += SECOND;
    dialer.establish(&peer(1, Side::Dialer), 9);
    assert_eq!(wait(&mut dialer, RETIRE_SPREAD), [DIAL]);

    for began_before in [true, false] {
        let mut acceptor = Harness::new(1, no_heartbeats());
        let before = acceptor.now;
        renew_links(&mut acceptor);
        acceptor.now += SECOND;
        let (dialer, began) = (peer(0, Side::Acceptor), if began_before { before } else { acceptor.now });
        assert_eq!(acceptor.mesh.handle_candidate(&dialer, address(9), began, acceptor.now), Verdict::Admit);
        let (link, _) = acceptor.establish_accepted(&dialer, 9, began);
        assert_eq!(wait(&mut acceptor, MINUTE).contains(&request(link)), began_before);
    }
}

#[test]
fn links_without_a_goodbye_are_not_renewed() {
    for (local, side) in [(0, Side::Dialer), (1, Side::Acceptor)] {
        let old = changed(peer(1 - local, side), |peer| peer.version = Version::V1);
        let open = changed(peer(1 - local, side), |peer| peer.authentication = Authentication::Disabled);
        for peer in [old, open] {
            let mut harness =
                Harness::new(local, changed(no_heartbeats(), |settings| settings.migrating = true));
            harness.actions();
            harness.establish(&peer, 9);
            renew_links(&mut harness);
            assert_eq!(wait(&mut harness, MINUTE), []);
        }
    }
}

/// The dialer sees the goodbye only after all queued frames, so a forced close would lose the rest of them.
#[test]
fn a_request_behind_a_long_queue_gets_a_minute() {
    let (mut harness, link) = requesting(no_heartbeats());
    assert_eq!(sends_until_closed(&mut harness, link), Some(MINUTE));

    // A dialer that hangs is still noticed in time, although its host acknowledges data.
    let (mut harness, link) = requesting(settings(2));
    assert_eq!(sends_until_closed(&mut harness, link), Some(settings(2).heartbeat_timeout));

    let (mut harness, link) = requesting(no_heartbeats());
    let reason = DownReason::Lost(Loss::Unfinished);
    let down = Action::Down { link, peer: ReplicaId(0), lane: 0, reason };
    assert_eq!(
        wait(&mut harness, no_heartbeats().leave_max()),
        [Action::Close { link }, down],
        "no progress"
    );
}

/// The holder of a leaked key gains no time from a request.
#[test]
fn a_retired_key_takes_precedence_over_a_request() {
    let (mut harness, link) = linked(Side::Acceptor, no_heartbeats());
    harness.wait(MINUTE);
    harness.mesh.renew_links(harness.now, 0);
    let retired = changed(no_heartbeats(), |settings| settings.keys = Some(vec![OTHER_KEY]));
    harness.reconfigure(retired, u64::MAX);
    assert_eq!(wait(&mut harness, RETIRE_SPREAD + SECOND), []);
    assert_eq!(wait(&mut harness, SECOND), [request(link)]);
    assert_eq!(
        sends_until_closed(&mut harness, link),
        MINUTE.checked_sub(2 * RETIRE_SPREAD),
        "the minute counts from the reload"
    );
}
