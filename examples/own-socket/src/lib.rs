//! A server that accepts its sockets itself, authenticates each, and shares it between two threads.
#![expect(clippy::missing_errors_doc, reason = "the README quotes this file")]

use std::net::TcpStream;
use std::{error::Error, path::Path, sync::mpsc, thread, time::Instant};

use replink_transport::handshake::{Availability, ControlMessage};
use replink_transport::{Command, Config, Endpoint, GenericHeader, Link, ReplicaId, blocking, incarnation};
use replink_transport::{codec::Received, frame::GoodbyeReason};

type Failure = Box<dyn Error + Send + Sync>;

/// Loads `[cluster.auth]`. Call this once, at startup.
pub fn load(cluster_toml: &Path, replica: ReplicaId) -> Result<Endpoint, Failure> {
    Ok(Config::load(cluster_toml)?.endpoint(replica, None, incarnation()?)?)
}

/// Authenticates a socket that you have accepted, and acknowledges each frame on it.
pub fn serve(socket: TcpStream, endpoint: &Endpoint, deadline: Instant) -> Result<(), Failure> {
    let link = blocking::accept(Link::new(socket)?, endpoint, Availability::Open, deadline)?;
    // This duplicates the socket, so that each half has a descriptor of its own.
    let (mut sender, mut receiver) = blocking::open(link, endpoint.outbound_limits())?;

    let (replies, queue) = mpsc::sync_channel(64);
    let stored = GenericHeader::new(endpoint.local().cluster, Command::PREPARE_OK, 0);
    let writer = thread::spawn(move || {
        for reply in queue {
            match reply {
                Reply::Stored => sender.send(&stored, "")?,
                Reply::Pong(counter) => sender.pong(counter)?,
            }
        }
        Ok::<_, Failure>(sender)
    });
    let end = loop {
        let reply = match receiver.receive() {
            Ok(Some(Received::Frame(_entry))) => Reply::Stored, // store the entry here
            Ok(Some(Received::Control(ControlMessage::Ping { counter }))) => Reply::Pong(counter),
            Ok(_) => continue,
            Err(end) => break end,
        };
        replies.send(reply)?;
    };
    drop(replies);
    let sender = writer.join().map_err(|_| "the writer panicked")??;
    let goodbye = sender.goodbye(end.owed().unwrap_or(GoodbyeReason::SHUTDOWN));
    match end {
        blocking::LinkEnd::Left(_) => Ok(goodbye?),
        lost => Err(lost.into()),
    }
}

enum Reply {
    Stored,
    Pong(u64),
}
