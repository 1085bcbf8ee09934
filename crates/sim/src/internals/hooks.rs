//! The points at which a test can observe the network's traffic, tamper with it, or make the driver
//! misbehave.

use std::any::Any;
use std::fmt::Debug;
use std::io::IoSlice;
use std::net::SocketAddr;

use super::ids::EndId;
use crate::Random;

/// Callbacks from the network, which is locked during each call. The defaults change nothing.
#[expect(unused_variables, reason = "the names document the arguments")]
pub trait Hooks: Any + Debug + Send {
    /// Reports that a process wrote `slices` at `end`, and that the socket accepted the first `taken` bytes.
    fn observe_write(&mut self, end: EndId, slices: &[IoSlice<'_>], taken: usize) {}

    /// Reports that `len` bytes from `from` arrived. Returns whether they count as a sign of liveness.
    fn observe_arrival(&mut self, from: EndId, len: usize) -> bool {
        true
    }

    /// Returns the bytes to deliver in place of the `bytes` that a process wrote at `end`.
    fn tamper(&mut self, end: EndId, bytes: Vec<u8>, random: &mut Random) -> Vec<u8> {
        bytes
    }

    /// Whether [`Hooks::tamper`] has changed either direction of `connection`.
    fn has_tampered(&self, connection: u64) -> bool {
        false
    }

    /// Returns the address that the driver dials when a shard asks for `address`.
    fn redirect(&self, address: SocketAddr) -> SocketAddr {
        address
    }

    /// Reports that a shard dialed `address`. A connect that fails on its own machine has not started.
    fn observe_dial(&mut self, address: SocketAddr, has_started: bool) {}

    /// Returns the length that the driver reports for a send of `taken` bytes at `end`.
    fn reported_len(&self, end: EndId, taken: usize) -> usize {
        taken
    }

    /// Whether each wait reports an arrival on every connection.
    fn invents_arrivals(&self) -> bool {
        false
    }

    /// Whether the driver discards the blocks that a shard returns.
    fn leaks_blocks(&self) -> bool {
        false
    }

    /// Whether `end` stays open when its socket is dropped.
    fn leaks_socket(&self, end: EndId) -> bool {
        false
    }
}

/// The hooks of a new network.
#[derive(Debug)]
pub(crate) struct NoHooks;

impl Hooks for NoHooks {}
