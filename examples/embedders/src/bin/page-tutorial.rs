//! The replicated log of `docs/tutorial.md`. A test keeps the two identical.
#![allow(clippy::print_stdout, reason = "the program reports its progress on stdout")]

use std::collections::HashMap;
use std::error::Error;

use replink_tokio::into_shards;
use replink_tokio::transport::config::Config;
use replink_tokio::transport::frame::{Command, GenericHeader, ReplicaId};
use replink_tokio::transport::node::{Event, Handle, Node, NodeOptions};
use tokio::io::{AsyncBufReadExt, BufReader, stdin};

const LEADER: ReplicaId = ReplicaId(0);

/// Leader to follower: the body is the entry at this position.
const APPEND: Command = Command(100);
/// Follower to leader: my log has this length.
const ACK: Command = Command(101);
/// Follower to leader: send entries from this position on.
const RESUME: Command = Command(102);

/// Queues one frame. Returns false if the link is down or its send queue is full.
fn send(handle: &Handle, to: ReplicaId, command: Command, position: usize, body: &str) -> bool {
    let mut header = GenericHeader::new(handle.cluster(), command, body.len());
    header.reserved_command[..8].copy_from_slice(&(position as u64).to_le_bytes());
    match handle.queue(to, &header, body.to_owned()) {
        Ok(()) => true,
        Err(error) if error.is_backpressure() || error.is_gone() => false,
        Err(error) => panic!("invalid frame: {error}"),
    }
}

fn position(header: &GenericHeader) -> usize {
    let mut bytes = [0; 8];
    bytes.copy_from_slice(&header.reserved_command[..8]);
    usize::try_from(u64::from_le_bytes(bytes)).unwrap_or(usize::MAX)
}

struct Replica {
    handle: Handle,
    cluster_size: usize,
    log: Vec<String>,
    /// Leader only: the next position to send to each follower.
    next: HashMap<ReplicaId, usize>,
    /// Leader only: the log length that each follower has acknowledged.
    acked: HashMap<ReplicaId, usize>,
    /// Leader only: the number of entries that a majority holds.
    committed: usize,
}

impl Replica {
    fn handle_event(&mut self, event: Event<'_>) {
        match event {
            Event::Up(up) => {
                println!("link to replica {} is up", up.peer.replica);
                if up.peer.replica == LEADER {
                    send(&self.handle, LEADER, RESUME, self.log.len(), "");
                }
            }
            Event::Frame { peer, frame, .. } => self.handle_frame(peer, frame.header(), frame.body()),
            // The last ACK may have met a full send queue.
            Event::Drained { peer: LEADER, .. } => {
                send(&self.handle, LEADER, ACK, self.log.len(), "");
            }
            Event::Down(down) => println!("link to replica {} is down: {}", down.peer.replica, down.reason),
            Event::Rejected(reject) => println!("rejected: {}", reject.explanation),
            Event::Unreachable(peer) => println!("unreachable: {}", peer.explanation),
            Event::Warning(warning) => println!("warning: {warning}"),
            _ => {}
        }
    }

    fn handle_frame(&mut self, peer: ReplicaId, header: &GenericHeader, body: &[u8]) {
        let position = position(header);
        match header.command {
            APPEND if peer == LEADER && position == self.log.len() => {
                let entry = String::from_utf8_lossy(body).into_owned();
                println!("stored {position}: {entry}");
                self.log.push(entry);
                send(&self.handle, LEADER, ACK, self.log.len(), "");
            }
            ACK => {
                self.acked.insert(peer, position);
            }
            RESUME => {
                self.acked.insert(peer, position);
                self.next.insert(peer, position);
            }
            _ => {}
        }
    }
}

impl Replica {
    /// Leader only: sends each follower the entries that it lacks, and advances the commit point.
    fn replicate(&mut self) {
        for (&follower, next) in &mut self.next {
            while *next < self.log.len() && send(&self.handle, follower, APPEND, *next, &self.log[*next]) {
                *next += 1;
            }
        }
        while let Some(entry) = self.log.get(self.committed) {
            let copies = 1 + self.acked.values().filter(|&&length| length > self.committed).count();
            if copies <= self.cluster_size / 2 {
                break;
            }
            println!("committed {}: {entry}", self.committed);
            self.committed += 1;
        }
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let id = ReplicaId(std::env::args().nth(1).ok_or("usage: replicated-log ID")?.parse()?);
    let config = Config::load("cluster.toml").map_err(|errors| errors.to_string())?;
    let cluster_size = config.nodes.len();
    let mut shard = into_shards(Node::bind(config, NodeOptions::new(id))?, 1)?.remove(0);
    let mut replica = Replica {
        handle: shard.handle(),
        cluster_size,
        log: Vec::new(),
        next: HashMap::new(),
        acked: HashMap::new(),
        committed: 0,
    };

    let mut input = BufReader::new(stdin()).lines();
    let mut reading = id == LEADER;
    while !shard.is_stopped() {
        tokio::select! {
            events = shard.poll() => {
                let mut events = events?;
                while let Some(event) = events.next() {
                    replica.handle_event(event);
                }
            }
            line = input.next_line(), if reading => {
                if let Some(line) = line? {
                    replica.log.push(line);
                } else {
                    reading = false;
                    replica.handle.shutdown();
                }
            }
        }
        if id == LEADER {
            replica.replicate();
        }
    }
    Ok(())
}
