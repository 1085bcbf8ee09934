//! Code shared by the example replicas in `src/bin`: their command line and their toy protocol.
//!
//! Unless its own file says otherwise, each replica answers every Prepare with a `PrepareOk` for the same
//! view. Given a number on the command line, it also sends that many Prepares to every peer, waits for all
//! answers, prints their count and exits.

pub mod monoio_shard;
pub mod poll_link;
pub mod protocol;
pub mod tick;

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt::Display;
use std::io::{self, Write};
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::time::Duration;

use replink_transport::config::Config;
use replink_transport::frame::ReplicaId;

const USAGE: &str = "usage: PROGRAM CLUSTER.TOML ID [PREPARES]";

/// Any error. The examples print it and exit.
pub type Failure = Box<dyn Error + Send + Sync>;

/// The delay before a replica dials or accepts again.
pub const RETRY_DELAY: Duration = Duration::from_millis(100);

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
    /// Parses this process's arguments, disables core dumps, and loads the configuration.
    ///
    /// # Errors
    ///
    /// Fails if an argument or the configuration file is invalid.
    pub fn parse() -> Result<Self, Failure> {
        let mut arguments = std::env::args().skip(1);
        let path = arguments.next().ok_or(USAGE)?;
        let id = arguments.next().ok_or(USAGE)?;
        replink_ops::disable_core_dumps()?; // They would contain the key.
        let config = Config::load(path)?;
        let replica = ReplicaId(id.parse()?);
        let peers = config.nodes.iter().map(|node| node.id).filter(|&id| id != replica).collect();
        let prepares = arguments.next().map(|number| number.parse()).transpose()?;
        Ok(Self { config, replica, peers, prepares })
    }
}

/// The socket addresses that a replica needs when it has no `Node` to resolve them.
#[derive(Debug)]
pub struct Addresses {
    /// Where to dial each replica.
    pub roster: BTreeMap<ReplicaId, Vec<SocketAddr>>,
    /// Where this replica listens.
    pub listen: Vec<SocketAddr>,
}

impl Addresses {
    /// Resolves the names in `config`.
    ///
    /// # Errors
    ///
    /// Fails if a name does not resolve or `own_id` has no listen address.
    pub fn resolve(config: &Config, own_id: ReplicaId) -> Result<Self, Failure> {
        let mut roster = BTreeMap::new();
        for node in &config.nodes {
            let resolved = node.address.to_socket_addrs()?;
            roster.insert(node.id, resolved.collect());
        }
        let listen_address = config.listen_address(own_id).ok_or("the replica is not in the roster")?;
        let listen = listen_address.to_socket_addrs()?.collect();
        Ok(Self { roster, listen })
    }

    /// Returns the IP addresses of all replicas.
    pub fn roster_ips(&self) -> impl Iterator<Item = IpAddr> {
        self.roster.values().flatten().map(SocketAddr::ip)
    }
}

/// Prints the number of answers.
#[expect(clippy::print_stdout, reason = "this is the program's output")]
pub fn print_answers(count: usize) {
    println!("{count} answers");
}

/// Logs a problem with the link to `peer`, which is an ID or an address.
pub fn log_problem(peer: impl Display, problem: &dyn Display) {
    // `eprintln!` would panic if the log cannot be written.
    let _ = writeln!(io::stderr(), "{peer}: {problem}");
}

/// Runs the program in the README as a doctest.
#[cfg(doctest)]
#[doc = include_str!("../../../README.md")]
pub struct Readme;

/// Runs the examples in `docs/embedding.md` as doctests.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/embedding.md")]
pub struct Embedding;

/// Runs the examples in `docs/cluster/messages.md` as doctests.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/cluster/messages.md")]
pub struct Messages;
