//! Many groups on three replicas.

use std::cell::RefCell;
use std::rc::Rc;

use futures_util::future::join_all;
use replink_tokio::transport::config::ConfigBuilder;
use tokio::time::{Instant, sleep};

use crate::node::{
    Disk, Raft, SECOND, config, connect, founders, leads, metrics, node_id, raft_config, replica, run_host,
    run_test, simulation, until,
};
use crate::version::Vote;

/// Each host's groups.
type Hosts = [Vec<(Raft, Disk)>; 3];

/// Runs `test` on host 0, which leads every group. Host 2 is not yet a member of group 0.
fn with_groups(count: u64, config: fn() -> ConfigBuilder, test: impl AsyncFnOnce(&Hosts) + 'static) {
    let (mut sim, hosts) = (simulation(), Rc::new(RefCell::new(Hosts::default())));
    let start = move |n: u8, hosts: Rc<RefCell<Hosts>>| async move {
        let (network, _) = connect(config(), n).await;
        for id in 0..count {
            let disk = Disk::default();
            let raft = disk.start(node_id(n), raft_config(), &network.group(id)).await;
            hosts.borrow_mut()[usize::from(n)].push((raft, disk));
        }
    };
    for n in [1, 2] {
        let started = start(n, Rc::clone(&hosts));
        run_host(&mut sim, n, async || started.await);
    }
    run_test(sim, 0, async move || {
        start(0, Rc::clone(&hosts)).await;
        sleep(SECOND).await;
        let hosts = hosts.take();
        for (id, (raft, _)) in hosts[0].iter().enumerate() {
            raft.initialize(founders(if id == 0 { 2 } else { 3 })).await.unwrap();
        }
        until(|| hosts[0].iter().all(|(raft, _)| leads(raft))).await;
        write_to_other_groups(&hosts).await;
        test(&hosts).await;
    });
}

/// Commits a line in every group but 0, and waits until host 2 has applied it.
async fn write_to_other_groups(hosts: &Hosts) {
    let write = async |((leader, _), (_, follower)): (&(Raft, Disk), &(Raft, Disk))| {
        let position = leader.client_write("line".to_owned()).await.unwrap().data;
        until(|| follower.lines().len() > position).await;
    };
    join_all(hosts[0].iter().zip(&hosts[2]).skip(1).map(write)).await;
}

fn votes_of_other_groups(hosts: &Hosts) -> Vec<Vote> {
    hosts.iter().flat_map(|groups| &groups[1..]).map(|(raft, _)| metrics(raft).vote).collect()
}

#[test]
fn one_of_64_groups_installs_a_large_snapshot_while_the_others_keep_their_leaders() {
    const MEBIBYTES: usize = 64;
    with_groups(
        64,
        || config(3).bulk_rate(12 << 20),
        async |hosts| {
            let ((leader, source), (learner, copy)) = (&hosts[0][0], &hosts[2][0]);
            for n in 0..MEBIBYTES {
                leader.client_write(format!("{n}{}", "x".repeat(1 << 20))).await.unwrap();
            }
            leader.trigger().snapshot().await.unwrap();
            until(|| metrics(leader).purged == metrics(leader).last_applied).await;

            let (votes, start) = (votes_of_other_groups(hosts), Instant::now());
            leader.add_learner(node_id(2), replica(2), false).await.unwrap();
            while metrics(learner).snapshot.is_none() {
                let round = Instant::now();
                write_to_other_groups(hosts).await;
                assert!(round.elapsed() < SECOND / 2, "the writes waited for the snapshot");
                sleep(SECOND / 2).await;
            }
            assert!(start.elapsed() > 4 * SECOND, "the transfer must outlast several election timeouts");
            until(|| copy.machine.lines.borrow().len() == MEBIBYTES).await;
            assert!(copy.lines() == source.lines());
            assert_eq!(votes_of_other_groups(hosts), votes);
        },
    );
}

#[test]
fn a_stalled_group_delays_no_other() {
    with_groups(
        3,
        || config(3),
        async |hosts| {
            let ((leader, source), (_, stalled)) = (&hosts[0][0], &hosts[2][0]);
            leader.add_learner(node_id(2), replica(2), true).await.unwrap();
            stalled.is_stalled.send_replace(true);
            let votes = votes_of_other_groups(hosts);
            // Together these exceed the link's window, and outlast several timeouts of the stalled appends.
            for _ in 0..50 {
                leader.client_write("x".repeat(512 << 10)).await.unwrap();
                let round = Instant::now();
                write_to_other_groups(hosts).await;
                assert!(round.elapsed() < SECOND / 2, "the writes waited for the stalled group");
                sleep(SECOND).await;
            }
            assert_eq!((votes_of_other_groups(hosts), stalled.lines().len()), (votes, 0));
            stalled.is_stalled.send_replace(false);
            until(|| stalled.machine.lines.borrow().len() == 50).await;
            assert!(stalled.lines() == source.lines());
        },
    );
}
