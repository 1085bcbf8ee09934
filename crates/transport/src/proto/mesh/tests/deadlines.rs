//! A node pings, finds silence and gives up a close neither early nor late (C-1 to C-3). Times are in
//! milliseconds.

use std::time::Duration;

use replink_frame::GoodbyeReason;
use replink_handshake::Side;

use super::harness::{Harness, changed, peer, settings};
use crate::proto::mesh::{Action, LinkId};

/// Returns a dialer and an acceptor with this `heartbeat_interval` and `heartbeat_timeout`, each with one
/// link.
fn both_ends(interval: u64, timeout: u64) -> [(Harness, LinkId); 2] {
    [(0, Side::Dialer), (1, Side::Acceptor)].map(|(local, side)| {
        let settings = changed(settings(2), |settings| {
            settings.heartbeat_interval = Duration::from_millis(interval);
            settings.heartbeat_timeout = Duration::from_millis(timeout);
        });
        let mut harness = Harness::new(local, settings);
        harness.actions();
        let (link, _) = harness.establish(&peer(1 - local, side), 9);
        (harness, link)
    })
}

/// Waits for `millis`, and returns the times at which the mesh has emitted `wanted`.
fn times_of(wanted: &Action, harness: &mut Harness, millis: u64) -> Vec<u128> {
    harness.wait_ms(millis).into_iter().filter(|(_, action)| action == wanted).map(|(at, _)| at).collect()
}

/// Returns when the mesh closes `link`, although that keeps sending and receiving.
fn close_of_busy_link(harness: &mut Harness, link: LinkId) -> Option<u128> {
    (0..1000).find_map(|_| {
        harness.mesh.handle_activity(link, harness.now);
        harness.mesh.handle_send_progress(link, harness.now);
        times_of(&Action::Close { link }, harness, 70).pop()
    })
}

#[test]
fn pings_are_one_interval_apart() {
    for (mut harness, link) in both_ends(700, 3000) {
        let pings = times_of(&Action::Ping { link }, &mut harness, 2900);
        assert!(pings.len() >= 4 && pings[0] <= 700, "{pings:?}");
        assert!(pings.array_windows().all(|[ping, next]| next - ping == 700), "{pings:?}");
    }
}

#[test]
fn a_peer_is_silent_one_timeout_after_it_was_last_heard() {
    for (mut harness, link) in both_ends(700, 3000) {
        harness.wait_ms(2999);
        harness.mesh.handle_activity(link, harness.now);
        assert_eq!(times_of(&Action::Close { link }, &mut harness, 60_000), [5999]);
    }
}

#[test]
fn a_shutdown_takes_one_timeout_or_five_seconds_without_one() {
    for (interval, timeout, expected) in [(700, 3000, 3100), (0, 3000, 3100), (0, 0, 5100)] {
        for (mut harness, link) in both_ends(interval, timeout) {
            harness.wait_ms(100);
            harness.shutdown();
            assert_eq!(close_of_busy_link(&mut harness, link), Some(expected));
        }
    }
}

#[test]
fn a_close_that_the_peer_begins_takes_one_timeout() {
    for (mut harness, link) in both_ends(700, 3000) {
        harness.wait_ms(100);
        harness.handle_goodbye(link, GoodbyeReason::SHUTDOWN, 0);
        assert_eq!(close_of_busy_link(&mut harness, link), Some(3100));
    }
}

#[test]
fn the_peers_answer_does_not_restart_the_time_of_a_close() {
    for (mut harness, link) in both_ends(700, 3000) {
        harness.shutdown();
        harness.wait_ms(2000);
        harness.handle_goodbye(link, GoodbyeReason::SHUTDOWN, 0);
        assert_eq!(close_of_busy_link(&mut harness, link), Some(3000));
    }
}

#[test]
fn the_link_of_a_removed_peer_ends_after_one_timeout() {
    for (mut harness, link) in both_ends(700, 3000) {
        harness.wait_ms(100);
        let removed = harness.mesh.links().next().unwrap().1.replica;
        let mut alone = harness.mesh.settings().clone();
        alone.members.remove(&removed);
        harness.reconfigure(alone, 0);
        assert_eq!(close_of_busy_link(&mut harness, link), Some(3100));
    }
}
