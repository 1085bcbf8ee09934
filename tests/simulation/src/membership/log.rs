//! [`Log`]: the rosters that the cluster has committed.

use replink_frame::ReplicaId;
use replink_sim::internals::network::{HostId, host_at};
use replink_transport::config::{Address, NodeConfig};
use replink_transport::membership::{CommittedRoster, HistoryId, Member};
use replink_transport::mesh::Role;

/// The true state of the consensus. Each replica knows only a prefix of it.
#[derive(Debug)]
pub(super) struct Log {
    /// The version of each entry is its index.
    entries: Vec<CommittedRoster>,
    /// A voter that has all entries.
    pub(super) leader: ReplicaId,
    /// The joiners that a leader has accepted, each with the time of its commit.
    pub(super) proposals: Vec<(u64, Member)>,
}

impl Log {
    pub(super) fn new(founders: Vec<NodeConfig>, leader: ReplicaId, history: Option<HistoryId>) -> Self {
        let first = CommittedRoster::new(0, founders).with_history(history);
        Self { entries: vec![first], leader, proposals: Vec::new() }
    }

    /// Gives the last entry another history, as a deliberate restore does.
    pub(super) fn rename(&mut self, history: Option<HistoryId>) {
        let last = self.entries.pop().unwrap();
        self.entries.push(last.with_history(history));
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn latest(&self) -> &CommittedRoster {
        self.entries.last().unwrap()
    }

    /// Returns the roster of a replica that has applied `count` entries.
    pub(super) fn after(&self, count: usize) -> CommittedRoster {
        count.checked_sub(1).map_or_default(|index| self.entries[index].clone())
    }

    /// Returns whether `roster` was ever committed.
    pub(super) fn contains(&self, roster: &CommittedRoster) -> bool {
        self.entries.contains(roster)
    }

    /// Returns the present entry of `member`, unless it was removed.
    pub(super) fn entry_of(&self, member: &Member) -> Option<&Member> {
        self.latest().get(member.id).filter(|entry| entry.joined == member.joined)
    }

    /// Returns the members on the machine `host`.
    pub(super) fn members_at(&self, host: HostId) -> impl Iterator<Item = &Member> {
        self.latest().members().iter().filter(move |member| host_of(&member.address) == host)
    }

    /// Returns whether `id` has ever belonged to a member.
    pub(super) fn has_used(&self, id: ReplicaId) -> bool {
        self.entries.iter().any(|roster| roster.get(id).is_some())
    }

    /// Returns whether no member has the id or the address of `joiner`.
    pub(super) fn fits(&self, joiner: &Member) -> bool {
        self.latest()
            .members()
            .iter()
            .all(|member| member.id != joiner.id && member.address != joiner.address)
    }

    /// Commits a roster in which `id` has this `entry`, or none.
    pub(super) fn commit(&mut self, id: ReplicaId, entry: Option<Member>) {
        let others = self.latest().members().iter().filter(|member| member.id != id).cloned();
        let roster = CommittedRoster::new(self.len() as u64, others.chain(entry));
        self.entries.push(roster.with_history(self.latest().history()));
    }
}

/// Returns the ids of the voters in `roster`.
pub(super) fn voters_of(roster: &CommittedRoster) -> Vec<ReplicaId> {
    roster.members().iter().filter(|member| member.role == Role::Voter).map(|member| member.id).collect()
}

/// Returns whether `ids` has more than half of the `voters`.
pub(super) fn is_majority(ids: &[ReplicaId], voters: &[ReplicaId]) -> bool {
    voters.iter().filter(|voter| ids.contains(voter)).count() > voters.len() / 2
}

/// Returns the machine at `address`.
pub(super) fn host_of(address: &Address) -> HostId {
    let Address::Ip(address) = address else { unreachable!("rosters have no names") };
    host_at(*address)
}
