//! A replicated log. Replica 0 appends each line of its input, and commits it once a majority has it.
#![allow(clippy::missing_errors_doc, reason = "only the program and its tests call this library")]

use std::collections::BTreeMap;
use std::error::Error;
use std::time::Duration;

use replink_tokio::{Cbor, Cluster, ErrorKind, Incoming, Received, ReplicaId, Responder, Role};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc::Receiver;

const LEADER: ReplicaId = ReplicaId(0);

/// A follower that is far behind catches up in several replies.
const ENTRIES_PER_REPLY_MAX: usize = 100;

/// A follower's request for more entries. It also acknowledges those that the follower has.
#[derive(Debug, Serialize, Deserialize)]
pub struct Fetch {
    /// The length of the follower's log.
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

type Protocol = Cbor<(), Fetch, Fetched>;

/// How a replica ends.
pub type Result = std::result::Result<(), Box<dyn Error>>;

/// Copies the leader's log. Returns only with an error.
async fn follow(cluster: &Cluster<Protocol>, print: impl Fn(String)) -> Result {
    let mut log = Vec::new();
    loop {
        cluster.wait_for_peer(LEADER).await?;
        let fetch = Fetch { stored: log.len() };
        match cluster.request(LEADER, &fetch).await {
            Ok(Fetched::Entries(entries)) => {
                for entry in entries {
                    print(format!("stored {}: {entry}", log.len()));
                    log.push(entry);
                }
            }
            Ok(Fetched::UnknownLog) => return Err("the leader has restarted and lost the log".into()),
            // The leader had nothing new.
            Err(error) if error.kind() == ErrorKind::Timeout => {}
            Err(error) => {
                print(format!("will retry: {error}"));
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }
}

/// What the leader knows about one follower.
struct Follower {
    /// The length of its log.
    stored: usize,
    /// Answers its latest `Fetch`. `None` once the leader has replied.
    responder: Option<Responder<Protocol>>,
}

struct Leader {
    log: Vec<String>,
    /// How many entries a majority has.
    committed: usize,
    /// The other replicas that count towards a majority.
    voters: Vec<ReplicaId>,
    /// The replicas that have fetched from this log.
    followers: BTreeMap<ReplicaId, Follower>,
}

impl Leader {
    fn new(cluster: &Cluster<Protocol>) -> Self {
        let peers = cluster.peers();
        let voters = peers.iter().filter(|peer| peer.role == Role::Voter).map(|peer| peer.id).collect();
        Self { log: Vec::new(), committed: 0, voters, followers: BTreeMap::new() }
    }

    /// Records what a follower has, and keeps its request until there is something to send.
    async fn handle_fetch(&mut self, fetch: Fetch, responder: Responder<Protocol>) {
        let peer = responder.peer();
        // A follower of this log starts with no entries. Any other got its entries before the leader
        // restarted.
        let follows_this_log = fetch.stored == 0 || self.followers.contains_key(&peer);
        if follows_this_log {
            let follower = Follower { stored: fetch.stored, responder: Some(responder) };
            self.followers.insert(peer, follower);
        } else {
            // If a reply is lost, the follower asks again.
            let _ = responder.reply(&Fetched::UnknownLog).await;
        }
    }

    /// Replies to each waiting follower that lacks entries.
    async fn send_entries(&mut self) {
        for follower in self.followers.values_mut() {
            if follower.stored >= self.log.len() {
                continue;
            }
            if let Some(responder) = follower.responder.take() {
                let missing = &self.log[follower.stored..];
                let entries = missing.iter().take(ENTRIES_PER_REPLY_MAX).cloned().collect();
                // If a reply is lost, the follower asks again.
                let _ = responder.reply(&Fetched::Entries(entries)).await;
            }
        }
    }

    /// Commits, in order, the entries that a majority now has.
    fn commit(&mut self, print: impl Fn(String)) {
        while self.has_uncommitted_entries() && self.has_majority(self.committed) {
            let index = self.committed;
            print(format!("committed {index}: {}", self.log[index]));
            self.committed += 1;
        }
    }

    fn has_uncommitted_entries(&self) -> bool {
        self.committed < self.log.len()
    }

    /// Returns whether more than half of all voters have the entry at `index`.
    fn has_majority(&self, index: usize) -> bool {
        let known_voters = self.voters.iter().filter_map(|voter| self.followers.get(voter));
        let remote_copies = known_voters.filter(|follower| follower.stored > index).count();
        // The leader votes too, and has every entry.
        let copies = remote_copies + 1;
        let voter_count = self.voters.len() + 1;
        copies > voter_count / 2
    }
}

/// Appends each line of `input` to the log. Returns when the input has ended and every entry is committed.
async fn lead(
    cluster: &Cluster<Protocol>,
    mut incoming: Incoming<Protocol>,
    mut input: Receiver<String>,
    print: impl Fn(String),
) -> Result {
    let mut leader = Leader::new(cluster);
    let mut is_input_open = true;
    while is_input_open || leader.has_uncommitted_entries() {
        tokio::select! {
            // A random order would make seeded tests differ from run to run.
            biased;
            received = incoming.recv() => {
                let received = received.ok_or("the cluster has stopped")?;
                if let Received::Request(fetch, responder) = received {
                    leader.handle_fetch(fetch, responder).await;
                }
            }
            line = input.recv(), if is_input_open => match line {
                Some(entry) => leader.log.push(entry),
                None => is_input_open = false,
            },
        }
        leader.send_entries().await;
        leader.commit(&print);
    }
    Ok(())
}

/// Runs one replica until its input ends. The leader first commits all that it has read.
pub async fn run(
    cluster: Cluster<Protocol>,
    incoming: Incoming<Protocol>,
    input: Receiver<String>,
    print: impl Fn(String),
) -> Result {
    let result = if cluster.replica() == LEADER {
        lead(&cluster, incoming, input, print).await
    } else {
        tokio::select! {
            biased;
            () = discard_until_end(input) => Ok(()),
            result = follow(&cluster, print) => result,
        }
    };
    cluster.shutdown(Duration::from_secs(1)).await;
    result
}

/// Only the leader appends, so a follower reads its input just to learn when to stop.
async fn discard_until_end(mut input: Receiver<String>) {
    while input.recv().await.is_some() {}
}
