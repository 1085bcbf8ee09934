//! The interface between a simulation and the code under test.

use std::fmt;
use std::time::{Duration, Instant};

use replink_frame::ReplicaId;
use replink_transport::Event;

use crate::internals::network::Network;
use crate::{Handle, Random};

/// The code that runs on one simulated node.
///
/// Calls take no simulated time. For a run to repeat, the application must take time and randomness only from its
/// [`Context`]. It must not block, start threads, or depend on the iteration order of a `HashMap`.
pub trait Application {
    /// Handles an event of the node's shard.
    fn on_event(&mut self, event: Event<'_>, cx: &mut Context<'_>);

    /// Handles a timer tick. See [`Simulation::set_tick_interval`](crate::Simulation::set_tick_interval).
    fn on_tick(&mut self, cx: &mut Context<'_>) {
        let _ = cx;
    }
}

/// An application's access to its node, the simulated clock and the seeded generator.
#[derive(Debug)]
pub struct Context<'a> {
    pub(crate) handle: &'a Handle,
    pub(crate) network: &'a Network,
    pub(crate) random: &'a mut Random,
}

impl<'a> Context<'a> {
    /// Returns the node's handle, through which the application sends.
    ///
    /// Its blocking methods, such as `wait_until_up`, would block the whole simulation in real time.
    pub fn handle(&self) -> &'a Handle {
        self.handle
    }

    /// Returns the node's replica ID.
    pub fn replica(&self) -> ReplicaId {
        self.handle.replica()
    }

    /// Returns the simulated time. Compare it only with other instants from the same simulation.
    pub fn now(&self) -> Instant {
        self.network.lock().instant()
    }

    /// Returns the simulated time since the simulation was created.
    pub fn elapsed(&self) -> Duration {
        Duration::from_nanos(self.network.lock().now())
    }

    /// Returns this node's generator. Each start of a node gets a new one, derived from the seed.
    pub fn random(&mut self) -> &mut Random {
        self.random
    }

    /// Adds a line to the simulation's log and trace hash.
    pub fn log(&self, message: impl fmt::Display) {
        // Formatting may read the clock, so it happens before the network is locked.
        let (replica, message) = (self.replica(), message.to_string());
        let mut state = self.network.lock();
        state.trace.mix_bytes(message.as_bytes());
        state.note(format_args!("replica {replica}: {message}"));
    }
}
