//! A node loses its disk while another voter has missed changes of the membership.

use std::collections::BTreeSet;

use adapter::EmptyLogError;
use futures_util::future::join_all;
use openraft::ChangeMembers;
use rand::rngs::Xoshiro256PlusPlus;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use replink_openraft_tests::history::{History, Operation, Outcome};
use tokio::time::{sleep, timeout};

use super::hosts::{Host, Node, with_hosts};
use super::seeds::for_each_seed;
use crate::node::{Disk, LATENCY, SECOND, host, leads, metrics, node_id, until};
use crate::version::may_read;

const SEEDS: u64 = 40;

/// Five hosts and their running nodes, by the host's number, and what their clients have seen.
struct Site {
    hosts: [Host; 5],
    nodes: [Option<Node>; 5],
    history: History,
}

/// Runs `test` once `founders` hosts have a cluster, and checks the history afterwards.
fn with_site(founders: u8, test: impl AsyncFnOnce(&mut Site) + 'static) {
    with_hosts(founders, async move |hosts: [Host; 5]| {
        let mut started = join_all(hosts[..founders.into()].iter().map(Host::start)).await.into_iter();
        let mut site =
            Site { hosts, nodes: std::array::from_fn(|_| started.next()), history: History::default() };
        sleep(3 * SECOND).await;
        // A node needs a round trip for each entry, so this is time enough to cut it off in the middle.
        for _ in 0..10 {
            site.write().await;
        }
        test(&mut site).await;
        let list = site.converge().await;
        site.history.check(&list).unwrap();
    });
}

impl Site {
    fn node(&self, n: usize) -> &Node {
        self.nodes[n].as_ref().unwrap()
    }

    fn running(&self) -> Vec<usize> {
        (0..5).filter(|&n| self.nodes[n].is_some()).collect()
    }

    /// Waits for a leader that a majority confirms.
    async fn leader(&self) -> usize {
        loop {
            for n in self.running() {
                if leads(&self.node(n).raft)
                    && timeout(SECOND, may_read(&self.node(n).raft)).await == Ok(true)
                {
                    return n;
                }
            }
            sleep(10 * LATENCY).await;
        }
    }

    /// Returns the leader, and the two other founders.
    async fn founders(&self) -> [usize; 3] {
        let leader = self.leader().await;
        [leader, (leader + 1) % 3, (leader + 2) % 3]
    }

    async fn voters(&self) -> Vec<usize> {
        let metrics = metrics(&self.node(self.leader().await).raft);
        let ids: BTreeSet<_> = metrics.membership_config.membership().voter_ids().collect();
        (0..5).filter(|&n| ids.contains(&self.hosts[n].id)).collect()
    }

    async fn start(&mut self, n: usize) {
        self.nodes[n] = Some(self.hosts[n].start().await);
    }

    async fn stop(&mut self, n: usize) {
        self.nodes[n].take().unwrap().stop().await;
    }

    async fn wipe(&mut self, n: usize) {
        self.stop(n).await;
        self.hosts[n].disk = Disk::default();
    }

    /// Restarts the leader, so that no leader has seen a stopped node store an entry.
    async fn restart_leader(&mut self) {
        let leader = self.leader().await;
        self.stop(leader).await;
        self.start(leader).await;
    }

    /// Writes through node `n`. Returns whether that was acknowledged.
    async fn write_at(&mut self, n: usize) -> bool {
        let line = self.history.started().to_string();
        let call = self.history.start(Operation::Write(line.clone()));
        let Ok(Ok(written)) = timeout(SECOND, self.node(n).raft.client_write(line)).await else {
            return false;
        };
        self.history.end(call, Outcome::Written(written.data));
        true
    }

    async fn write(&mut self) {
        while !self.write_at(self.leader().await).await {}
    }

    /// Writes, and waits until every running node has applied the same list. Returns that list.
    async fn converge(&mut self) -> Vec<String> {
        self.write().await;
        let list = self.hosts[self.leader().await].disk.lines();
        until(|| self.running().iter().all(|&n| self.hosts[n].disk.lines() == list)).await;
        list
    }

    /// Changes the membership. A voter that is removed stays as a learner.
    async fn change(&self, change: ChangeMembers<u128, adapter::Replica>) {
        self.node(self.leader().await).raft.change_membership(change, true).await.unwrap();
    }

    async fn demote(&self, n: usize) {
        self.change(ChangeMembers::RemoveVoters([self.hosts[n].id].into())).await;
    }

    async fn add_learner(&self, n: usize) {
        self.node(self.leader().await).add_learner(&self.hosts[n]).await;
    }

    /// Makes `n` a voter, after adding and starting it if it does not run.
    async fn promote(&mut self, n: usize) {
        if self.nodes[n].is_none() {
            self.add_learner(n).await;
            self.start(n).await;
        }
        self.converge().await;
        self.change(ChangeMembers::AddVoterIds([self.hosts[n].id].into())).await;
    }

    /// Starts the stopped nodes `returning` and `stale`. Once the first has an entry, they reach only each
    /// other for a while, and the second gets a client. Returns the first one's error.
    async fn return_beside(&mut self, returning: usize, stale: usize) -> Result<(), EmptyLogError> {
        let started = self.hosts[returning].try_start().await.map(|node| self.nodes[returning] = Some(node));
        until(|| started.is_err() || !self.hosts[returning].disk.log().entries.is_empty()).await;
        let near = [returning, stale].map(|n| host(self.hosts[n].n));
        let cut = |change: fn(String, String)| {
            for far in (0..5).map(host).filter(|far| !near.contains(far)) {
                for near in &near {
                    change(far.clone(), near.clone());
                }
            }
        };
        cut(turmoil::partition);
        self.start(stale).await;
        let _ = timeout(8 * SECOND, until(|| leads(&self.node(stale).raft))).await;
        self.write_at(stale).await;
        cut(turmoil::repair);
        started
    }

    /// Removes the stopped node `n`, and waits until the others have applied that.
    async fn remove(&mut self, n: usize) {
        self.converge().await;
        if self.voters().await.contains(&n) {
            self.demote(n).await;
        }
        self.change(ChangeMembers::RemoveNodes([self.hosts[n].id].into())).await;
        self.converge().await;
    }

    async fn join_with_new_id(&mut self, n: usize) {
        self.remove(n).await;
        let contact = self.hosts[self.leader().await].clone();
        self.hosts[n].id = node_id(7);
        self.nodes[n] = Some(self.hosts[n].join(&contact).await);
    }

    /// Stops a founder, adds two voters and writes. Returns another founder that follows, and the stopped
    /// one.
    async fn grow_while_a_voter_is_down(&mut self) -> (usize, usize) {
        let [_, follower, stale] = self.founders().await;
        self.stop(stale).await;
        self.promote(3).await;
        self.promote(4).await;
        self.converge().await;
        (follower, stale)
    }
}

#[test]
fn an_intact_founder_does_not_elect_a_voter_with_an_old_membership() {
    with_site(3, async |site| {
        let (intact, stale) = site.grow_while_a_voter_is_down().await;
        site.stop(intact).await;
        site.restart_leader().await;
        site.return_beside(intact, stale).await.unwrap();
    });
}

#[test]
fn a_wiped_founder_does_not_elect_a_voter_with_an_old_membership() {
    with_site(3, async |site| {
        let (wiped, stale) = site.grow_while_a_voter_is_down().await;
        site.wipe(wiped).await;
        site.restart_leader().await;
        assert!(matches!(site.return_beside(wiped, stale).await, Err(EmptyLogError::LostLog)));
        site.join_with_new_id(wiped).await;
    });
}

#[test]
fn a_demoted_and_wiped_founder_does_not_pass_for_a_new_learner() {
    with_site(3, async |site| {
        let (wiped, stale) = site.grow_while_a_voter_is_down().await;
        site.demote(wiped).await;
        site.wipe(wiped).await;
        site.restart_leader().await;
        assert!(matches!(site.return_beside(wiped, stale).await, Err(EmptyLogError::LostLog)));
        site.remove(wiped).await;
        site.promote(wiped).await;
    });
}

#[test]
fn new_learners_get_in_after_a_change_of_leader() {
    with_site(3, async |site| {
        site.add_learner(3).await;
        site.add_learner(4).await;
        site.converge().await;
        site.stop(site.leader().await).await;
        site.start(3).await;
        site.start(4).await;
    });
}

/// openraft 0.10 commits this promotion without the second founder, and 0.9 needs both.
#[test]
fn a_wiped_founder_waits_for_a_voter_that_its_partner_has_missed() {
    with_site(2, async |site| {
        let wiped = site.leader().await;
        let stale = 1 - wiped;
        site.add_learner(2).await;
        site.start(2).await;
        site.converge().await;
        site.stop(stale).await;
        if timeout(2 * SECOND, site.node(wiped).promote(&site.hosts[2])).await.is_err() {
            return site.start(stale).await;
        }
        site.write().await;
        site.stop(2).await;
        site.wipe(wiped).await;

        site.start(stale).await;
        let others = async {
            sleep(20 * SECOND).await;
            assert!(!leads(&site.node(stale).raft));
            site.hosts[2].start().await
        };
        let (started, third) = tokio::join!(site.hosts[wiped].try_start(), others);
        assert!(matches!(started, Err(EmptyLogError::LostLog)));
        site.nodes[2] = Some(third);
    });
}

#[test]
fn the_history_is_linearizable_under_random_faults_with_lost_disks() {
    for_each_seed(SEEDS, |seed| {
        with_site(3, async move |site| {
            let mut random = Xoshiro256PlusPlus::seed_from_u64(seed);
            let [_, _, stale] = site.founders().await;
            site.stop(stale).await;
            for _ in 0..random.random_range(1..4) {
                let n = *[3, 4].choose(&mut random).unwrap();
                if site.voters().await.contains(&n) { site.demote(n).await } else { site.promote(n).await }
            }
            // Five voters have a majority without the stale one and the wiped one.
            for n in [3, 4] {
                site.promote(n).await;
            }
            let leader = site.leader().await;
            let followers: Vec<_> = site.running().into_iter().filter(|&n| n != leader).collect();
            let wiped = *followers.choose_weighted(&mut random, |&n| if n < 3 { 4 } else { 1 }).unwrap();
            if random.random_bool(0.5) {
                site.demote(wiped).await;
            }
            site.write().await;
            site.wipe(wiped).await;
            if random.random_bool(0.8) {
                site.restart_leader().await;
            }
            if site.return_beside(wiped, stale).await.is_ok() {
                return;
            }
            if random.random_bool(0.5) {
                site.join_with_new_id(wiped).await;
            } else {
                site.remove(wiped).await;
            }
            site.promote(wiped).await;
        });
        Ok(())
    });
}
