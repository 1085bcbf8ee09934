//! A toy log of rosters. The test appoints the leader.
//!
//! An entry reaches a follower only over a link. It commits once a majority of the previous roster's voters has stored it,
//! and only then does the leader append the next one.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::mem;
use std::rc::Rc;
use std::time::Duration;

use replink_tokio::transport::config::{Address, NodeConfig};
use replink_tokio::{
    Bytes, Cluster, CommittedRoster, HistoryId, Identity, LogRosters, Member, Raw, Received, ReplicaId, Role,
};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

/// How often the leader looks for work.
const TICK: Duration = Duration::from_millis(200);

/// How often an idle leader sends its log.
const HEARTBEAT: Duration = Duration::from_secs(1);

/// What survives a crash. A clone is a backup.
#[derive(Clone, Default)]
pub(crate) struct Disk {
    identity: Option<Vec<u8>>,
    /// An entry's version is its index, counted from 1.
    entries: Vec<CommittedRoster>,
    /// How many entries are known to be committed.
    committed: usize,
}

#[derive(Serialize, Deserialize)]
enum Message {
    Append { entries: Vec<CommittedRoster>, committed: usize },
    Stored(usize),
}

/// The log of one replica. The test and the simulated host share it.
#[derive(Clone, Default)]
pub(crate) struct Log(Rc<RefCell<State>>);

#[derive(Default)]
struct State {
    disk: Disk,
    leader: Option<ReplicaId>,
    /// The addresses that an operator has put in place of the stored ones.
    moved: BTreeMap<ReplicaId, Address>,
    process: Option<Process>,
}

/// What a restart loses.
struct Process {
    cluster: Cluster,
    history: Option<HistoryId>,
    joiners: VecDeque<Member>,
    /// How many entries each follower has stored.
    stored: BTreeMap<ReplicaId, usize>,
    send_at: Duration,
    has_changed: bool,
}

/// The methods that the recipes call.
impl Log {
    pub(crate) fn load_identity(&self) -> Option<Identity> {
        self.identity().map(|stored| serde_json::from_slice(&stored).unwrap())
    }

    pub(crate) fn save_identity(&self, identity: &Identity) {
        self.store_identity(serde_json::to_vec(identity).unwrap());
    }

    pub(crate) fn begin_history(&self, identity: &Identity) {
        self.commit_with_identity(identity.roster().clone(), serde_json::to_vec(identity).unwrap());
    }

    pub(crate) fn rosters(&self) -> LogRosters {
        let latest = CommittedRoster::new(self.last_index(), self.latest_members());
        LogRosters::new(latest, self.committed_roster())
    }

    pub(crate) fn identity(&self) -> Option<Vec<u8>> {
        self.0.borrow().disk.identity.clone()
    }

    pub(crate) fn store_identity(&self, identity: Vec<u8>) {
        self.0.borrow_mut().disk.identity = Some(identity);
    }

    pub(crate) fn commit_with_identity(&self, roster: CommittedRoster, identity: Vec<u8>) {
        let disk = &mut self.0.borrow_mut().disk;
        disk.entries.push(roster);
        disk.committed = disk.entries.len();
        disk.identity = Some(identity);
    }

    pub(crate) fn last_index(&self) -> u64 {
        self.0.borrow().disk.entries.len() as u64
    }

    pub(crate) fn leader(&self) -> Option<ReplicaId> {
        self.0.borrow().leader
    }

    pub(crate) fn committed_roster(&self) -> CommittedRoster {
        self.0.borrow().disk.committed_roster()
    }

    pub(crate) fn latest_members(&self) -> Vec<NodeConfig> {
        let state = self.0.borrow();
        let mut nodes = state.disk.entries.last().map(CommittedRoster::nodes).unwrap_or_default();
        for node in &mut nodes {
            if let Some(address) = state.moved.get(&node.id) {
                node.address = address.clone();
            }
        }
        nodes
    }

    pub(crate) fn replicate_over(&self, cluster: Cluster, history: Option<HistoryId>) {
        self.0.borrow_mut().process = Some(Process {
            cluster,
            history,
            joiners: VecDeque::new(),
            stored: BTreeMap::new(),
            send_at: Duration::ZERO,
            has_changed: false,
        });
    }

    pub(crate) fn propose(&self, member: &Member) {
        self.0.borrow_mut().process.as_mut().unwrap().joiners.push_back(member.clone());
    }

    /// Waits until an entry is stored or committed. Meanwhile, a leader does its work.
    pub(crate) async fn roster_changed(&self) {
        while !self.poll_changed() {
            sleep(TICK).await;
        }
    }

    pub(crate) fn handle(&self, received: Received<Raw>) {
        let Received::Message(from, bytes) = received else { return };
        let State { disk, process, .. } = &mut *self.0.borrow_mut();
        let process = process.as_mut().unwrap();
        let (history, message): (Option<HistoryId>, Message) = serde_json::from_slice(&bytes).unwrap();
        if history != process.history {
            return;
        }
        match message {
            Message::Append { entries, committed } => process.follow(disk, from, &entries, committed),
            Message::Stored(count) => {
                process.stored.insert(from, count);
                if count < disk.entries.len() {
                    process.send_at = Duration::ZERO;
                }
            }
        }
    }
}

/// The methods that the tests call.
impl Log {
    pub(crate) fn disk(&self) -> Disk {
        self.0.borrow().disk.clone()
    }

    pub(crate) fn replace_disk(&self, disk: Disk) {
        self.0.borrow_mut().disk = disk;
    }

    /// Keeps only what a log without a stored commit index can infer: that the last entry but one is committed.
    pub(crate) fn forget_commit_index(&self) {
        let disk = &mut self.0.borrow_mut().disk;
        disk.committed = disk.entries.len() - 1;
    }

    pub(crate) fn set_leader(&self, leader: Option<ReplicaId>) {
        self.0.borrow_mut().leader = leader;
    }

    pub(crate) fn override_address(&self, id: ReplicaId, address: Address) {
        self.0.borrow_mut().moved.insert(id, address);
    }

    /// Makes the leader append the members that `change` leaves. It gets the version of the new roster.
    pub(crate) fn append(&self, change: impl FnOnce(&mut Vec<Member>, u64)) {
        let State { disk, process, .. } = &mut *self.0.borrow_mut();
        process.as_mut().unwrap().append(disk, change);
    }

    pub(crate) fn is_settled(&self) -> bool {
        self.0.borrow().disk.is_settled()
    }

    /// Returns the cluster of the last process that has started one.
    pub(crate) fn cluster(&self) -> Option<Cluster> {
        self.0.borrow().process.as_ref().map(|process| process.cluster.clone())
    }

    fn poll_changed(&self) -> bool {
        let State { disk, process, leader, .. } = &mut *self.0.borrow_mut();
        let process = process.as_mut().unwrap();
        if *leader == Some(process.cluster.replica()) && !process.has_changed {
            process.lead(disk);
        }
        mem::take(&mut process.has_changed)
    }
}

impl Disk {
    fn committed_roster(&self) -> CommittedRoster {
        self.entries[..self.committed].last().cloned().unwrap_or_default()
    }

    fn is_settled(&self) -> bool {
        self.committed == self.entries.len()
    }
}

impl Process {
    fn lead(&mut self, disk: &mut Disk) {
        if disk.is_settled() {
            self.admit_joiner(disk);
        } else if self.has_majority(disk) {
            disk.committed = disk.entries.len();
            self.has_changed = true;
            self.send_at = Duration::ZERO;
        }
        let now = turmoil::sim_elapsed().unwrap();
        if self.send_at <= now {
            self.send_at = now + HEARTBEAT;
            let message = Message::Append { entries: disk.entries.clone(), committed: disk.committed };
            self.cluster.broadcast(&self.encode(&message));
        }
    }

    fn admit_joiner(&mut self, disk: &mut Disk) {
        let Some(joiner) = self.joiners.pop_front() else { return };
        let is_taken = |other: &Member| other.id == joiner.id || other.address == joiner.address;
        if !disk.committed_roster().members().iter().any(is_taken) {
            self.append(disk, |members, _| members.push(joiner));
        }
    }

    fn append(&mut self, disk: &mut Disk, change: impl FnOnce(&mut Vec<Member>, u64)) {
        assert!(disk.is_settled(), "one change at a time");
        let previous = disk.committed_roster();
        let version = previous.version() + 1;
        let mut members = previous.members().to_vec();
        change(&mut members, version);
        disk.entries.push(CommittedRoster::new(version, members).with_history(self.history));
        self.has_changed = true;
        self.send_at = Duration::ZERO;
    }

    fn has_majority(&self, disk: &Disk) -> bool {
        let roster = disk.committed_roster();
        let voters = roster.members().iter().filter(|member| member.role == Role::Voter);
        let has_stored = |member: &&Member| {
            member.id == self.cluster.replica() || self.stored.get(&member.id) == Some(&disk.entries.len())
        };
        voters.clone().filter(has_stored).count() > voters.count() / 2
    }

    /// Stores one more of the leader's entries, so that a replica that is behind replays each roster.
    fn follow(&mut self, disk: &mut Disk, leader: ReplicaId, entries: &[CommittedRoster], committed: usize) {
        let common = disk.entries.iter().zip(entries).take_while(|(own, other)| own == other).count();
        if let Some(entry) = entries.get(common) {
            assert!(common >= disk.committed, "replica {leader} overwrites a committed entry");
            disk.entries.truncate(common);
            disk.entries.push(entry.clone());
        }
        let count = entries.len().min(common + 1);
        let committed = committed.min(count).max(disk.committed);
        self.has_changed |= count > common || committed > disk.committed;
        disk.committed = committed;
        // If the link is down, the leader's next message gets another answer.
        self.cluster.try_send(leader, &self.encode(&Message::Stored(count))).ok();
    }

    fn encode(&self, message: &Message) -> Bytes {
        serde_json::to_vec(&(self.history, message)).unwrap().into()
    }
}
