//! The replicated log in a turmoil simulation. `--nocapture` shows the time that each seed takes.
#![allow(clippy::print_stdout, clippy::unwrap_used, unreachable_pub, reason = "this is a test")]

#[allow(dead_code, reason = "the simulation replaces `main`")]
#[path = "../src/main.rs"]
mod replica;

use std::cell::RefCell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use replink_tokio::transport::{config::Address, handshake::Secret};
use replink_tokio::{Config, ReplicaId, turmoil::start_cluster};

const ENTRIES: usize = 150;

/// Every printed line, with its time and its replica.
type Trace = Rc<RefCell<Vec<(Duration, u8, String)>>>;

async fn host(id: u8, seed: u64, trace: Trace) -> turmoil::Result {
    let mut config = Config::builder("tutorial").shared_secret(Secret::new(vec![7; 32])?);
    for id in 0..3 {
        config = config.node(ReplicaId(id), format!("replica-{id}:7400").parse::<Address>()?);
    }
    let started = start_cluster(config.build()?, ReplicaId(id), seed).await?;
    let (lines, input) = tokio::sync::mpsc::channel(1);
    tokio::spawn(async move {
        for n in 0..ENTRIES {
            lines.send(format!("entry {n}")).await.unwrap();
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        tokio::time::sleep(Duration::from_secs(5)).await; // Then the input ends.
    });
    replica::run(started, input, |line| trace.borrow_mut().push((turmoil::elapsed(), id, line))).await
}

fn simulate(seed: u64) -> turmoil::Result<Vec<(Duration, u8, String)>> {
    let (trace, tick) = (Trace::default(), Duration::from_millis(10));
    let mut sim = turmoil::Builder::new().rng_seed(seed).tick_duration(tick).build();
    for id in 0..3 {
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
        let (mut logs, mut committed) = ([vec![], vec![], vec![]], 0);
        for (_, id, line) in simulate(seed)? {
            if let Some(entry) = line.strip_prefix("stored ") {
                logs[usize::from(id)].push(entry.to_owned());
            } else if let Some(entry) = line.strip_prefix("committed ") {
                assert!(logs.iter().flatten().any(|stored| stored == entry), "seed {seed}: no majority");
                committed += 1;
            }
        }
        let all: Vec<_> = (0..ENTRIES).map(|n| format!("{n}: entry {n}")).collect();
        assert!(committed == ENTRIES && logs[1] == all && logs[2].ends_with(&all), "seed {seed}");
        println!("seed {seed} took {:?}", began.elapsed());
    }
    Ok(())
}

#[test]
fn the_seed_determines_the_trace() -> turmoil::Result {
    for seed in 0..3 {
        assert_eq!(simulate(seed)?, simulate(seed)?);
        assert_ne!(simulate(seed)?, simulate(seed + 1)?);
    }
    Ok(())
}
