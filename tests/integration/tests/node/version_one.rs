//! Tests of version 1 links: key rotation without key ids (K-2, D-6), and their single lane (H-13).

use std::sync::Arc;
use std::thread;

use replink_frame::{ReplicaId, Version};
use replink_handshake::Availability;
use replink_tests::links::AUTH;
use replink_tests::nodes::{ClusterFixture, FAST_RECONNECT, Replica, poll_until, poll_while, prepare};
use replink_tests::skip::has_other_loopback_addresses;
use replink_tests::watchdog::{test_deadline, with_watchdog};
use replink_transport::node::NodeOptions;
use replink_transport::{Link, SendCause, blocking};

const OLD: &str = AUTH;
const BOTH: &str = "shared_secret = \"the-new-secret-which-is-long-enough\"\n\
                    accept_secrets = [\"a-secret-for-tests-32-bytes-or-more\"]";
const NEW: &str = "shared_secret = \"the-new-secret-which-is-long-enough\"";

/// Starts a replica that dials with `version` and accepts both versions.
fn start(fixture: &ClusterFixture, id: u8, auth: &str, version: u8) -> Replica {
    let auth = format!("{auth}\nmin_version = 1\nversion = {version}");
    Replica::start(fixture, fixture.config(&auth, FAST_RECONNECT), NodeOptions::new(ReplicaId(id)), 1)
}

/// Rotates the key in two steps by restarting one replica at a time, in several orders.
#[test]
fn a_cluster_with_links_of_version_1_can_rotate() {
    with_watchdog(|| {
        for order in [[0, 1, 2], [2, 1, 0], [1, 0, 2]] {
            let fixture = ClusterFixture::new(3, "");
            // Replica 1 dials with version 2, so the cluster has links of both versions.
            let versions = [1, 2, 1];
            let mut replicas: Vec<_> =
                (0..3).map(|id| start(&fixture, id, OLD, versions[usize::from(id)])).collect();
            let connected = |all: &mut [Replica]| all.iter().all(|one| one.links() == 2);
            poll_until(&mut replicas, "the nodes are linked", connected);
            for auth in [BOTH, NEW] {
                for id in order {
                    // Restart instead of reloading, so that every link needs a new handshake.
                    drop(replicas.remove(id));
                    poll_until(&mut replicas, "its links are down", |all| {
                        all.iter().all(|one| one.links() == 1)
                    });
                    replicas.insert(id, start(&fixture, u8::try_from(id).unwrap(), auth, versions[id]));
                    poll_until(&mut replicas, "the nodes are linked again", connected);
                }
            }
            let peers = replicas.iter().flat_map(|one| one.ups().map(|up| up.peer));
            assert!(peers.filter(|peer| peer.version == Version::V1).count() >= 4, "links of version 1");
        }
    });
}

/// D-6: otherwise an attacker could make a replica's handshakes fail during a rotation just by connecting.
#[test]
fn only_failures_from_roster_addresses_advance_the_next_key() {
    const OTHER: &str = "shared_secret = \"the-secret-of-somebody-else-which-is-long-enough\"";
    if !has_other_loopback_addresses() {
        return;
    }
    with_watchdog(|| {
        for (from, advances_key) in [(9, false), (1, true)] {
            let fixture = ClusterFixture::new(2, "");
            let mut node = [start(&fixture, 1, BOTH, 1)];
            let mut dial = |auth: &str, from| {
                let auth = format!("{auth}\nmin_version = 1\nversion = 1");
                let endpoint = fixture.config(&auth, "").endpoint(ReplicaId(0), 7, 5).unwrap();
                let is_linked = poll_while(&mut node, || fixture.dial(&endpoint, 1, from).is_ok());
                poll_until(&mut node, "the handshake has ended", |node| {
                    node[0].ups().count() == usize::from(is_linked) && node[0].handle().stats().pending == 0
                });
                is_linked
            };
            // These dialers close after the Challenge. The count is odd, because an even one would cycle back
            // to the first key.
            (0..3).for_each(|_| assert!(!dial(OTHER, from)));
            assert_eq!(dial(NEW, 1), !advances_key, "after three from 127.0.0.{from}");
        }
    });
}

/// `accept_trying_keys` gives the same key cycling to embedders that accept on their own threads.
#[test]
fn a_blocking_acceptor_can_try_its_keys() {
    with_watchdog(|| {
        let fixture = ClusterFixture::new(2, "");
        let endpoint = |auth: &str, id| {
            let auth = format!("{auth}\nmin_version = 1\nversion = 1");
            fixture.config(&auth, "").endpoint(ReplicaId(id), 7, 5).unwrap()
        };
        let (dialer, acceptor, keys) = (endpoint(OLD, 0), endpoint(BOTH, 1), Arc::default());
        let attempts: Vec<bool> = (0..3)
            .map(|_| {
                thread::scope(|scope| {
                    let dialing = scope.spawn(|| fixture.dial(&dialer, 1, 1).is_ok());
                    let link = Link::new(fixture.listener(1).accept().unwrap().0).unwrap();
                    let accepted = blocking::accept_trying_keys(
                        link,
                        &acceptor,
                        Availability::Open,
                        &keys,
                        test_deadline(),
                    );
                    assert_eq!(accepted.is_ok(), dialing.join().unwrap());
                    accepted.is_ok()
                })
            })
            .collect();
        assert_eq!(attempts, [false, true, true]);
    });
}

/// H-13: a version 1 peer has one lane, which all shards share.
#[test]
fn every_shard_reaches_a_peer_that_has_one_lane() {
    with_watchdog(|| {
        let fixture = ClusterFixture::new(2, "");
        let lanes = format!("{FAST_RECONNECT}lanes = 2\n");
        let config = fixture.config(&format!("{AUTH}\nmin_version = 1"), &lanes);
        let ours = Replica::start(&fixture, config, NodeOptions::new(ReplicaId(1)), 2);
        let mut replicas = [ours, start(&fixture, 0, AUTH, 1)];
        poll_until(&mut replicas, "the nodes are linked", |all| all.iter().all(|one| one.links() == 1));
        for shard in &replicas[0].shards {
            shard.queue(ReplicaId(0), &prepare(1, 0), "").unwrap();
            let on_its_lane = shard.queue((ReplicaId(0), 1), &prepare(1, 0), "").unwrap_err();
            assert_eq!(on_its_lane.cause(), SendCause::NotConnected);
        }
        poll_until(&mut replicas, "both frames have arrived", |all| all[1].frames().count() == 2);
    });
}
