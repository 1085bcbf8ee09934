//! Code shared by the example replicas in `src/bin`: their command line and their toy protocol.
//!
//! Each replica answers every Prepare with a `PrepareOk` for the same view. Given a number on the command
//! line, it also sends that many Prepares to every peer, waits for all acknowledgements, prints their count
//! and exits.

pub mod compio_handshakes;
pub mod compio_link;

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt::Display;
use std::net::{SocketAddr, ToSocketAddrs};
use std::time::Duration;

use bytes::Bytes;
use replink_transport::config::Config;
use replink_transport::frame::{ClusterId, Command, GenericHeader, ReplicaId};

/// Any error. The examples print it and exit.
pub type Failure = Box<dyn Error + Send + Sync>;

/// The delay before a retry.
pub const PAUSE: Duration = Duration::from_millis(100);

/// The resolved addresses of each replica.
pub type Roster = BTreeMap<ReplicaId, Vec<SocketAddr>>;

/// The command line: `PROGRAM CLUSTER.TOML ID [PREPARES]`.
#[derive(Debug)]
pub struct Arguments {
    /// The loaded cluster configuration.
    pub config: Config,
    /// The ID of this replica.
    pub replica: ReplicaId,
    /// The IDs of all other replicas.
    pub peers: Vec<ReplicaId>,
    /// How many Prepares to send to each peer, or `None` to only answer.
    pub prepares: Option<u32>,
}

impl Arguments {
    /// Parses this process's arguments and loads the configuration.
    ///
    /// # Errors
    ///
    /// Fails if an argument or the configuration file is invalid.
    pub fn parse() -> Result<Self, Failure> {
        let mut arguments = std::env::args().skip(1);
        let (Some(path), Some(id)) = (arguments.next(), arguments.next()) else {
            return Err("usage: PROGRAM CLUSTER.TOML ID [PREPARES]".into());
        };
        let config = Config::load(path)?;
        let replica = ReplicaId(id.parse()?);
        let peers = config.nodes.iter().map(|node| node.id).filter(|&id| id != replica).collect();
        let prepares = arguments.next().map(|number| number.parse()).transpose()?;
        Ok(Self { config, replica, peers, prepares })
    }
}

/// Resolves the address of every replica, and the listen address of replica `own`.
///
/// # Errors
///
/// Fails if a name does not resolve or `own` has no listen address.
pub fn look_up(config: &Config, own: ReplicaId) -> Result<(Roster, Vec<SocketAddr>), Failure> {
    let mut roster = Roster::new();
    for node in &config.nodes {
        roster.insert(node.id, node.address.to_socket_addrs()?.collect());
    }
    let listen = config.listen_address(own).ok_or("the replica is not in the roster")?.to_socket_addrs()?;
    Ok((roster, listen.collect()))
}

/// Builds the Prepare for `view`. Most bodies are small, but one in a hundred is larger than a single read.
pub fn operation(cluster: ClusterId, view: u32) -> (GenericHeader, Bytes) {
    let body = body_of(view);
    let mut header = GenericHeader::new(cluster, Command::PREPARE, body.len());
    header.view = view.into();
    (header, body)
}

fn body_of(view: u32) -> Bytes {
    let text = format!("operation {view}; ");
    let times = if view % 100 == 99 { 10_000 } else { 1 };
    Bytes::from(text.repeat(times))
}

/// Returns the acknowledgement for a frame if it is a Prepare with the expected body.
pub fn answer(header: &GenericHeader, body: &[u8]) -> Option<GenericHeader> {
    (header.command == Command::PREPARE && body == body_of(header.view.get())).then(|| {
        let mut answer = GenericHeader::new(header.cluster, Command::PREPARE_OK, 0);
        answer.view = header.view;
        answer
    })
}

/// Prints the number of acknowledgements received.
#[expect(clippy::print_stdout, reason = "this is the program's output")]
pub fn say_answers(count: usize) {
    println!("{count} answers");
}

/// Logs a problem with the link to `from`.
#[expect(clippy::print_stderr, reason = "the examples log to stderr")]
pub fn complain(from: impl Display, failure: &dyn Display) {
    eprintln!("{from}: {failure}");
}

/// Runs the program in the README as a doctest.
#[cfg(doctest)]
#[doc = include_str!("../../../README.md")]
pub struct Readme;

/// Runs the examples in `docs/embedding.md` as doctests.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/embedding.md")]
pub struct Embedding;
