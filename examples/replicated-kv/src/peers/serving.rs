//! Handles requests from other replicas.

use super::{Answer, NotDone, Question};
use crate::leader::Leader;
use crate::status::Observer;
use crate::types::Raft;

/// Dispatches a peer's request to Raft, the leader or the status observer. Clones share their state.
#[derive(Clone)]
pub(crate) struct Serving {
    pub(crate) raft: Raft,
    pub(crate) leader: Leader,
    pub(crate) observer: Observer,
}

impl Serving {
    pub(super) async fn answer(&self, question: Question) -> Answer {
        match question {
            Question::Leader(order) => Answer::Leader(self.leader.obey(order).await),
            Question::Status => Answer::Status(self.observer.own()),
            question => answer_engine(&self.raft, question).await,
        }
    }
}

/// Handles Raft's own RPCs. Any other request gets `NotLeader`.
pub(crate) async fn answer_engine(raft: &Raft, question: Question) -> Answer {
    match question {
        Question::Append(rpc) => Answer::Append(raft.append_entries(rpc).await),
        Question::Vote(rpc) => Answer::Vote(raft.vote(rpc).await),
        Question::Snapshot(rpc) => Answer::Snapshot(raft.install_snapshot(rpc).await),
        Question::Leader(_) | Question::Status => Answer::Leader(Err(NotDone::NotLeader)),
    }
}
