//! Tests of a node's admission control: the allow list, limits on pending handshakes, timeouts and floods.

use std::assert_matches;
use std::time::{Duration, Instant};

use replink_frame::{Flags, GoodbyeReason, ReplicaId, Status};
use replink_handshake::{
    App, ChannelBinding, DialError, DialTarget, Dialer, DialerConfig, FlagPolicy, Local, cluster_id,
};
use replink_tests::descriptors::with_descriptors;
use replink_tests::fixtures::{OTHER_SECRET, SECRET, fresh, ring};
use replink_tests::links::{AUTH, PLAIN_PEERS};
use replink_tests::nodes::{
    ClusterFixture, FAST_RECONNECT, Replica, Seen, poll_until, poll_while, start_all,
};
use replink_tests::raw_peer::{RawLink, RawPeer, at, command, put};
use replink_tests::skip::{has_other_loopback_addresses, local_host_or_1};
use replink_tests::timeouts::{racing, with_growing_times};
use replink_tests::warnings::Warnings;
use replink_tests::watchdog::{test_deadline, with_watchdog};
use replink_transport::exchange::DialFailure;
use replink_transport::mesh::{DownReason, Loss};
use replink_transport::node::{NodeOptions, RejectedBy, Warning};
use replink_transport::{Link, blocking};

/// Starts only replica 2 of three. The test plays the others.
fn start_acceptor(auth: &str) -> (ClusterFixture, [Replica; 1]) {
    let fixture = ClusterFixture::new(3, "");
    let config = fixture.config(&format!("{AUTH}\n{auth}"), &format!("{FAST_RECONNECT}{PLAIN_PEERS}"));
    let replica = Replica::start(&fixture, config, NodeOptions::new(ReplicaId(2)), 1);
    (fixture, [replica])
}

/// Asserts that replica 0 can connect from its roster address, and then closes that link gracefully.
fn assert_serves(fixture: &ClusterFixture, node: &mut [Replica]) {
    let before = node[0].ups().count();
    let endpoint = fixture.endpoint(0, 1 + before as u64);
    let link = poll_while(node, || fixture.dial(&endpoint, 2, 1).unwrap());
    poll_until(node, "the link is up", |node| node[0].ups().count() == before + 1);
    link.0.goodbye(GoodbyeReason::OPERATOR).unwrap();
    poll_until(node, "the link is down", |node| {
        node[0].links() == 0 && node[0].downs().count() == before + 1
    });
    assert_eq!(node[0].downs().last().unwrap().reason, DownReason::Left(GoodbyeReason::OPERATOR));
}

fn is_over(node: &mut [Replica], link: &mut RawLink) -> bool {
    poll_while(node, || link.is_over())
}

#[test]
fn an_address_that_is_not_allowed_is_closed_unread() {
    with_watchdog(|| {
        let (fixture, mut node) = start_acceptor("allow = [\"127.0.0.2/32\"]");
        let mut client = fixture.raw(2, 1);
        client.send(&RawPeer::new(0, SECRET).hello());
        assert!(is_over(&mut node, &mut client), "the node sent a reply");
        let stats = node[0].handle().stats();
        assert_eq!((stats.accepted, stats.closed_unread, stats.pending), (1, 1, 0));
        assert_eq!(stats.handshakes, [(Status::NOT_ALLOWED, RejectedBy::Us, 1)]);
        let refusal = node[0].refusals().next().unwrap();
        assert_eq!((refusal.peer, refusal.status), (None, Status::NOT_ALLOWED));
        assert_eq!(refusal.address, client.0.local_addr().unwrap());
        assert!(refusal.explanation.contains("cluster.auth.allow"), "{}", refusal.explanation);
        let allowing = fixture.config(&format!("{AUTH}\nallow = [\"127.0.0.1/32\"]"), FAST_RECONNECT);
        node[0].handle().reload(allowing).unwrap();
        poll_until(&mut node, "the reload is applied", |node| {
            node[0].count(|seen| matches!(seen, Seen::Reloaded)) == 1
        });
        assert_serves(&fixture, &mut node);
    });
}

#[test]
fn replica_connects_while_unknown_sources_fill_the_shared_slots() {
    if !has_other_loopback_addresses() {
        return;
    }
    with_watchdog(|| {
        // Of the 8 slots, 2 are reserved for the roster address 127.0.0.1 and 6 are shared. Each address may
        // use 2.
        let (fixture, mut node) = start_acceptor("max_pending = 8\nmax_pending_per_address = 2");
        let mut silent: Vec<_> = [2, 2, 3, 3, 4].map(|from| fixture.raw(2, from)).into();
        poll_until(&mut node, "five handshakes are pending", |node| node[0].handle().stats().pending == 5);
        assert!(is_over(&mut node, &mut fixture.raw(2, 2)), "exceeds the per-address limit");
        assert_eq!(node[0].handle().stats().closed_unread, 1);
        let text = &node[0].refusals().last().unwrap().explanation;
        assert!(text.contains("max_pending_per_address"), "{text}");

        silent.push(fixture.raw(2, 5));
        poll_until(&mut node, "all shared slots are taken", |node| node[0].handle().stats().pending == 6);
        assert!(is_over(&mut node, &mut fixture.raw(2, 6)), "exceeds the shared slots");
        let text = &node[0].refusals().last().unwrap().explanation;
        assert!(text.contains("max_pending minus 2"), "{text}");
        assert_serves(&fixture, &mut node);
        assert_eq!(node[0].handle().stats().pending, 6, "the silent clients are still pending");

        // One of them sends a Hello. The shared slots are full, so it is rejected as busy.
        let hello = RawPeer::new(1, SECRET).hello();
        silent[4].send(&hello);
        let reject = poll_while(&mut node, || silent[4].read());
        assert_eq!((reject[at::COMMAND], Status(reject[at::STATUS])), (command::CHALLENGE, Status::BUSY));
        let retry_after = u32::from_le_bytes(reject[at::RETRY_AFTER..][..4].try_into().unwrap());
        assert!((250..=5000).contains(&retry_after), "{retry_after}");
        drop(silent);
        poll_until(&mut node, "no handshake is pending", |node| node[0].handle().stats().pending == 0);
        assert_serves(&fixture, &mut node);
    });
}

#[test]
fn dialer_is_rejected_with_a_retry_delay_during_shutdown() {
    with_watchdog(|| {
        let (fixture, mut node) = start_acceptor("");
        let endpoint = fixture.endpoint(0, 1);
        let link = poll_while(&mut node, || fixture.dial(&endpoint, 2, 1).unwrap());
        poll_until(&mut node, "the link is up", |node| node[0].links() == 1);
        // The node keeps draining until the peer closes this link.
        node[0].handle().shutdown();
        poll_until(&mut node, "the node is closing its link", |node| node[0].links() == 0);
        let second = fixture.endpoint(1, 1);
        let warnings = Warnings::default();
        let failure = tracing::subscriber::with_default(warnings.clone(), || {
            poll_while(&mut node, || fixture.dial(&second, 2, 1).unwrap_err())
        });
        let DialFailure::Handshake(DialError::Rejected(reject)) = failure else { panic!("{failure}") };
        assert_eq!((reject.status, reject.authenticated), (Status::DRAINING, true));
        assert!(!warnings.all().concat().contains("draining"), "{warnings:?}");
        assert!((250..=5000).contains(&reject.retry_after_ms), "{reject:?}");
        assert!(!node[0].handle().is_stopped());
        drop(link);
        poll_until(&mut node, "the node has stopped", |node| node[0].shards[0].is_stopped());
        assert_eq!(node[0].count(|seen| matches!(seen, Seen::Stopped)), 1);
    });
}

#[test]
fn silent_partial_and_slow_handshakes_time_out() {
    with_growing_times(|scale| {
        let (fixture, mut node) = start_acceptor(&format!("handshake_timeout = \"{scale}s\""));
        let timeout = Duration::from_secs(1) * scale;
        let hello = RawPeer::new(0, SECRET).hello();
        let mut silent = fixture.raw(2, local_host_or_1(2));
        let mut half = fixture.raw(2, local_host_or_1(3));
        half.send(&hello[..128]);
        let mut dripping = fixture.raw(2, local_host_or_1(4));
        let dripped = poll_while(&mut node, || dripping.drip(&hello, Duration::from_millis(100) * scale));
        assert!(dripped < hello.len(), "the timeout must cover the whole handshake");
        assert!(is_over(&mut node, &mut silent) && is_over(&mut node, &mut half));
        // A client that stalls after the Challenge.
        let deadline = Instant::now() + timeout;
        let mut challenged = fixture.raw(2, local_host_or_1(5));
        challenged.send(&hello);
        let challenge = racing(deadline, "the Challenge", || poll_while(&mut node, || challenged.read()));
        assert_eq!(challenge[at::STATUS], 0);
        assert!(is_over(&mut node, &mut challenged));
        let stats = node[0].handle().stats();
        assert_eq!((stats.broken, stats.pending, stats.accepted), (4, 0, 4));
        racing(Instant::now() + timeout, "the honest handshake", || assert_serves(&fixture, &mut node));
    });
}

#[test]
fn node_still_serves_after_each_bad_dialer() {
    with_watchdog(|| {
        let (fixture, mut node) = start_acceptor("");
        let insider = RawPeer::new(0, SECRET);
        let changed = |offset: usize, bytes: &[u8]| {
            let mut frame = insider.hello();
            put(&mut frame, offset, bytes);
            frame.to_vec()
        };
        let attacks: [(&str, Vec<u8>, Option<Status>); 9] = [
            ("http", b"GET / HTTP/1.1\r\n\r\n".repeat(20), Some(Status::UNKNOWN_COMMAND)),
            ("prepare first", insider.frame(command::PREPARE).into(), Some(Status::UNKNOWN_COMMAND)),
            ("another cluster", changed(at::CLUSTER, &[1; 16]), Some(Status::CLUSTER_MISMATCH)),
            ("a higher id", changed(at::REPLICA, &[3]), Some(Status::DIRECTIONAL_RULE)),
            ("its own id", changed(at::REPLICA, &[2]), Some(Status::DIRECTIONAL_RULE)),
            ("another key", RawPeer::new(0, OTHER_SECRET).hello().into(), Some(Status::UNKNOWN_KEY)),
            ("another version", changed(at::VERSION, &[77]), Some(Status::UNSUPPORTED_VERSION)),
            ("empty", Vec::new(), None),
            ("truncated", vec![0; 100], None),
        ];
        // Use a different address each time, because a repeated reject from one address outside the roster is
        // reported only once a minute.
        for (from, (what, bytes, status)) in (2..).zip(attacks) {
            let before = node[0].refusals().count();
            let mut bad = fixture.raw(2, local_host_or_1(from));
            bad.send(&bytes);
            bad.stop_sending();
            assert!(
                poll_while(&mut node, || {
                    while bad.try_read().is_ok() {}
                    bad.is_over()
                }),
                "{what}"
            );
            let statuses: Vec<_> = node[0].refusals().skip(before).map(|refusal| refusal.status).collect();
            assert_eq!(statuses, Vec::from_iter(status), "{what}");
            assert_serves(&fixture, &mut node);
        }
        // A forged Finish.
        let mut bad = fixture.raw(2, local_host_or_1(2));
        let hello = insider.hello();
        bad.send(&hello);
        let challenge = poll_while(&mut node, || bad.read());
        bad.send(&changed(at::COMMAND, &[command::FINISH]));
        let reject = poll_while(&mut node, || bad.read());
        assert_eq!(challenge[at::STATUS], 0);
        assert_ne!(reject[at::STATUS], 0);
        assert_serves(&fixture, &mut node);
        // A valid handshake followed by an invalid frame.
        let mut bad = fixture.raw(2, local_host_or_1(2));
        bad.send(&hello);
        let challenge = poll_while(&mut node, || bad.read());
        bad.send(&insider.finish(&hello, &challenge));
        bad.send(&[0xff; 256]);
        poll_until(&mut node, "the link is down", |node| {
            node[0].ups().count() == 11 && node[0].downs().count() == 11
        });
        // C-3: the peer receives a goodbye with the reason.
        let goodbye_reason = poll_while(&mut node, || {
            loop {
                let frame = bad.read();
                if frame[at::COMMAND] == command::GOODBYE {
                    break frame[at::GOODBYE_REASON];
                }
            }
        });
        assert_eq!(goodbye_reason, GoodbyeReason::FRAME_TOO_LARGE.0);
        assert!(is_over(&mut node, &mut bad));
        let reason = node[0].downs().last().unwrap().reason;
        assert_matches!(reason, DownReason::Lost(Loss::Violation(_)));
        assert_serves(&fixture, &mut node);
    });
}

#[test]
fn flood_leaves_no_pending_handshakes_and_is_fully_counted() {
    if !has_other_loopback_addresses() {
        return;
    }
    with_growing_times(|scale| {
        let (fixture, mut node) =
            start_acceptor(&format!("max_pending = 32\nhandshake_timeout = \"{scale}s\""));
        let timeout = Duration::from_secs(1) * scale;
        let hello = RawPeer::new(0, SECRET).hello();
        let kinds: [&[u8]; 4] = [b"", &[0xa5; 600], &hello[..128], &hello];
        let flood = 400;
        poll_while(&mut node, || {
            for count in 0..flood {
                let mut link = fixture.raw(2, 2 + u8::try_from(count % 50).unwrap());
                link.send(kinds[count % kinds.len()]);
                if count % 3 == 0 {
                    link.reset();
                }
            }
        });
        racing(Instant::now() + timeout, "the honest handshake", || assert_serves(&fixture, &mut node));
        poll_until(&mut node, "no handshake is pending", |node| {
            let stats = node[0].handle().stats();
            stats.pending == 0 && stats.accepted == flood as u64 + 1
        });
        let stats = node[0].handle().stats();
        let rejected: u64 =
            stats.handshakes.iter().filter(|(status, ..)| *status != Status::OK).map(|of| of.2).sum();
        // Every connection counts as rejected (which includes closed unread) or as broken.
        assert_eq!(rejected + stats.broken, flood as u64, "{stats:?}");
        assert!(stats.closed_unread <= rejected);
        assert_eq!(stats.accept_errors, 0);
        let reported = node[0].refusals().count() as u64;
        assert!(reported <= rejected);
    });
}

#[test]
fn dialer_refuses_a_node_with_the_wrong_id() {
    with_watchdog(|| {
        let (fixture, mut node) = start_acceptor("");
        let endpoint = fixture.endpoint(0, 1);
        let failure = poll_while(&mut node, || {
            let link = replink_transport::Link::new(fixture.raw(2, 1).0).unwrap();
            let target = DialTarget::new(ReplicaId(1));
            replink_transport::blocking::initiate(
                link,
                &endpoint,
                target,
                replink_tests::watchdog::test_deadline(),
            )
            .unwrap_err()
        });
        assert_matches!(failure, DialFailure::Handshake(DialError::WrongPeer { .. }));
        assert_serves(&fixture, &mut node);
    });
}

/// A normal start must not trip the flood limits, even with many lanes and all replicas on one address.
#[test]
fn all_lanes_come_up_without_a_refusal() {
    with_descriptors(450, || {
        with_watchdog(|| {
            for lanes in [17, 64] {
                let fixture = ClusterFixture::new(3, "");
                // One thread runs hundreds of handshakes at once, and none may time out.
                let auth = format!("{AUTH}\nhandshake_timeout = \"1h\"");
                let link = format!("{FAST_RECONNECT}heartbeat_interval = \"0s\"\nlanes = {lanes}");
                let mut replicas = start_all(&fixture, &auth, &link, 1);
                poll_until(&mut replicas, "all lanes are up", |all| {
                    all.iter().all(|one| one.links() == 2 * lanes)
                });
                for replica in &replicas {
                    let stats = replica.handle().stats();
                    assert_eq!((stats.closed_unread, stats.broken), (0, 0), "{lanes} lanes");
                    assert_eq!(replica.refusals().next(), None, "{lanes} lanes");
                    // Fixed timers cause these two warnings, and a slow machine can reach them.
                    let mut kinds = replica.warnings().map(Warning::kind);
                    let unexpected = kinds.find(|kind| !["peer_absent", "lanes_missing"].contains(kind));
                    assert_eq!(unexpected, None, "{lanes} lanes");
                }
            }
        });
    });
}

/// Accepting in batches lets established links make progress in between, and bounds the descriptors held.
#[test]
fn one_poll_accepts_at_most_64_connections() {
    with_descriptors(190, || {
        with_watchdog(|| {
            for driver in ["poll", "auto"] {
                let fixture = ClusterFixture::new(3, "");
                let config = fixture.config(AUTH, &format!("{FAST_RECONNECT}driver = \"{driver}\"\n"));
                let mut node = [Replica::start(&fixture, config, NodeOptions::new(ReplicaId(2)), 1)];
                // They all wait in the listen backlog, which macOS limits to 128.
                let clients: Vec<_> = (0..120).map(|_| fixture.raw(2, local_host_or_1(9))).collect();
                let (mut before, mut polls) = (0, 0);
                while before < clients.len() as u64 {
                    node[0].poll(Duration::from_millis(10));
                    let accepted = node[0].handle().stats().accepted;
                    assert!(accepted - before <= 64, "{} in one poll of {driver}", accepted - before);
                    polls += usize::from(accepted > before);
                    before = accepted;
                }
                assert!(polls > clients.len() / 64);
            }
        });
    });
}

/// H-11: a lane that came up first would take frames and lose them.
#[test]
fn a_lane_that_only_the_dialer_has_never_comes_up() {
    with_watchdog(|| {
        let fixture = ClusterFixture::new(2, "");
        let start = |id, lanes| {
            let config = fixture.config(AUTH, &format!("{FAST_RECONNECT}lanes = {lanes}"));
            Replica::start(&fixture, config, NodeOptions::new(ReplicaId(id)), 1)
        };
        let mut nodes = [start(0, 2), start(1, 1)];
        poll_until(&mut nodes, "one lane is up and the other is refused", |nodes| {
            nodes.iter().all(|node| node.ups().count() > 0 && node.refusals().count() > 0)
        });
        assert!(nodes.iter().flat_map(Replica::ups).all(|up| up.peer.lane == 0));
        assert_eq!(nodes[0].downs().count(), 0);

        // A dialer that offers no renewal is refused as early.
        let (endpoint, link) = (fixture.endpoint(0, 9), Link::new(fixture.raw(1, 1).0).unwrap());
        let target = DialTarget::new(ReplicaId(1)).lane(1);
        let dialed =
            poll_while(&mut nodes[1..], || blocking::initiate(link, &endpoint, target, test_deadline()));
        let failure = dialed.unwrap_err().to_string();
        assert!(failure.contains("cluster.link.lanes"), "{failure}");
    });
}

/// The settings are those on the front page of `replink-handshake`.
#[test]
fn a_default_node_accepts_a_peer_that_runs_the_handshake_itself() {
    with_watchdog(|| {
        let fixture = ClusterFixture::new(2, "");
        let mut node =
            [Replica::start(&fixture, fixture.config(AUTH, ""), NodeOptions::new(ReplicaId(1)), 1)];
        let local = Local::new(App::default(), cluster_id("orders"), ReplicaId(0));
        let flags = FlagPolicy::new(Flags::NONE, Flags::SEALED | Flags::EPHEMERAL);
        let dialer = Dialer::new(DialerConfig::new(local, ring(&[SECRET])).flags(flags));
        let (dialing, hello) =
            dialer.begin((), DialTarget::new(ReplicaId(1)), ChannelBinding::None, fresh(1)).unwrap();
        let mut link = fixture.raw(1, 1);
        link.send(hello.bytes());
        let (_dialed, finish) = dialing.receive(&poll_while(&mut node, || link.read())).unwrap();
        link.send(finish.bytes());
        poll_until(&mut node, "the link is up", |node| node[0].links() == 1);
    });
}
