//! [`Site`]: an operator and clients for five [hosts](super::hosts).

use std::collections::BTreeSet;

use adapter::Replica;
use futures_util::future::join_all;
use openraft::ChangeMembers;
use replink_openraft_tests::history::{History, Operation, Outcome};
use tokio::time::{sleep, timeout};

use super::hosts::{Host, Node, StartError, with_hosts};
use crate::node::{Disk, LATENCY, Raft, SECOND, host, leads, metrics, node_id, until};
use crate::version::may_read;

/// Five hosts and their running nodes, by the host's number, and what their clients have seen.
pub(super) struct Site {
    pub(super) hosts: [Host; 5],
    pub(super) nodes: [Option<Node>; 5],
    history: History,
}

/// The Raft groups of each node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Groups {
    One,
    /// The clients and the changes of the voters concern the second. The first drives the roster, and its
    /// voters stay the founders.
    Two,
}

/// Runs `test` once `founders` hosts have a cluster, and checks the history afterwards.
pub(super) fn with_site(founders: u8, groups: Groups, test: impl AsyncFnOnce(&mut Site) + 'static) {
    with_stopped_site(founders, groups, async move |site| {
        let mut started = join_all(site.hosts[..founders.into()].iter().map(Host::start)).await.into_iter();
        site.nodes = std::array::from_fn(|_| started.next());
        sleep(3 * SECOND).await;
        site.write_first_entries().await;
        test(site).await;
    });
}

/// Like [`with_site`], but `test` starts the founders.
pub(super) fn with_stopped_site(founders: u8, groups: Groups, test: impl AsyncFnOnce(&mut Site) + 'static) {
    with_hosts(founders, async move |mut hosts: [Host; 5]| {
        for host in &mut hosts {
            host.roster_disk = (groups == Groups::Two).then(Disk::default);
        }
        let mut site = Site { hosts, nodes: Default::default(), history: History::default() };
        test(&mut site).await;
        let list = site.converge().await;
        site.history.check(&list).unwrap();
    });
}

/// Applies `change`, such as `turmoil::partition`, to the paths between the hosts `near` and all others.
pub(super) fn change_paths(change: fn(String, String), near: &[usize]) {
    let (near, far): (Vec<u8>, Vec<u8>) = (0..5).partition(|&n| near.contains(&n.into()));
    for &near in &near {
        for &far in &far {
            change(host(near), host(far));
        }
    }
}

impl Site {
    pub(super) fn node(&self, n: usize) -> &Node {
        self.nodes[n].as_ref().unwrap()
    }

    pub(super) fn running(&self) -> Vec<usize> {
        (0..5).filter(|&n| self.nodes[n].is_some()).collect()
    }

    /// Waits for a leader that a majority confirms.
    pub(super) async fn leader(&self) -> usize {
        self.leader_of(|node| &node.raft).await
    }

    async fn leader_of(&self, group: fn(&Node) -> &Raft) -> usize {
        loop {
            for n in self.running() {
                let raft = group(self.node(n));
                if leads(raft) && timeout(SECOND, may_read(raft)).await == Ok(true) {
                    return n;
                }
            }
            sleep(10 * LATENCY).await;
        }
    }

    /// Returns the leader, and the two other founders.
    pub(super) async fn founders(&self) -> [usize; 3] {
        let leader = self.leader().await;
        [leader, (leader + 1) % 3, (leader + 2) % 3]
    }

    pub(super) async fn voters(&self) -> Vec<usize> {
        let metrics = metrics(&self.node(self.leader().await).raft);
        let ids: BTreeSet<_> = metrics.membership_config.membership().voter_ids().collect();
        (0..5).filter(|&n| ids.contains(&self.hosts[n].id)).collect()
    }

    pub(super) async fn start(&mut self, n: usize) {
        self.nodes[n] = Some(self.hosts[n].start().await);
    }

    /// Runs the usual command on host `n`.
    pub(super) async fn try_start(&mut self, n: usize) -> Result<(), StartError> {
        self.nodes[n] = Some(self.hosts[n].try_start().await?);
        Ok(())
    }

    pub(super) async fn stop(&mut self, n: usize) {
        self.nodes[n].take().unwrap().stop().await;
    }

    pub(super) async fn wipe(&mut self, n: usize) {
        self.stop(n).await;
        self.hosts[n].wipe();
    }

    /// Restarts the leader, so that no leader has seen a stopped node store an entry.
    pub(super) async fn restart_leader(&mut self) {
        let leader = self.leader().await;
        self.stop(leader).await;
        self.start(leader).await;
    }

    /// Has another running voter of the driving group lead it. No node restarts.
    pub(super) async fn depose_roster_leader(&self) {
        let deposed = self.leader_of(Node::driver).await;
        let raft = self.node(deposed).driver();
        raft.runtime_config().heartbeat(false);
        raft.runtime_config().elect(false);
        until(|| metrics(raft).current_leader != Some(self.hosts[deposed].id)).await;
        self.leader_of(Node::driver).await;
        raft.runtime_config().heartbeat(true);
        raft.runtime_config().elect(true);
    }

    /// Writes through node `n`. Returns whether that was acknowledged.
    pub(super) async fn write_at(&mut self, n: usize) -> bool {
        let line = self.history.started().to_string();
        let call = self.history.start(Operation::Write(line.clone()));
        let Ok(Ok(written)) = timeout(SECOND, self.node(n).raft.client_write(line)).await else {
            return false;
        };
        self.history.end(call, Outcome::Written(written.data));
        true
    }

    pub(super) async fn write(&mut self) {
        while !self.write_at(self.leader().await).await {}
    }

    /// A node needs a round trip for each entry, so these leave time to cut it off while it catches up.
    pub(super) async fn write_first_entries(&mut self) {
        for _ in 0..10 {
            self.write().await;
        }
    }

    /// Writes, and waits until every running node has applied the same list. Returns that list.
    pub(super) async fn converge(&mut self) -> Vec<String> {
        self.write().await;
        let list = self.hosts[self.leader().await].disk.lines();
        until(|| self.running().iter().all(|&n| self.hosts[n].disk.lines() == list)).await;
        list
    }

    /// Changes the membership. A voter that is removed stays as a learner.
    pub(super) async fn change(&self, change: ChangeMembers<u128, Replica>) {
        self.node(self.leader().await).raft.change_membership(change, true).await.unwrap();
    }

    pub(super) async fn demote(&self, n: usize) {
        self.change(ChangeMembers::RemoveVoters([self.hosts[n].id].into())).await;
    }

    pub(super) async fn set_voters(&self, voters: &[usize]) {
        let ids = voters.iter().map(|&n| self.hosts[n].id);
        self.change(ChangeMembers::ReplaceAllVoters(ids.collect())).await;
    }

    /// Changes the membership of the first of two groups. With one group, this does nothing.
    async fn change_roster_group(&self, change: ChangeMembers<u128, Replica>) {
        if self.hosts[0].roster_disk.is_some() {
            let leader = self.node(self.leader_of(Node::driver).await);
            leader.driver().change_membership(change, true).await.unwrap();
        }
    }

    fn addition(&self, n: usize) -> ChangeMembers<u128, Replica> {
        ChangeMembers::AddNodes([(self.hosts[n].id, self.hosts[n].record())].into())
    }

    pub(super) async fn add_learner(&self, n: usize) {
        self.change_roster_group(self.addition(n)).await;
        self.change(self.addition(n)).await;
    }

    /// Lets `n` join through the leader, and makes it a learner of every group.
    pub(super) async fn join(&mut self, n: usize) {
        let contact = self.hosts[self.leader().await].clone();
        self.nodes[n] = Some(self.hosts[n].join(&contact).await);
        if contact.roster_disk.is_some() {
            self.change(self.addition(n)).await;
        }
    }

    /// Makes `n` a voter, after adding and starting it if it does not run.
    pub(super) async fn promote(&mut self, n: usize) {
        if self.nodes[n].is_none() {
            self.add_learner(n).await;
            self.start(n).await;
        }
        self.converge().await;
        self.change(ChangeMembers::AddVoterIds([self.hosts[n].id].into())).await;
    }

    /// Starts the stopped nodes `returning` and `stale`. Once the first has an entry, they reach only each
    /// other for a while, and the second gets a client. Returns the first one's error.
    pub(super) async fn return_beside(&mut self, returning: usize, stale: usize) -> Result<(), StartError> {
        let started = self.try_start(returning).await;
        let has_entry = || !self.hosts[returning].disk.log().entries.is_empty();
        let _ = timeout(2 * SECOND, until(|| started.is_err() || has_entry())).await;
        change_paths(turmoil::partition, &[returning, stale]);
        self.start(stale).await;
        self.assert_no_write_at(stale).await;
        change_paths(turmoil::repair, &[returning, stale]);
        started
    }

    /// Gives `stale`, which is cut off from the present majority, time to be elected, and then a client.
    pub(super) async fn assert_no_write_at(&mut self, stale: usize) {
        for _ in 0..8 {
            sleep(SECOND).await;
            assert!(!self.write_at(stale).await, "a second leader has acknowledged a write");
        }
    }

    /// Takes the stopped node `n` out of the group that has the clients.
    pub(super) async fn leave_group(&mut self, n: usize) {
        if self.voters().await.contains(&n) {
            self.demote(n).await;
        }
        self.change(ChangeMembers::RemoveNodes([self.hosts[n].id].into())).await;
    }

    /// Removes the stopped node `n` from every group, and waits until the others have applied that.
    pub(super) async fn remove(&mut self, n: usize) {
        self.converge().await;
        self.leave_group(n).await;
        let id = self.hosts[n].id;
        self.change_roster_group(ChangeMembers::RemoveVoters([id].into())).await;
        self.change_roster_group(ChangeMembers::RemoveNodes([id].into())).await;
        self.converge().await;
    }

    /// Replaces the node `n` as the manual says.
    pub(super) async fn join_with_new_id(&mut self, n: usize) {
        if self.nodes[n].is_some() {
            self.stop(n).await;
        }
        // A start that has failed in the second group may have stored entries of the first.
        self.hosts[n].wipe();
        self.remove(n).await;
        self.hosts[n].id = node_id(7);
        self.join(n).await;
    }
}
