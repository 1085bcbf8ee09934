//! [`Check`]: finds out whether a founder with an empty log may start, and the peers' side of that.
//!
//! A founder that starts late and one that has lost its disk look the same. But a lost log does no harm once a leader has
//! committed an entry of its own term without that node: a majority of the others then has every committed entry. So if a
//! cluster exists, the founder waits for the word of such a leader.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use futures_util::future::join_all;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::Fatal;
use openraft::storage::RaftStateMachine;
use openraft::{Raft, RaftTypeConfig, ReadPolicy};
use replink_tokio::{Bytes, CodecError, CommittedRoster, ReplicaId, Role};
use serde::{Deserialize, Serialize};
use thiserror::Error;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::{Instant, sleep};

use crate::queue::{Queue, Request};
use crate::roster::keep_configured_links;
use crate::router::Router;
use crate::warnings::Topic;
use crate::wire::{Encoding, Header, Kind, Refusal};

/// The pause between two rounds of questions.
const ROUND_INTERVAL: Duration = Duration::from_millis(100);

/// How long a peer has for its answer. A leader first needs a round trip to a majority.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// What [`Group::check_empty_log`](crate::Group::check_empty_log) has found. In both cases the node may start its `Raft`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Discovery {
    /// No peer knows of a cluster. The node may call `Raft::initialize`.
    NoCluster,
    /// The cluster exists, and its leader will send the log. The node must not call `Raft::initialize`.
    Leader,
}

/// Why a founder with an empty log must not start, from [`Group::check_empty_log`](crate::Group::check_empty_log).
#[derive(Error)]
#[non_exhaustive]
pub enum EmptyLogError {
    /// The leader has seen this node store entries.
    #[error(
        "this node's log is empty, but it has stored entries before; start it with its log, or remove it and join with a new node ID"
    )]
    LostLog,
    /// A cluster exists, and this founder is not in it.
    #[error("this node's log is empty, and the cluster exists without it; join with a new node ID")]
    NotMember,
    /// The node ID cannot be serialized.
    #[error("the node ID cannot be encoded: {0}")]
    Encode(CodecError),
    /// The cluster has stopped.
    #[error("the cluster has stopped")]
    Stopped,
}

/// Shows the message, so that a `main` that returns this error prints the remedy.
impl fmt::Debug for EmptyLogError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// A peer's response to [`Kind::EmptyLog`]. The names of the variants are on the wire.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Answer {
    /// The peer has no entry from any leader.
    Empty,
    /// The peer has such entries, but is not a leader that a majority has just confirmed.
    HasLog,
    /// The peer leads, and the asker has never acknowledged an entry to it.
    Admitted,
    LostLog,
    NotMember,
}

/// Answers the question of the node `id`.
pub(crate) async fn answer_empty_log<C: RaftTypeConfig, SM: RaftStateMachine<C>>(
    raft: Raft<C, SM>,
    id: C::NodeId,
) -> Result<Answer, Fatal<C>> {
    // This goes through openraft's task, so the metrics are no longer those from before it has read the log.
    raft.is_initialized().await?;
    let acknowledged = || {
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.replication.as_ref().map(|nodes| nodes.get(&id).map(Option::is_some))
    };
    // A loss needs no confirmation, which a leader that depends on the asker could never get.
    if acknowledged() == Some(Some(true)) {
        return Ok(Answer::LostLog);
    }
    let is_confirmed = raft.is_leader() && raft.ensure_linearizable(ReadPolicy::ReadIndex).await.is_ok();
    // `initialize` writes the entry 0 without a leader.
    let has_log = raft.metrics().borrow_watched().last_log_index > Some(0);
    Ok(match acknowledged() {
        Some(Some(true)) => Answer::LostLog,
        Some(Some(false)) if is_confirmed => Answer::Admitted,
        Some(None) if is_confirmed => Answer::NotMember,
        _ if has_log => Answer::HasLog,
        _ => Answer::Empty,
    })
}

/// Answers the requests of a group that has no `Raft` yet, because its log is empty.
async fn serve_empty_log(mut requests: UnboundedReceiver<Request>) {
    while let Some(Request { header, reply, .. }) = requests.recv().await {
        let response = if header.kind == Kind::EmptyLog { Ok(Answer::Empty) } else { Err(Refusal::NoGroup) };
        reply.send(response).await;
    }
}

/// The asking side.
pub(crate) struct Check<'a> {
    router: &'a Router,
    group: u64,
    question: Bytes,
    /// Whether any peer has shown that the cluster exists.
    has_seen_cluster: bool,
}

impl<'a> Check<'a> {
    pub(crate) fn new(router: &'a Router, group: u64, id: &impl Serialize) -> Result<Self, EmptyLogError> {
        let header = Header { encoding: Encoding::Cbor, kind: Kind::EmptyLog, group, stream: 0 };
        let mut question = header.write(Header::SIZE);
        header.encoding.write(&mut question, id).map_err(EmptyLogError::Encode)?;
        Ok(Self { router, group, question: question.into(), has_seen_cluster: false })
    }

    pub(crate) async fn run(mut self, listen: Duration) -> Result<Discovery, EmptyLogError> {
        let router = self.router;
        keep_configured_links(router);
        // Founders that start together must be able to answer each other.
        let (queue, requests) = Queue::new();
        router.add_group(self.group, queue);
        let serve = async {
            serve_empty_log(requests).await;
            std::future::pending().await
        };
        tokio::select! {
            biased;
            () = router.cluster.stopped() => Err(EmptyLogError::Stopped),
            result = self.ask_until_decided(listen) => result,
            result = serve => result,
        }
    }

    async fn ask_until_decided(&mut self, listen: Duration) -> Result<Discovery, EmptyLogError> {
        let start = Instant::now();
        loop {
            let has_listened = start.elapsed() >= listen;
            let answers = self.ask_peers().await;
            for answer in answers.values().flatten() {
                match answer {
                    Answer::Empty => {}
                    Answer::HasLog => self.has_seen_cluster = true,
                    Answer::Admitted => return Ok(Discovery::Leader),
                    Answer::LostLog => return Err(EmptyLogError::LostLog),
                    Answer::NotMember => return Err(EmptyLogError::NotMember),
                }
            }
            if let Some(roster) = self.announced() {
                self.has_seen_cluster = true;
                // No member links with a replica that the roster lacks, so no leader could answer.
                let is_founder = roster.get(self.router.cluster.replica()).is_some_and(|own| own.joined == 0);
                if has_listened && !is_founder {
                    return Err(EmptyLogError::NotMember);
                }
            }
            if has_listened {
                let Some(reason) = self.reason_to_wait(&answers) else { return Ok(Discovery::NoCluster) };
                let message = format!("this node's log is empty, so it waits for {reason}");
                self.router.warn(Topic::EmptyLog, self.router.cluster.replica(), &message);
            }
            sleep(ROUND_INTERVAL).await;
        }
    }

    /// Returns what the node still needs to hear, or `None` if it may found the cluster.
    fn reason_to_wait(&self, answers: &BTreeMap<ReplicaId, Option<Answer>>) -> Option<&'static str> {
        if self.has_seen_cluster {
            return Some("a leader of the existing cluster; start the other voters with their logs");
        }
        if answers.values().any(Option::is_none) {
            return Some("a linked replica that has not started its Raft yet");
        }
        let mut voters = self.router.cluster.peers();
        voters.retain(|peer| peer.role == Role::Voter);
        let answered = voters.iter().filter(|peer| answers.contains_key(&peer.id)).count();
        // Together with this node, half of the other voters are a majority.
        (2 * answered < voters.len()).then_some("a majority of the founders; start them")
    }

    fn announced(&self) -> Option<CommittedRoster> {
        self.router.cluster.stats().membership?.announced
    }

    /// Asks every replica that has a link. `None` stands for one that has not answered.
    async fn ask_peers(&self) -> BTreeMap<ReplicaId, Option<Answer>> {
        let links = self.router.cluster.stats().links;
        let peers: BTreeSet<ReplicaId> = links.iter().map(|link| link.peer.replica).collect();
        let answers = join_all(peers.iter().map(|&peer| self.ask(peer))).await;
        peers.into_iter().zip(answers).collect()
    }

    async fn ask(&self, peer: ReplicaId) -> Option<Answer> {
        let call = self.router.cluster.request(peer, &self.question).timeout(ANSWER_TIMEOUT);
        let reply = call.urgent().await.ok()?;
        match Encoding::Cbor.read_reply(&reply).ok()? {
            Ok(answer) => Some(answer),
            // An older release does not know the question. If it has a roster, it announces that.
            Err(Refusal::Malformed) => Some(Answer::Empty),
            Err(_) => None,
        }
    }
}
