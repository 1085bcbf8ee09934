//! The replicated log in a turmoil simulation. `--nocapture` shows the time that each seed takes.
#![allow(clippy::print_stdout, clippy::unwrap_used, reason = "this is a test")]

use std::cell::RefCell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use replink_tokio::transport::config::Address;
use replink_tokio::transport::handshake::Secret;
use replink_tokio::turmoil::start_cluster;
use replink_tokio::{Config, ReplicaId};
use tokio::sync::mpsc::{Sender, channel};
use tokio::time::sleep;

const REPLICAS: u8 = 3;
const ENTRIES: usize = 150;

/// A line that a replica has printed.
#[derive(Debug, PartialEq)]
struct Printed {
    time: Duration,
    replica: u8,
    line: String,
}

/// The output of all replicas, in the order in which they printed it.
type Trace = Rc<RefCell<Vec<Printed>>>;

fn config() -> turmoil::Result<Config> {
    // A fixed key is fit only for a test.
    let secret = Secret::new(b"only-a-simulation-has-this-fixed-key".to_vec())?;
    let mut builder = Config::builder("tutorial").shared_secret(secret);
    for id in 0..REPLICAS {
        let address: Address = format!("replica-{id}:7400").parse()?;
        builder = builder.node(ReplicaId(id), address);
    }
    Ok(builder.build()?)
}

/// Takes the place of the user, who types ten lines a second.
async fn type_entries(input: Sender<String>) {
    for number in 0..ENTRIES {
        input.send(format!("entry {number}")).await.unwrap();
        sleep(Duration::from_millis(100)).await;
    }
    // A replica stops when its input ends, so give the followers time to catch up.
    sleep(Duration::from_secs(5)).await;
}

/// Takes the place of `main`.
async fn host(id: u8, seed: u64, trace: Trace) -> turmoil::Result {
    let (cluster, incoming) = start_cluster(config()?, ReplicaId(id), seed).await?;
    let (input_sender, input) = channel(1);
    tokio::spawn(type_entries(input_sender));
    let print = |line| {
        let printed = Printed { time: turmoil::elapsed(), replica: id, line };
        trace.borrow_mut().push(printed);
    };
    replicated_log::run(cluster, incoming, input, print).await
}

/// Runs the scenario until the leader stops, and returns what the replicas have printed.
fn simulate(seed: u64) -> turmoil::Result<Vec<Printed>> {
    let trace = Trace::default();
    let tick = Duration::from_millis(10);
    let mut sim = turmoil::Builder::new().rng_seed(seed).tick_duration(tick).build();
    for id in 0..REPLICAS {
        let trace = Rc::clone(&trace);
        sim.host(format!("replica-{id}"), move || host(id, seed, Rc::clone(&trace)));
    }
    while sim.is_host_running("replica-0") {
        match sim.elapsed().as_millis() {
            2_000 => sim.partition("replica-0", "replica-1"),
            4_000 => sim.crash("replica-2"), // Now the leader has no majority.
            9_000 => sim.repair("replica-0", "replica-1"),
            12_000 => sim.bounce("replica-2"), // It restarts with an empty log.
            60_000 => return Err(format!("seed {seed}: the leader did not finish").into()),
            _ => {}
        }
        sim.step()?;
    }
    Ok(trace.take())
}

#[test]
fn the_log_survives_a_partition_and_a_crash() -> turmoil::Result {
    for seed in 0..20 {
        let began = Instant::now();
        let trace = simulate(seed)?;
        check_trace(&trace, seed);
        println!("seed {seed} took {:?}", began.elapsed());
    }
    Ok(())
}

fn check_trace(trace: &[Printed], seed: u64) {
    // What each replica has stored so far, including the entries that it lost in a crash.
    let mut stored = vec![Vec::new(); usize::from(REPLICAS)];
    let mut committed = 0;
    for printed in trace {
        if let Some(entry) = printed.line.strip_prefix("stored ") {
            stored[usize::from(printed.replica)].push(entry.to_owned());
        } else if let Some(entry) = printed.line.strip_prefix("committed ") {
            // The leader and one follower are a majority.
            let is_on_a_follower = stored.iter().flatten().any(|copy| copy == entry);
            assert!(is_on_a_follower, "seed {seed}: no majority");
            committed += 1;
        }
    }

    let whole_log: Vec<_> = (0..ENTRIES).map(|number| format!("{number}: entry {number}")).collect();
    assert_eq!(committed, ENTRIES, "seed {seed}");
    assert_eq!(stored[1], whole_log, "seed {seed}");
    // Replica 2 stored the first entries twice: before its crash and after it.
    assert!(stored[2].ends_with(&whole_log), "seed {seed}: replica 2 did not catch up");
}

#[test]
fn the_seed_determines_the_trace() -> turmoil::Result {
    for seed in 0..3 {
        assert_eq!(simulate(seed)?, simulate(seed)?);
        assert_ne!(simulate(seed)?, simulate(seed + 1)?);
    }
    Ok(())
}
