//! A replicated log. Replica 0 appends each line of its input, and commits it once a majority has it.
#![allow(clippy::print_stdout, clippy::missing_errors_doc, reason = "this is a program, not a library")]

use std::collections::BTreeMap;
use std::error::Error;
use std::io::{stderr, stdin};
use std::time::Duration;

use replink_tokio::{Cbor, Cluster, Config, ErrorKind, Incoming, Received, ReplicaId, Role};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc::{Receiver, channel};

const LEADER: ReplicaId = ReplicaId(0);

/// A follower's request for more entries. It also acknowledges those that the follower has.
#[derive(Debug, Serialize, Deserialize)]
pub struct Fetch {
    stored: usize,
}

/// The leader's reply.
#[derive(Debug, Serialize, Deserialize)]
pub enum Fetched {
    /// The entries that follow the stored ones.
    Entries(Vec<String>),
    /// The follower's entries are from before the leader restarted.
    UnknownLog,
}

type Log = Cbor<(), Fetch, Fetched>;
type Result = std::result::Result<(), Box<dyn Error>>;

async fn follow(cluster: &Cluster<Log>, print: impl Fn(String)) -> Result {
    let mut log = Vec::new();
    loop {
        cluster.wait_for_peer(LEADER).await?;
        match cluster.request(LEADER, &Fetch { stored: log.len() }).await {
            Ok(Fetched::Entries(entries)) => {
                for entry in entries {
                    print(format!("stored {}: {entry}", log.len()));
                    log.push(entry);
                }
            }
            Ok(Fetched::UnknownLog) => return Err("the leader has restarted and lost the log".into()),
            Err(error) if error.kind() == ErrorKind::Timeout => {} // The leader had nothing new.
            Err(error) => {
                print(format!("will retry: {error}"));
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }
}

async fn lead(
    cluster: &Cluster<Log>,
    mut incoming: Incoming<Log>,
    mut input: Receiver<String>,
    print: impl Fn(String),
) -> Result {
    let voters: Vec<_> = cluster.peers().into_iter().filter(|peer| peer.role == Role::Voter).collect();
    let (mut log, mut committed, mut reading) = (Vec::new(), 0, true);
    // For each follower: the length of its log, and its unanswered request.
    let mut followers = BTreeMap::new();
    while reading || committed < log.len() {
        tokio::select! {
            biased; // A random order would make seeded tests differ from run to run.
            received = incoming.recv() => match received.ok_or("the cluster has stopped")? {
                // A follower of this log started with no entries.
                Received::Request(fetch, to) if fetch.stored == 0 || followers.contains_key(&to.peer()) => {
                    followers.insert(to.peer(), (fetch.stored, Some(to)));
                }
                Received::Request(_, to) => _ = to.reply(&Fetched::UnknownLog).await,
                _ => {}
            },
            line = input.recv(), if reading => match line {
                Some(entry) => log.push(entry),
                None => reading = false,
            },
        }
        for (stored, waiting) in followers.values_mut() {
            if let Some(to) = waiting.take_if(|_| *stored < log.len()) {
                let entries = log[*stored..].iter().take(100).cloned().collect();
                _ = to.reply(&Fetched::Entries(entries)).await; // If it is lost, the follower asks again.
            }
        }
        let stored = voters.iter().filter_map(|voter| Some(followers.get(&voter.id)?.0));
        let has_majority = |n| stored.clone().filter(|&len| len > n).count() >= voters.len().div_ceil(2);
        while committed < log.len() && has_majority(committed) {
            print(format!("committed {committed}: {}", log[committed]));
            committed += 1;
        }
    }
    Ok(())
}

/// Runs one replica until its input ends. The leader first commits all that it has read.
pub async fn run(
    (cluster, incoming): (Cluster<Log>, Incoming<Log>),
    mut input: Receiver<String>,
    print: impl Fn(String),
) -> Result {
    let result = if cluster.replica() == LEADER {
        lead(&cluster, incoming, input, print).await
    } else {
        let ended = async { while input.recv().await.is_some() {} };
        tokio::select! { biased; () = ended => Ok(()), result = follow(&cluster, print) => result }
    };
    cluster.shutdown(Duration::from_secs(1)).await;
    result
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result {
    tracing_subscriber::fmt().with_writer(stderr).init();
    let id = ReplicaId(std::env::args().nth(1).ok_or("usage: replicated-log ID")?.parse()?);
    let started = Cluster::start(Config::load("cluster.toml")?, id).await?;
    let (lines, input) = channel(100);
    std::thread::spawn(move || stdin().lines().try_for_each(|line| lines.blocking_send(line.ok()?).ok()));
    run(started, input, |line| println!("{line}")).await
}
