//! A follower under steady writes. The test is host 0, which leads, and host 1 is its learner.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use adapter::{Directory, Replica};
use openraft::SnapshotPolicy;
use tokio::time::sleep;

use crate::node::{
    Disk, LATENCY, Raft, SECOND, config, connect, founders, leads, metrics, node_id, raft_config, replica,
    run_host, run_test, simulation, until,
};
use crate::{Types, logs};

/// Counts the lookups, of which the roster task makes some whenever it builds its rosters.
#[derive(Clone, Default)]
struct Lookups(Arc<AtomicU32>);

impl Directory<Types> for Lookups {
    fn locate(&self, _: &u128, node: &Replica) -> Option<Replica> {
        self.0.fetch_add(1, Ordering::Relaxed);
        Some(node.clone())
    }
}

/// Runs `test` with the leader, which has not added the learner yet, and with the learner's disk and lookups.
fn with_learner(settings: openraft::Config, test: impl AsyncFnOnce(Raft, Disk, Lookups) + 'static) {
    logs::capture();
    let (mut sim, disk, lookups) = (simulation(), Disk::default(), Lookups::default());
    let file = || config(2).bulk_rate(1 << 20);
    let (served, directory) = (disk.clone(), lookups.clone());
    run_host(&mut sim, 1, async move || {
        let group = connect(file(), 1).await.0.group(0).directory(directory);
        group.drive_roster(&served.start(node_id(1), raft_config(), &group).await);
    });
    run_test(sim, 0, async move || {
        let group = connect(file(), 0).await.0.group(0);
        let leader = Disk::default().start(node_id(0), settings, &group).await;
        leader.initialize(founders(1)).await.unwrap();
        until(|| leads(&leader)).await;
        test(leader, disk, lookups).await;
    });
}

async fn write(leader: &Raft, count: u32) {
    for _ in 0..count {
        leader.client_write("line".to_owned()).await.unwrap();
        sleep(5 * LATENCY).await;
    }
}

#[test]
fn appends_do_not_make_a_follower_build_its_rosters_again() {
    with_learner(raft_config(), async |leader, disk, Lookups(lookups)| {
        leader.add_learner(node_id(1), replica(1), true).await.unwrap();
        write(&leader, 1).await;
        sleep(SECOND).await;
        let before = lookups.load(Ordering::Relaxed);
        write(&leader, 20).await;
        until(|| disk.lines().len() == 21).await;
        assert_eq!(lookups.load(Ordering::Relaxed), before);
    });
}

#[test]
fn a_leader_warns_if_it_purges_the_entries_that_follow_the_snapshot_which_it_sends() {
    for (kept, warnings) in [(0, 1), (100, 0)] {
        let settings = openraft::Config {
            snapshot_policy: SnapshotPolicy::LogsSinceLast(10),
            max_in_snapshot_log_to_keep: kept,
            ..raft_config()
        };
        with_learner(settings, async move |leader, disk, _| {
            // The transfer takes about two seconds, in which the leader writes 40 entries.
            for _ in 0..4 {
                leader.client_write("x".repeat(512 << 10)).await.unwrap();
            }
            while metrics(&leader).purged.is_none_or(|purged| purged.index < 10) {
                write(&leader, 1).await;
            }
            leader.add_learner(node_id(1), replica(1), false).await.unwrap();
            write(&leader, 100).await;
            assert!(disk.machine.snapshot().is_some());
            assert_eq!(logs::count("raise openraft's max_in_snapshot_log_to_keep"), warnings);
        });
    }
}
