//! How links and dial schedules react to new settings, address changes and hand-offs.

use std::time::Duration;

use replink_frame::{Flags, GoodbyeReason, ReplicaId, Version};
use replink_handshake::{Authentication, DialError, Side};

use super::harness::{Harness, KEY, OTHER_KEY, address, changed, peer, settings};
use crate::proto::mesh::{Action, DownReason, Loss, MeshSettings, RETIRE_SPREAD};

/// Returns settings without heartbeats, so that no pings appear among the actions.
fn no_heartbeats() -> MeshSettings {
    changed(settings(2), |settings| settings.heartbeat_interval = Duration::ZERO)
}

fn dials(emitted: &[(u128, Action)]) -> usize {
    emitted.iter().filter(|(_, action)| matches!(action, Action::Dial { .. })).count()
}

/// Otherwise frequent reloads would keep a dead peer's link up.
#[test]
fn a_reload_does_not_reset_the_silence_timeout() {
    let mut harness = Harness::new(1, settings(2));
    harness.establish(&peer(0, Side::Acceptor), 9);
    harness.wait_ms(4000);
    harness.reconfigure(settings(2), 0);
    let silent = DownReason::Lost(Loss::Silent(Duration::from_secs(5)));
    let emitted = harness.wait_ms(1000);
    assert!(
        emitted.iter().any(|(_, action)| matches!(action, Action::Down { reason, .. } if *reason == silent))
    );
}

/// Version 1 links cannot be renewed (H-13).
#[test]
fn a_new_max_age_applies_to_existing_links() {
    let age = Duration::from_secs(60);
    let aging = changed(no_heartbeats(), |settings| settings.link_max_age = age);
    for (version, expected) in [(Version::V2, 1), (Version::V1, 0)] {
        let mut harness = Harness::new(0, no_heartbeats());
        harness.actions();
        harness.establish(&changed(peer(1, Side::Dialer), |peer| peer.version = version), 1);
        harness.reconfigure(aging.clone(), 0);
        assert_eq!(harness.wait_ms(53_999), []);
        assert_eq!(dials(&harness.wait_ms(6001)), expected, "{version}");
    }
}

/// Otherwise the link would stay unencrypted, with a warning about settings that actually agree.
#[test]
fn a_link_dialed_during_a_reload_is_renewed_for_the_new_flags() {
    let mut harness = Harness::new(0, no_heartbeats());
    assert_eq!(dials(&harness.wait_ms(0)), 1);
    harness.wait_ms(100);
    harness.reconfigure(changed(no_heartbeats(), |settings| settings.flags = Flags::SEALED), 0);
    for expected in [1, 0] {
        harness.establish(&peer(1, Side::Dialer), 1);
        assert_eq!(dials(&harness.wait(RETIRE_SPREAD)), expected, "once");
    }
}

/// Otherwise frequent hot upgrades would let session keys outlive `link_max_age`.
#[test]
fn an_imported_link_counts_as_old() {
    let age = Duration::from_secs(1000);
    let aging = changed(no_heartbeats(), |settings| settings.link_max_age = age);
    // `link_max_age` may also be set or changed after the import.
    for (before, settings, expected) in [
        (aging.clone(), aging.clone(), 1),
        (no_heartbeats(), aging.clone(), 1),
        (changed(no_heartbeats(), |settings| settings.link_max_age = 2 * age), aging, 1),
        (no_heartbeats(), no_heartbeats(), 0),
    ] {
        let mut harness = Harness::new(0, before);
        harness.actions();
        let (link, _) = harness.establish(&peer(1, Side::Dialer), 1);
        harness.mesh.handle_imported(link, harness.now, harness.random);
        harness.reconfigure(settings, harness.random);
        assert_eq!(dials(&harness.wait_ms(1990)), 0, "not before reconnect_max");
        assert_eq!(dials(&harness.wait(age / 10 + Duration::from_secs(1))), expected);
    }
}

/// Repeated hot upgrades must not cause more dials than an unreachable peer does.
#[test]
fn an_imported_link_is_kept_for_reconnect_max() {
    let mut harness = Harness::new(
        0,
        changed(no_heartbeats(), |settings| settings.link_max_age = Duration::from_secs(1000)),
    );
    harness.actions();
    let (link, _) = harness.establish(&peer(1, Side::Dialer), 1);
    harness.mesh.handle_imported(link, harness.now, 0);
    assert_eq!([1990, 20].map(|millis| dials(&harness.wait_ms(millis))), [0, 1]);
}

/// However small `link_max_age` is, renewals are no more frequent than dials to an unreachable peer.
#[test]
fn no_link_is_renewed_for_age_before_reconnect_max() {
    let short_age = changed(no_heartbeats(), |settings| settings.link_max_age = Duration::from_millis(1));
    assert_eq!(short_age.reconnect_max, Duration::from_secs(2));
    let mut harness = Harness::new(0, short_age);
    harness.actions();
    harness.establish(&peer(1, Side::Dialer), 1);
    assert_eq!(dials(&harness.wait_ms(1990)), 0);
    assert_eq!(dials(&harness.wait_ms(20)), 1);
}

/// The renewal's handshake started with a key that a reload has since retired.
#[test]
fn a_link_that_comes_up_with_a_retired_key_is_renewed() {
    let age = Duration::from_secs(60);
    let mut harness = Harness::new(0, changed(no_heartbeats(), |settings| settings.link_max_age = age));
    harness.actions();
    harness.establish(&peer(1, Side::Dialer), 1);
    assert_eq!(dials(&harness.wait(age)), 1, "renewed for its age");
    let retired = changed(no_heartbeats(), |settings| settings.keys = Some(vec![OTHER_KEY]));
    harness.reconfigure(retired, harness.random);
    let (link, emitted) = harness.establish(&peer(1, Side::Dialer), 1);
    assert!(emitted.contains(&Action::Dial { peer: ReplicaId(1), lane: 0 }), "{emitted:?}");
    assert_eq!(harness.mesh.link(ReplicaId(1), 0), Some(link), "the link stays until its successor is up");
}

/// Otherwise each reload would synchronize the renewals of links that came up together.
#[test]
fn renewals_for_age_stay_spread_out_after_a_reload() {
    let lanes = changed(no_heartbeats(), |settings| settings.lanes = 8);
    let aging =
        |seconds| changed(lanes.clone(), |settings| settings.link_max_age = Duration::from_secs(seconds));
    for (before, after) in [(100, 100), (100, 50), (1000, 20)] {
        let mut harness = Harness::new(0, aging(before));
        harness.actions();
        for lane in 0..8 {
            harness.random = harness.random.wrapping_add(u64::MAX / 9);
            harness.establish(&changed(peer(1, Side::Dialer), |peer| peer.lane = lane), 1);
        }
        harness.wait_ms(30_000);
        harness.random = harness.random.wrapping_add(1);
        harness.reconfigure(aging(after), harness.random);
        let mut times: Vec<_> = harness.wait_ms(71_000).into_iter().map(|(at, _)| at).collect();
        times.dedup();
        assert!(times.len() > 4, "{before} to {after}: {times:?}");
    }
}

/// A link that has already been quiet for longer than the new timeout was within the old one.
#[test]
fn a_shorter_timeout_counts_from_the_reload() {
    let slow = changed(settings(2), |settings| {
        settings.heartbeat_interval = Duration::from_secs(30);
        settings.heartbeat_timeout = Duration::from_secs(150);
    });
    let mut harness = Harness::new(1, slow);
    harness.establish(&peer(0, Side::Acceptor), 9);
    harness.wait_ms(12_000);
    harness.reconfigure(settings(2), 0);
    let is_down =
        |emitted: Vec<(_, Action)>| emitted.iter().any(|(_, action)| matches!(action, Action::Down { .. }));
    assert!(!is_down(harness.wait_ms(4900)));
    assert!(is_down(harness.wait_ms(200)));
}

/// The dialer gets time to establish a successor first.
#[test]
fn an_acceptor_delays_closing_a_link_with_a_retired_key() {
    let mut harness = Harness::new(1, no_heartbeats());
    let (link, _) = harness.establish(&peer(0, Side::Acceptor), 9);
    harness.reconfigure(
        changed(no_heartbeats(), |settings| settings.keys = Some(vec![OTHER_KEY])),
        harness.random,
    );
    assert_eq!(harness.wait(RETIRE_SPREAD * 9 / 10), []);
    let emitted = harness.wait(RETIRE_SPREAD * 2);
    let goodbye = Action::Goodbye { link, reason: GoodbyeReason::KEY_RETIRED };
    assert_eq!(emitted.first().map(|(_, action)| action), Some(&goodbye));
}

/// The dialer tries a renewal and the acceptor waits for it. If none succeeds, both close the link.
#[test]
fn a_link_that_misses_a_new_requirement_is_renewed_or_closed() {
    let required = changed(no_heartbeats(), |settings| {
        (settings.flags, settings.required) = (Flags::SEALED, Flags::SEALED);
    });
    let newer = changed(no_heartbeats(), |settings| settings.min_version = Version::V2);
    for (local, side, settings, version, dials_first) in [
        (0, Side::Dialer, &required, Version::V2, true),
        (1, Side::Acceptor, &required, Version::V2, false),
        (1, Side::Acceptor, &newer, Version::V1, false),
    ] {
        let mut harness = Harness::new(local, no_heartbeats());
        harness.actions();
        let other = changed(peer(1 - local, side), |peer| peer.version = version);
        let (link, _) = harness.establish(&other, 9);
        harness.reconfigure(settings.clone(), harness.random);
        assert_eq!(dials(&harness.wait(RETIRE_SPREAD)), usize::from(dials_first));
        assert_eq!(harness.mesh.link(other.replica, 0), Some(link), "the link is still up");
        harness.wait(RETIRE_SPREAD + harness.mesh.settings().leave_max());
        assert_eq!(harness.mesh.link(other.replica, 0), None);
    }
}

/// A renewal that started for an optional flag keeps its time when the flag becomes required.
#[test]
fn a_renewal_in_flight_is_not_cut_short_by_a_reload() {
    let optional = changed(no_heartbeats(), |settings| settings.flags = Flags::SEALED);
    let required = changed(optional.clone(), |settings| settings.required = Flags::SEALED);
    for random in [0, u64::MAX / 2, u64::MAX] {
        let mut harness = Harness::new(0, no_heartbeats());
        harness.actions();
        let (link, _) = harness.establish(&peer(1, Side::Dialer), 1);
        harness.reconfigure(optional.clone(), random);
        let begun = harness.wait_ms(1000).len();
        harness.reconfigure(required.clone(), random);
        assert_eq!(begun + dials(&harness.wait(RETIRE_SPREAD)), 1);
        harness.wait(RETIRE_SPREAD);
        assert_eq!(harness.mesh.link(ReplicaId(1), 0), Some(link), "random {random}");
    }
}

/// The peer may already support the flag that this end has just enabled.
#[test]
fn a_dialer_renews_once_for_a_new_optional_flag() {
    let optional = changed(no_heartbeats(), |settings| settings.flags = Flags::SEALED);
    for (flags, expected) in [(Flags::NONE, 1), (Flags::SEALED, 0)] {
        let mut harness = Harness::new(0, no_heartbeats());
        harness.actions();
        let linked_peer = changed(peer(1, Side::Dialer), |peer| peer.flags = flags);
        let (link, _) = harness.establish(&linked_peer, 1);
        harness.reconfigure(optional.clone(), harness.random);
        assert!(expected == 0 || harness.until_next() > Duration::ZERO, "not all links at once");
        let emitted = harness.wait(RETIRE_SPREAD);
        assert_eq!(
            (dials(&emitted), emitted.len()),
            (expected, expected),
            "no link is closed for an optional flag"
        );
        assert_eq!(harness.mesh.link(ReplicaId(1), 0), Some(link));
        if expected > 0 {
            // The peer does not support the flag, so there is no second renewal.
            harness.establish(&linked_peer, 1);
            harness.reconfigure(optional.clone(), harness.random);
            assert_eq!(dials(&harness.wait(RETIRE_SPREAD * 2)), 0);
        }
    }
}

#[test]
fn the_next_backoff_uses_the_new_settings() {
    let mut harness = Harness::new(0, settings(2));
    harness.actions();
    let slow_backoff = changed(settings(2), |settings| settings.reconnect_min = Duration::from_secs(1));
    harness.reconfigure(slow_backoff, 0);
    harness.fail(1, None);
    assert!(harness.until_next() > Duration::from_millis(900), "{:?}", harness.until_next());
}

#[test]
fn links_are_handed_off_without_a_goodbye() {
    let mut harness = Harness::new(0, settings(2));
    harness.actions();
    let (link, _) = harness.establish(&peer(1, Side::Dialer), 1);
    assert_eq!(harness.hand_over(), 1);
    let down = Action::Down { link, peer: ReplicaId(1), lane: 0, reason: DownReason::HandedOver };
    assert_eq!(harness.actions(), [Action::HandOver { link }, down]);
    assert!(harness.mesh.is_finished());
}

/// The next process has the same settings and would refuse the link.
#[test]
fn a_link_with_a_retired_key_is_closed_instead_of_handed_off() {
    let mut harness = Harness::new(0, no_heartbeats());
    harness.actions();
    let (link, _) = harness.establish(&peer(1, Side::Dialer), 1);
    let retired = changed(no_heartbeats(), |settings| settings.keys = Some(vec![OTHER_KEY]));
    harness.reconfigure(retired, harness.random);
    harness.actions();
    assert_eq!(harness.hand_over(), 0);
    assert_eq!(harness.actions(), [Action::Goodbye { link, reason: GoodbyeReason::KEY_RETIRED }]);
    assert!(!harness.mesh.is_finished());
}

/// After `KEY_RETIRED` the dialer would wait for a successor, which this process no longer admits.
#[test]
fn an_acceptor_that_hands_off_closes_retired_links_with_shutdown() {
    let mut harness = Harness::new(1, no_heartbeats());
    let (link, _) = harness.establish(&peer(0, Side::Acceptor), 1);
    let retired = changed(no_heartbeats(), |settings| settings.keys = Some(vec![OTHER_KEY]));
    harness.reconfigure(retired, harness.random);
    harness.actions();
    assert_eq!(harness.hand_over(), 0);
    assert_eq!(harness.actions(), [Action::Goodbye { link, reason: GoodbyeReason::SHUTDOWN }]);
}

/// The reload may have fixed the cause of the failure.
#[test]
fn a_peer_in_backoff_is_dialed_soon_after_a_reload() {
    let mut harness = Harness::new(0, settings(2));
    harness.actions();
    harness.fail(1, Some(&DialError::NoSuchKey { keys: 1 })); // causes the slow wait
    let soon = harness.mesh.settings().reconnect_min;
    assert!(harness.until_next() > soon);
    harness.reconfigure(settings(2), harness.random);
    let next = harness.until_next();
    assert!(next <= soon && next > Duration::ZERO, "{next:?}: soon, and not all at once");
}

/// The new process does not serve the exported links until this one has finished.
#[test]
fn a_closing_link_does_not_time_out_the_links_that_are_handed_off() {
    let mut harness = Harness::new(0, settings(2));
    harness.actions();
    harness.establish(&peer(1, Side::Dialer), 1);
    let retired = changed(settings(2), |settings| settings.keys = Some(vec![OTHER_KEY]));
    harness.reconfigure(retired, harness.random);
    harness.hand_over();
    harness.wait_ms(2999);
    assert!(!harness.mesh.is_finished(), "the closing link gets all the time available");
    harness.wait_ms(1);
    assert!(harness.mesh.is_finished(), "other peers may have heard nothing for four seconds");
}

/// Otherwise the link would stay weaker, with a warning about settings that actually agree.
#[test]
fn an_imported_link_is_renewed_if_more_flags_are_offered() {
    for (flags, expected) in [(Flags::SEALED, 1), (Flags::NONE, 0)] {
        let mut harness = Harness::new(0, changed(no_heartbeats(), |settings| settings.flags = flags));
        harness.actions();
        let (link, _) = harness.establish(&peer(1, Side::Dialer), 1);
        harness.mesh.handle_imported(link, harness.now, harness.random);
        assert_eq!(dials(&harness.wait(RETIRE_SPREAD * 9 / 10)), 0, "not all at once");
        assert_eq!(dials(&harness.wait(RETIRE_SPREAD / 10)), expected);
    }
}

/// Lanes are dialed a few at a time, so on a slow path the last ones arrive long after the first deadline.
#[test]
fn an_acceptor_waits_for_many_lanes_while_they_keep_arriving() {
    const LANES: u16 = 100;
    let many = changed(no_heartbeats(), |settings| settings.lanes = LANES);
    let retired = changed(many.clone(), |settings| settings.keys = Some(vec![OTHER_KEY]));
    let lane = |lane, key| {
        changed(peer(0, Side::Acceptor), |peer| {
            (peer.lane, peer.authentication) = (lane, Authentication::PreSharedKey(key));
        })
    };
    let mut harness = Harness::new(1, many);
    for key in [KEY, OTHER_KEY] {
        if key == OTHER_KEY {
            harness.reconfigure(retired.clone(), 0);
        }
        for number in 0..LANES {
            let is_other = |(_, action): &(_, Action)| match action {
                Action::Warn(_) => true,
                Action::Goodbye { reason, .. } => *reason != GoodbyeReason::SUPERSEDED,
                _ => false,
            };
            let emitted = harness.wait_ms(100);
            assert!(!emitted.iter().any(is_other), "lane {number}: {emitted:?}");
            harness.establish(&lane(number, key), 9);
        }
    }
    // The wait is bounded. Otherwise reconnecting one lane repeatedly would keep a retired key in use.
    harness.reconfigure(changed(retired, |settings| settings.keys = Some(vec![KEY])), 0);
    for _ in 0..70 {
        harness.establish(&lane(0, KEY), 9);
        harness.wait_ms(1000);
    }
    assert_eq!(harness.mesh.link(ReplicaId(0), 1), None);
}

/// The dialer extends its deadlines in the same way.
#[test]
fn a_dialer_gets_time_to_renew_all_its_lanes() {
    const LANES: u16 = 100;
    let many = changed(no_heartbeats(), |settings| settings.lanes = LANES);
    let lane = |lane, key| {
        changed(peer(1, Side::Dialer), |peer| {
            (peer.lane, peer.authentication) = (lane, Authentication::PreSharedKey(key));
        })
    };
    let mut harness = Harness::new(0, many.clone());
    harness.actions();
    (0..LANES).for_each(|number| drop(harness.establish(&lane(number, KEY), 1)));
    harness.reconfigure(changed(many, |settings| settings.keys = Some(vec![OTHER_KEY])), 0);
    for number in 0..LANES {
        let emitted = harness.wait_ms(100);
        let gives_up = |(_, action): &(_, Action)| {
            matches!(action, Action::Goodbye { reason: GoodbyeReason::KEY_RETIRED, .. })
        };
        assert!(!emitted.iter().any(gives_up), "lane {number}");
        harness.establish(&lane(number, OTHER_KEY), 1);
    }
}

/// Only new links of the same peer extend the deadline.
#[test]
fn links_of_other_peers_do_not_delay_retiring_a_key() {
    let quiet = changed(settings(3), |settings| settings.heartbeat_interval = Duration::ZERO);
    let mut harness = Harness::new(2, quiet.clone());
    let (retired, _) = harness.establish(&peer(0, Side::Acceptor), 9);
    harness.reconfigure(changed(quiet, |settings| settings.keys = Some(vec![OTHER_KEY])), 0);
    harness.wait(RETIRE_SPREAD / 2);
    let key = Authentication::PreSharedKey(OTHER_KEY);
    harness.establish(&changed(peer(1, Side::Acceptor), |peer| peer.authentication = key), 8);
    let goodbye = Action::Goodbye { link: retired, reason: GoodbyeReason::KEY_RETIRED };
    assert!(harness.wait(RETIRE_SPREAD / 2).iter().any(|(_, action)| *action == goodbye));
}

/// The old address may belong to a machine that has been replaced.
#[test]
fn links_are_renewed_when_a_peers_address_changes() {
    let mut harness = Harness::new(0, no_heartbeats());
    harness.actions();
    let (link, _) = harness.establish(&peer(1, Side::Dialer), 1);
    harness.mesh.handle_addresses(ReplicaId(1), &[address(2), address(1)], harness.now, harness.random);
    assert_eq!(harness.wait(RETIRE_SPREAD), [], "the link's address is still valid");
    harness.mesh.handle_addresses(ReplicaId(1), &[address(2)], harness.now, harness.random);
    assert_eq!(dials(&harness.wait(RETIRE_SPREAD / 2)), 0, "not all at once");
    assert_eq!(dials(&harness.wait(RETIRE_SPREAD / 2)), 1);
    assert_eq!(harness.mesh.link(ReplicaId(1), 0), Some(link), "the link stays until its successor is up");
    let (next, _) = harness.establish(&peer(1, Side::Dialer), 2);
    assert_eq!(harness.mesh.link(ReplicaId(1), 0), Some(next));
    harness.mesh.handle_addresses(ReplicaId(1), &[address(2)], harness.now, harness.random);
    assert_eq!(dials(&harness.wait(RETIRE_SPREAD)), 0);
}

/// One process has two addresses, and an operator switches between them.
#[test]
fn a_peer_that_is_moved_and_moved_back_is_not_a_clone() {
    let mut harness = Harness::new(0, no_heartbeats());
    harness.actions();
    harness.establish(&peer(1, Side::Dialer), 1);
    for host in [2, 1, 2] {
        harness.mesh.handle_addresses(ReplicaId(1), &[address(host)], harness.now, harness.random);
        assert_eq!(dials(&harness.wait(RETIRE_SPREAD)), 1);
        let (_, actions) = harness.establish(&peer(1, Side::Dialer), host);
        assert!(!actions.iter().any(|action| matches!(action, Action::Warn(_))), "{actions:?}");
    }
}
