//! Tests of a link's lifecycle in a node: dialing, replacement, duplicates, timeouts and command policy.
//!
//! Also holds the helpers with which other modules set up a single accepting node.

use std::assert_matches;
use std::time::Duration;

use bytes::Bytes;
use replink_frame::{Command, GoodbyeReason, ReplicaId, Status};
use replink_handshake::{ControlMessage, Side};
use replink_tests::fixtures::SECRET;
use replink_tests::links::{AUTH, PLAIN_PEERS, receive, receive_control};
use replink_tests::nodes::{
    ClusterFixture, FAST_RECONNECT, Replica, Seen, expect_no_link_timeout, heartbeats, poll_until,
    poll_while, prepare, start_all,
};
use replink_tests::raw_peer::{RawLink, RawPeer, at, command};
use replink_tests::timeouts::with_growing_times;
use replink_tests::watchdog::with_watchdog;
use replink_transport::blocking::{self, LinkEnd};
use replink_transport::codec::{InboundError, Received};
use replink_transport::mesh::{CommandPolicy, DownReason, Loss, MeshWarning};
use replink_transport::node::{NodeOptions, Warning};
use replink_transport::{SendCause, mesh};

/// Starts replica 1 of two, which accepts. The test plays replica 0.
pub(crate) fn acceptor(link: &str) -> (ClusterFixture, [Replica; 1]) {
    let fixture = ClusterFixture::new(2, "");
    let config = fixture.config(AUTH, &format!("{FAST_RECONNECT}{link}"));
    let replica = Replica::start(&fixture, config, NodeOptions::new(ReplicaId(1)), 1);
    (fixture, [replica])
}

/// Like [`acceptor`], for a test that calls [`dialed_by_hand`].
pub(crate) fn lenient_acceptor(link: &str) -> (ClusterFixture, [Replica; 1]) {
    acceptor(&format!("{PLAIN_PEERS}{link}"))
}

/// Connects as replica 0 with this `incarnation`, and waits until the node reports the link.
pub(crate) fn dialed(
    fixture: &ClusterFixture,
    node: &mut [Replica],
    incarnation: u64,
) -> (blocking::Sender, blocking::Receiver) {
    let before = node[0].ups().count();
    let endpoint = fixture.endpoint(0, incarnation);
    let link = poll_while(node, || fixture.dial(&endpoint, 1, 1).unwrap());
    poll_until(node, "the link is up", |node| node[0].ups().count() > before);
    link
}

/// Connects as replica 0 with hand-built frames. Returns the connection and the session key.
pub(crate) fn dialed_by_hand(fixture: &ClusterFixture, node: &mut [Replica]) -> (RawLink, [u8; 32]) {
    let peer = RawPeer::new(0, SECRET);
    let mut link = fixture.raw(1, 1);
    let hello = peer.hello();
    link.send(&hello);
    let challenge = poll_while(node, || link.read());
    let finish = peer.finish(&hello, &challenge);
    link.send(&finish);
    poll_until(node, "the link is up", |node| node[0].links() == 1);
    (link, peer.session(&hello, &challenge, &finish))
}

#[test]
fn the_lower_id_dials_and_dials_again_after_a_kill() {
    with_watchdog(|| {
        let fixture = ClusterFixture::new(2, "");
        let mut replicas = start_all(&fixture, AUTH, FAST_RECONNECT, 1);
        poll_until(&mut replicas, "the nodes are linked", |all| all.iter().all(|one| one.links() == 1));
        for round in 1..=5 {
            let killed = replicas.pop().unwrap();
            drop(killed);
            poll_until(&mut replicas, "the loss is noticed", |all| all[0].downs().count() == round);
            assert_eq!(replicas[0].downs().last().unwrap().reason, DownReason::Lost(Loss::Ended));
            let config = fixture.config(AUTH, FAST_RECONNECT);
            replicas.push(Replica::start(&fixture, config, NodeOptions::new(ReplicaId(1)), 1));
            poll_until(&mut replicas, "the link is up again", |all| {
                all[1].links() == 1 && all[0].links() == 1
            });
            let [dialer, acceptor] = [&replicas[0], &replicas[1]].map(|one| one.ups().last().unwrap().peer);
            assert_eq!((dialer.side, acceptor.side), (Side::Dialer, Side::Acceptor));
        }
        let mut incarnations: Vec<_> = replicas[0].ups().map(|up| up.peer.incarnation).collect();
        incarnations.sort_unstable();
        incarnations.dedup();
        assert_eq!(incarnations.len(), 6, "each restart has a new incarnation");
        // Now kill and restart the dialer.
        drop(replicas.remove(0));
        poll_until(&mut replicas, "the loss is noticed", |all| all[0].links() == 0);
        let config = fixture.config(AUTH, FAST_RECONNECT);
        replicas.insert(0, Replica::start(&fixture, config, NodeOptions::new(ReplicaId(0)), 1));
        poll_until(&mut replicas, "the link is up again", |all| all.iter().all(|one| one.links() == 1));
    });
}

#[test]
fn a_newer_link_of_the_same_process_takes_over() {
    with_watchdog(|| {
        let (fixture, mut node) = acceptor("");
        let (mut before, mut old) = dialed(&fixture, &mut node, 5);
        let endpoint = fixture.endpoint(0, 5);
        let (mut sender, _new) = poll_while(&mut node, || fixture.dial(&endpoint, 1, 1).unwrap());
        sender.send(&prepare(3, 5), Bytes::from_static(b"hello")).unwrap();
        let message = poll_while(&mut node, || receive_control(&mut old));
        assert_eq!(message, ControlMessage::Goodbye(GoodbyeReason::SUPERSEDED));
        let end = poll_while(&mut node, || receive(&mut old).unwrap_err());
        assert_matches!(end, LinkEnd::Left(GoodbyeReason::SUPERSEDED));
        // C-3: frames on the old link are delivered before those already sent on the new link.
        poll_while(&mut node, || {
            before.send(&prepare(1, 0), Bytes::new()).unwrap();
            before.send(&prepare(2, 0), Bytes::new()).unwrap();
        });
        poll_until(&mut node, "the old link's frames have arrived", |node| node[0].frames().count() == 2);
        assert_eq!(
            (node[0].ups().count(), node[0].downs().count()),
            (2, 0),
            "both links are up while the old one closes"
        );
        before.goodbye(GoodbyeReason::SUPERSEDED).unwrap();
        poll_until(&mut node, "the new one carries frames", |node| node[0].frames().count() == 3);
        let views: Vec<u32> = node[0].frames().map(|(_, _, frame)| frame.header.view.get()).collect();
        assert_eq!(views, [1, 2, 3]);
        let [before, after] = [0, 1].map(|nth| node[0].ups().nth(nth).unwrap().link);
        assert_eq!(
            node[0].count(|seen| matches!(seen, Seen::Renewed(link, by) if (*link, *by) == (before, after))),
            1
        );
        assert_eq!((node[0].links(), node[0].downs().count()), (1, 0), "a renewal must not emit Down");
    });
}

#[test]
fn duplicate_replica_is_rejected_while_the_first_is_alive() {
    with_watchdog(|| {
        let (fixture, mut node) = acceptor("");
        let (mut sender, mut first) = dialed(&fixture, &mut node, 5);
        let endpoint = fixture.endpoint(0, 6);
        let (_, mut second) = poll_while(&mut node, || fixture.dial(&endpoint, 1, 1).unwrap());
        let end = poll_while(&mut node, || receive(&mut second).unwrap_err());
        let LinkEnd::Violation(InboundError::LateReject(reject)) = end else { panic!("{end:?}") };
        assert_eq!((reject.status, reject.authenticated), (Status::DUPLICATE_REPLICA, true));
        let addresses = [&first, &second].map(|end| end.link().stream().local_addr().unwrap());
        // The duplicate is reported only after the first process has answered another ping.
        assert_eq!(node[0].warnings().count(), 0);
        poll_while(&mut node, || {
            let ping = first.receive().unwrap();
            let Some(Received::Control(ControlMessage::Ping { counter })) = ping else { panic!("{ping:?}") };
            sender.pong(counter).unwrap();
        });
        poll_until(&mut node, "the duplicate is reported", |node| node[0].warnings().count() == 1);
        let warning = node[0].warnings().next().unwrap();
        let [kept, refused] = addresses;
        let expected = MeshWarning::Duplicate { peer: ReplicaId(0), kept, refused };
        assert_eq!(*warning, Warning::Mesh(expected));
        let text = warning.to_string();
        assert!(addresses.iter().all(|address| text.contains(&address.to_string())), "{text}");
        assert_eq!((node[0].links(), node[0].downs().count()), (1, 0), "the first one keeps its link");
        // Once the first process disconnects, the second is admitted.
        drop(first);
        drop(sender);
        poll_until(&mut node, "the link is down", |node| node[0].links() == 0);
        let _third = dialed(&fixture, &mut node, 6);
        assert_eq!(node[0].ups().last().unwrap().peer.incarnation, 6);
    });
}

#[test]
fn peer_that_stops_answering_times_out() {
    with_growing_times(|scale| {
        let (fixture, mut node) = lenient_acceptor(&heartbeats(20, 1500 * scale));
        let (mut link, session) = dialed_by_hand(&fixture, &mut node);
        // The link stays up while the peer answers pings.
        let peer = RawPeer::new(0, SECRET);
        for counter in 1..=20u64 {
            let ping = poll_while(&mut node, || link.try_read());
            if ping.is_err() {
                poll_until(&mut node, "the node says why it closed", |node| node[0].downs().count() == 1);
            }
            expect_no_link_timeout(&node);
            assert_eq!(ping.unwrap()[at::COMMAND], command::PING);
            link.send(&peer.control(&session, "dialer->acceptor", command::PONG, counter, counter));
        }
        poll_until(&mut node, "the round trip is measured", |node| {
            expect_no_link_timeout(node);
            node[0].handle().stats().links[0].round_trip.is_some()
        });
        assert_eq!(node[0].downs().count(), 0);
        // From here on the peer sends nothing.
        poll_until(&mut node, "the link has timed out", |node| node[0].downs().count() == 1);
        let reason = node[0].downs().next().unwrap().reason;
        let DownReason::Lost(Loss::Silent(silence)) = reason else { panic!("{reason:?}") };
        assert!(silence >= Duration::from_millis(1500) * scale, "{silence:?}");
        assert!(reason.to_string().contains("nothing was heard"), "{reason}");
        assert!(poll_while(&mut node, || {
            while link.try_read().is_ok() {}
            link.is_over()
        }));
        assert_eq!(node[0].links(), 0);
    });
}

#[test]
fn down_reason_distinguishes_a_goodbye_from_a_loss() {
    with_watchdog(|| {
        let (fixture, mut node) = lenient_acceptor("");
        for (reason, expected) in [
            (Some(GoodbyeReason::SHUTDOWN), DownReason::Left(GoodbyeReason::SHUTDOWN)),
            (Some(GoodbyeReason::OPERATOR), DownReason::Left(GoodbyeReason::OPERATOR)),
            (None, DownReason::Lost(Loss::Ended)),
        ] {
            let before = node[0].downs().count();
            let (sender, receiver) = dialed(&fixture, &mut node, 9);
            match reason {
                Some(reason) => sender.goodbye(reason).unwrap(),
                None => drop((sender, receiver)),
            }
            poll_until(&mut node, "the link is down", |node| node[0].downs().count() > before);
            assert_eq!(node[0].downs().last().unwrap().reason, expected);
        }
        // Close in the middle of a frame.
        let (mut link, _) = dialed_by_hand(&fixture, &mut node);
        link.send(&[0; 100]);
        drop(link);
        poll_until(&mut node, "the link is down", |node| node[0].downs().count() == 4);
        assert_eq!(node[0].downs().last().unwrap().reason, DownReason::Lost(Loss::Ended));
    });
}

#[test]
fn two_nodes_measure_their_round_trip() {
    with_watchdog(|| {
        let fixture = ClusterFixture::new(2, "");
        let link = format!("{FAST_RECONNECT}heartbeat_interval = \"10ms\"\nheartbeat_timeout = \"1h\"\n");
        let mut replicas = start_all(&fixture, AUTH, &link, 2);
        poll_until(&mut replicas, "both have measured", |all| {
            all.iter().all(|one| one.handle().stats().links.iter().any(|link| link.round_trip.is_some()))
        });
        for replica in &replicas {
            let round_trip = replica.handle().stats().links[0].round_trip.unwrap();
            assert!(!round_trip.last.is_zero() && !round_trip.smoothed.is_zero());
        }
    });
}

#[test]
fn a_standby_may_not_send_what_is_denied() {
    with_watchdog(|| {
        let fixture = ClusterFixture::new(2, "");
        let roster = || {
            fixture.roster(AUTH, FAST_RECONNECT, |id| Some(if id == 0 { "role = \"standby\"" } else { "" }))
        };
        let policy = CommandPolicy::default().deny(mesh::Role::Standby, Command::PREPARE);
        let options = |id| NodeOptions::new(ReplicaId(id)).commands(policy);
        let mut replicas = [Replica::start(&fixture, roster(), options(1), 1)];
        // A peer that ignores the policy.
        let (mut sender, mut receiver) = {
            let endpoint = fixture.endpoint(0, 3);
            poll_while(&mut replicas, || fixture.dial(&endpoint, 1, 1).unwrap())
        };
        let mut allowed = prepare(1, 0);
        allowed.command = Command::PREPARE_OK;
        sender.send(&allowed, Bytes::new()).unwrap();
        sender.send(&prepare(2, 0), Bytes::new()).unwrap();
        sender.send(&allowed, Bytes::new()).unwrap();
        poll_until(&mut replicas, "the link is down", |all| all[0].downs().count() == 1);
        assert_eq!(replicas[0].downs().next().unwrap().reason, DownReason::Denied(Command::PREPARE));
        let commands: Vec<_> = replicas[0].frames().map(|(_, _, frame)| frame.header.command).collect();
        assert_eq!(commands, [Command::PREPARE_OK], "delivery must stop at the denied frame");
        let address = receiver.link().stream().local_addr().unwrap();
        let denied = MeshWarning::Denied { peer: ReplicaId(0), address, command: Command::PREPARE };
        assert!(replicas[0].warnings().eq([&Warning::Mesh(denied)]));
        let message = poll_while(&mut replicas, || receive_control(&mut receiver));
        assert_eq!(message, ControlMessage::Goodbye(GoodbyeReason::NOT_PERMITTED)); // C-3
        let end = poll_while(&mut replicas, || receive(&mut receiver).unwrap_err());
        assert_matches!(end, LinkEnd::Left(GoodbyeReason::NOT_PERMITTED));

        // A standby node refuses to send the command, and keeps its link.
        let [one] = replicas;
        let mut replicas = [one, Replica::start(&fixture, roster(), options(0), 1)];
        poll_until(&mut replicas, "the nodes are linked", |all| all.iter().all(|one| one.links() == 1));
        let error = replicas[1].handle().send(ReplicaId(1), &prepare(7, 3), Bytes::from("abc")).unwrap_err();
        assert_eq!(error.cause(), SendCause::Denied(Command::PREPARE));
        let (header, body) = error.into_frame();
        assert_eq!((header.view.get(), &body[..]), (7, &b"abc"[..]));
        replicas[1].handle().send(ReplicaId(1), &allowed, Bytes::new()).unwrap();
        poll_until(&mut replicas, "the allowed frame has arrived", |all| all[0].frames().count() == 2);
        // The voter may send the command.
        replicas[0].handle().send(ReplicaId(0), &prepare(8, 0), Bytes::new()).unwrap();
        poll_until(&mut replicas, "the voter's frame has arrived", |all| all[1].frames().count() == 1);
        assert_eq!(replicas[1].count(|seen| matches!(seen, Seen::Down(_))), 0);
    });
}
