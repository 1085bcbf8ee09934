//! Tests of `cluster.release` and `cluster.releases`, which decide which peer releases a node accepts.

use std::ops::RangeInclusive;

use replink_frame::{ReplicaId, Status};
use replink_tests::links::AUTH;
use replink_tests::nodes::{ClusterFixture, FAST_RECONNECT, Replica, Seen, poll_until};
use replink_tests::watchdog::with_watchdog;
use replink_transport::config::Config;
use replink_transport::node::{NodeOptions, RejectedBy, ReloadError};

fn config(fixture: &ClusterFixture, release: u32, releases: RangeInclusive<u32>) -> Config {
    let mut config = fixture.config(AUTH, FAST_RECONNECT);
    (config.release, config.releases) = (release, releases);
    config
}

/// Starts two replicas, each with its own release and the range of releases that it accepts.
fn start(fixture: &ClusterFixture, settings: [(u32, RangeInclusive<u32>); 2]) -> Vec<Replica> {
    let numbered = (0u8..).zip(settings);
    let replicas = numbered.map(|(id, (release, releases))| {
        Replica::start(fixture, config(fixture, release, releases), NodeOptions::new(ReplicaId(id)), 1)
    });
    replicas.collect()
}

fn reload(replicas: &mut [Replica], at: usize, config: Config) {
    let before = replicas[at].count(|seen| matches!(seen, Seen::Reloaded));
    replicas[at].handle().reload(config).unwrap();
    poll_until(replicas, "the reload is applied", |all| {
        all[at].count(|seen| matches!(seen, Seen::Reloaded)) > before
    });
}

/// Both the rejecting and the rejected end report the mismatch. A reload that widens the range fixes it.
#[test]
fn release_mismatch_is_reported_on_both_ends_until_a_reload_fixes_it() {
    with_watchdog(|| {
        // Either the acceptor rejects the Hello, or the dialer rejects the Challenge (D-12).
        for (refuses, settings) in
            [(1, [(4, 0..=u32::MAX), (3, 3..=3)]), (0, [(4, 4..=u32::MAX), (3, 0..=u32::MAX)])]
        {
            let fixture = ClusterFixture::new(2, "");
            let mut replicas = start(&fixture, settings);
            poll_until(&mut replicas, "both report the reject", |all| {
                all.iter().all(|one| one.refusals().count() > 0)
            });
            for (at, replica) in replicas.iter().enumerate() {
                let by = if at == refuses { RejectedBy::Us } else { RejectedBy::Peer };
                for refusal in replica.refusals() {
                    let found = (refusal.status, refusal.by, refusal.authenticated, refusal.peer);
                    let peer = ReplicaId(u8::try_from(1 - at).unwrap());
                    assert_eq!(found, (Status::RELEASE_MISMATCH, by, true, Some(peer)), "{refusal:?}");
                }
                assert_eq!(replica.ups().count(), 0);
            }
            let release = if refuses == 0 { 4 } else { 3 };
            reload(&mut replicas, refuses, config(&fixture, release, 3..=4));
            poll_until(&mut replicas, "the nodes are linked", |all| all.iter().all(|one| one.links() == 1));
            assert_eq!(replicas[0].ups().next().unwrap().peer.release, 3);
            assert_eq!(replicas[1].ups().next().unwrap().peer.release, 4);
            // Narrowing the range does not close an established link.
            reload(&mut replicas, refuses, config(&fixture, release, release..=release));
            assert!(replicas.iter().all(|one| one.downs().count() == 0 && one.links() == 1));
        }
    });
}

/// A reload cannot change the configured release. If the embedder sets the release, the configured one is
/// ignored.
#[test]
fn embedder_release_overrides_the_configured_release() {
    with_watchdog(|| {
        let fixture = ClusterFixture::new(1, "");
        let start = |options| Replica::start(&fixture, config(&fixture, 4, 0..=9), options, 1);
        let mut replicas = [start(NodeOptions::new(ReplicaId(0)))];
        assert_eq!(replicas[0].handle().release(), 4);
        let error = replicas[0].handle().reload(config(&fixture, 5, 0..=9)).unwrap_err();
        assert_eq!(error, ReloadError::Fixed("cluster.release"));

        replicas = [start(NodeOptions::new(ReplicaId(0)).release(7))];
        assert_eq!(replicas[0].handle().release(), 7);
        reload(&mut replicas, 0, config(&fixture, 5, 0..=9));
        assert_eq!(replicas[0].handle().release(), 7);
    });
}
