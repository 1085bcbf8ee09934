//! Links driven by threads: one call does one handshake, sends one frame, or waits for one.
//!
//! A handshake has one deadline for all of it, so a peer that drips bytes gains nothing. Nothing
//! is allocated for a peer that has not authenticated but the 32 bytes of an ephemeral secret: its
//! handshake lives on the stack.
//!
//! A link that comes up with less than its endpoint would have it have is warned of in the log.
//!
//! Nobody but the program answers the peer's pings. A peer that gets no answer for its `heartbeat_timeout` ends the link.
//!
//! ```
//! use std::net::TcpListener;
//! use std::thread;
//! use std::time::{Duration, Instant};
//!
//! use replink_transport::frame::{Command, GenericHeader, GoodbyeReason, ReplicaId};
//! use replink_transport::handshake::{Availability, ControlMessage, DialTarget};
//! use replink_transport::{Link, Received, blocking};
//! # use replink_transport::{Endpoint, EndpointSettings, handshake as h, incarnation};
//! # fn endpoint(replica: u8) -> Result<Endpoint, Box<dyn std::error::Error>> {
//! #     let (app, replica) = (h::App::default(), ReplicaId(replica));
//! #     let key = h::Key::derive(&app, &h::Secret::new(vec![7; 32])?);
//! #     let ring = std::sync::Arc::new(h::KeyRing::new(key, []));
//! #     let local = h::Local::new(app, h::cluster_id("orders"), replica).incarnation(incarnation()?);
//! #     Ok(Endpoint::new(EndpointSettings::new(local, Some(ring), (0..3).map(ReplicaId).collect()))?)
//! # }
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let (near, far) = (endpoint(0)?, endpoint(1)?); // of a `Config`, or of settings
//! let listener = TcpListener::bind("127.0.0.1:0")?;
//! let address = listener.local_addr()?;
//! let deadline = Instant::now() + Duration::from_secs(5);
//!
//! let acceptor = thread::spawn(move || {
//!     let link = Link::new(listener.accept().expect("a connection").0).expect("a link");
//!     let link = blocking::accept(link, &far, Availability::Open, deadline).expect("a proof");
//!     let (mut sender, mut receiver) = blocking::open(link, far.outbound_limits()).expect("two handles");
//!     let mut bodies = Vec::new();
//!     while let Ok(received) = receiver.receive() {
//!         match received {
//!             Some(Received::Frame(frame)) => bodies.push(frame.into_body()),
//!             Some(Received::Control(ControlMessage::Ping { counter })) => drop(sender.pong(counter)),
//!             _ => {}
//!         }
//!     }
//!     bodies // the peer has said goodbye
//! });
//! let link = blocking::connect(&near, DialTarget::new(ReplicaId(1)), &[address], deadline)?;
//! let (mut sender, _receiver) = blocking::open(link, near.outbound_limits())?;
//! let header = GenericHeader::new(near.local().cluster, Command::PREPARE, 5);
//! sender.send(&header, "hello")?;
//! sender.goodbye(GoodbyeReason::SHUTDOWN)?;
//! assert_eq!(acceptor.join().expect("no panic"), ["hello"]);
//! # Ok(())
//! # }
//! ```

mod handshake;
mod receiver;
mod sender;

use std::io;

use replink_handshake::Authenticated;

use crate::ack_timeout::LOOK_EVERY;
use crate::{Inbound, Link, Outbound, OutboundLimits};

pub use handshake::{accept, accept_trying_keys, connect, connect_with_address, dial};
pub use receiver::{LinkEnd, Receiver};
pub use sender::{SendFailure, Sender};

/// Opens an authenticated link for sending and receiving; the two halves may live in two threads.
///
/// # Errors
///
/// When the process is out of file descriptors: each half has a handle of its own; or what the socket says.
pub fn open(link: Authenticated<Link>, limits: OutboundLimits) -> io::Result<(Sender, Receiver)> {
    let (link, session) = link.into_parts();
    let (receiving, sending) = session.split();
    resume(link, Inbound::new(receiving, limits.frame_size), Outbound::new(sending, limits))
}

/// Goes on with a link that another driver had, or another process. What waits in `outbound` goes out
/// with the first frame sent, or with [`Sender::flush`].
///
/// # Errors
///
/// When the process is out of file descriptors: each half has a handle of its own; or what the socket says.
pub fn resume(link: Link, inbound: Inbound, outbound: Outbound) -> io::Result<(Sender, Receiver)> {
    let link = link.waiting()?;
    // Nobody sends pings here but the caller, if at all: a peer whose machine vanishes is found out all the same.
    link.keep_alive()?;
    link.stream().set_read_timeout(Some(LOOK_EVERY))?;
    link.stream().set_write_timeout(Some(LOOK_EVERY))?;
    Ok((Sender::new(link.try_clone()?, outbound), Receiver::new(link, inbound)))
}

/// Whether a read or a write may be made again: it was in vain, for its time is over, or a signal came. The latter puts the
/// former off, so whoever waits looks around either way.
fn is_passing(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted)
}
