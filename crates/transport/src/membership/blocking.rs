//! Runs introductions over blocking sockets.

use std::net::{TcpListener, ToSocketAddrs};
use std::ops::ControlFlow;
use std::thread;
use std::time::Instant;

use replink_handshake::Peer;

use super::caller::Caller;
use super::joiner::Joiner;
use super::request_stage::CallError;
use super::wire::Reply;
use super::{Join, JoinError, Joined};
use crate::blocking::handshake::{Timeouts, connect_until};
use crate::config::Config;
use crate::os::entropy::{fresh, incarnation};
use crate::os::link::Link;
use crate::proto::endpoint::Endpoint;
use crate::proto::exchange::{DialFailure, Exchange, Want};

/// Asks a cluster for an id, and blocks until it has one. It follows redirects, and retries until the
/// [timeout](Join::timeout). It logs each new reason for a retry.
///
/// `config` supplies the cluster's name and the keys. Its `nodes` are not used, and
/// [may be missing](crate::config::ConfigLoader::optional_nodes).
///
/// # Errors
///
/// See [`JoinError`].
pub fn join(config: &Config, join: Join) -> Result<Joined, JoinError> {
    let random = || incarnation().map_err(|error| JoinError::Unusable(error.to_string()));
    let mut joiner = Joiner::new(config, join, random()?, Instant::now())?;
    if let Some(address) = joiner.address_to_check() {
        TcpListener::bind(address).map_err(|error| Joiner::cannot_listen(address, &error))?;
    }
    loop {
        let result = match joiner.address().to_socket_addrs() {
            Ok(addresses) => call(joiner.endpoint(), joiner.call(addresses.collect(), Instant::now())),
            Err(error) => Err(CallError::Lookup(error)),
        };
        match joiner.handle(result, Instant::now(), random()?) {
            ControlFlow::Continue(wait) => {
                if let Some(notice) = joiner.poll_notice() {
                    tracing::warn!("{notice}");
                }
                thread::sleep(wait);
            }
            ControlFlow::Break(outcome) => return outcome,
        }
    }
}

/// Drives one introduction to its end.
///
/// # Errors
///
/// Returns why there is no reply.
pub fn call(endpoint: &Endpoint, mut caller: Caller<Link>) -> Result<(Peer, Reply), CallError> {
    while let Want::Connect { address } = caller.want() {
        match connect_until(address, endpoint, caller.until()) {
            Ok(link) => caller.connected(link, fresh().map_err(DialFailure::from)?, Instant::now()),
            Err(error) => caller.failed(error, Instant::now()),
        }
        Timeouts::default().drive(&mut caller);
    }
    caller.finish()
}
