//! What becomes of links and waits when there are new settings, and when another process goes on.

use std::time::Duration;

use replink_transport::frame::{Flags, GoodbyeReason, ReplicaId, Version};
use replink_transport::handshake::{Authentication, DialError, Side};
use replink_transport::mesh::{Action, DownReason, Loss, MeshSettings, RETIRE_SPREAD};

use crate::one::{KEY, OTHER_KEY, One, address, changed, peer, settings};

/// Without heartbeats, so that nothing is wanted that a test is not about.
fn calm() -> MeshSettings {
    changed(settings(2), |settings| settings.heartbeat_interval = Duration::ZERO)
}

fn dials(wanted: &[(u128, Action)]) -> usize {
    wanted.iter().filter(|(_, action)| matches!(action, Action::Dial { .. })).count()
}

/// A peer that is gone is not given more time by each reload.
#[test]
fn a_reload_is_no_sign_of_life() {
    let mut one = One::new(1, settings(2));
    one.establish(&peer(0, Side::Acceptor), 9);
    one.wait_ms(4000);
    one.mesh.reconfigure(settings(2), one.now, 0);
    let silent = DownReason::Lost(Loss::Silent(Duration::from_secs(5)));
    let wanted = one.wait_ms(1000);
    assert!(
        wanted.iter().any(|(_, action)| matches!(action, Action::Down { reason, .. } if *reason == silent))
    );
}

/// `link_max_age` holds for the links that there are. H-13: version 1 has no way to make one in the place of another.
#[test]
fn links_go_on_to_age_after_a_reload() {
    let age = Duration::from_secs(60);
    let aging = changed(calm(), |settings| settings.link_max_age = age);
    for (version, expected) in [(Version::V2, 1), (Version::V1, 0)] {
        let mut one = One::new(0, calm());
        one.actions();
        one.establish(&changed(peer(1, Side::Dialer), |peer| peer.version = version), 1);
        one.mesh.reconfigure(aging.clone(), one.now, 0);
        assert_eq!(one.wait_ms(53_999), []);
        assert_eq!(dials(&one.wait_ms(6001)), expected, "{version}");
    }
}

/// It would stay in clear, with a warning that names settings which agree.
#[test]
fn a_link_that_was_being_made_has_what_is_offered_now() {
    let mut one = One::new(0, calm());
    assert_eq!(dials(&one.wait_ms(0)), 1);
    one.wait_ms(100);
    one.mesh.reconfigure(changed(calm(), |settings| settings.flags = Flags::SEALED), one.now, 0);
    for expected in [1, 0] {
        one.establish(&peer(1, Side::Dialer), 1);
        assert_eq!(dials(&one.wait(RETIRE_SPREAD)), expected, "once");
    }
}

/// Else the keys of links would outlive it with a process that is upgraded often.
#[test]
fn a_link_of_another_process_counts_as_old() {
    let age = Duration::from_secs(1000);
    let aging = changed(calm(), |settings| settings.link_max_age = age);
    // The age may also be set, or another one, when the link is there.
    for (before, settings, expected) in [
        (aging.clone(), aging.clone(), 1),
        (calm(), aging.clone(), 1),
        (changed(calm(), |settings| settings.link_max_age = 2 * age), aging, 1),
        (calm(), calm(), 0),
    ] {
        let mut one = One::new(0, before);
        one.actions();
        let (link, _) = one.establish(&peer(1, Side::Dialer), 1);
        one.mesh.taken_over(link, one.now, one.random);
        one.mesh.reconfigure(settings, one.now, one.random);
        assert_eq!(dials(&one.wait_ms(1990)), 0, "no more often than any other");
        assert_eq!(dials(&one.wait(age / 10 + Duration::from_secs(1))), expected);
    }
}

/// A process that is upgraded again and again makes links no more often than it dials a peer that never comes.
#[test]
fn a_link_of_another_process_stays_for_the_longest_wait() {
    let mut one = One::new(0, changed(calm(), |settings| settings.link_max_age = Duration::from_secs(1000)));
    one.actions();
    let (link, _) = one.establish(&peer(1, Side::Dialer), 1);
    one.mesh.taken_over(link, one.now, 0);
    assert_eq!([1990, 20].map(|millis| dials(&one.wait_ms(millis))), [0, 1]);
}

/// However small `link_max_age` is, a link is made anew no more often than one that never comes is dialed.
#[test]
fn no_link_is_too_old_before_the_longest_wait_is_over() {
    let hasty = changed(calm(), |settings| settings.link_max_age = Duration::from_millis(1));
    assert_eq!(hasty.reconnect_max, Duration::from_secs(2));
    let mut one = One::new(0, hasty);
    one.actions();
    one.establish(&peer(1, Side::Dialer), 1);
    assert_eq!(dials(&one.wait_ms(1990)), 0);
    assert_eq!(dials(&one.wait_ms(20)), 1);
}

/// The handshake for the next link began with the key of the one before, which a reload has retired meanwhile.
#[test]
fn a_link_that_comes_up_with_a_retired_key_is_renewed() {
    let age = Duration::from_secs(60);
    let mut one = One::new(0, changed(calm(), |settings| settings.link_max_age = age));
    one.actions();
    one.establish(&peer(1, Side::Dialer), 1);
    assert_eq!(dials(&one.wait(age)), 1, "for its age");
    let retired = changed(calm(), |settings| settings.keys = Some(vec![OTHER_KEY]));
    one.mesh.reconfigure(retired, one.now, one.random);
    let (link, wanted) = one.establish(&peer(1, Side::Dialer), 1);
    assert!(wanted.contains(&Action::Dial { peer: ReplicaId(1), lane: 0 }), "{wanted:?}");
    assert_eq!(one.mesh.link(ReplicaId(1), 0), Some(link), "until the next one is there");
}

/// Else each reload would have all links that came up together made anew together.
#[test]
fn a_reload_leaves_links_apart_that_age() {
    let lanes = changed(calm(), |settings| settings.lanes = 8);
    let aging =
        |seconds| changed(lanes.clone(), |settings| settings.link_max_age = Duration::from_secs(seconds));
    for (before, after) in [(100, 100), (100, 50), (1000, 20)] {
        let mut one = One::new(0, aging(before));
        one.actions();
        for lane in 0..8 {
            one.random = one.random.wrapping_add(u64::MAX / 9);
            one.establish(&changed(peer(1, Side::Dialer), |peer| peer.lane = lane), 1);
        }
        one.wait_ms(30_000);
        one.random = one.random.wrapping_add(1);
        one.mesh.reconfigure(aging(after), one.now, one.random);
        let mut times: Vec<_> = one.wait_ms(71_000).into_iter().map(|(at, _)| at).collect();
        times.dedup();
        assert!(times.len() > 4, "{before} to {after}: {times:?}");
    }
}

/// A link that was quiet for longer than it may be from now on did nothing wrong.
#[test]
fn a_shorter_timeout_counts_from_the_reload_on() {
    let slow = changed(settings(2), |settings| {
        settings.heartbeat_interval = Duration::from_secs(30);
        settings.heartbeat_timeout = Duration::from_secs(150);
    });
    let mut one = One::new(1, slow);
    one.establish(&peer(0, Side::Acceptor), 9);
    one.wait_ms(12_000);
    one.mesh.reconfigure(settings(2), one.now, 0);
    let is_down =
        |wanted: Vec<(_, Action)>| wanted.iter().any(|(_, action)| matches!(action, Action::Down { .. }));
    assert!(!is_down(one.wait_ms(4900)));
    assert!(is_down(one.wait_ms(200)));
}

/// Whoever dials has time to make another link first.
#[test]
fn an_acceptor_has_patience_with_a_retired_key() {
    let mut one = One::new(1, calm());
    let (link, _) = one.establish(&peer(0, Side::Acceptor), 9);
    one.mesh.reconfigure(
        changed(calm(), |settings| settings.keys = Some(vec![OTHER_KEY])),
        one.now,
        one.random,
    );
    assert_eq!(one.wait(RETIRE_SPREAD * 9 / 10), []);
    let wanted = one.wait(RETIRE_SPREAD * 2);
    let goodbye = Action::Goodbye { link, reason: GoodbyeReason::KEY_RETIRED };
    assert_eq!(wanted.first().map(|(_, action)| action), Some(&goodbye));
}

/// The dialer makes another link first, the acceptor has patience for that; then either leaves, for there is to be no such
/// link.
#[test]
fn a_link_without_what_is_required_now_is_made_anew() {
    let required = changed(calm(), |settings| {
        (settings.flags, settings.required) = (Flags::SEALED, Flags::SEALED);
    });
    let newer = changed(calm(), |settings| settings.min_version = Version::V2);
    for (local, side, settings, version, dials_first) in [
        (0, Side::Dialer, &required, Version::V2, true),
        (1, Side::Acceptor, &required, Version::V2, false),
        (1, Side::Acceptor, &newer, Version::V1, false),
    ] {
        let mut one = One::new(local, calm());
        one.actions();
        let other = changed(peer(1 - local, side), |peer| peer.version = version);
        let (link, _) = one.establish(&other, 9);
        one.mesh.reconfigure(settings.clone(), one.now, one.random);
        assert_eq!(dials(&one.wait(RETIRE_SPREAD)), usize::from(dials_first));
        assert_eq!(one.mesh.link(other.replica, 0), Some(link), "it is up until then");
        one.wait(RETIRE_SPREAD + one.mesh.settings().leave_max());
        assert_eq!(one.mesh.link(other.replica, 0), None);
    }
}

/// A link that is being made for less gets the time that it would have.
#[test]
fn a_link_that_is_on_its_way_is_waited_for() {
    let optional = changed(calm(), |settings| settings.flags = Flags::SEALED);
    let required = changed(optional.clone(), |settings| settings.required = Flags::SEALED);
    for random in [0, u64::MAX / 2, u64::MAX] {
        let mut one = One::new(0, calm());
        one.actions();
        let (link, _) = one.establish(&peer(1, Side::Dialer), 1);
        one.mesh.reconfigure(optional.clone(), one.now, random);
        let begun = one.wait_ms(1000).len();
        one.mesh.reconfigure(required.clone(), one.now, random);
        assert_eq!(begun + dials(&one.wait(RETIRE_SPREAD)), 1);
        one.wait(RETIRE_SPREAD);
        assert_eq!(one.mesh.link(ReplicaId(1), 0), Some(link), "random {random}");
    }
}

/// What this end takes part in now, the peer may take part in already.
#[test]
fn whoever_dials_asks_once_for_what_is_optional_now() {
    let optional = changed(calm(), |settings| settings.flags = Flags::SEALED);
    for (flags, expected) in [(Flags::NONE, 1), (Flags::SEALED, 0)] {
        let mut one = One::new(0, calm());
        one.actions();
        let one_has = changed(peer(1, Side::Dialer), |peer| peer.flags = flags);
        let (link, _) = one.establish(&one_has, 1);
        one.mesh.reconfigure(optional.clone(), one.now, one.random);
        assert!(expected == 0 || one.until_next() > Duration::ZERO, "not all links at once");
        let wanted = one.wait(RETIRE_SPREAD);
        assert_eq!((dials(&wanted), wanted.len()), (expected, expected), "nothing is left for it");
        assert_eq!(one.mesh.link(ReplicaId(1), 0), Some(link));
        if expected > 0 {
            // The peer has it off.
            one.establish(&one_has, 1);
            one.mesh.reconfigure(optional.clone(), one.now, one.random);
            assert_eq!(dials(&one.wait(RETIRE_SPREAD * 2)), 0);
        }
    }
}

#[test]
fn the_next_wait_is_as_the_new_settings_say() {
    let mut one = One::new(0, settings(2));
    one.actions();
    let patient = changed(settings(2), |settings| settings.reconnect_min = Duration::from_secs(1));
    one.mesh.reconfigure(patient, one.now, 0);
    one.fail(1, None);
    assert!(one.until_next() > Duration::from_millis(900), "{:?}", one.until_next());
}

#[test]
fn links_are_handed_over_without_a_goodbye() {
    let mut one = One::new(0, settings(2));
    one.actions();
    let (link, _) = one.establish(&peer(1, Side::Dialer), 1);
    assert_eq!(one.mesh.hand_over(one.now), 1);
    let down = Action::Down { link, peer: ReplicaId(1), lane: 0, reason: DownReason::HandedOver };
    assert_eq!(one.actions(), [Action::HandOver { link }, down]);
    assert!(one.mesh.is_finished());
}

/// The next process has the same settings, and would refuse a link with a key that is not there any more.
#[test]
fn a_link_of_a_retired_key_says_goodbye_when_all_others_are_handed_over() {
    let mut one = One::new(0, calm());
    one.actions();
    let (link, _) = one.establish(&peer(1, Side::Dialer), 1);
    let retired = changed(calm(), |settings| settings.keys = Some(vec![OTHER_KEY]));
    one.mesh.reconfigure(retired, one.now, one.random);
    one.actions();
    assert_eq!(one.mesh.hand_over(one.now), 0);
    assert_eq!(one.actions(), [Action::Goodbye { link, reason: GoodbyeReason::KEY_RETIRED }]);
    assert!(!one.mesh.is_finished());
}

/// Its dialer would wait for another link, which this process can't give, with a goodbye that speaks of the key.
#[test]
fn who_hands_over_keeps_no_dialer_waiting() {
    let mut one = One::new(1, calm());
    let (link, _) = one.establish(&peer(0, Side::Acceptor), 1);
    let retired = changed(calm(), |settings| settings.keys = Some(vec![OTHER_KEY]));
    one.mesh.reconfigure(retired, one.now, one.random);
    one.actions();
    assert_eq!(one.mesh.hand_over(one.now), 0);
    assert_eq!(one.actions(), [Action::Goodbye { link, reason: GoodbyeReason::SHUTDOWN }]);
}

/// What kept it away may be what was mended.
#[test]
fn a_peer_that_waits_is_dialed_soon_after_a_reload() {
    let mut one = One::new(0, settings(2));
    one.actions();
    one.fail(1, Some(&DialError::NoSuchKey { keys: 1 })); // a slow one
    let soon = one.mesh.settings().reconnect_min;
    assert!(one.until_next() > soon);
    one.mesh.reconfigure(settings(2), one.now, one.random);
    let next = one.until_next();
    assert!(next <= soon && next > Duration::ZERO, "{next:?}: soon, and not all at once");
}

/// All other links are the other process's by then, which answers on none of them before this one is done.
#[test]
fn a_link_that_leaves_does_not_hold_up_the_ones_that_are_handed_over() {
    let mut one = One::new(0, settings(2));
    one.actions();
    one.establish(&peer(1, Side::Dialer), 1);
    let retired = changed(settings(2), |settings| settings.keys = Some(vec![OTHER_KEY]));
    one.mesh.reconfigure(retired, one.now, one.random);
    one.mesh.hand_over(one.now);
    one.wait_ms(2999);
    assert!(!one.mesh.is_finished(), "it has what time there is");
    one.wait_ms(1);
    assert!(one.mesh.is_finished(), "the peers of the others have heard nothing for four seconds now");
}

/// As after a reload that offers more: else it would stay as it is, with a warning that names settings which agree.
#[test]
fn a_link_that_was_taken_over_is_made_anew_where_more_is_offered_now() {
    for (flags, expected) in [(Flags::SEALED, 1), (Flags::NONE, 0)] {
        let mut one = One::new(0, changed(calm(), |settings| settings.flags = flags));
        one.actions();
        let (link, _) = one.establish(&peer(1, Side::Dialer), 1);
        one.mesh.taken_over(link, one.now, one.random);
        assert_eq!(dials(&one.wait(RETIRE_SPREAD * 9 / 10)), 0, "not all at once");
        assert_eq!(dials(&one.wait(RETIRE_SPREAD / 10)), expected);
    }
}

/// Lanes are dialed a few at a time: over a long way the last ones come when the first patience is long over.
#[test]
fn many_lanes_are_waited_for_as_long_as_they_come() {
    const LANES: u16 = 100;
    let many = changed(calm(), |settings| settings.lanes = LANES);
    let retired = changed(many.clone(), |settings| settings.keys = Some(vec![OTHER_KEY]));
    let lane = |lane, key| {
        changed(peer(0, Side::Acceptor), |peer| {
            (peer.lane, peer.authentication) = (lane, Authentication::PreSharedKey(key));
        })
    };
    let mut one = One::new(1, many);
    for key in [KEY, OTHER_KEY] {
        if key == OTHER_KEY {
            one.mesh.reconfigure(retired.clone(), one.now, 0);
        }
        for number in 0..LANES {
            let is_other = |(_, action): &(_, Action)| match action {
                Action::Warn(_) => true,
                Action::Goodbye { reason, .. } => *reason != GoodbyeReason::SUPERSEDED,
                _ => false,
            };
            let wanted = one.wait_ms(100);
            assert!(!wanted.iter().any(is_other), "lane {number}: {wanted:?}");
            one.establish(&lane(number, key), 9);
        }
    }
    // But not for ever: one lane that comes again and again would keep a retired key.
    one.mesh.reconfigure(changed(retired, |settings| settings.keys = Some(vec![KEY])), one.now, 0);
    for _ in 0..70 {
        one.establish(&lane(0, KEY), 9);
        one.wait_ms(1000);
    }
    assert_eq!(one.mesh.link(ReplicaId(0), 1), None);
}

/// The same at the other end, which makes them.
#[test]
fn a_dialer_has_time_for_all_of_its_lanes() {
    const LANES: u16 = 100;
    let many = changed(calm(), |settings| settings.lanes = LANES);
    let lane = |lane, key| {
        changed(peer(1, Side::Dialer), |peer| {
            (peer.lane, peer.authentication) = (lane, Authentication::PreSharedKey(key));
        })
    };
    let mut one = One::new(0, many.clone());
    one.actions();
    (0..LANES).for_each(|number| drop(one.establish(&lane(number, KEY), 1)));
    one.mesh.reconfigure(changed(many, |settings| settings.keys = Some(vec![OTHER_KEY])), one.now, 0);
    for number in 0..LANES {
        let wanted = one.wait_ms(100);
        let gives_up = |(_, action): &(_, Action)| {
            matches!(action, Action::Goodbye { reason: GoodbyeReason::KEY_RETIRED, .. })
        };
        assert!(!wanted.iter().any(gives_up), "lane {number}");
        one.establish(&lane(number, OTHER_KEY), 1);
    }
}

/// Lanes are waited for while their own peer makes new ones. Who has a retired key gains no time by what others do.
#[test]
fn links_of_other_peers_put_off_no_retiring() {
    let quiet = changed(settings(3), |settings| settings.heartbeat_interval = Duration::ZERO);
    let mut one = One::new(2, quiet.clone());
    let (retired, _) = one.establish(&peer(0, Side::Acceptor), 9);
    one.mesh.reconfigure(changed(quiet, |settings| settings.keys = Some(vec![OTHER_KEY])), one.now, 0);
    one.wait(RETIRE_SPREAD / 2);
    let key = Authentication::PreSharedKey(OTHER_KEY);
    one.establish(&changed(peer(1, Side::Acceptor), |peer| peer.authentication = key), 8);
    let goodbye = Action::Goodbye { link: retired, reason: GoodbyeReason::KEY_RETIRED };
    assert!(one.wait(RETIRE_SPREAD / 2).iter().any(|(_, action)| *action == goodbye));
}

/// The other end of a link that was made elsewhere may be the machine that was replaced.
#[test]
fn links_are_made_anew_where_a_peer_is_now() {
    let mut one = One::new(0, calm());
    one.actions();
    let (link, _) = one.establish(&peer(1, Side::Dialer), 1);
    one.mesh.is_now_at(ReplicaId(1), &[address(2), address(1)], one.now, one.random);
    assert_eq!(one.wait(RETIRE_SPREAD), [], "it is there");
    one.mesh.is_now_at(ReplicaId(1), &[address(2)], one.now, one.random);
    assert_eq!(dials(&one.wait(RETIRE_SPREAD / 2)), 0, "not all at once");
    assert_eq!(dials(&one.wait(RETIRE_SPREAD / 2)), 1);
    assert_eq!(one.mesh.link(ReplicaId(1), 0), Some(link), "until the next one is there");
    let (next, _) = one.establish(&peer(1, Side::Dialer), 2);
    assert_eq!(one.mesh.link(ReplicaId(1), 0), Some(next));
    one.mesh.is_now_at(ReplicaId(1), &[address(2)], one.now, one.random);
    assert_eq!(dials(&one.wait(RETIRE_SPREAD)), 0);
}

/// One process has two addresses, and an operator tries the other one and goes back.
#[test]
fn a_peer_that_is_moved_there_and_back_is_no_copy() {
    let mut one = One::new(0, calm());
    one.actions();
    one.establish(&peer(1, Side::Dialer), 1);
    for place in [2, 1, 2] {
        one.mesh.is_now_at(ReplicaId(1), &[address(place)], one.now, one.random);
        assert_eq!(dials(&one.wait(RETIRE_SPREAD)), 1);
        let (_, actions) = one.establish(&peer(1, Side::Dialer), place);
        assert!(!actions.iter().any(|action| matches!(action, Action::Warn(_))), "{actions:?}");
    }
}
