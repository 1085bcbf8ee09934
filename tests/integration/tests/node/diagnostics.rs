//! Tests of which failures a node reports to the operator, how often, and which it only counts.

use std::time::Duration;

use bytes::Bytes;
use replink_frame::{ReplicaId, Status};
use replink_tests::fixtures::OTHER_SECRET;
use replink_tests::links::AUTH;
use replink_tests::nodes::{ClusterFixture, Replica, Seen, poll_until, poll_while, prepare};
use replink_tests::raw_peer::{RawLink, RawPeer};
use replink_tests::skip::{has_other_loopback_addresses, local_host_or_1};
use replink_tests::warnings::Warnings;
use replink_tests::watchdog::with_watchdog;
use replink_transport::config::Config;
use replink_transport::exchange::UnreachableReason;
use replink_transport::mesh::{DownReason, Loss};
use replink_transport::node::{NodeOptions, NodeStats, RejectedBy, Unreachable};

use super::mesh::{acceptor, dialed_by_hand, lenient_acceptor};

/// Starts replica 0 of two, which dials replica 1.
fn dialer(fixture: &ClusterFixture) -> [Replica; 1] {
    let config = fixture.config(AUTH, "reconnect_min = \"1ms\"\nreconnect_max = \"2ms\"\n");
    [Replica::start(fixture, config, NodeOptions::new(ReplicaId(0)), 1)]
}

fn with_another_key(fixture: &ClusterFixture) -> Config {
    fixture.config(&format!("shared_secret = \"{}\"", std::str::from_utf8(OTHER_SECRET).unwrap()), "")
}

fn unreachable(replica: &Replica) -> Vec<&Unreachable> {
    let events = replica.seen.iter().filter_map(|seen| match seen {
        Seen::Unreachable(unreachable) => Some(unreachable),
        _ => None,
    });
    events.collect()
}

fn failures(stats: &NodeStats, reason: UnreachableReason) -> u64 {
    stats.dial_failures.iter().filter(|(_, found, _)| *found == reason).map(|(.., count)| count).sum()
}

#[test]
fn unreachable_peer_is_reported_once_and_counted_each_time() {
    with_watchdog(|| {
        let mut fixture = ClusterFixture::new(2, "");
        let address = fixture.address(1);
        fixture.close(1);
        let mut node = dialer(&fixture);
        let refused = UnreachableReason::Refused;
        poll_until(&mut node, "20 dials have failed", |node| {
            failures(&node[0].handle().stats(), refused) >= 20
        });
        let events = unreachable(&node[0]);
        let [only] = events[..] else { panic!("{events:?}") };
        assert_eq!((only.peer, only.lane, only.address), (ReplicaId(1), 0, Some(address)));
        assert_eq!((only.reason, only.status, only.attempts), (refused, None, 1));
        assert!(only.explanation.contains(&address.to_string()), "{}", only.explanation);
        assert_eq!(node[0].seen.len(), 1, "{:?}", node[0].seen);
        let peer = node[0].handle().stats().peers[0];
        assert_eq!((peer.peer, peer.up, peer.last_life), (ReplicaId(1), false, None));
    });
}

/// Replica 2 answers at the address of replica 1. The event must name replica 1, the peer that was dialed.
#[test]
fn reject_event_names_the_peer_that_was_dialed() {
    with_watchdog(|| {
        let fixture = ClusterFixture::new(3, "");
        let config = fixture.roster(AUTH, "", |id| (id < 2).then_some(""));
        let mut nodes = [
            Replica::start(&fixture, config, NodeOptions::new(ReplicaId(0)), 1),
            Replica::start_at(&fixture, 1, with_another_key(&fixture), NodeOptions::new(ReplicaId(2)), 1),
        ];
        poll_until(&mut nodes, "the dialer is rejected", |nodes| nodes[0].refusals().count() > 0);
        let refusal = nodes[0].refusals().next().unwrap();
        assert_eq!((refusal.peer, refusal.by), (Some(ReplicaId(1)), RejectedBy::Peer));
        assert!(refusal.explanation.contains("replica 2"), "{}", refusal.explanation);
    });
}

#[test]
fn repeated_reject_is_reported_once_per_status() {
    with_watchdog(|| {
        let fixture = ClusterFixture::new(2, "");
        let mut node = dialer(&fixture);
        let one = Replica::start(&fixture, with_another_key(&fixture), NodeOptions::new(ReplicaId(1)), 1);
        let mut both = [node.into_iter().next().unwrap(), one];
        let rejected = UnreachableReason::Rejected;
        poll_until(&mut both, "10 dials have failed", |both| {
            failures(&both[0].handle().stats(), rejected) >= 10
        });
        node = both.into_iter().next().map(|zero| [zero]).unwrap();
        let events = unreachable(&node[0]);
        let [only] = events[..] else { panic!("{events:?}") };
        assert_eq!((only.reason, only.status), (rejected, Some(Status::UNKNOWN_KEY)));
        let statuses: Vec<_> = node[0].refusals().map(|refusal| (refusal.status, refusal.by)).collect();
        assert_eq!(statuses, [(Status::UNKNOWN_KEY, RejectedBy::Peer)]);
        let counted = node[0].handle().stats().handshakes;
        assert!(counted.iter().any(|&(status, _, count)| status == Status::UNKNOWN_KEY && count >= 10));
    });
}

/// Such connections come from port scans and from the health checks of load balancers.
#[test]
fn empty_connections_are_counted_but_not_reported() {
    with_watchdog(|| {
        let (fixture, mut node) = acceptor("");
        let logged = Warnings::of(|| {
            for count in 0..50_u8 {
                let link = fixture.raw(1, local_host_or_1(1 + count % 5));
                if count % 2 == 0 {
                    link.reset();
                } else {
                    drop(link);
                }
                // Wait for each, because a burst from one address would exceed its limit and be reported.
                poll_until(&mut node, "the connection is counted", |node| {
                    node[0].handle().stats().broken == u64::from(count) + 1
                });
            }
        });
        assert_eq!((node[0].seen.len(), logged), (0, vec![]), "{:?}", node[0].seen);
    });
}

/// Five attempts with a wrong key from a roster address cause five events, even while events from unknown
/// sources are rate-limited.
#[test]
fn a_flood_hides_no_attempt_from_a_replicas_address() {
    if !has_other_loopback_addresses() {
        return;
    }
    with_watchdog(|| {
        let (fixture, mut node) = acceptor("");
        let hello = RawPeer::new(0, OTHER_SECRET).hello();
        let mut attempt = |from: u8| {
            let mut link = fixture.raw(1, from);
            link.send(&hello);
            link.stop_sending();
            poll_while(&mut node, || while link.try_read().is_ok() {});
        };
        for round in 0..5 {
            for client in 0..40 {
                attempt(10 + round * 40 + client);
            }
            attempt(1);
        }
        let replicas = node[0].refusals().filter(|refusal| refusal.address.ip() == fixture.address(0).ip());
        assert_eq!(replicas.count(), 5);
        let others = node[0].refusals().count() - 5;
        assert!((1..=20).contains(&others), "{others}");
        let stats = node[0].handle().stats();
        assert_eq!(stats.handshakes, [(Status::UNKNOWN_KEY, RejectedBy::Us, 205)]);
    });
}

/// Breaks a link from the peer's side. Returns the connection if it must stay open.
type Lose = fn(RawLink) -> Option<RawLink>;

/// `Down` reports why a link was lost, and how many frames were not delivered.
#[test]
fn lost_link_reports_its_reason_and_undelivered_frames() {
    let reset = |link: RawLink| {
        link.reset();
        None
    };
    // Keep the socket open, because closing it with unread data would send a reset.
    let end = |link: RawLink| {
        link.stop_sending();
        Some(link)
    };
    let lose: [(&str, Lose); 2] = [("reset", reset), ("ended", end)];
    for (name, lose) in lose {
        with_watchdog(move || {
            let (fixture, mut node) = lenient_acceptor("heartbeat_interval = \"0s\"\n");
            let (link, _) = dialed_by_hand(&fixture, &mut node);
            // The peer reads nothing, and each frame exceeds the socket buffers.
            let body = Bytes::from(vec![7; 30 << 20]);
            let handle = node[0].handle();
            for view in 1..=3 {
                handle.queue(ReplicaId(0), &prepare(view, body.len()), body.clone()).unwrap();
            }
            node[0].poll(Duration::from_millis(1));
            let _open = lose(link);
            poll_until(&mut node, "the link is down", |node| node[0].downs().count() == 1);
            let down = *node[0].downs().next().unwrap();
            assert_eq!((down.reason.name(), down.undelivered), (name, 3), "{}", down.reason);
            let ended = node[0].handle().stats().links_ended;
            assert_eq!(ended, [(ReplicaId(0), name, 1)]);
            let peer = node[0].handle().stats().peers[0];
            assert!(!peer.up && peer.last_life.is_some_and(|ago| ago < Duration::from_secs(30)), "{peer:?}");
        });
    }
}

/// Both ends report an oversized frame with the configuration key that the operator must check.
#[test]
fn a_frame_that_is_too_large_names_the_setting() {
    with_watchdog(|| {
        let (fixture, mut node) = lenient_acceptor("max_frame_size = \"1MiB\"\n");
        let (mut link, _) = dialed_by_hand(&fixture, &mut node);
        let header = prepare(1, 2 << 20);
        link.send(header.bytes());
        poll_until(&mut node, "the link is down", |node| node[0].downs().count() == 1);
        let reason = node[0].downs().next().unwrap().reason;
        assert_eq!(reason.name(), "frame_too_large");
        assert!(reason.to_string().contains("cluster.link.max_frame_size"), "{reason}");
        let peer_reason = DownReason::Left(replink_frame::GoodbyeReason::FRAME_TOO_LARGE);
        assert_eq!(peer_reason.name(), "frame_too_large", "the sender uses the same name");
        assert!(peer_reason.to_string().contains("cluster.link.max_frame_size"), "{peer_reason}");
    });
}

#[test]
fn every_down_reason_name_is_in_the_list_of_names() {
    let reasons = [
        DownReason::Superseded,
        DownReason::HandedOver,
        DownReason::Lost(Loss::Ended),
        DownReason::Lost(Loss::Reset),
        DownReason::Lost(Loss::TimedOut),
        DownReason::Lost(Loss::Silent(Duration::ZERO)),
        DownReason::Denied(replink_frame::Command::PREPARE),
    ];
    let goodbyes = (0..=255).map(replink_frame::GoodbyeReason);
    let goodbyes = goodbyes.flat_map(|reason| [DownReason::Left(reason), DownReason::Ended(reason)]);
    for reason in reasons.into_iter().chain(goodbyes) {
        assert!(DownReason::NAMES.contains(&reason.name()), "{reason}: {}", reason.name());
    }
}
