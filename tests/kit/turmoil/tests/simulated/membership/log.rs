//! A toy log of rosters. It [elects](super::election) its leader, and keeps the rules of
//! `docs/cluster/membership.md`.
//!
//! An entry reaches a follower only over a link. It commits once a majority of the previous roster's voters
//! has stored it, and only then does the leader append the next one.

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

use super::election::Election;

/// How often a replica looks for work.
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
    term: u64,
    /// The term of the last leader whose entries this replica has had in full. It takes the place of Raft's
    /// term per entry.
    log_term: u64,
}

/// Orders logs by how recent they are.
#[derive(PartialEq, PartialOrd, Serialize, Deserialize)]
struct Recency {
    log_term: u64,
    entries: usize,
}

#[derive(Serialize, Deserialize)]
enum Message {
    Append {
        entries: Vec<CommittedRoster>,
        committed: usize,
    },
    Stored(usize),
    /// Asks for a vote in the term after the sender's. A favourite gets it although a leader is alive.
    Ask {
        log: Recency,
        is_favourite: bool,
    },
    /// The sender's term is the candidate's next one.
    Vote,
    /// Tells a candidate the sender's term.
    Refusal,
}

/// The log of one replica. The test and the simulated host share it.
#[derive(Clone, Default)]
pub(crate) struct Log(Rc<RefCell<State>>);

#[derive(Default)]
struct State {
    disk: Disk,
    /// Whether the replica campaigns without waiting for a timeout, until it leads.
    is_favourite: bool,
    /// The number of entries after which the replica stores no more.
    stall_after: Option<usize>,
    /// The addresses that an operator has put in place of the stored ones.
    moved: BTreeMap<ReplicaId, Address>,
    process: Option<Process>,
}

/// What a restart loses.
struct Process {
    cluster: Cluster,
    history: Option<HistoryId>,
    identity: Identity,
    election: Election,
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
        let state = self.0.borrow();
        let process = state.process.as_ref()?;
        process.election.leader(process.id())
    }

    pub(crate) fn committed_roster(&self) -> CommittedRoster {
        self.0.borrow().disk.committed_roster()
    }

    pub(crate) fn latest_members(&self) -> Vec<NodeConfig> {
        let state = self.0.borrow();
        let mut nodes = state.disk.entries.last().map_or_default(CommittedRoster::nodes);
        for node in &mut nodes {
            if let Some(address) = state.moved.get(&node.id) {
                node.address = address.clone();
            }
        }
        nodes
    }

    pub(crate) fn replicate_over(&self, cluster: Cluster, history: Option<HistoryId>) {
        let identity = self.load_identity().unwrap();
        self.0.borrow_mut().process = Some(Process {
            cluster,
            history,
            identity,
            election: Election::follow(None),
            joiners: VecDeque::new(),
            stored: BTreeMap::new(),
            send_at: Duration::ZERO,
            has_changed: false,
        });
    }

    pub(crate) fn propose(&self, member: &Member) {
        self.0.borrow_mut().process.as_mut().unwrap().joiners.push_back(member.clone());
    }

    /// Waits until an entry is stored or committed. Meanwhile, the replica campaigns or leads.
    pub(crate) async fn roster_changed(&self) {
        while !self.poll_changed() {
            sleep(TICK).await;
        }
    }

    pub(crate) fn handle(&self, received: Received<Raw>) {
        let Received::Message(from, bytes) = received else { return };
        let State { disk, process, stall_after, .. } = &mut *self.0.borrow_mut();
        let process = process.as_mut().unwrap();
        let (history, term, message): (Option<HistoryId>, u64, Message) =
            serde_json::from_slice(&bytes).unwrap();
        if history != process.history {
            return;
        }
        if term > disk.term && !matches!(message, Message::Ask { .. } | Message::Vote) {
            disk.term = term;
            process.election = Election::follow(None);
        }
        match message {
            Message::Ask { log, is_favourite } => process.answer(disk, from, term + 1, &log, is_favourite),
            Message::Vote => {
                process.election.count(from, term);
                process.lead_if_elected(disk);
            }
            Message::Append { .. } if term < disk.term => process.send(disk, from, &Message::Refusal),
            Message::Append { entries, committed } => {
                process.election = Election::follow(Some(from));
                if stall_after.is_none_or(|limit| disk.entries.len() < limit) {
                    process.follow(disk, from, &entries, committed);
                }
            }
            Message::Stored(count) if term == disk.term => {
                process.stored.insert(from, count);
                if count < disk.entries.len() {
                    process.send_at = Duration::ZERO;
                }
            }
            Message::Stored(_) | Message::Refusal => {}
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

    /// Keeps only what a log without a stored commit index can infer: that the last entry but one is
    /// committed.
    pub(crate) fn forget_commit_index(&self) {
        let disk = &mut self.0.borrow_mut().disk;
        disk.committed = disk.entries.len() - 1;
    }

    /// Makes the replica campaign until it leads. It still needs the votes.
    pub(crate) fn favour(&self) {
        self.0.borrow_mut().is_favourite = true;
    }

    pub(crate) fn is_favourite(&self) -> bool {
        self.0.borrow().is_favourite
    }

    /// Whether the last process has led up to now, or up to its crash.
    pub(crate) fn leads(&self) -> bool {
        self.0.borrow().process.as_ref().is_some_and(Process::leads)
    }

    pub(crate) fn stall_after(&self, entries: Option<usize>) {
        self.0.borrow_mut().stall_after = entries;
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
        let State { disk, process, is_favourite, .. } = &mut *self.0.borrow_mut();
        let process = process.as_mut().unwrap();
        if process.leads() {
            *is_favourite = false;
            if !process.has_changed {
                process.lead(disk);
            }
        } else if *is_favourite && process.send_at <= now() || process.election.has_timed_out(process.id()) {
            process.campaign(disk, *is_favourite);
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

    fn latest_roster(&self) -> CommittedRoster {
        self.entries.last().cloned().unwrap_or_default()
    }

    fn recency(&self) -> Recency {
        Recency { log_term: self.log_term, entries: self.entries.len() }
    }
}

impl Process {
    fn id(&self) -> ReplicaId {
        self.cluster.replica()
    }

    fn leads(&self) -> bool {
        matches!(self.election, Election::Leader)
    }

    fn campaign(&mut self, disk: &mut Disk, is_favourite: bool) {
        let is_voter = disk.latest_roster().get(self.id()).is_some_and(|own| own.role == Role::Voter);
        if !is_voter || !may_campaign_or_vote(&disk.latest_roster(), &self.identity) {
            self.election = Election::follow(None);
            return;
        }
        self.election = Election::campaign(self.id(), disk.term + 1);
        self.send_at = now() + TICK;
        _ = self.cluster.broadcast(&self.encode(disk, &Message::Ask { log: disk.recency(), is_favourite }));
        self.lead_if_elected(disk);
    }

    /// As in Raft, a replica votes even if its own roster has it as a standby. It may have missed its
    /// promotion.
    fn answer(
        &mut self,
        disk: &mut Disk,
        candidate: ReplicaId,
        term: u64,
        log: &Recency,
        is_favourite: bool,
    ) {
        let is_free = is_favourite || self.election.leader(self.id()).is_none();
        let may_vote = may_campaign_or_vote(&disk.latest_roster(), &self.identity);
        if is_free && may_vote && term > disk.term && *log >= disk.recency() {
            disk.term = term;
            self.election = Election::follow(None);
            self.send(disk, candidate, &Message::Vote);
        } else {
            self.send(disk, candidate, &Message::Refusal);
        }
    }

    fn lead_if_elected(&mut self, disk: &mut Disk) {
        let Election::Candidate { term, votes, .. } = &self.election else { return };
        if is_majority(&disk.latest_roster(), |voter| votes.contains(&voter)) {
            disk.term = *term;
            disk.log_term = *term;
            self.election = Election::Leader;
            self.stored.clear();
            self.send_at = Duration::ZERO;
        }
    }

    fn lead(&mut self, disk: &mut Disk) {
        if disk.is_settled() {
            self.admit_joiner(disk);
        } else if self.has_majority(disk) {
            disk.committed = disk.entries.len();
            self.has_changed = true;
            self.send_at = Duration::ZERO;
        }
        if self.send_at <= now() {
            self.send_at = now() + HEARTBEAT;
            let message = Message::Append { entries: disk.entries.clone(), committed: disk.committed };
            _ = self.cluster.broadcast(&self.encode(disk, &message));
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
        assert!(self.leads(), "replica {} has lost the lead", self.id());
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
        let has_stored = |voter| voter == self.id() || self.stored.get(&voter) == Some(&disk.entries.len());
        is_majority(&disk.committed_roster(), has_stored)
    }

    /// Stores one more of the leader's entries, so that a replica that is behind replays each roster.
    fn follow(&mut self, disk: &mut Disk, leader: ReplicaId, entries: &[CommittedRoster], committed: usize) {
        let common = disk.entries.iter().zip(entries).take_while(|(own, other)| own == other).count();
        assert!(common >= disk.committed, "replica {leader} overwrites a committed entry");
        self.has_changed |= common < disk.entries.len();
        disk.entries.truncate(common);
        disk.entries.extend(entries.get(common).cloned());
        let count = entries.len().min(common + 1);
        if disk.entries == entries {
            disk.log_term = disk.term;
        }
        let committed = committed.min(count).max(disk.committed);
        self.has_changed |= count > common || committed > disk.committed;
        disk.committed = committed;
        self.send(disk, leader, &Message::Stored(count));
    }

    fn send(&self, disk: &Disk, peer: ReplicaId, answer: &Message) {
        // If the link is down, the peer's next message gets another answer.
        self.cluster.try_send(peer, &self.encode(disk, answer)).ok();
    }

    fn encode(&self, disk: &Disk, message: &Message) -> Bytes {
        serde_json::to_vec(&(self.history, disk.term, message)).unwrap().into()
    }
}

fn is_majority(roster: &CommittedRoster, agrees: impl Fn(ReplicaId) -> bool) -> bool {
    let voters = roster.members().iter().filter(|member| member.role == Role::Voter);
    voters.clone().filter(|voter| agrees(voter.id)).count() > voters.count() / 2
}

fn now() -> Duration {
    turmoil::sim_elapsed().unwrap()
}

// The manual's third rule, as it quotes it. An older roster may list this id as a voter, but it means another
// replica.
/// `latest` is the last roster that the log has stored, committed or not. An empty log has the default, with
/// version 0.
fn may_campaign_or_vote(latest: &CommittedRoster, identity: &Identity) -> bool {
    latest.version() >= identity.roster().version()
}
