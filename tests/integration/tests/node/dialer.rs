//! Tests of a dialing node against acceptors that misbehave or reject it.

use std::assert_matches;
use std::time::{Duration, Instant};

use replink_frame::{Command, ReplicaId, Status};
use replink_handshake::{Availability, Side};
use replink_tests::fixtures::SECRET;
use replink_tests::links::{AUTH, PLAIN_PEERS};
use replink_tests::nodes::{ClusterFixture, FAST_RECONNECT, Replica, poll_until, poll_while};
use replink_tests::raw_peer::{RawLink, RawPeer, at, command, put};
use replink_tests::timeouts::{racing, with_growing_times};
use replink_tests::watchdog::{TEST_TIME_MAX, test_deadline, with_watchdog};
use replink_transport::codec::InboundError;
use replink_transport::mesh::{DownReason, Loss};
use replink_transport::node::{NodeOptions, RejectedBy};
use replink_transport::{Link, blocking};

/// Builds an acceptor's reply to a Hello.
type Answer<'a> = Box<dyn Fn(&[u8; 256]) -> Vec<u8> + Send + Sync + 'a>;

/// Starts replica 0 of two. It dials replica 1, which the test plays.
fn start_dialer(auth: &str) -> (ClusterFixture, [Replica; 1]) {
    let fixture = ClusterFixture::new(2, "");
    let config = fixture.config(&format!("{AUTH}\n{auth}"), &format!("{FAST_RECONNECT}{PLAIN_PEERS}"));
    let replica = Replica::start(&fixture, config, NodeOptions::new(ReplicaId(0)), 1);
    (fixture, [replica])
}

fn accept(fixture: &ClusterFixture) -> RawLink {
    let (stream, _) = fixture.listener(1).accept().unwrap();
    stream.set_read_timeout(Some(TEST_TIME_MAX / 2)).unwrap();
    RawLink(stream)
}

/// Asserts that the node's next dial succeeds against an honest acceptor, and then closes that link.
fn assert_connects(fixture: &ClusterFixture, node: &mut [Replica]) {
    let before = node[0].ups().count();
    let endpoint = fixture.endpoint(1, 77);
    let link = poll_while(node, || {
        let link = Link::new(accept(fixture).0).unwrap();
        blocking::accept(link, &endpoint, Availability::Open, test_deadline()).unwrap()
    });
    poll_until(node, "the link is up", |node| node[0].ups().count() == before + 1);
    assert_eq!(node[0].ups().last().unwrap().peer.side, Side::Dialer);
    drop(link);
    poll_until(node, "the link is down", |node| node[0].links() == 0);
    assert_eq!(node[0].downs().last().unwrap().reason, DownReason::Lost(Loss::Ended));
}

#[test]
fn dialer_recovers_after_each_bad_acceptor() {
    with_watchdog(|| {
        let (fixture, mut node) = start_dialer("handshake_timeout = \"1h\"");
        let honest = RawPeer::new(1, SECRET);
        let other = |offset: usize, bytes: &[u8]| {
            let bytes = bytes.to_vec();
            move |hello: &[u8; 256]| {
                let mut challenge = honest.challenge(hello);
                put(&mut challenge, offset, &bytes);
                challenge.to_vec()
            }
        };
        let attacks: [(&str, Answer<'_>); 7] = [
            ("closes", Box::new(|_| Vec::new())),
            ("truncated", Box::new(|_| vec![1; 17])),
            ("http", Box::new(|_| b"HTTP/1.1 400 Bad Request\r\n\r\n".repeat(10))),
            ("another MAC", Box::new(other(at::MAC, &[3; 32]))),
            ("another replica", Box::new(other(at::REPLICA, &[9]))),
            ("its own Hello", Box::new(|hello| hello.to_vec())),
            ("no Challenge", Box::new(other(at::COMMAND, &[command::PREPARE]))),
        ];
        for (what, answer) in &attacks {
            poll_while(&mut node, || {
                let mut link = accept(&fixture);
                let hello = link.read();
                assert_eq!(hello[at::COMMAND], command::HELLO, "{what}");
                link.send(&answer(&hello));
            });
            assert_eq!(node[0].links(), 0, "{what}");
            assert_connects(&fixture, &mut node);
        }
    });
}

#[test]
fn dial_to_a_silent_acceptor_times_out_and_is_repeated() {
    with_growing_times(|scale| {
        let timeout = Duration::from_secs(1) * scale;
        let began = Instant::now();
        let (fixture, mut node) = start_dialer(&format!("handshake_timeout = \"{scale}s\""));
        let mut silent = poll_while(&mut node, || accept(&fixture));
        racing(began + timeout, "the Hello", || poll_while(&mut node, || silent.read()));
        assert!(poll_while(&mut node, || silent.is_over()));
        racing(began + 2 * timeout, "the second dial", || assert_connects(&fixture, &mut node));
    });
}

#[test]
fn reject_event_shows_whether_the_reject_was_authenticated() {
    with_watchdog(|| {
        let (fixture, mut node) = start_dialer("");
        let acceptor = RawPeer::new(1, SECRET);
        poll_while(&mut node, || {
            let mut link = accept(&fixture);
            link.read();
            link.send(&acceptor.reject(Status::BUSY.0));
        });
        poll_until(&mut node, "the first reject is reported", |node| node[0].refusals().count() == 1);
        assert_connects(&fixture, &mut node);
        let endpoint = fixture.endpoint(1, 77);
        poll_while(&mut node, || {
            let link = Link::new(accept(&fixture).0).unwrap();
            let busy = Availability::Busy { retry_after_ms: 1 };
            blocking::accept(link, &endpoint, busy, test_deadline()).unwrap_err()
        });
        poll_until(&mut node, "the second reject is reported", |node| node[0].refusals().count() == 2);
        let rejects: Vec<_> =
            node[0].refusals().map(|refusal| (refusal.by, refusal.status, refusal.authenticated)).collect();
        assert_eq!(
            rejects,
            [(RejectedBy::Peer, Status::BUSY, false), (RejectedBy::Peer, Status::BUSY, true)]
        );
        assert_connects(&fixture, &mut node);
    });
}

#[test]
fn late_reject_without_a_mac_is_a_violation_and_its_status_is_ignored() {
    with_watchdog(|| {
        let (fixture, mut node) = start_dialer("");
        let acceptor = RawPeer::new(1, SECRET);
        poll_while(&mut node, || {
            let mut link = accept(&fixture);
            let hello = link.read();
            link.send(&acceptor.challenge(&hello));
            link.read();
            link.send(&acceptor.reject(Status::DUPLICATE_REPLICA.0));
            while link.try_read().is_ok() {}
        });
        poll_until(&mut node, "the link is down", |node| node[0].downs().count() == 1);
        let reason = node[0].downs().next().unwrap().reason;
        let violation = InboundError::HandshakeFrame { command: Command::REPLICA_CHALLENGE };
        assert_matches!(reason, DownReason::Lost(Loss::Violation(found)) if found == violation);
        assert!(!reason.to_string().contains("duplicate"), "{reason}");
        assert_eq!(node[0].refusals().count(), 0, "a forged late reject was reported");
        assert_connects(&fixture, &mut node);
    });
}
