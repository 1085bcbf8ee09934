//! Transfers that outlast openraft's timers. The test is host 0, and leads.

use openraft::Config;
use tokio::time::{Instant, sleep};

use crate::logs;
use crate::node::{
    Disk, LATENCY, SECOND, config, connect, founders, leads, metrics, node_id, raft_config, run_host,
    run_test, simulation, until,
};

#[test]
fn an_entry_that_takes_many_heartbeat_intervals_on_a_slow_link_commits() {
    // Two segments of 64 KiB are on their way at a time, which makes 2.5 MiB/s.
    let mut sim = turmoil::Builder::new()
        .rng_seed(0)
        .tcp_capacity(2)
        .tick_duration(LATENCY)
        .min_message_latency(5 * LATENCY)
        .max_message_latency(5 * LATENCY)
        .simulation_duration(30 * SECOND)
        .build();
    let settings = || Config { election_timeout_min: 2000, election_timeout_max: 3000, ..raft_config() };
    run_host(&mut sim, 1, async move || {
        Disk::default().start(node_id(1), settings(), &connect(config(2), 1).await.0.group(0)).await;
    });
    run_test(sim, 0, async move || {
        let raft =
            Disk::default().start(node_id(0), settings(), &connect(config(2), 0).await.0.group(0)).await;
        raft.initialize(founders(2)).await.unwrap();
        until(|| leads(&raft)).await;
        let start = Instant::now();
        raft.client_write("x".repeat(3 << 20)).await.unwrap();
        assert!(start.elapsed() > SECOND, "the link is too fast for this test");

        let start = Instant::now();
        raft.client_write("small".to_owned()).await.unwrap();
        assert!(start.elapsed() < SECOND, "copies of the large entry fill the link");
    });
}

#[test]
fn a_voter_starts_no_election_while_it_receives_a_long_snapshot() {
    let mut sim = simulation();
    let disks = [Disk::default(), Disk::default()];
    for (n, disk) in (1..).zip(disks.clone()) {
        run_host(&mut sim, n, async move || {
            let group = connect(config(3), n).await.0.group(0);
            let raft = disk.start(node_id(n), raft_config(), &group).await;
            if n == 2 {
                until(|| disk.lines() == ["first"]).await;
                raft.shutdown().await.unwrap();
                sleep(5 * SECOND).await;
                disk.start(node_id(n), raft_config(), &group).await;
            }
        });
    }
    run_test(sim, 0, async move || {
        let group = connect(config(3).bulk_rate(64 << 10), 0).await.0.group(0);
        let raft = Disk::default().start(node_id(0), raft_config(), &group).await;
        raft.initialize(founders(3)).await.unwrap();
        until(|| leads(&raft)).await;
        raft.client_write("first".to_owned()).await.unwrap();
        sleep(SECOND).await;
        raft.client_write("x".repeat(1 << 20)).await.unwrap();
        raft.trigger().snapshot().await.unwrap();

        let vote = metrics(&raft).vote;
        until(|| disks[1].machine.lines.borrow().len() == 2).await;
        assert_eq!(metrics(&raft).vote, vote);
        assert!(disks[1].machine.snapshot().is_some());
    });
}

#[test]
fn a_leader_warns_only_if_a_round_trip_exceeds_the_heartbeat_interval() {
    for (heartbeat_interval, warnings) in [(10, 1), (50, 0)] {
        logs::capture();
        let mut sim = simulation();
        run_host(&mut sim, 1, async || {
            Disk::default().start(node_id(1), raft_config(), &connect(config(2), 1).await.0.group(0)).await;
        });
        run_test(sim, 0, async move || {
            let settings = Config { heartbeat_interval, ..raft_config() };
            let raft =
                Disk::default().start(node_id(0), settings, &connect(config(2), 0).await.0.group(0)).await;
            raft.initialize(founders(2)).await.unwrap();
            sleep(5 * SECOND).await;
            assert_eq!(logs::count("raise openraft's heartbeat_interval"), warnings);
        });
    }
}
