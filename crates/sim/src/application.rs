//! The interface between a simulation and the code under test.

use std::fmt;
use std::time::{Duration, Instant};

use replink_frame::ReplicaId;
use replink_transport::driver::Driver;
use replink_transport::{Event, Shard};

use crate::internals::network::Network;
use crate::{Handle, Random, SimSocket};

/// The code that runs on one simulated node.
///
/// Calls take no simulated time. For a run to repeat, the application must take time and randomness only from
/// its [`Context`]. It must not block, start threads, or depend on the iteration order of a `HashMap`.
///
/// One application serves all shards of its node. It should keep each shard's state apart, and select it with
/// [`Context::shard`]. The methods correspond to the parts of a shard's loop in production:
///
/// ```text
/// on_start(&mut shard);
/// let mut timeout = Some(Duration::ZERO);
/// while !shard.is_stopped() {
///     for event in shard.poll(timeout) { on_event(event); }
///     timeout = after_poll();
/// }
/// ```
pub trait Application {
    /// Prepares for one shard of a node that starts or restarts. It is called for each shard in the order of
    /// their indices, before any is polled.
    ///
    /// This is the place to call `Messenger::new(shard)`. Do not poll the shard.
    fn on_start(&mut self, shard: &mut Shard<impl Driver<Socket = SimSocket>>, cx: &mut Context<'_>)
    where
        Self: Sized,
    {
        let _ = (shard, cx);
    }

    /// Handles an event of the shard [`Context::shard`].
    fn on_event(&mut self, event: Event<'_>, cx: &mut Context<'_>);

    /// Runs after the events of each poll, even if there were none. Returns the longest time that may pass
    /// until the shard's next poll, or `None` for no limit.
    ///
    /// This is the place to take the items of a `Messenger`, and to return its `flush()`. A poll follows each
    /// tick and each [call](crate::Simulation::call_on) at the same instant, so their messages are
    /// flushed too.
    fn after_poll(&mut self, cx: &mut Context<'_>) -> Option<Duration> {
        let _ = cx;
        None
    }

    /// Handles a timer tick. Each shard has its own. See
    /// [`Simulation::set_tick_interval`](crate::Simulation::set_tick_interval).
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
    pub(crate) shard: usize,
    pub(crate) is_only_shard: bool,
}

impl<'a> Context<'a> {
    /// Returns the node's handle, through which the application sends. It has the default lane of this shard.
    ///
    /// Its blocking methods, such as `wait_until_up`, would block the whole simulation in real time.
    pub fn handle(&self) -> &'a Handle {
        self.handle
    }

    /// Returns the node's replica ID.
    pub fn replica(&self) -> ReplicaId {
        self.handle.replica()
    }

    /// Returns the index of the shard on which this call runs, starting at 0.
    pub fn shard(&self) -> usize {
        self.shard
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
        if self.is_only_shard {
            state.note(format_args!("replica {replica}: {message}"));
        } else {
            state.note(format_args!("replica {replica}, shard {}: {message}", self.shard));
        }
    }
}
