//! The released methods that no node calls.

use std::time::Instant;

use replink_frame::{Command, GoodbyeReason, ReplicaId};
use replink_handshake::Side;

use super::harness::{Harness, address, changed, peer, settings};
use crate::proto::mesh::{Action, DownReason, LinkId, Loss, Mesh, Role};

const LINK: LinkId = LinkId(1);

/// Returns the reason of the link's `Down`, after `report` and the time for a close.
fn reason_after(report: impl FnOnce(&mut Mesh, Instant)) -> Option<DownReason> {
    let now = Instant::now();
    let mut mesh = Mesh::new(ReplicaId(0), settings(2), now);
    mesh.handle_established(LINK, &peer(1, Side::Dialer), address(1), now, 0);
    report(&mut mesh, now);
    mesh.handle_timeout(now + mesh.settings().leave_max(), 0);
    std::iter::from_fn(|| mesh.next_action()).find_map(|action| match action {
        Action::Down { link: LINK, reason, .. } => Some(reason),
        _ => None,
    })
}

#[test]
fn each_report_without_facts_ends_a_link_as_one_without_waiting_frames() {
    let shutdown = GoodbyeReason::SHUTDOWN;
    let ended = DownReason::Lost(Loss::Ended);
    let denied = DownReason::Denied(Command::PREPARE);
    let removed = DownReason::Ended(GoodbyeReason::OPERATOR);
    assert_eq!(
        reason_after(|mesh, now| mesh.handle_goodbye(LINK, shutdown, now, 0)),
        Some(DownReason::Left(shutdown))
    );
    assert_eq!(reason_after(|mesh, now| mesh.handle_closed(LINK, ended, now, 0)), Some(ended));
    assert_eq!(reason_after(|mesh, now| mesh.handle_fault(LINK, denied, now, 0)), Some(denied));
    assert_eq!(reason_after(|mesh, now| mesh.reconfigure(settings(1), now, 0)), Some(removed));
    assert_eq!(reason_after(Mesh::shutdown), Some(DownReason::Ended(shutdown)));
    assert_eq!(reason_after(|mesh, now| assert_eq!(mesh.hand_over(now), 1)), Some(DownReason::HandedOver));
}

#[test]
#[expect(deprecated, reason = "tests the deprecated methods")]
fn the_deprecated_permission_checks_follow_the_policy() {
    let settings = changed(settings(2), |settings| {
        settings.members.insert(ReplicaId(0), Role::Standby);
        settings.commands = settings.commands.deny(Role::Standby, Command::PREPARE);
    });
    assert!(!Harness::new(0, settings.clone()).mesh.we_may_send(Command::PREPARE));
    let mut harness = Harness::new(1, settings);
    let (link, _) = harness.establish(&peer(0, Side::Acceptor), 9);
    assert!(harness.mesh.we_may_send(Command::PREPARE));
    assert!(harness.mesh.may_send(link, Command::PING) && !harness.mesh.may_send(link, Command::PREPARE));
    harness.shutdown();
    assert!(!harness.mesh.may_send(link, Command::PING), "the link is no longer up");
}
