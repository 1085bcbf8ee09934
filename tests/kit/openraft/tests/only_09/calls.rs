//! Single RPCs. The test is host 0, and uses a client as the leader of term 1 would.

use std::future::pending;
use std::ops::Range;

use adapter::{Client, InStore, Network};
use openraft::network::RPCOption;
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, VoteRequest};
use openraft::{Entry, EntryPayload, RaftNetwork, RaftNetworkFactory, Snapshot};
use replink_tokio::transport::config::ConfigBuilder;
use tokio::time::{Instant, sleep, timeout};

use crate::Types;
use crate::node::{
    Disk, LATENCY, SECOND, config, connect, node_id, raft_config, replica, run_host, run_test, simulation,
    until,
};
use crate::version::{File, LogId, SnapshotMeta, Vote};

fn vote(term: u64) -> Vote {
    Vote::new_committed(term, node_id(0))
}

fn log_id(index: u64) -> LogId {
    LogId::new(vote(1).leader_id, index)
}

fn option() -> RPCOption {
    RPCOption::new(SECOND)
}

/// Returns the append of the entries at `indexes`. It commits them too.
fn append(indexes: Range<u64>) -> AppendEntriesRequest<Types> {
    let entry =
        |index| Entry { log_id: log_id(index), payload: EntryPayload::Normal(format!("{index:200}")) };
    AppendEntriesRequest {
        vote: vote(1),
        prev_log_id: indexes.start.checked_sub(1).map(log_id),
        leader_commit: indexes.end.checked_sub(1).map(log_id),
        entries: indexes.map(entry).collect(),
    }
}

fn snapshot(line: &str) -> Snapshot<Types> {
    let meta =
        SnapshotMeta { last_log_id: Some(log_id(9)), snapshot_id: "own".to_owned(), ..Default::default() };
    Snapshot { meta, snapshot: Box::new(File::with(line.into())) }
}

/// Runs `test` with the disk of a follower on host 1.
fn with_follower(own: ConfigBuilder, test: impl AsyncFnOnce(Network, Disk) + 'static) {
    let mut sim = simulation();
    let disk = Disk::default();
    let served = disk.clone();
    run_host(&mut sim, 1, async move || {
        served.start(node_id(1), raft_config(), &connect(config(2), 1).await.0.group(0)).await;
    });
    run_test(sim, 0, async move || {
        let (network, _) = connect(own, 0).await;
        sleep(SECOND).await; // The follower starts its group.
        test(network, disk).await;
    });
}

async fn client(network: &Network) -> Client<Types, InStore> {
    RaftNetworkFactory::<Types>::new_client(&mut network.group(0), node_id(1), &replica(1)).await
}

/// Drops a call before its reply, as openraft does after `heartbeat_interval`. Then lets that reply arrive.
async fn abandon(client: &mut Client<Types, InStore>, rpc: AppendEntriesRequest<Types>) {
    timeout(LATENCY / 2, client.append_entries(rpc, option())).await.unwrap_err();
    sleep(SECOND).await;
}

#[test]
fn a_split_batch_acknowledges_only_what_the_follower_has() {
    with_follower(config(2).max_frame_size(2048), async |network, disk| {
        let mut client = client(&network).await;
        let mut next = 0;
        while let AppendEntriesResponse::PartialSuccess(last) =
            client.append_entries(append(next..100), option()).await.unwrap()
        {
            assert_eq!(last, disk.entries(..).last().map(|entry| entry.log_id));
            next = last.unwrap().index + 1;
        }
        assert!(next > 90, "the last batch began at {next}");
        until(|| disk.lines().len() == 100).await;
    });
}

#[test]
fn a_repeated_call_gets_the_result_of_the_dropped_one_only_if_it_has_those_entries() {
    with_follower(config(2), async |network, _| {
        let mut client = client(&network).await;
        for (dropped, repeated, expected) in [
            (0..2, 0..5, AppendEntriesResponse::PartialSuccess(Some(log_id(1)))),
            (2..5, 2..3, AppendEntriesResponse::Success),
            (5..6, 8..9, AppendEntriesResponse::Conflict),
            (8..9, 8..9, AppendEntriesResponse::Conflict),
            (8..9, 6..9, AppendEntriesResponse::Success),
        ] {
            abandon(&mut client, append(dropped)).await;
            assert_eq!(client.append_entries(append(repeated), option()).await.unwrap(), expected);
        }
    });
}

#[test]
fn the_reply_to_a_dropped_call_does_not_confirm_a_deposed_leader() {
    with_follower(config(2), async |network, _| {
        let mut deposed = client(&network).await;
        abandon(&mut deposed, append(0..1)).await;
        let heartbeat = AppendEntriesRequest { vote: vote(2), ..append(1..1) };
        client(&network).await.append_entries(heartbeat, option()).await.unwrap();
        let response = deposed.append_entries(append(0..1), option()).await.unwrap();
        assert_eq!(response, AppendEntriesResponse::HigherVote(vote(2)));
    });
}

#[test]
fn requests_that_no_leader_would_send_are_refused() {
    with_follower(config(2), async |network, _| {
        let mut client = client(&network).await;
        let changes: [fn(&mut AppendEntriesRequest<Types>); 5] = [
            |rpc| rpc.entries[1].log_id.index = 7,
            |rpc| rpc.entries[1].log_id.leader_id.term = 2,
            |rpc| rpc.entries[1].log_id.leader_id.node_id = node_id(5),
            |rpc| rpc.vote.committed = false,
            |rpc| rpc.vote.leader_id.node_id = node_id(1),
        ];
        for change in changes {
            let mut rpc = append(0..2);
            change(&mut rpc);
            let error = client.append_entries(rpc, option()).await.unwrap_err();
            assert!(error.to_string().contains("cannot decode"), "{error}");
        }
        assert!(client.append_entries(append(0..2), option()).await.unwrap().is_success());
    });
}

#[test]
fn a_store_that_reads_its_own_file_gets_no_byte_of_a_replaced_snapshot() {
    with_follower(config(2).bulk_rate(128 << 10), async |network, disk| {
        let mut first = client(&network).await;
        let mut second = client(&network).await;
        let line = "b".repeat(200 << 10);
        let replaced =
            first.full_snapshot(vote(1), snapshot(&File::SLOW.repeat(2 << 20)), pending(), option());
        let (replaced, installed) = tokio::join!(replaced, async {
            sleep(5 * SECOND).await;
            second.full_snapshot(vote(2), snapshot(&line), pending(), option()).await
        });
        replaced.unwrap_err();
        assert_eq!(installed.unwrap().vote, vote(2));
        assert!(disk.lines() == [line]);
        assert_eq!(disk.machine.snapshot().unwrap().meta.snapshot_id, "own");
    });
}

#[test]
fn an_empty_log_votes_only_in_a_cluster_that_is_being_founded() {
    with_follower(config(2), async |network, _| {
        let mut client = client(&network).await;
        for (last, is_granted) in [(log_id(1), false), (LogId::default(), true)] {
            let request = VoteRequest::new(Vote::new(2, node_id(0)), Some(last));
            let response = client.vote(request.clone(), option()).await.unwrap();
            assert_eq!(response.vote_granted, is_granted);
            assert_eq!(response.is_granted_to(&request.vote), is_granted);
        }
    });
}

#[test]
fn a_heartbeat_during_a_flush_acknowledges_nothing() {
    with_follower(config(2), async |network, disk| {
        let mut client = client(&network).await;
        disk.is_stalled.send_replace(true);
        for _ in 0..5 {
            timeout(SECOND / 2, client.append_entries(append(0..1), option())).await.unwrap_err();
        }
        disk.is_stalled.send_replace(false);
        sleep(SECOND).await;
        // Every reply has arrived, but each is older than this call.
        turmoil::partition("host-0", "host-1");
        timeout(SECOND, client.append_entries(append(0..1), option())).await.unwrap_err();
    });
}

#[test]
fn a_stalled_follower_takes_a_bounded_number_of_heartbeats() {
    with_follower(config(2), async |network, disk| {
        let mut client = client(&network).await;
        disk.is_stalled.send_replace(true);
        abandon(&mut client, append(0..1)).await;
        let mut taken = 0;
        while timeout(3 * LATENCY, client.append_entries(append(0..0), option())).await.is_err() {
            taken += 1;
        }
        assert_eq!(taken, 256);
        disk.is_stalled.send_replace(false);
        sleep(SECOND).await;
        assert!(client.append_entries(append(1..1), option()).await.unwrap().is_success());
    });
}

#[test]
fn the_pauses_start_short_and_grow_for_appends_and_for_snapshots() {
    with_follower(config(2), async |network, _| {
        let mut unserved =
            RaftNetworkFactory::<Types>::new_client(&mut network.group(1), node_id(1), &replica(1)).await;
        unserved.append_entries(append(0..1), option()).await.unwrap_err();
        let mut pauses = unserved.backoff();
        assert_eq!(pauses.next(), Some(2 * LATENCY));
        assert_eq!(pauses.nth(20), Some(SECOND / 2));
        // This call has not failed, and a long pause would delay the heartbeat that comes with its
        // repetition.
        abandon(&mut unserved, append(0..1)).await;
        assert_eq!(pauses.next(), Some(2 * LATENCY));

        let mut times = Vec::new();
        for _ in 0..20 {
            let start = Instant::now();
            unserved.full_snapshot(vote(1), snapshot("line"), pending(), option()).await.unwrap_err();
            times.push(start.elapsed());
        }
        assert!(times[0] < SECOND / 10 && times[19] >= SECOND / 2, "{times:?}");
    });
}
