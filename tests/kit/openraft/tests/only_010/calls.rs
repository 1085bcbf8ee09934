//! Single RPCs. The test is host 0, and uses a client as the leader of term 1 would.

use std::assert_matches;
use std::future::pending;
use std::io::{self, Cursor};

use adapter::{Client, Encoding, Group, InMemory, InRecord, Network, SnapshotBytes};
use futures_util::{Stream, StreamExt, stream};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError};
use openraft::network::{RPCOption, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, StreamAppendError, StreamAppendResult, TransferLeaderRequest, VoteRequest,
};
use openraft::type_config::alias::{EntryOf, LogIdOf, SnapshotMetaOf, SnapshotOf, VoteOf};
use openraft::{EntryPayload, RaftNetworkFactory, Vote};
use replink_tokio::transport::config::ConfigBuilder;
use replink_tokio::transport::handshake::Secret;
use replink_tokio::turmoil::start_cluster;
use replink_tokio::{Bytes, HistoryId, Postcard, Raw, Received, ReplicaId};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::time::{Instant, sleep};
use turmoil::Sim;

use crate::node::{
    Disk, LATENCY, SECOND, config, connect, founders, host, leads, metrics, node_id, raft_config, replica,
    run_host, run_test, simulation, until,
};
use crate::{Types, logs};

type Response = Result<StreamAppendResult<Types>, RPCError<Types>>;

fn vote() -> VoteOf<Types> {
    Vote::new_committed(1, node_id(0))
}

fn log_id(index: u64) -> LogIdOf<Types> {
    LogIdOf::<Types>::new(vote().leader_id, index)
}

fn option() -> RPCOption {
    RPCOption::new(SECOND)
}

/// Returns the append of the entries at `indexes`, whose lines have `size` bytes. It commits them too.
fn append(indexes: std::ops::Range<u64>, size: usize) -> AppendEntriesRequest<Types> {
    let entry =
        |index| EntryOf::<Types> { log_id: log_id(index), payload: EntryPayload::Normal(line(index, size)) };
    AppendEntriesRequest {
        vote: vote(),
        prev_log_id: indexes.start.checked_sub(1).map(log_id),
        leader_commit: indexes.end.checked_sub(1).map(log_id),
        entries: indexes.map(entry).collect(),
    }
}

fn line(index: u64, size: usize) -> String {
    let index = index.to_string();
    " ".repeat(size.saturating_sub(index.len())) + &index
}

fn snapshot(size: usize) -> SnapshotOf<Types, Cursor<Vec<u8>>> {
    let meta = SnapshotMetaOf::<Types> { last_log_id: Some(log_id(9)), ..Default::default() };
    openraft::Snapshot { meta, snapshot: Cursor::new(line(0, size).into()) }
}

/// Returns a simulation in which host 1 runs group 0 on the returned disk.
fn with_follower(config: ConfigBuilder) -> (Sim<'static>, Disk) {
    add_follower(simulation(), config, InMemory::default())
}

fn add_follower(
    mut sim: Sim<'static>,
    config: ConfigBuilder,
    snapshots: impl SnapshotBytes<Data = Cursor<Vec<u8>>>,
) -> (Sim<'static>, Disk) {
    let disk = Disk::default();
    let served = disk.clone();
    run_host(&mut sim, 1, async move || {
        let group = connect(config, 1).await.0.group(0);
        let raft = served.start(node_id(1), raft_config(), &group).await;
        group.snapshots(snapshots).serve(&raft);
    });
    (sim, disk)
}

async fn network(config: ConfigBuilder) -> Network {
    let (network, _) = connect(config, 0).await;
    sleep(SECOND).await; // The follower starts its group.
    network
}

async fn client<S: SnapshotBytes>(mut group: Group<InRecord, S>) -> Client<Types, S> {
    RaftNetworkFactory::<Types>::new_client(&mut group, node_id(1), &replica(1)).await
}

async fn send(
    client: &mut Client<Types, InMemory>,
    appends: Vec<AppendEntriesRequest<Types>>,
) -> Vec<Response> {
    collect(client, stream::iter(appends)).await
}

async fn collect(
    client: &mut Client<Types, InMemory>,
    appends: impl Stream<Item = AppendEntriesRequest<Types>> + Send + Unpin + 'static,
) -> Vec<Response> {
    let responses = client.stream_append(appends, option()).await.unwrap();
    responses.map(|response| Ok(response?.map_err(Into::into))).collect().await
}

#[track_caller]
fn assert_unreachable(responses: &[Response], reason: &str) {
    let is_expected =
        matches!(responses, [Err(RPCError::Unreachable(error))] if error.to_string().contains(reason));
    assert!(is_expected, "{responses:?}");
}

#[test]
fn appends_are_pipelined_and_answered_in_order() {
    let (sim, disk) = with_follower(config(2));
    run_test(sim, 0, async move || {
        let mut client = client(network(config(2)).await.group(0)).await;
        let start = Instant::now();
        let responses = send(&mut client, (0..100).map(|n| append(n..n + 1, 8)).collect()).await;
        assert!(start.elapsed() < 20 * LATENCY, "a round trip for each would take ten times as long");
        assert_eq!(responses, (0..100).map(|n| Ok(Ok(Some(log_id(n))))).collect::<Vec<_>>());
        until(|| disk.lines() == (0..100).map(|n| line(n, 8)).collect::<Vec<_>>()).await;
    });
}

#[test]
fn a_conflict_ends_its_stream_but_not_the_next() {
    run_test(with_follower(config(2)).0, 0, async || {
        let mut client = client(network(config(2)).await.group(0)).await;
        let responses = send(&mut client, vec![append(0..1, 8), append(5..6, 8), append(6..7, 8)]).await;
        assert_eq!(responses, [Ok(Ok(Some(log_id(0)))), Ok(Err(StreamAppendError::Conflict(log_id(4))))]);
        assert_eq!(send(&mut client, vec![append(1..3, 8)]).await, [Ok(Ok(Some(log_id(2))))]);
    });
}

#[test]
fn a_batch_is_split_to_fit_the_frames_of_either_side() {
    for (encoding, own, peers) in [(Encoding::Cbor, 2048, 1 << 20), (Encoding::Postcard, 1 << 20, 2048)] {
        let (sim, disk) = with_follower(config(2).max_frame_size(peers));
        run_test(sim, 0, async move || {
            let mut client =
                client(network(config(2).max_frame_size(own)).await.encoding(encoding).group(0)).await;
            let responses = send(&mut client, vec![append(0..300, 200), append(300..301, 200)]).await;
            assert!(responses.len() > 30 && responses.iter().all(|response| matches!(response, Ok(Ok(_)))));
            until(|| disk.lines() == (0..301).map(|n| line(n, 200)).collect::<Vec<_>>()).await;
            assert_unreachable(&send(&mut client, vec![append(301..303, 3000)]).await, "max_frame_size");
        });
    }
}

#[test]
fn another_node_or_group_refuses() {
    let (sim, disk) = with_follower(config(2));
    run_test(sim, 0, async move || {
        let network = network(config(2)).await;
        let mut other_group = client(network.group(1)).await;
        assert_unreachable(&send(&mut other_group, vec![append(0..1, 8)]).await, "does not run this group");

        let mut earlier =
            RaftNetworkFactory::<Types>::new_client(&mut network.group(0), node_id(7), &replica(1)).await;
        assert_unreachable(&send(&mut earlier, vec![append(0..1, 8)]).await, "another node has its slot");
        let errors = [
            earlier.vote(VoteRequest::new(vote(), None), option()).await.unwrap_err().to_string(),
            earlier
                .full_snapshot(vote(), snapshot(1 << 20), pending(), option())
                .await
                .unwrap_err()
                .to_string(),
        ];
        assert!(errors.iter().all(|error| error.contains("another node has its slot")), "{errors:?}");
        assert!(disk.lines().is_empty());
    });
}

#[test]
fn only_a_lost_request_is_retried_without_backoff() {
    run_test(with_follower(config(2)).0, 0, async || {
        let mut client = client(network(config(2)).await.group(0)).await;
        turmoil::partition("host-0", "host-1");
        let timed_out = client.vote(VoteRequest::new(vote(), None), option()).await;
        assert_matches!(&timed_out, Err(RPCError::Timeout(error)) if error.id == node_id(0));
        let lost = send(&mut client, vec![append(0..1, 8)]).await;
        assert_matches!(*lost, [Err(RPCError::Network(_))]);
        assert_unreachable(&send(&mut client, vec![append(0..1, 8)]).await, "the link is down");
    });
}

/// openraft's default implementation would grant it.
#[test]
fn a_pre_vote_reaches_the_peer_and_changes_no_vote() {
    run_test(with_follower(config(2)).0, 0, async || {
        let mut client = client(network(config(2)).await.group(0)).await;
        send(&mut client, vec![append(0..3, 8)]).await;
        sleep(5 * SECOND).await; // The leader's lease ends.
        let request = |last| VoteRequest::new(Vote::new(2, node_id(0)), Some(log_id(last)));
        assert!(!client.pre_vote(request(1), option()).await.unwrap().vote_granted);
        assert!(client.pre_vote(request(2), option()).await.unwrap().vote_granted);
        assert_eq!(send(&mut client, vec![append(3..4, 8)]).await, [Ok(Ok(Some(log_id(3))))]);
    });
}

#[test]
fn a_leader_transfers_its_leadership() {
    run_test(with_follower(config(2)).0, 0, async || {
        let raft = Disk::default().start(node_id(0), raft_config(), &network(config(2)).await.group(0)).await;
        raft.initialize(founders(2)).await.unwrap();
        until(|| leads(&raft)).await;
        raft.client_write("first".to_owned()).await.unwrap();
        let start = Instant::now();
        raft.trigger().transfer_leader(node_id(1)).await.unwrap();
        until(|| metrics(&raft).current_leader == Some(node_id(1))).await;
        assert!(start.elapsed() < 30 * LATENCY, "it took an election timeout");
    });
}

#[test]
fn a_snapshot_keeps_to_the_rate_limit_and_stops_when_cancelled() {
    let (sim, disk) = with_follower(config(2));
    run_test(sim, 0, async move || {
        let mut client = client(network(config(2).bulk_rate(1 << 20)).await.group(0)).await;
        let cancel = async {
            sleep(SECOND).await;
            ReplicationClosed::new("cancelled")
        };
        let cancelled = client.full_snapshot(vote(), snapshot(4 << 20), cancel, option()).await;
        assert_matches!(cancelled, Err(StreamingError::Closed(_)));
        sleep(10 * SECOND).await;
        assert!(disk.lines().is_empty());

        let start = Instant::now();
        assert_eq!(
            client.full_snapshot(vote(), snapshot(4 << 20), pending(), option()).await.unwrap().vote,
            vote()
        );
        assert!(start.elapsed() > 3 * SECOND);
        assert!(disk.lines() == [line(0, 4 << 20)]);
    });
}

/// Sends half of a snapshot, and then fails.
struct BrokenDisk;

impl SnapshotBytes for BrokenDisk {
    type Data = Cursor<Vec<u8>>;

    async fn send(&self, data: Self::Data, to: &mut (impl AsyncWrite + Unpin + Send)) -> io::Result<()> {
        to.write_all(&data.get_ref()[..data.get_ref().len() / 2]).await?;
        Err(io::Error::other("bad sector"))
    }

    async fn receive(&self, from: &mut (impl AsyncRead + Unpin + Send)) -> io::Result<Self::Data> {
        InMemory::default().receive(from).await
    }
}

#[test]
fn a_part_of_a_snapshot_is_never_installed() {
    let (sim, disk) = with_follower(config(2));
    run_test(sim, 0, async move || {
        let mut client = client(network(config(2)).await.group(0).snapshots(BrokenDisk)).await;
        let failed = client.full_snapshot(vote(), snapshot(1000), pending(), option()).await;
        assert_matches!(&failed, Err(StreamingError::Unreachable(error)) if error.to_string().contains("bad sector"));
        sleep(SECOND).await;
        assert!(disk.lines().is_empty());
    });
}

#[test]
fn the_sender_logs_once_why_its_snapshots_fail() {
    logs::capture();
    run_test(with_follower(config(2)).0, 0, async || {
        let mut client = client(network(config(2)).await.group(0).snapshots(BrokenDisk)).await;
        for _ in 0..3 {
            client.full_snapshot(vote(), snapshot(1000), pending(), option()).await.unwrap_err();
        }
        assert_eq!(logs::count("has failed: the snapshot cannot be sent: bad sector"), 1);
    });
}

#[test]
fn every_kind_of_rpc_is_refused_by_another_history() {
    let mut sim = simulation();
    run_host(&mut sim, 1, async || {
        let (network, _) = connect(config(2), 1).await;
        network.set_history(HistoryId::new(0xb));
        Disk::default().start(node_id(1), raft_config(), &network.group(0)).await;
    });
    run_test(sim, 0, async || {
        let network = network(config(2)).await;
        let mut client = client(network.group(0)).await;
        network.set_history(HistoryId::new(0xa));
        let reason = "another history, 000000000000000b";
        assert_unreachable(&send(&mut client, vec![append(0..1, 8)]).await, reason);
        let transfer = TransferLeaderRequest::new(vote(), node_id(1), None);
        let errors = [
            client.vote(VoteRequest::new(vote(), None), option()).await.unwrap_err().to_string(),
            client.pre_vote(VoteRequest::new(vote(), None), option()).await.unwrap_err().to_string(),
            client.transfer_leader(transfer, option()).await.unwrap_err().to_string(),
            client
                .full_snapshot(vote(), snapshot(1 << 20), pending(), option())
                .await
                .unwrap_err()
                .to_string(),
        ];
        assert!(errors.iter().all(|error| error.contains(reason)), "{errors:?}");

        for (index, history) in [(0, None), (1, HistoryId::new(0xb))] {
            network.set_history(history);
            assert_eq!(
                send(&mut client, vec![append(index..index + 1, 8)]).await,
                [Ok(Ok(Some(log_id(index))))]
            );
        }
    });
}

#[test]
fn a_group_whose_raft_has_shut_down_is_forgotten() {
    run_test(simulation(), 0, async || {
        let (network, _cluster) = connect(config(1), 0).await;
        let raft = Disk::default().start(node_id(0), raft_config(), &network.group(77)).await;
        assert!(format!("{network:?}").contains("[77]"));
        raft.shutdown().await.unwrap();
        until(|| format!("{network:?}").contains("[]")).await;
    });
}

#[test]
fn the_applications_requests_pass_and_malformed_ones_are_refused() {
    let mut sim = simulation();
    run_host(&mut sim, 1, async || {
        let (cluster, incoming) = start_cluster(config(2).build().unwrap(), ReplicaId(1), 0).await.unwrap();
        let network = Network::new(cluster);
        Disk::default().start(node_id(1), raft_config(), &network.group(0)).await;
        let echo = |received: Received| {
            if let Received::Request(request, responder) = received {
                tokio::spawn(responder.reply(&request));
            }
        };
        network.serve(incoming, echo).await;
    });
    run_test(sim, 0, async || {
        let (_, cluster) = connect(config(2), 0).await;
        for own in [&b""[..], b"\xffRf", b"hello"] {
            assert_eq!(cluster.request(ReplicaId(1), &own.into()).await.unwrap(), own);
        }
        for (encoding, kind) in
            [0, 1].into_iter().flat_map(|encoding| (0..8).map(move |kind| (encoding, kind)))
        {
            let request = [&b"\xffRft"[..], &[encoding, kind], &[0; 16], &[0xff; 40]].concat();
            assert_eq!(cluster.request(ReplicaId(1), &request.into()).await.unwrap(), &b"\x01"[..]);
        }
    });
}

#[test]
fn a_peer_with_another_protocol_rejects_the_requests() {
    let mut sim = simulation();
    run_host(&mut sim, 1, async || {
        let started =
            start_cluster::<Postcard<(), Result<u8, u8>>>(config(2).build().unwrap(), ReplicaId(1), 0);
        started.await.unwrap().1.for_each(async |_| {}).await;
    });
    run_test(sim, 0, async || {
        let network = network(config(2)).await;
        assert_unreachable(
            &send(&mut client(network.group(0)).await, vec![append(0..1, 8)]).await,
            "cannot decode",
        );
    });
}

#[test]
fn a_response_about_other_entries_is_an_error() {
    let mut sim = simulation();
    run_host(&mut sim, 1, async || {
        let (_, mut incoming) =
            start_cluster::<Raw>(config(2).build().unwrap(), ReplicaId(1), 0).await.unwrap();
        let wrong: [StreamAppendResult<Types>; 2] =
            [Ok(Some(log_id(9))), Err(StreamAppendError::Conflict(log_id(9)))];
        let mut replies = wrong
            .iter()
            .map(|response| Bytes::from(postcard::serialize_with_flavor(response, vec![0]).unwrap()));
        while let Some(received) = incoming.recv().await {
            if let Received::Request(_, responder) = received {
                responder.reply(&replies.next().unwrap()).await.unwrap();
            }
        }
    });
    run_test(sim, 0, async || {
        let mut client = client(network(config(2)).await.encoding(Encoding::Postcard).group(0)).await;
        for _ in 0..2 {
            assert_unreachable(&send(&mut client, vec![append(0..1, 8)]).await, "other log entries");
        }
    });
}

#[test]
fn a_stalled_group_holds_a_bounded_backlog_and_recovers() {
    let (sim, disk) = with_follower(config(2));
    run_test(sim, 0, async move || {
        let mut client = client(network(config(2)).await.group(0)).await;
        disk.is_stalled.send_replace(true);
        let appends = || vec![append(0..1, 5 << 20)];
        for _ in 0..3 {
            let responses = send(&mut client, appends()).await;
            assert_matches!(*responses, [Err(RPCError::Timeout(_))]);
        }
        assert_unreachable(&send(&mut client, appends()).await, "queue there is full");
        disk.is_stalled.send_replace(false);
        sleep(SECOND).await;
        assert_eq!(send(&mut client, appends()).await, [Ok(Ok(Some(log_id(0))))]);
    });
}

#[test]
fn an_entry_that_outlasts_the_time_limit_on_a_slow_link_is_acknowledged() {
    // Two segments of 64 KiB are on their way at a time, which makes 256 KiB/s.
    let sim = turmoil::Builder::new()
        .rng_seed(0)
        .tcp_capacity(2)
        .tick_duration(SECOND / 20)
        .min_message_latency(SECOND / 2)
        .max_message_latency(SECOND / 2)
        .simulation_duration(300 * SECOND)
        .build();
    run_test(add_follower(sim, config(2), InMemory::default()).0, 0, async || {
        let mut client = client(network(config(2)).await.encoding(Encoding::Postcard).group(0)).await;
        let mut timeouts = 0;
        loop {
            match &*send(&mut client, vec![append(0..1, 3 << 20)]).await {
                [Ok(Ok(_))] => break,
                [Err(RPCError::Timeout(_))] if timeouts < 4 => timeouts += 1,
                other => panic!("after {timeouts} timeouts: {other:?}"),
            }
        }
        assert!(timeouts > 0, "the link is too fast for this test");
    });
}

/// Takes 15 s to store a snapshot that has arrived.
struct SlowDisk;

impl SnapshotBytes for SlowDisk {
    type Data = Cursor<Vec<u8>>;

    async fn send(&self, data: Self::Data, to: &mut (impl AsyncWrite + Unpin + Send)) -> io::Result<()> {
        InMemory::default().send(data, to).await
    }

    async fn receive(&self, from: &mut (impl AsyncRead + Unpin + Send)) -> io::Result<Self::Data> {
        let data = InMemory::default().receive(from).await;
        sleep(15 * SECOND).await;
        data
    }
}

#[test]
fn a_snapshot_that_is_slow_to_install_gets_more_time() {
    let (sim, disk) = add_follower(simulation(), config(2), SlowDisk);
    run_test(sim, 0, async move || {
        let mut client = client(network(config(2)).await.group(0)).await;
        let first = client.full_snapshot(vote(), snapshot(100), pending(), option()).await;
        assert_matches!(first, Err(StreamingError::Timeout(_)));
        client.full_snapshot(vote(), snapshot(100), pending(), option()).await.unwrap();
        assert_eq!(disk.lines(), [line(0, 100)]);
    });
}

#[test]
fn a_deposed_leaders_snapshot_is_rejected_at_once_and_ends_no_other() {
    let (sim, disk) = with_follower(config(2));
    run_test(sim, 0, async move || {
        let network = network(config(2).bulk_rate(128 << 10)).await;
        let (mut leader, mut deposed) = (client(network.group(0)).await, client(network.group(0)).await);
        let mut send_stale = async || {
            let start = Instant::now();
            let response = deposed.full_snapshot(vote(), snapshot(1 << 20), pending(), option()).await;
            (response.unwrap().vote, start.elapsed() < 4 * SECOND)
        };
        let [second, third] = [2, 3].map(|term| Vote::new_committed(term, node_id(5)));

        // The follower knows of the newer leader only from its snapshot.
        let (installed, rejected) =
            tokio::join!(leader.full_snapshot(second, snapshot(512 << 10), pending(), option()), async {
                sleep(SECOND).await;
                send_stale().await
            });
        assert_eq!((installed.unwrap().vote, rejected), (second, (second, true)));
        assert!(disk.lines() == [line(0, 512 << 10)]);

        send(&mut leader, vec![AppendEntriesRequest { vote: third, ..append(10..11, 8) }]).await;
        assert_eq!(send_stale().await, (third, true));
    });
}

#[test]
fn a_restarted_leaders_first_stream_is_not_taken_for_a_closed_one() {
    run_test(with_follower(config(2)).0, 0, async || {
        let (network, cluster) = connect(config(2), 0).await;
        sleep(SECOND).await;
        let responses = send(&mut client(network.group(0)).await, vec![append(5..6, 8)]).await;
        assert_eq!(responses, [Ok(Err(StreamAppendError::Conflict(log_id(4))))]);

        // A new network numbers its streams from the start, as that of a new process does.
        let mut restarted = client(Network::new(cluster).group(0)).await;
        let append = AppendEntriesRequest { vote: Vote::new_committed(2, node_id(0)), ..append(0..1, 8) };
        assert_eq!(send(&mut restarted, vec![append]).await, [Ok(Ok(Some(log_id(0))))]);
    });
}

#[test]
fn requests_that_no_leader_would_send_are_refused() {
    type Change<'a> = &'a dyn Fn(&mut AppendEntriesRequest<Types>);
    run_test(with_follower(config(2)).0, 0, async || {
        let mut client = client(network(config(2)).await.group(0)).await;
        let later = |index| LogIdOf::<Types>::new(Vote::new_committed(2, node_id(0)).leader_id, index);
        let changes: [Change<'_>; 7] = [
            &|rpc| rpc.entries[0].log_id.index = 7,
            &|rpc| rpc.entries[1].log_id.index = 7,
            &|rpc| rpc.entries[0].log_id = later(0),
            &|rpc| rpc.entries[1].log_id = later(1),
            &|rpc| rpc.prev_log_id = Some(log_id(u64::MAX)),
            &|rpc| rpc.vote.committed = false,
            &|rpc| rpc.vote.leader_id.node_id = node_id(1),
        ];
        for change in changes {
            let mut rpc = append(0..2, 8);
            change(&mut rpc);
            assert_unreachable(&send(&mut client, vec![rpc]).await, "cannot decode");
        }
        for last in [later(9), log_id(u64::MAX)] {
            let mut snapshot = snapshot(100);
            snapshot.meta.last_log_id = Some(last);
            let error = client.full_snapshot(vote(), snapshot, pending(), option()).await.unwrap_err();
            assert!(error.to_string().contains("cannot decode"), "{error}");
        }
        assert_eq!(send(&mut client, vec![append(0..2, 8)]).await, [Ok(Ok(Some(log_id(1))))]);
    });
}

#[test]
fn a_snapshot_that_loses_its_link_is_not_installed_and_can_be_sent_again() {
    let (sim, disk) = with_follower(config(2));
    run_test(sim, 0, async move || {
        let (network, cluster) = connect(config(2).bulk_rate(128 << 10), 0).await;
        let mut client = client(network.group(0)).await;
        sleep(SECOND).await;
        let (lost, ()) =
            tokio::join!(client.full_snapshot(vote(), snapshot(512 << 10), pending(), option()), async {
                sleep(SECOND).await;
                turmoil::partition("host-0", "host-1");
            });
        assert_matches!(lost, Err(StreamingError::Network(_)));
        turmoil::repair("host-0", "host-1");
        cluster.wait_for_peer(ReplicaId(1)).await.unwrap();
        assert!(disk.lines().is_empty());
        client.full_snapshot(vote(), snapshot(512 << 10), pending(), option()).await.unwrap();
        assert!(disk.lines() == [line(0, 512 << 10)]);
    });
}

#[test]
fn a_key_rotation_fails_no_append_and_no_snapshot() {
    let key = |number: u8| {
        Secret::new(format!("a-secret-for-tests-32-bytes-or-more-{number}").into_bytes()).unwrap()
    };
    let (sim, disk) = with_follower(config(2).accept_secret(key(8)));
    run_test(sim, 0, async move || {
        let config = || config(2).bulk_rate(128 << 10);
        let (network, cluster) = connect(config(), 0).await;
        let (mut appends, mut snapshots) = (client(network.group(0)).await, client(network.group(0)).await);
        sleep(SECOND).await;
        let paced = stream::iter(0..9).then(async |n| {
            sleep(SECOND / 4).await;
            append(n..n + 1, 8)
        });
        let (responses, installed, ()) = tokio::join!(
            collect(&mut appends, Box::pin(paced)),
            snapshots.full_snapshot(vote(), snapshot(512 << 10), pending(), option()),
            async {
                sleep(SECOND).await;
                cluster.reload(config().shared_secret(key(8)).build().unwrap()).unwrap();
            },
        );
        assert_eq!(cluster.stats().links_renewed, [(ReplicaId(1), 1)]);
        assert_eq!(responses, (0..9).map(|n| Ok(Ok(Some(log_id(n))))).collect::<Vec<_>>());
        assert_eq!(installed.unwrap().vote, vote());
        assert!(disk.lines() == [line(0, 512 << 10)]);
    });
}

#[test]
fn a_backoff_in_openrafts_configuration_replaces_the_adapters() {
    run_test(with_follower(config(2)).0, 0, async || {
        let network = network(config(2)).await;
        let own = openraft::Config { backoff: Some("1s".to_owned()), ..raft_config() };
        let unset = openraft::Config { backoff: None, ..raft_config() };
        for (settings, expected) in
            [(raft_config(), Some(2 * LATENCY)), (unset, Some(2 * LATENCY)), (own, None)]
        {
            Disk::default().start(node_id(0), settings, &network.group(0)).await;
            let backoff = client(network.group(0)).await.backoff();
            assert_eq!(backoff.and_then(|mut pauses| pauses.next()), expected);
        }
    });
}

/// openraft keeps its log open until the stream has ended, and a successor needs that log.
#[test]
fn a_stream_without_replies_ends_when_its_raft_stops() {
    run_test(with_follower(config(2)).0, 0, async || {
        let group = network(config(2)).await.group(0);
        let raft = Disk::default().start(node_id(0), raft_config(), &group).await;
        let mut client = client(group).await;
        turmoil::hold(host(0), host(1));
        let start = Instant::now();
        let (responses, stopped) = tokio::join!(send(&mut client, vec![append(0..1, 8)]), raft.shutdown());
        stopped.unwrap();
        assert!(responses.is_empty() && start.elapsed() < SECOND, "{responses:?}");
    });
}
