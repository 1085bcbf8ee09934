//! A running cluster creates a group without the check. One of its first voters has asked to join twice, so
//! it could have lost its disk.

use std::collections::BTreeMap;

use adapter::Replica;
use tokio::time::{sleep, timeout};

use super::hosts::BARRIER;
use super::site::{Groups, Site, with_site};
use crate::logs;
use crate::node::{Disk, Raft, SECOND, leads, until};

const JOINER: usize = 3;

impl Site {
    async fn join_twice(&mut self) {
        self.hosts[JOINER].contact = Some(self.hosts[self.leader().await].n);
        self.hosts[JOINER].ask_to_join().await.unwrap();
        self.join(JOINER).await;
        self.converge().await;
    }

    /// Lets [`JOINER`] lose its disk and join again, which the driving group's next leader cannot tell from
    /// a missed answer.
    async fn return_without_disk(&mut self) {
        self.wipe(JOINER).await;
        self.depose_roster_leader().await;
        self.join(JOINER).await;
        self.converge().await;
    }

    async fn start_later_group(&self, n: usize) -> (Raft, Disk) {
        self.hosts[n].start_later_group(self.node(n)).await
    }

    fn membership(&self, voters: &[usize]) -> BTreeMap<u128, Replica> {
        voters.iter().map(|&n| (self.hosts[n].id, self.hosts[n].record())).collect()
    }

    /// Starts the group on `hosts`. The first of them founds it with `voters`, and writes a line.
    async fn found_later_group(&self, hosts: &[usize], voters: &[usize]) -> Vec<Raft> {
        let mut rafts = Vec::new();
        for &n in hosts {
            rafts.push(self.start_later_group(n).await.0);
        }
        rafts[0].initialize(self.membership(voters)).await.unwrap();
        until(|| leads(&rafts[0])).await;
        rafts[0].client_write("line".to_owned()).await.unwrap();
        rafts
    }

    async fn assert_joiner_enters(&self) -> Raft {
        let (raft, disk) = self.start_later_group(JOINER).await;
        let has_line = timeout(10 * SECOND, until(|| disk.lines() == ["line"])).await;
        assert!(has_line.is_ok(), "the joiner is kept out of the group");
        raft
    }

    async fn assert_joiner_stays_out(&self) {
        let (raft, disk) = self.start_later_group(JOINER).await;
        sleep(6 * SECOND).await;
        assert!(disk.log().entries.is_empty());
        assert!(logs::count("takes no part in group 2") > 0);
        raft.shutdown().await.unwrap();
    }
}

/// Has another of `rafts` than the first lead. It has then seen no node store an entry.
async fn depose_first(rafts: &[Raft]) {
    rafts[0].runtime_config().heartbeat(false);
    rafts[0].runtime_config().elect(false);
    until(|| rafts[1..].iter().any(leads)).await;
}

#[test]
fn a_running_joiner_may_be_a_first_voter() {
    with_site(3, Groups::One, async |site| {
        site.join_twice().await;
        site.promote(JOINER).await;
        let _rafts = site.found_later_group(&[0, 1], &[0, 1, JOINER]).await;
        site.assert_joiner_enters().await;
    });
}

#[test]
fn a_first_voter_that_loses_its_log_without_a_restart_stays_out() {
    for is_deposed in [false, true] {
        with_site(3, Groups::One, async move |site| {
            site.join_twice().await;
            site.promote(JOINER).await;
            let rafts = site.found_later_group(&[0, 1, 2], &[0, 1, 2, JOINER]).await;
            let raft = site.assert_joiner_enters().await;
            sleep(SECOND).await; // The leader gets its acknowledgement.
            raft.shutdown().await.unwrap();
            if is_deposed {
                depose_first(&rafts).await;
            }
            site.assert_joiner_stays_out().await;
        });
    }
}

#[test]
fn the_first_leader_admits_neither_a_standby_nor_a_later_process() {
    with_site(3, Groups::One, async |site| {
        site.join_twice().await;
        let _rafts = site.found_later_group(&[0, 1, 2], &[0, 1, 2, JOINER]).await;
        site.assert_joiner_stays_out().await;

        site.return_without_disk().await;
        site.promote(JOINER).await;
        site.assert_joiner_stays_out().await;
    });
}

#[test]
fn a_member_that_has_lagged_does_not_take_a_wiped_voter_for_a_new_one() {
    with_site(3, Groups::One, async |site| {
        site.join(JOINER).await;
        site.join(4).await;
        site.converge().await;
        let rafts = site.found_later_group(&[4, JOINER, 1, 2], &[0, JOINER, 4]).await;
        rafts[0].client_write(BARRIER.to_owned()).await.unwrap();
        rafts[1].shutdown().await.unwrap();
        site.return_without_disk().await;
        site.promote(JOINER).await;

        // Host 0 is empty beside the joiner's new process, and then gets only the first write.
        site.hosts[0].is_halted.set(true);
        let (_lagging, disk) = site.start_later_group(0).await;
        until(|| disk.lines() == ["line"]).await;
        rafts[0].shutdown().await.unwrap();
        site.stop(4).await;
        site.hosts[0].is_halted.set(false);
        site.assert_joiner_stays_out().await;
    });
}
