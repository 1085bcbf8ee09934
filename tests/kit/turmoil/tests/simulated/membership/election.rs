//! [`Election`]: how the toy log chooses its leader.
//!
//! A replica votes by adopting the candidate's term, so it votes once in each. A candidate votes last, which
//! has the effect of Raft's pre-vote: a replica that cannot win keeps its term, and deposes nobody.

use std::collections::BTreeSet;
use std::time::Duration;

use replink_tokio::ReplicaId;

/// How long the replica with id 0 waits for a leader.
pub(crate) const ELECTION_TIMEOUT: Duration = Duration::from_secs(3);

/// How much longer each further id waits, so that two candidates do not keep splitting the votes.
const STAGGER: Duration = Duration::from_millis(200);

/// A replica's part in the present term.
pub(crate) enum Election {
    Follower { leader: Option<ReplicaId>, since: Duration },
    Candidate { term: u64, votes: BTreeSet<ReplicaId>, since: Duration },
    Leader,
}

impl Election {
    pub(crate) fn follow(leader: Option<ReplicaId>) -> Self {
        Self::Follower { leader, since: turmoil::sim_elapsed().unwrap() }
    }

    pub(crate) fn campaign(own: ReplicaId, term: u64) -> Self {
        Self::Candidate { term, votes: [own].into(), since: turmoil::sim_elapsed().unwrap() }
    }

    pub(crate) fn leader(&self, own: ReplicaId) -> Option<ReplicaId> {
        match self {
            Self::Follower { leader, .. } => *leader,
            Self::Candidate { .. } => None,
            Self::Leader => Some(own),
        }
    }

    pub(crate) fn has_timed_out(&self, own: ReplicaId) -> bool {
        let (Self::Follower { since, .. } | Self::Candidate { since, .. }) = self else { return false };
        *since + ELECTION_TIMEOUT + STAGGER * own.0.into() <= turmoil::sim_elapsed().unwrap()
    }

    /// Counts a vote in `voted_term`, if that is the term of this replica's campaign.
    pub(crate) fn count(&mut self, voter: ReplicaId, voted_term: u64) {
        if let Self::Candidate { term, votes, .. } = self
            && *term == voted_term
        {
            votes.insert(voter);
        }
    }
}
