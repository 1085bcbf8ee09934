//! [`Shell`]: one node with one shard, whose layer it drives in the way that `replink_tokio::Cluster` does.

use std::time::{Duration, Instant};

use replink_requests::internals::{COMMAND, Layer, Options, Phase};
use replink_sim::internals::driver::SimSocket;
use replink_sim::internals::network::{EndId, HostId, Identity, MILLISECOND, Network, ProcessId};
use replink_sim::internals::thread::{ShardThread, Site, nanos, no_names};
use replink_transport::config::Config;
use replink_transport::driver::Token;
use replink_transport::internals::testing::check_shard;
use replink_transport::internals::{attach_layer, driver_random, poll_writes};
use replink_transport::node::{Event, Handle, NodeOptions};

use crate::defects::Defect;

/// The time between two polls of a shard whose events are not taken.
const TICK: u64 = 2 * MILLISECOND;

#[derive(Debug)]
pub(crate) struct Shell {
    pub(crate) id: ProcessId,
    pub(crate) host: HostId,
    pub(crate) layer: Layer,
    pub(crate) handle: Handle<SimSocket>,
    pub(crate) thread: ShardThread,
    pub(crate) defect: Option<Defect>,
    /// Whether a link came up when the node was already closing.
    pub(crate) has_late_link: bool,
    network: Network,
    /// The node's clock at virtual time 0.
    epoch: Instant,
    last_poll: u64,
}

impl Shell {
    /// Starts a node that has no predecessor.
    pub(crate) fn start(
        network: &Network,
        id: ProcessId,
        node_options: NodeOptions,
        config: Config,
        options: Options,
    ) -> Self {
        let identity = Identity::new(node_options.replica, id);
        let site = Site { network, host: HostId(identity.replica.0), process: id, shards: 1 };
        let threads = site.start(identity, config, node_options, no_names()).unwrap();
        Self::new(site, threads, options)
    }

    /// Creates the layer for the only shard in `threads`.
    pub(crate) fn new(site: Site<'_>, mut threads: Vec<ShardThread>, options: Options) -> Self {
        let mut thread = threads.remove(0);
        let handle = thread.shard.handle();
        let node = attach_layer(&handle, COMMAND, options.removal_grace);
        let instant = node.now();
        let now = site.network.lock().now();
        Self {
            id: site.process,
            host: site.host,
            layer: Layer::new(node, options, 0, driver_random(&mut thread.shard), instant),
            handle,
            thread,
            defect: None,
            has_late_link: false,
            network: site.network.clone(),
            epoch: instant.checked_sub(Duration::from_nanos(now)).unwrap(),
            last_poll: now,
        }
    }

    /// Returns the node's clock at the virtual time `nanos`.
    pub(crate) fn instant(&self, nanos: u64) -> Instant {
        self.epoch + Duration::from_nanos(nanos)
    }

    /// Returns when [`Shell::poll`] must be called next.
    pub(crate) fn due(&self) -> u64 {
        let thread = &self.thread;
        if self.takes_events() { thread.poll_at() } else { thread.waits_until.max(thread.busy_until) }
    }

    /// Runs one round of the shell's loop.
    pub(crate) fn poll(&mut self, now: u64) {
        self.last_poll = now;
        self.flush(now);
        if self.layer.phase().is_paused() {
            return poll_writes(&mut self.thread.shard).unwrap();
        }
        let (takes_events, instant) = (self.takes_events(), self.instant(now));
        let mut events = self.thread.shard.poll(Some(Duration::ZERO)).unwrap();
        while takes_events && let Some(event) = events.next() {
            self.has_late_link |= matches!(event, Event::Up(_)) && self.layer.phase() == Phase::Closing;
            match event {
                Event::Renewed { link, peer, .. } if self.defect == Some(Defect::RenewalIsLoss) => {
                    self.layer.handle_down(peer, link, None, instant);
                }
                event => {
                    if let Some(event) = self.layer.handle_event(event, instant) {
                        note(&self.network, self.id, &event);
                    }
                }
            }
        }
        if self.layer.needs_flush() || !takes_events {
            self.flush(now);
        }
    }

    fn flush(&mut self, now: u64) {
        self.layer.flush(self.instant(now));
        self.layer.take_unwritten().for_each(|link| link.write());
        self.layer.take_deferred().run();
    }

    /// Does what must follow each call of the application.
    pub(crate) fn after_call(&mut self, now: u64) {
        if self.layer.needs_immediate_flush() {
            self.layer.flush_immediate(self.instant(now));
            self.layer.take_unwritten().for_each(|link| link.write());
            self.layer.take_deferred().run();
        }
    }

    /// Sets the time of the next poll. This must follow a poll, and any use of the layer or the handle.
    pub(crate) fn schedule(&mut self, now: u64) {
        let shard = if self.takes_events() {
            self.thread.shard.timeout().map(|timeout| now + nanos(timeout))
        } else {
            Some(self.last_poll + TICK)
        };
        let lateness = if self.defect == Some(Defect::TimersLate) { 50 * MILLISECOND } else { 0 };
        let timer = self.layer.timeout().map(|timeout| nanos(timeout - self.epoch) + lateness);
        let flush = self.layer.needs_flush().then_some(now);
        self.thread.waits_until = [shard, timer, flush].into_iter().flatten().min().unwrap_or(u64::MAX);
    }

    fn takes_events(&self) -> bool {
        !self.layer.phase().is_paused() && self.layer.phase() != Phase::Exporting
    }

    /// Returns the peer, the lane and this node's end of each link.
    pub(crate) fn links(&self) -> Vec<(HostId, u16, EndId)> {
        let (links, state) = (self.handle.stats().links, self.network.lock());
        let ends =
            links.iter().filter_map(|link| Some((link.peer, state.end_of(self.id, Token(link.link.0))?)));
        ends.map(|(peer, end)| (HostId(peer.replica.0), peer.lane, end)).collect()
    }

    pub(crate) fn check_invariants(&self) {
        check_shard(&self.thread.shard);
        self.layer.check_invariants();
    }
}

/// Logs the events that change a link.
fn note(network: &Network, ProcessId(id): ProcessId, event: &Event<'_>) {
    let mut state = network.lock();
    match event {
        Event::Up(up) => {
            state.note(format_args!(
                "process {id}: {} up: {} lane {}",
                up.link, up.peer.replica, up.peer.lane
            ));
        }
        Event::Down(down) => state.note(format_args!("process {id}: {} down -- {}", down.link, down.reason)),
        Event::Renewed { link, by, .. } => {
            state.trace.count("renewed");
            state.note(format_args!("process {id}: {link} renewed by {by}"));
        }
        _ => {}
    }
}
