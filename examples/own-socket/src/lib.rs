//! A server that accepts its sockets itself, authenticates each, and shares it between two threads.
#![expect(clippy::missing_errors_doc, reason = "the README quotes this file")]

use std::time::{Duration, Instant};
use std::{error::Error, net::TcpStream, path::Path, sync::mpsc, thread};

use replink_transport::blocking::{self, LinkEnd};
use replink_transport::handshake::{Availability, ControlMessage};
use replink_transport::{Command, Config, Endpoint, GenericHeader, Link, ReplicaId, incarnation};
use replink_transport::{codec::Received, frame::GoodbyeReason};

type Failure = Box<dyn Error + Send + Sync>;

/// Loads `[cluster.auth]`. Call this once, at startup.
pub fn load(cluster_toml: &Path, replica: ReplicaId) -> Result<Endpoint, Failure> {
    let config = Config::load(cluster_toml)?;
    Ok(config.endpoint(replica, config.release, incarnation()?)?)
}

/// Authenticates an accepted socket by `deadline`, and then acknowledges each frame until the link ends.
pub fn serve(socket: TcpStream, endpoint: &Endpoint, deadline: Instant) -> Result<LinkEnd, Failure> {
    let link = blocking::accept(Link::new(socket)?, endpoint, Availability::Open, deadline)?;
    // This duplicates the socket, so that the second thread has a descriptor of its own.
    let (mut sender, mut receiver) = blocking::open(link, endpoint.outbound_limits())?;

    let (replies, queue) = mpsc::sync_channel(64);
    let stored = GenericHeader::new(endpoint.local().cluster, Command::PREPARE_OK, 0);
    let writer = thread::spawn(move || {
        loop {
            match queue.recv_timeout(Duration::from_secs(1)) {
                Ok(Reply::Stored) => sender.send(&stored, "")?,
                Ok(Reply::Pong(counter)) => sender.pong(counter)?,
                // The peer must hear from us while its own pings wait behind a large frame.
                Err(mpsc::RecvTimeoutError::Timeout) => _ = sender.ping()?,
                Err(mpsc::RecvTimeoutError::Disconnected) => return Ok::<_, Failure>(sender),
            }
        }
    });
    let end = loop {
        let reply = match receiver.receive() {
            Ok(Some(Received::Frame(_entry))) => Reply::Stored, // store the entry here
            Ok(Some(Received::Control(ControlMessage::Ping { counter }))) => Reply::Pong(counter),
            Ok(_) => continue,
            Err(end) => break end,
        };
        replies.send(reply).ok(); // if a write has failed, the stream ends and `join` has the error
    };
    drop(replies);
    let sender = writer.join().map_err(|_| "the writer panicked")??;
    sender.goodbye(end.owed().unwrap_or(GoodbyeReason::SHUTDOWN)).ok(); // the peer may be gone
    Ok(end)
}

enum Reply {
    Stored,
    Pong(u64),
}
