//! [`Quorum`]: whose agreement makes a majority, also while the voters change.

use replink_requests::internals::Layer;
use replink_transport::frame::ReplicaId;
use replink_transport::mesh::Role;

/// The voters of the latest roster, and those of the committed one.
///
/// Until a change has committed, some replicas know only the committed voters. If the change adds or removes
/// more than one voter, they could form a majority that shares no replica with a majority of the latest
/// voters. So both are needed.
#[derive(Default)]
pub(super) struct Quorum {
    latest: Voters,
    /// Empty if the embedder has set no committed roster.
    committed: Voters,
}

/// How many of the voters of one roster agree.
pub(super) struct Tally {
    pub(super) agreed: usize,
    pub(super) voters: usize,
}

/// A bit set of replicas.
#[derive(Clone, Copy, Default)]
pub(super) struct Voters([u64; 4]);

impl Quorum {
    pub(super) fn of(layer: &Layer) -> Self {
        let members = layer.members().chain([layer.local()]);
        Self {
            latest: Voters::default()
                .with(members.filter(|&(_, role)| role == Role::Voter).map(|(id, _)| id)),
            committed: Voters::default().with(layer.committed_voters().iter().copied()),
        }
    }

    pub(super) fn has_voter(&self, replica: ReplicaId) -> bool {
        self.latest.contains(replica) || self.committed.contains(replica)
    }

    /// Returns the voters among which `agreeing` is no majority, or `None` if it is a quorum.
    pub(super) fn shortfall(&self, agreeing: Voters) -> Option<Voters> {
        if !self.latest.tally(agreeing).is_majority() {
            return Some(self.latest);
        }
        let committed = self.committed.tally(agreeing);
        (committed.voters > 0 && !committed.is_majority()).then_some(self.committed)
    }
}

impl Tally {
    fn is_majority(&self) -> bool {
        self.agreed > self.voters / 2
    }
}

impl Voters {
    pub(super) fn with(mut self, replicas: impl IntoIterator<Item = ReplicaId>) -> Self {
        for ReplicaId(id) in replicas {
            self.0[usize::from(id / 64)] |= 1 << (id % 64);
        }
        self
    }

    fn contains(self, ReplicaId(id): ReplicaId) -> bool {
        self.0[usize::from(id / 64)] & (1 << (id % 64)) != 0
    }

    pub(super) fn tally(self, agreeing: Self) -> Tally {
        let mut tally = Tally { agreed: 0, voters: 0 };
        for (voters, agreeing) in self.0.into_iter().zip(agreeing.0) {
            tally.agreed += (voters & agreeing).count_ones() as usize;
            tally.voters += voters.count_ones() as usize;
        }
        tally
    }
}
