//! Tests the setting `post_quantum` on nodes, and what may happen to a node between the two KEM records
//! (K-6).

use std::assert_matches;
use std::io::{Read, Write};
use std::time::{Duration, Instant};

use replink_frame::{Flags, ReplicaId, Status};
use replink_handshake::{Authenticated, ChannelBinding, DialTarget, KEM_CIPHERTEXT_RECORD_LEN, NewestLink};
use replink_tests::links::{AUTH, receive};
use replink_tests::nodes::{
    ClusterFixture, FAST_RECONNECT, Replica, Seen, connect_from, poll_until, poll_while, prepare,
};
use replink_tests::timeouts::{timed_out, with_growing_times};
use replink_tests::watchdog::{test_deadline, with_watchdog};
use replink_transport::blocking::{self, LinkEnd};
use replink_transport::codec::{InboundError, OutboundLimits};
use replink_transport::exchange::{Dialing, Exchange, Want};
#[cfg(target_os = "linux")]
use replink_transport::internals::testing::simulate_hand_off;
use replink_transport::node::{Node, NodeOptions};
use replink_transport::{Link, fresh};

const PATIENT: &str = "heartbeat_interval = '0s'\nheartbeat_timeout = '1h'\n";

fn start(fixture: &ClusterFixture, id: u8, auth: &str, link: &str) -> Replica {
    Replica::start(fixture, fixture.config(auth, link), NodeOptions::new(ReplicaId(id)), 1)
}

/// Starts replica 1 with timeouts that never fire.
fn acceptor() -> (ClusterFixture, [Replica; 1]) {
    let fixture = ClusterFixture::new(2, "");
    let node = [start(&fixture, 1, &format!("{AUTH}\nhandshake_timeout = '1h'"), PATIENT)];
    (fixture, node)
}

/// A dialer that has its link, but whose KEM record has not reached replica 1.
struct Stalled {
    link: Authenticated<Link>,
    record: Vec<u8>,
}

impl Stalled {
    fn dial(fixture: &ClusterFixture, node: &mut [Replica], newest: NewestLink) -> Self {
        let link = Link::new(connect_from(1, fixture.address(1))).unwrap();
        let target = DialTarget::new(ReplicaId(1)).renewing(newest);
        let endpoint = fixture.endpoint(0, 7);
        let mut dialing =
            Dialing::on(link, &endpoint, target, ChannelBinding::None, test_deadline(), fresh().unwrap());
        let record = poll_while(node, || {
            loop {
                match dialing.want() {
                    Want::Write { bytes, .. } if bytes.len() == KEM_CIPHERTEXT_RECORD_LEN => {
                        break bytes.to_vec();
                    }
                    Want::Write { link, bytes } => {
                        let count = link.stream().write(bytes).unwrap_or(0);
                        dialing.written(count, Instant::now());
                    }
                    Want::Read { link, at_most } => {
                        let mut bytes = vec![0; at_most];
                        if link.stream().read_exact(&mut bytes).is_err() {
                            timed_out("the node has closed the connection before its KEM record");
                        }
                        dialing.received(&bytes, Instant::now());
                    }
                    want => panic!("{want:?} before the KEM records"),
                }
            }
        });
        dialing.written(record.len(), Instant::now());
        Self { link: dialing.finish().unwrap(), record }
    }

    fn release(self) -> Authenticated<Link> {
        self.link.link().stream().write_all(&self.record).unwrap();
        self.link
    }

    /// Sends the record, and one frame behind it.
    fn release_with_a_frame(self) -> (blocking::Sender, blocking::Receiver) {
        let (mut sender, receiver) = blocking::open(self.release(), OutboundLimits::default()).unwrap();
        sender.send(&prepare(1, 0), Vec::new()).unwrap();
        (sender, receiver)
    }

    /// Checks that the node then delivers nothing, and tells the dialer so with a late reject.
    fn assert_refused(self, node: &mut [Replica], status: Status) {
        let (_sender, mut receiver) = self.release_with_a_frame();
        let end = poll_while(node, || receive(&mut receiver)).unwrap_err();
        assert_matches!(end, LinkEnd::Violation(InboundError::LateReject(reject)) if reject.status == status);
        assert_eq!(node[0].frames().count(), 0);
    }
}

#[test]
fn peer_that_stalls_after_its_finish_holds_its_slot_only_until_the_deadline() {
    with_growing_times(|scale| {
        let fixture = ClusterFixture::new(2, "");
        let timeout = Duration::from_secs(1) * scale;
        let auth = format!("{AUTH}\nmax_pending = 1\nhandshake_timeout = '{}s'", timeout.as_secs());
        let mut node = [start(&fixture, 1, &auth, PATIENT)];
        let began = Instant::now();
        let stalled = Stalled::dial(&fixture, &mut node, NewestLink::None);
        assert_eq!(
            poll_while(&mut node, || stalled.link.link().stream().read_to_end(&mut Vec::new())).unwrap(),
            0
        );
        assert!(began.elapsed() >= timeout);
        assert_eq!(node[0].ups().count(), 0);
        Stalled::dial(&fixture, &mut node, NewestLink::None); // This needs the only slot.
    });
}

#[test]
fn reload_between_the_kem_records_keeps_or_refuses_the_link() {
    with_watchdog(|| {
        for keeps_key in [true, false] {
            let (fixture, mut node) = acceptor();
            let stalled = Stalled::dial(&fixture, &mut node, NewestLink::None);
            let auth = if keeps_key { AUTH.to_owned() } else { AUTH.replace("tests", "later") };
            node[0].handle().reload(fixture.config(&auth, PATIENT)).unwrap();
            poll_until(&mut node, "the reload is applied", |node| {
                node[0].count(|seen| matches!(seen, Seen::Reloaded)) == 1
            });
            if keeps_key {
                let _link = stalled.release_with_a_frame();
                poll_until(&mut node, "the frame has arrived", |node| node[0].frames().count() == 1);
            } else {
                stalled.assert_refused(&mut node, Status::UNKNOWN_KEY);
            }
        }
    });
}

#[test]
fn shutdown_between_the_kem_records_refuses_the_link() {
    with_watchdog(|| {
        let (fixture, mut node) = acceptor();
        // The node runs on while it waits for this link's goodbye.
        let _older = Stalled::dial(&fixture, &mut node, NewestLink::None).release();
        poll_until(&mut node, "the link is up", |node| node[0].ups().count() == 1);
        let stalled = Stalled::dial(&fixture, &mut node, NewestLink::None);
        node[0].handle().shutdown();
        node[0].poll(Duration::ZERO);
        stalled.assert_refused(&mut node, Status::DRAINING);
    });
}

#[cfg(target_os = "linux")]
#[test]
fn hand_off_between_the_kem_records_takes_the_link_along() {
    with_watchdog(|| {
        let (fixture, mut node) = acceptor();
        let stalled = Stalled::dial(&fixture, &mut node, NewestLink::None);
        let export = simulate_hand_off(&node[0].handle()).unwrap();
        node[0].poll(Duration::ZERO);
        let _link = stalled.release_with_a_frame();
        poll_until(&mut node, "the links are exported", |_| export.is_complete());
        assert_eq!(node[0].downs().next().unwrap().reason, replink_transport::mesh::DownReason::HandedOver);
    });
}

/// the name was still valid when the Finish arrived.
#[test]
fn predecessor_that_fails_between_the_kem_records_is_not_renewed() {
    with_watchdog(|| {
        let (fixture, mut node) = acceptor();
        let (older, session) = Stalled::dial(&fixture, &mut node, NewestLink::None).release().into_parts();
        poll_until(&mut node, "the link is up", |node| node[0].ups().count() == 1);
        let (receiving, mut sending) = session.split();
        let name = sending.control_mut().link_name(receiving.control()).unwrap();
        let stalled = Stalled::dial(&fixture, &mut node, NewestLink::Named(name));
        assert_eq!(stalled.link.predecessor(), Some(name));
        drop(older);
        poll_until(&mut node, "the link is down", |node| node[0].downs().count() == 1);
        stalled.assert_refused(&mut node, Status::DUPLICATE_REPLICA);
    });
}

#[test]
fn link_without_ml_kem_causes_no_warning_and_is_renewed_by_a_reload() {
    with_watchdog(|| {
        let link = |policy| format!("{PATIENT}{FAST_RECONNECT}post_quantum = '{policy}'");
        for (reloading, policy) in [(0, "optional"), (0, "required"), (1, "required")] {
            let fixture = ClusterFixture::new(2, "");
            let mut nodes = [0, 1]
                .map(|id| start(&fixture, id, AUTH, &link(if id == reloading { "off" } else { "optional" })));
            poll_until(&mut nodes, "the link is up", |nodes| nodes.iter().all(|node| node.links() == 1));
            nodes[usize::from(reloading)].handle().reload(fixture.config(AUTH, &link(policy))).unwrap();
            poll_until(&mut nodes, "the link is renewed", |nodes| {
                nodes.iter().all(|node| node.count(|seen| matches!(seen, Seen::Renewed(..))) == 1)
            });
            for node in &nodes {
                let has_flag: Vec<_> =
                    node.ups().map(|up| up.peer.flags.contains(Flags::POST_QUANTUM)).collect();
                assert_eq!(has_flag, [false, true]);
                assert_eq!(node.warnings().count(), 0);
                assert_eq!(node.handle().stats().weaker_links, []);
            }
        }
    });
}

#[test]
fn frequent_renewals_lose_and_reorder_no_frame() {
    const RENEWALS: usize = 15;
    with_watchdog(|| {
        let fixture = ClusterFixture::new(2, "");
        let auth = format!("{AUTH}\nhandshake_timeout = '1h'");
        let link = format!("{PATIENT}{FAST_RECONNECT}link_max_age = '200ms'");
        let mut nodes = [0, 1].map(|id| start(&fixture, id, &auth, &link));
        poll_until(&mut nodes, "the link is up", |nodes| nodes.iter().all(|node| node.links() == 1));

        let mut sent = [0, 0];
        poll_until(&mut nodes, "the link has been renewed often", |nodes| {
            for (node, (peer, sent)) in nodes.iter().zip([1, 0].into_iter().zip(&mut sent)) {
                match node.handle().send(ReplicaId(peer), &prepare(*sent, 100), vec![7; 100]) {
                    Ok(_) => *sent += 1,
                    Err(error) => assert!(error.is_backpressure(), "{error}"),
                }
            }
            nodes.iter().all(|node| node.count(|seen| matches!(seen, Seen::Renewed(..))) >= RENEWALS)
        });
        poll_until(&mut nodes, "all frames have arrived", |nodes| {
            nodes.iter().rev().zip(sent).all(|(receiver, sent)| {
                let views: Vec<_> = receiver.frames().map(|(.., frame)| frame.header.view.get()).collect();
                assert!((0..).zip(&views).all(|(expected, &view)| view == expected), "{views:?}");
                views.len() == sent as usize
            })
        });
        for node in &nodes {
            assert_eq!(node.downs().next(), None);
            assert!(node.ups().all(|up| up.peer.flags.contains(Flags::POST_QUANTUM)));
        }
    });
}

/// Returns how often each of two nodes is polled until both have all of their eight links.
fn polls_until_linked(post_quantum: &str) -> usize {
    let fixture = ClusterFixture::new(2, "");
    let auth = format!("{AUTH}\nhandshake_timeout = '1h'\nmax_pending_per_address = 64");
    let config = fixture.config(&auth, &format!("{PATIENT}lanes = 8\npost_quantum = '{post_quantum}'"));
    // This avoids the driver that injects faults, which cost polls.
    let mut nodes = [1, 0].map(|id| {
        let node = Node::with_listener(config.clone(), NodeOptions::new(ReplicaId(id)), fixture.listener(id));
        Replica::of(ReplicaId(id), node.unwrap().into_shards(1).unwrap())
    });
    let mut polls = 0;
    while nodes.iter().any(|node| node.links() < 8) {
        for node in &mut nodes {
            node.poll(Duration::ZERO);
            std::thread::sleep(Duration::from_millis(5));
        }
        polls += 1;
    }
    polls
}

#[test]
fn a_handshake_takes_a_poll_for_each_round_trip() {
    with_watchdog(|| {
        for (post_quantum, polls_max) in [("off", 4), ("required", 5)] {
            // A busy kernel may deliver a packet only after the next poll.
            let is_quick = (0..20).any(|_| polls_until_linked(post_quantum) <= polls_max);
            assert!(is_quick, "{} polls with post_quantum {post_quantum}", polls_until_linked(post_quantum));
        }
    });
}
