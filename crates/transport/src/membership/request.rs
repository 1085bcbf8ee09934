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
    Redirect(ReplicaId),
    Refuse(String),
    Undecided,
}

/// A holder of the key asks to join the cluster.
///
/// The leader adds [`member`](Self::member) to its log unless it [is known](Self::is_known), and calls
/// [`accept`](Self::accept). Other replicas [`redirect`](Self::redirect) the joiner. If the request is dropped, or
/// gets no answer within `cluster.auth.handshake_timeout`, the joiner asks again.
pub struct JoinRequest {
    /// Boxed, because a request shares an enum with messages, and its size would slow every move of one.
    pending: Box<Pending>,
}

struct Pending {
    member: Member,
    is_known: bool,
    data: Bytes,
    decision: Decision,
    /// Takes the decision to the node when the request is dropped.
    report: AssertUnwindSafe<Box<dyn Fn(Decision) + Send + Sync>>,
}

impl JoinRequest {
    pub(crate) fn new(
        (member, is_known): (Member, bool),
        data: Bytes,
        report: impl Fn(Decision) + Send + Sync + 'static,
    ) -> Self {
        let pending = Pending {
            member,
            is_known,
            data,
            decision: Decision::Undecided,
            report: AssertUnwindSafe(Box::new(report)),
        };
        Self { pending: Box::new(pending) }
    }

    /// Returns the member that already has the joiner's address, or else an entry to add.
    ///
    /// That entry is a standby, because the joiner starts only after it is committed. Its id is the next free one, and
    /// stays the same if the joiner asks again. With pair secrets it is the id that the joiner has authenticated as.
    /// When the log applies the entry, it must ignore it if its id or its address is taken by then.
    pub fn member(&self) -> &Member {
        &self.pending.member
    }

    /// Returns whether a member already has the joiner's address.
    ///
    /// The joiner is then repeating its request, or has lost its disk. A voter that has lost its disk has forgotten its
    /// votes, so most protocols must refuse it until it has been removed.
    ///
    /// With pair secrets it is also true if the joiner's id belongs to a member at another address. If the id and the
    /// address do not both match [`member`](Self::member), [`accept`](Self::accept) refuses the joiner.
    pub fn is_known(&self) -> bool {
        self.pending.is_known
    }

    /// Returns the joiner's [`data`](super::Join::data).
    pub fn data(&self) -> &[u8] {
        &self.pending.data
    }

    /// Gives the joiner its id, as soon as a committed roster from `set_roster` has a member at its address.
    pub fn accept(mut self) {
        self.pending.decision = Decision::Accept;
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
            .field("member", &self.pending.member)
            .field("is_known", &self.pending.is_known)
            .finish_non_exhaustive()
    }
}
