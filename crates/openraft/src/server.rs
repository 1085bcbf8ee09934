//! [`Server`]: the task that passes one group's requests to its `Raft`.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::io;
use std::pin::pin;
use std::sync::Arc;

use futures_util::future::{AbortHandle, BoxFuture, abortable};
use futures_util::stream::{self, FuturesUnordered};
use futures_util::{FutureExt, StreamExt};
use openraft::async_runtime::WatchReceiver;
use openraft::entry::RaftEntry;
use openraft::raft::{AppendEntriesRequest, SnapshotResponse, TransferLeaderRequest, VoteRequest};
use openraft::storage::RaftStateMachine;
use openraft::type_config::alias::{LogIdOf, SnapshotMetaOf, VoteOf};
use openraft::vote::{RaftLeaderId, RaftVote};
use openraft::{Raft, RaftTypeConfig, Snapshot};
use replink_tokio::{Body, Cluster, CodecError, ReplicaId};
use serde::Serialize;
use tokio::io::AsyncReadExt;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use crate::local::answer_empty_log;
use crate::queue::{Reply, Request};
use crate::shutdown::stopped;
use crate::snapshot::SnapshotBytes;
use crate::wire::{Encoding, Header, Kind, Refusal};

/// A decoded request.
enum Rpc<C: RaftTypeConfig> {
    Append(AppendEntriesRequest<C>),
    Heartbeat(AppendEntriesRequest<C>),
    Vote(VoteRequest<C>),
    PreVote(VoteRequest<C>),
    TransferLeader(TransferLeaderRequest<C>),
    Snapshot((VoteOf<C>, SnapshotMetaOf<C>)),
    /// The question of this node, whose log is empty.
    EmptyLog(C::NodeId),
}

impl<C: RaftTypeConfig> Rpc<C> {
    /// Returns the target and the RPC.
    fn decode(
        Header { encoding, kind, .. }: Header,
        request: &[u8],
    ) -> Result<(C::NodeId, Self), CodecError> {
        let bytes = &mut &request[Header::SIZE..];
        let target: C::NodeId = encoding.read(bytes)?;
        let rpc = match kind {
            Kind::Append => Self::Append(Self::decode_append(encoding, bytes)?),
            Kind::Heartbeat => Self::Heartbeat(Self::decode_append(encoding, bytes)?),
            Kind::Vote => Self::Vote(encoding.read(bytes)?),
            Kind::PreVote => Self::PreVote(encoding.read(bytes)?),
            Kind::TransferLeader => Self::TransferLeader(encoding.read(bytes)?),
            Kind::Snapshot => Self::Snapshot(encoding.read(bytes)?),
            Kind::EmptyLog => Self::EmptyLog(target.clone()),
        };
        if !rpc.is_consistent(&target) {
            return Err(CodecError::new("its vote and its log IDs contradict each other"));
        }
        Ok((target, rpc))
    }

    /// Returns whether a leader could have sent this to `target`. openraft assumes so, and would otherwise panic or
    /// store a log with gaps.
    fn is_consistent(&self, target: &C::NodeId) -> bool {
        let (vote, mut last, entries) = match self {
            Self::Append(rpc) | Self::Heartbeat(rpc) => (&rpc.vote, rpc.prev_log_id.clone(), &*rpc.entries),
            Self::Snapshot((vote, meta)) => (vote, meta.last_log_id.clone(), &[][..]),
            Self::Vote(_) | Self::PreVote(_) | Self::TransferLeader(_) | Self::EmptyLog(_) => return true,
        };
        let next_index =
            |last: &Option<LogIdOf<C>>| last.as_ref().map_or(Some(0), |last| last.index().checked_add(1));
        for entry in entries {
            let log_id = entry.log_id();
            if Some(log_id.index()) != next_index(&last) || Some(&log_id) < last.as_ref() {
                return false;
            }
            last = Some(log_id);
        }
        let leader = vote.leader_id();
        vote.is_committed()
            && leader.node_id() != target
            && next_index(&last).is_some()
            && last.is_none_or(|last| *last.committed_leader_id() <= leader.to_committed())
    }

    fn decode_append(encoding: Encoding, bytes: &mut &[u8]) -> Result<AppendEntriesRequest<C>, CodecError> {
        let (vote, prev_log_id, leader_commit) = encoding.read(bytes)?;
        let mut entries = Vec::new();
        while !bytes.is_empty() {
            entries.push(encoding.read(bytes)?);
        }
        Ok(AppendEntriesRequest { vote, prev_log_id, entries, leader_commit })
    }
}

/// The receiving side of one `stream_append` call. Dropping it ends the stream after the appends that it has.
struct AppendStream<C: RaftTypeConfig> {
    number: u64,
    /// Sets the stream apart from one with the same number that the peer opened before a restart.
    vote: VoteOf<C>,
    appends: UnboundedSender<AppendEntriesRequest<C>>,
    replies: UnboundedSender<Reply>,
}

pub(crate) struct Server<C: RaftTypeConfig, SM: RaftStateMachine<C>, S> {
    raft: Raft<C, SM>,
    snapshots: Arc<S>,
    group: u64,
    /// Each job answers one request, or one stream of appends.
    jobs: FuturesUnordered<BoxFuture<'static, ()>>,
    /// The latest stream from each peer.
    streams: BTreeMap<ReplicaId, AppendStream<C>>,
    /// The vote of the latest snapshot, and the handle that ends its job. A group receives one at a time.
    snapshot_job: Option<(VoteOf<C>, AbortHandle)>,
    /// Whether the last request was undecodable. Only the first of a series is logged.
    is_undecodable: bool,
}

impl<C: RaftTypeConfig, SM: RaftStateMachine<C, SnapshotData = S::Data>, S: SnapshotBytes> Server<C, SM, S> {
    pub(crate) fn new(raft: Raft<C, SM>, snapshots: Arc<S>, group: u64) -> Self {
        let (jobs, streams) = Default::default();
        Self { raft, snapshots, group, jobs, streams, snapshot_job: None, is_undecodable: false }
    }

    pub(crate) async fn run(mut self, mut requests: UnboundedReceiver<Request>, cluster: Cluster) {
        // In a `FuturesUnordered`, the future is polled only when it is woken, instead of for every request.
        let mut stopped: FuturesUnordered<_> = [stopped(self.raft.clone(), cluster)].into_iter().collect();
        loop {
            tokio::select! {
                biased;
                _ = stopped.next() => return,
                Some(()) = self.jobs.next() => {}
                request = requests.recv() => match request {
                    Some(request) => self.dispatch(request),
                    None => return,
                },
            }
        }
    }

    fn dispatch(&mut self, Request { header, bytes, reply }: Request) {
        let rpc = match self.decode(header, &bytes, reply.responder.peer()) {
            Ok(rpc) => rpc,
            Err(refusal) => return self.jobs.push(reply.send::<()>(Err(refusal)).boxed()),
        };
        let raft = || self.raft.clone();
        let job = match rpc {
            Rpc::Append(rpc) => return self.append(header.stream, rpc, reply),
            Rpc::Heartbeat(rpc) => answer_heartbeat(raft(), rpc, reply).boxed(),
            Rpc::Vote(rpc) => answer(raft(), reply, async |raft| raft.vote(rpc).await),
            Rpc::PreVote(rpc) => answer(raft(), reply, async |raft| raft.pre_vote(rpc).await),
            Rpc::TransferLeader(rpc) => {
                answer(raft(), reply, async |raft| raft.handle_transfer_leader(rpc).await)
            }
            Rpc::Snapshot((vote, meta)) => self.receive_snapshot(vote, meta, reply),
            Rpc::EmptyLog(id) => answer(raft(), reply, async |raft| answer_empty_log(raft, id).await),
        };
        self.jobs.push(job);
    }

    fn decode(&mut self, header: Header, request: &[u8], peer: ReplicaId) -> Result<Rpc<C>, Refusal> {
        let decoded = Rpc::decode(header, request);
        let was_undecodable = std::mem::replace(&mut self.is_undecodable, decoded.is_err());
        match decoded {
            Ok((_, rpc @ Rpc::EmptyLog(_))) => Ok(rpc),
            Ok((target, rpc)) if target == *self.raft.node_id() => Ok(rpc),
            Ok(_) => Err(Refusal::WrongNode),
            Err(error) => {
                if !was_undecodable {
                    let (group, error) = (self.group, error.to_string());
                    tracing::warn!("group {group} cannot decode a request from replica {peer}: {error:?}");
                }
                Err(Refusal::Malformed)
            }
        }
    }

    fn append(&mut self, number: u64, rpc: AppendEntriesRequest<C>, reply: Reply) {
        let peer = reply.responder.peer();
        let stream = match self.streams.remove(&peer) {
            Some(stream) if stream.number == number && stream.vote == rpc.vote => stream,
            _ => self.open_stream(number, rpc.vote.clone()),
        };
        // After a rejection the stream is closed, and the leader has abandoned the appends that follow.
        if stream.replies.send(reply).is_ok() {
            let _ = stream.appends.send(rpc);
        }
        self.streams.insert(peer, stream);
    }

    fn open_stream(&self, number: u64, vote: VoteOf<C>) -> AppendStream<C> {
        let ((appends, mut input), (replies, mut waiting)) =
            (unbounded_channel(), unbounded_channel::<Reply>());
        let results = self.raft.stream_append(stream::poll_fn(move |context| input.poll_recv(context)));
        self.jobs.push(Box::pin(async move {
            let mut results = pin!(results.fuse());
            while let Some(reply) = waiting.recv().await {
                let result = results.next().await.and_then(Result::ok);
                let is_accepted = matches!(result, Some(Ok(_)));
                reply.send(result.ok_or(Refusal::NoGroup)).await;
                if !is_accepted {
                    break;
                }
            }
        }));
        AppendStream { number, vote, appends, replies }
    }

    fn receive_snapshot(
        &mut self,
        vote: VoteOf<C>,
        meta: SnapshotMetaOf<C>,
        mut reply: Reply,
    ) -> BoxFuture<'static, ()> {
        if let Some(higher) = self.higher_vote(&vote) {
            return reply.send(Ok(SnapshotResponse::<C>::new(higher))).boxed();
        }
        let Some(body) = reply.responder.body() else {
            return reply.send::<()>(Err(Refusal::Malformed)).boxed();
        };
        let (raft, snapshots, group) = (self.raft.clone(), Arc::clone(&self.snapshots), self.group);
        let latest_vote = vote.clone();
        let (job, handle) = abortable(async move {
            match read_snapshot(&*snapshots, body).await {
                Ok(snapshot) => {
                    let result = raft.install_full_snapshot(vote, Snapshot { meta, snapshot }).await;
                    reply.send_result(result).await;
                }
                Err(error) => {
                    let peer = reply.responder.peer();
                    tracing::warn!("group {group} cannot receive the snapshot from replica {peer}: {error}");
                    reply.send::<()>(Err(Refusal::SnapshotFailed)).await;
                }
            }
        });
        if let Some((_, earlier)) = self.snapshot_job.replace((latest_vote, handle)) {
            earlier.abort();
        }
        job.map(drop).boxed()
    }

    /// Returns a vote that has deposed the owner of `vote`. openraft would reject that owner's snapshot only after the
    /// transfer, which would have ended the transfer of its successor.
    fn higher_vote(&self, vote: &VoteOf<C>) -> Option<VoteOf<C>> {
        let own = self.raft.server_metrics().borrow_watched().vote.clone();
        let latest = self.snapshot_job.as_ref().map(|(vote, _)| vote.clone());
        [own]
            .into_iter()
            .chain(latest)
            .find(|other| RaftVote::partial_cmp(other, vote) == Some(Ordering::Greater))
    }
}

fn answer<R, T, E, F>(raft: R, reply: Reply, call: impl FnOnce(R) -> F) -> BoxFuture<'static, ()>
where
    T: Serialize + 'static,
    E: 'static,
    F: Future<Output = Result<T, E>> + Send + 'static,
{
    call(raft).then(|result| reply.send_result(result)).boxed()
}

async fn answer_heartbeat<C: RaftTypeConfig, SM: RaftStateMachine<C>>(
    raft: Raft<C, SM>,
    rpc: AppendEntriesRequest<C>,
    reply: Reply,
) {
    let result = pin!(raft.stream_append(stream::iter([rpc]))).next().await;
    reply.send(result.and_then(Result::ok).ok_or(Refusal::NoGroup)).await;
}

/// Reads the snapshot, and checks that the transfer was complete even if `snapshots` has not noticed an error.
async fn read_snapshot<S: SnapshotBytes>(snapshots: &S, mut body: Body) -> io::Result<S::Data> {
    let snapshot = snapshots.receive(&mut body).await?;
    match body.read(&mut [0]).await? {
        0 => Ok(snapshot),
        _ => Err(io::Error::other("SnapshotBytes::receive has left bytes unread")),
    }
}
