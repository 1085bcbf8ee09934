//! [`Testbed`]: nodes with a message layer on a network without faults, for tests that script the
//! applications.

use std::time::{Duration, Instant};

use replink_frame::ReplicaId;
use replink_requests::internals::{Layer, Options};
use replink_sim::internals::network::{HostId, Network, ProcessId};
use replink_sim::internals::scheduler::Scheduler;
use replink_sim::internals::thread::nanos;
use replink_sim::internals::trace::Trace;
use replink_transport::config::{Config, Policy};
use replink_transport::node::NodeOptions;

use super::plan::builder;
use super::shell::Shell;
use crate::hand_off::Export;

/// A connected cluster in virtual time. Replica IDs start at 0, and links are not sealed.
#[derive(Debug)]
pub struct Testbed {
    network: Network,
    /// A task is the index of a shell.
    scheduler: Scheduler<usize>,
    shells: Vec<Shell>,
    config: Config,
    exports: Vec<Export>,
}

impl Testbed {
    /// Connects `replicas` nodes. Each direction of a link has the `delay`, and holds `capacity` bytes.
    pub fn new(replicas: u8, delay: Duration, capacity: usize, options: Options) -> Self {
        let network = Network::new(0, Trace::new(false));
        let mut state = network.lock();
        state.set_capacity(capacity);
        (state.conditions.delay, state.conditions.lateness) = ((nanos(delay), nanos(delay)), (0, 0));
        drop(state);
        let config = builder((0..replicas).map(HostId), 0).sealed(Policy::Off).build().unwrap();
        let start = |host| {
            let node_options = NodeOptions::new(ReplicaId(host));
            Shell::start(&network, ProcessId(u32::from(host)), node_options, config.clone(), options)
        };
        let shells = (0..replicas).map(start).collect();
        let mut testbed =
            Self { scheduler: Scheduler::new(&network), shells, network, config, exports: Vec::new() };
        testbed.run(Duration::from_secs(2), |_| false);
        for shell in &mut testbed.shells {
            assert!((0..replicas).all(|peer| peer == shell.host.0 || shell.layer.is_up(ReplicaId(peer))));
            while shell.layer.take_delivery().is_some() {}
        }
        testbed
    }

    /// Returns the layer of a replica.
    pub fn layer(&mut self, replica: u8) -> &mut Layer {
        &mut self.shells[usize::from(replica)].layer
    }

    /// Returns the time on the nodes' clock.
    pub fn now(&self) -> Instant {
        self.shells[0].instant(self.network.lock().now())
    }

    /// Reloads the `bulk_rate` of a replica.
    pub fn set_bulk_rate(&mut self, replica: u8, rate: Option<u64>) {
        let mut config = self.config.clone();
        config.link.bulk_rate = rate;
        self.shells[usize::from(replica)].handle.reload(config).unwrap();
    }

    /// Makes the node of a paused replica export its links. No successor takes them.
    pub fn export_links(&mut self, replica: u8) {
        let Shell { host, id, handle, .. } = &self.shells[usize::from(replica)];
        self.exports.push(Export::begin(&self.network, *host, *id, handle).unwrap());
    }

    /// Runs for at most `time`. Calls `step` whenever a node may have changed, and stops if it returns
    /// `true`. Returns whether it did.
    pub fn run(&mut self, time: Duration, mut step: impl FnMut(&mut Self) -> bool) -> bool {
        let deadline = self.network.lock().now() + nanos(time);
        loop {
            self.poll_shells();
            if step(self) {
                return true;
            }
            for Shell { layer, .. } in &mut self.shells {
                layer.take_changed();
                layer.take_ready().for_each(drop);
            }
            self.poll_shells();
            let has_outputs = self.shells.iter().any(|shell| shell.layer.has_outputs());
            if !has_outputs && !self.poll_next(deadline) {
                return step(self);
            }
        }
    }

    /// Polls the nodes until none has work now.
    fn poll_shells(&mut self) {
        let now = self.network.lock().now();
        while self.poll_next(now) {}
    }

    /// Polls the next node that has work. Returns false if none has any until `deadline`.
    fn poll_next(&mut self, deadline: u64) -> bool {
        let now = self.network.lock().now();
        self.shells.iter_mut().for_each(|shell| shell.schedule(now));
        let next = self.scheduler.next(deadline, |agenda| {
            self.shells.iter().enumerate().for_each(|(index, shell)| agenda.add(index, shell.due()));
        });
        let Some(index) = next else { return false };
        let now = self.network.lock().now();
        self.shells[index].poll(now);
        true
    }
}
