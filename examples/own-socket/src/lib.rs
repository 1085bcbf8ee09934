//! A server that accepts its sockets itself, and authenticates each.
#![expect(clippy::missing_errors_doc, reason = "the manual quotes this file")]

pub mod duplicates;

use std::{error::Error, net::TcpStream, path::Path, time::Instant};

use replink_transport::blocking::{self, LinkEnd};
use replink_transport::handshake::Availability;
use replink_transport::{Command, Config, Endpoint, GenericHeader, Link, ReplicaId, incarnation};

type Failure = Box<dyn Error + Send + Sync>;

/// Loads `[cluster.auth]`. Call this once, at startup.
pub fn load(cluster_toml: &Path, replica: ReplicaId) -> Result<Endpoint, Failure> {
    let config = Config::load(cluster_toml)?;
    Ok(config.endpoint(replica, config.release, incarnation()?)?)
}

/// Authenticates an accepted socket by `deadline`, and then acknowledges each frame until the link ends.
pub fn serve(socket: TcpStream, endpoint: &Endpoint, deadline: Instant) -> Result<LinkEnd, Failure> {
    let link = blocking::accept(Link::new(socket)?, endpoint, Availability::Open, deadline)?;
    // The sender has a duplicate of the socket. Clone it for each thread that sends.
    let (sender, mut receiver) = blocking::keep_alive(link, endpoint)?;

    let stored = GenericHeader::new(endpoint.local().cluster, Command::PREPARE_OK, 0);
    loop {
        match receiver.receive() {
            Ok(_entry) => sender.send(&stored, "")?, // store the entry first
            Err(end) => return Ok(end),
        }
    }
}
