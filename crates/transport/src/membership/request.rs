//! [`JoinRequest`]: a join that waits for the embedder's decision.

use std::fmt;
use std::panic::AssertUnwindSafe;

use bytes::Bytes;
use replink_frame::ReplicaId;

use super::Member;

/// What the embedder has decided about a join.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Decision {
    Accept,
    /// Accepts a request that has passed [`JoinRequest::screen`].
    AcceptUnlessVoter,
    Redirect(ReplicaId),
    Refuse(String),
    Undecided,
}

/// What the node knows about a joiner when it asks the embedder.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Proposal {
    pub(super) member: Member,
    pub(super) is_known: bool,
    /// Whether the joiner is a member that votes in the latest roster or in the committed one.
    pub(super) is_voter: bool,
    /// The replica that has received the request.
    pub(super) acceptor: ReplicaId,
    pub(super) incarnation: u64,
}

/// Returns the reason for refusing a `voter` that asks to join.
pub(super) fn lost_disk(voter: ReplicaId) -> String {
    format!("voter {voter} has lost its disk; remove it, then join again")
}

/// A holder of the key asks to join the cluster.
///
/// Call [`screen`](Self::screen) first. If that returns the request, add [`member`](Self::member) to the log
/// unless it [is known](Self::is_known), and call [`accept`](Self::accept). If the request is dropped, or
/// gets no answer within `cluster.auth.handshake_timeout`, the joiner asks again.
pub struct JoinRequest {
    /// Boxed, because a request shares an enum with messages, and its size would slow every move of one.
    pending: Box<Pending>,
}

struct Pending {
    proposal: Proposal,
    is_screened: bool,
    data: Bytes,
    decision: Decision,
    /// Takes the decision to the node when the request is dropped.
    report: AssertUnwindSafe<Box<dyn Fn(Decision) + Send + Sync>>,
}

impl JoinRequest {
    pub(crate) fn new(
        proposal: Proposal,
        data: Bytes,
        report: impl Fn(Decision) + Send + Sync + 'static,
    ) -> Self {
        let pending = Pending {
            proposal,
            is_screened: false,
            data,
            decision: Decision::Undecided,
            report: AssertUnwindSafe(Box::new(report)),
        };
        Self { pending: Box::new(pending) }
    }

    /// Answers the request unless this replica's log must decide on it, in which case it returns the request.
    ///
    /// - Without a `leader`, the joiner asks again.
    /// - If another replica leads, the joiner is sent there.
    /// - A voter is refused, even if its promotion has not committed. Only a replica with an empty disk asks
    ///   to join, so it has forgotten its votes, and could help to elect a leader that lacks a committed
    ///   entry.
    #[must_use = "a request that is dropped is never accepted"]
    pub fn screen(mut self, leader: Option<ReplicaId>) -> Option<Self> {
        let leader = leader?;
        if leader != self.pending.proposal.acceptor {
            self.redirect(leader);
            return None;
        }
        if self.pending.proposal.is_voter {
            let reason = lost_disk(self.member().id);
            self.refuse(&reason);
            return None;
        }
        self.pending.is_screened = true;
        Some(self)
    }

    /// Returns the member that already has the joiner's address, or else an entry to add.
    ///
    /// That entry is a standby, because the joiner starts only after it is committed. Its id is the next free
    /// one, and stays the same if the joiner asks again. With pair secrets it is the id that the joiner
    /// has authenticated as. When the log applies the entry, it must ignore it if its id or its address
    /// is taken by then.
    pub fn member(&self) -> &Member {
        &self.pending.proposal.member
    }

    /// Returns whether a member already has the joiner's address.
    ///
    /// The joiner is then repeating its request, or has lost its disk. A voter that has lost its disk has
    /// forgotten its votes, so [`screen`](Self::screen) refuses it until it has been removed.
    ///
    /// With pair secrets it is also true if the joiner's id belongs to a member at another address. If the id
    /// and the address do not both match [`member`](Self::member), [`accept`](Self::accept) refuses the
    /// joiner.
    pub fn is_known(&self) -> bool {
        self.pending.proposal.is_known
    }

    /// Returns a random number that all attempts of one call of `join` share. A joiner that asks again with
    /// the same number has missed the answer, and so cannot have started.
    pub fn incarnation(&self) -> u64 {
        self.pending.proposal.incarnation
    }

    /// Returns the joiner's [`data`](super::Join::data).
    pub fn data(&self) -> &[u8] {
        &self.pending.data
    }

    /// Gives the joiner its id, as soon as the node's committed roster has a member at its address.
    pub fn accept(mut self) {
        self.pending.decision =
            if self.pending.is_screened { Decision::AcceptUnlessVoter } else { Decision::Accept };
    }

    /// Sends the joiner to `leader`.
    pub fn redirect(mut self, leader: ReplicaId) {
        self.pending.decision = Decision::Redirect(leader);
    }

    /// Refuses the joiner, which gets the first 256 bytes of `reason` and does not ask again.
    pub fn refuse(mut self, reason: &str) {
        self.pending.decision = Decision::Refuse(reason.to_owned());
    }
}

impl Drop for JoinRequest {
    fn drop(&mut self) {
        (self.pending.report.0)(std::mem::replace(&mut self.pending.decision, Decision::Undecided));
    }
}

impl fmt::Debug for JoinRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JoinRequest")
            .field("member", &self.pending.proposal.member)
            .field("is_known", &self.pending.proposal.is_known)
            .finish_non_exhaustive()
    }
}
