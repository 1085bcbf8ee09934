//! Which links the settings admit, and the command policy.

use replink_frame::{Command, ReplicaId, Status};
use replink_handshake::{Authentication, Side};

use super::harness::{Harness, KEY, OTHER_KEY, address, changed, peer, settings};
use crate::proto::mesh::{Action, CommandPolicy, Role, Verdict};

/// K-3: a pair key authenticates only that pair, and the lane must be in range.
#[test]
fn a_link_needs_its_pair_key_and_a_valid_lane() {
    let settings = changed(settings(3), |settings| {
        settings.keys = Some(vec![KEY, OTHER_KEY]);
        settings.pairs = [(KEY, ReplicaId(1)), (OTHER_KEY, ReplicaId(2))].into();
        settings.lanes = 2;
    });
    for (replica, key, lane, stays) in [
        (1, KEY, 0, true),
        (1, KEY, 1, true),
        (1, KEY, 2, false),
        (1, OTHER_KEY, 0, false),
        (2, OTHER_KEY, 0, true),
    ] {
        let peer = changed(peer(replica, Side::Dialer), |peer| {
            peer.authentication = Authentication::PreSharedKey(key);
            peer.lane = lane;
        });
        let (link, actions) = Harness::new(0, settings.clone()).establish(&peer, replica);
        let left =
            actions.iter().any(|action| matches!(action, Action::Goodbye { link: of, .. } if *of == link));
        assert_eq!(left, !stays, "{replica} {key:?} {lane}: {actions:?}");
    }
}

/// Frames are checked against the policy only if it is restricted.
#[test]
fn a_policy_that_denies_anything_is_restricted() {
    assert!(!CommandPolicy::default().is_restricted());
    let policy = CommandPolicy::default().deny(Role::Voter, Command::PREPARE);
    assert!(policy.is_restricted() && !policy.permits(Role::Voter, Command::PREPARE));
}

/// Each closing link holds a connection and a send queue, so their number is limited.
#[test]
fn a_peer_with_too_many_closing_links_is_refused_as_busy() {
    let mut harness = Harness::new(2, changed(settings(3), |settings| settings.lanes = 2));
    for (replica, lane) in [(0, 1), (1, 0)] {
        let other = changed(peer(replica, Side::Acceptor), |peer| peer.lane = lane);
        (0..9).for_each(|_| drop(harness.establish(&other, 9))); // other peers and lanes do not count
    }
    let peer = peer(0, Side::Acceptor);
    let judge =
        |harness: &mut Harness| harness.mesh.handle_candidate(&peer, address(9), harness.now, harness.now);
    let mut admitted = 0;
    while !matches!(judge(&mut harness), Verdict::Refuse { status: Status::BUSY, .. }) {
        harness.establish(&peer, 9);
        admitted += 1;
        assert!(admitted < 20);
    }
    assert!(admitted > 4, "a few reconnects are admitted");
    harness.wait(harness.mesh.settings().leave_max());
    assert!(!matches!(judge(&mut harness), Verdict::Refuse { .. }));
}

/// D-15: after a partition, the Finish of an abandoned connection can arrive after that of its replacement.
#[test]
fn a_finish_that_a_later_handshake_has_overtaken_is_refused() {
    let (mut harness, dialer) = (Harness::new(1, settings(2)), peer(0, Side::Acceptor));
    let [first, second, third] =
        [0, 1, 2].map(|seconds| harness.now + std::time::Duration::from_secs(seconds));
    harness.now = third;
    assert_eq!(harness.mesh.handle_candidate(&dialer, address(0), second, third), Verdict::Admit);
    harness.establish_accepted(&dialer, 0, second);

    let refusal = Verdict::Refuse { status: Status::DUPLICATE_REPLICA, retry_after_ms: 0 };
    assert_eq!(harness.mesh.handle_candidate(&dialer, address(0), first, third), refusal);
    assert_eq!(harness.mesh.handle_candidate(&dialer, address(0), third, third), Verdict::Admit);
}
