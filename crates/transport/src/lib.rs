//! Authenticated replica links over plain, dup-able TCP sockets.
//!
//! Most programs take a [`node`]: it keeps a link to every other replica, and each thread of the program polls a shard
//! of it. What comes are events; any thread sends through a handle.
//!
//! ```no_run
//! use std::time::Duration;
//!
//! use replink_transport::config::Config;
//! use replink_transport::frame::{Command, GenericHeader, ReplicaId};
//! use replink_transport::node::{Event, Node, NodeOptions};
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let node = Node::bind(Config::load("cluster.toml")?, NodeOptions::new(ReplicaId(0)))?;
//! let mut shards = node.into_shards(1)?; // one for each thread
//! let shard = &mut shards[0];
//! let handle = shard.handle(); // for any thread
//! while !shard.is_stopped() {
//!     let mut events = shard.poll(Some(Duration::from_secs(1)))?;
//!     while let Some(event) = events.next() {
//!         match event {
//!             Event::Up(up) => {
//!                 let header = GenericHeader::new(handle.cluster(), Command::PREPARE, 5);
//!                 match handle.queue((up.peer.replica, up.peer.lane), &header, "hello") {
//!                     Err(error) if !error.is_gone() => return Err(error.into()),
//!                     _ => {} // where the link is gone there will be another one
//!                 }
//!             }
//!             Event::Frame { peer, frame, .. } => println!("replica {peer}: {:?}", frame.header()),
//!             _ => {}
//!         }
//!     }
//! }
//! # Ok(())
//! # }
//! ```
//!
//! Below that, a [`Link`] goes through the handshake ([`blocking::dial`], [`blocking::accept`], or an
//! [`exchange`] over a stream of your own) and comes out as an
//! [`Authenticated<Link>`](handshake::Authenticated). That is the only way to an [`Inbound`],
//! which turns bytes into frames, and an [`Outbound`], which turns frames into bytes. A
//! [`SharedOutbound`] lets every thread send on one link.
//!
//! On Linux, `hand_off` gives links to the next process of the same replica, and the peers notice
//! nothing.
//!
//! A [`gate::Gate`] decides which connections may try, and bounds what the others cost. Which links
//! there should be, a [`mesh::Mesh`] decides.
//!
//! `exchange`, `Inbound`, `Outbound`, `Gate`, `Mesh` and [`Backoff`] are pure: they can be driven by any runtime.
//! [`blocking`] drives them with threads.
#![cfg_attr(docsrs, feature(doc_cfg))]
#![cfg_attr(not(any(feature = "sockets", feature = "config")), forbid(unsafe_code))]
#![warn(clippy::exhaustive_structs, clippy::exhaustive_enums)]

#[cfg(feature = "blocking")]
pub mod blocking;
#[cfg(feature = "config")]
pub mod config;
#[cfg(feature = "sockets")]
pub mod connecting;
#[cfg(feature = "node")]
pub mod driver;
pub mod exchange;
pub mod gate;
#[cfg(all(feature = "hand-off", target_os = "linux"))]
pub mod hand_off;
pub mod memory;
pub mod mesh;
#[cfg(feature = "node")]
pub mod node;
#[cfg(feature = "config")]
pub mod security;

#[cfg(any(feature = "node", feature = "blocking"))]
mod ack_timeout;
mod backoff;
mod cipher_speed;
mod endpoint;
#[cfg(feature = "entropy")]
mod entropy;
mod inbound;
#[cfg(feature = "sockets")]
mod link;
mod outbound;
mod sync;
#[cfg(any(feature = "sockets", all(feature = "config", target_os = "linux")))]
mod sys;

#[cfg(feature = "node")]
use ack_timeout as unanswered;
#[cfg(feature = "node")]
use endpoint as lack;

pub use backoff::Backoff;
pub use cipher_speed::{CIPHER_SLOW_MEGABYTES, CipherSpeed, SlowCipher};
pub use endpoint::{Endpoint, EndpointError, EndpointSettings, Lack};
#[cfg(feature = "entropy")]
pub use entropy::{fresh, incarnation, secret_bytes};
pub use exchange::EntropyError;
pub use inbound::{Admitted, Found, Inbound, InboundError, OwnedFrame, Received};

#[cfg(feature = "sockets")]
pub use link::Link;
pub use outbound::{
    Attention, Flushed, GatherWrite, Loan, Outbound, OutboundLimits, OutboundStats, QueuedFrame, SendCause,
    SendError, Sent, SharedOutbound, TakeOutboundError,
};

pub use replink_frame as frame;
pub use replink_frame::protocol;
pub use replink_handshake as handshake;

/// Longest duration that any setting may have. Whatever is added to it, no clock overflows.
pub const DURATION_MAX: std::time::Duration = std::time::Duration::from_secs(24 * 60 * 60);

/// The program of the README.
#[cfg(all(doctest, feature = "node"))]
#[doc = include_str!("../README.md")]
struct Readme;
