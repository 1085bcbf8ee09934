//! One run of a simulated node, from its start until it crashes or stops.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use replink_transport::node::{Resolver, with_drivers};
use replink_transport::{BindError, Config, Event, NodeOptions, Shard};

use crate::internals::driver::{SimDriver, SimListener};
use crate::internals::network::{DriverId, HostId, Identity, Network, ProcessId};
use crate::{Application, Context, Handle, Random};

/// More polls of one node than this at one instant count as a livelock.
const POLLS_MAX: u32 = 20_000;

/// A node with one shard, and its timers. Times are in nanoseconds since the start of the simulation.
///
/// The methods that reach into the node are generic or `#[inline]`. Otherwise the node's generic code would be
/// compiled both in this crate and in the user's.
#[derive(Debug)]
pub(crate) struct Process {
    id: ProcessId,
    network: Network,
    shard: Shard<SimDriver>,
    driver: DriverId,
    handle: Handle,
    /// The application's generator.
    random: Random,
    /// When the shard's timeout expires.
    poll_at: u64,
    tick_at: u64,
    /// The time of the last poll, and the number of polls at that time.
    polls: (u64, u32),
}

impl Process {
    /// Starts a node whose first tick is at `tick_at`.
    #[inline]
    pub(crate) fn start(
        network: &Network,
        id: ProcessId,
        config: Config,
        options: NodeOptions,
        tick_at: u64,
    ) -> Result<Self, BindError> {
        let host = HostId(options.replica.0);
        let incarnation = Identity::new(options.replica, id).incarnation;
        let listener = SimListener::new(network, host, id);
        let driver = SimDriver::new(network, host, id);
        let driver_id = driver.id();
        // A host name can only come from a reload.
        let resolver: Resolver = Arc::new(|_, answer| {
            answer(Err(io::Error::new(
                io::ErrorKind::NotFound,
                "use `replink_sim::address` in a simulation",
            )));
            Ok(())
        });
        let shard = with_drivers(config, options, incarnation, resolver, listener, vec![driver])?.remove(0);
        Ok(Self {
            id,
            network: network.clone(),
            handle: shard.handle(),
            shard,
            driver: driver_id,
            random: Random::new(network.lock().random.number()),
            poll_at: 0,
            tick_at,
            polls: (0, 0),
        })
    }

    pub(crate) fn context(&mut self) -> Context<'_> {
        Context { handle: &self.handle, network: &self.network, random: &mut self.random }
    }

    /// Returns when the shard must be polled next.
    #[inline]
    pub(crate) fn poll_at(&self) -> u64 {
        // A frame that the application queued since the last poll may show only in the timeout.
        let has_work = self.shard.timeout() == Some(Duration::ZERO);
        if has_work || self.network.lock().is_due(self.driver) { 0 } else { self.poll_at }
    }

    pub(crate) fn tick_at(&self) -> u64 {
        self.tick_at
    }

    /// Polls the shard and passes its events to `application`.
    pub(crate) fn poll(&mut self, now: u64, application: &mut impl Application) {
        self.polls = (now, if self.polls.0 == now { self.polls.1 + 1 } else { 1 });
        assert!(
            self.polls.1 <= POLLS_MAX,
            "replica {} was polled {POLLS_MAX} times while no time passed; does each event cause another?",
            self.handle.replica()
        );
        let mut cx = Context { handle: &self.handle, network: &self.network, random: &mut self.random };
        let mut events =
            self.shard.poll(Some(Duration::ZERO)).expect("the simulated driver's wait cannot fail");
        while let Some(event) = events.next() {
            record(&event, &cx);
            application.on_event(event, &mut cx);
        }
        self.poll_at = self.shard.timeout().map_or(u64::MAX, |timeout| now.saturating_add(nanos(timeout)));
    }

    /// Delivers a tick, and schedules the next one at `next`.
    pub(crate) fn tick(&mut self, next: u64, application: &mut impl Application) {
        self.tick_at = next;
        application.on_tick(&mut self.context());
    }

    /// Whether the node has shut down and emitted its last event.
    pub(crate) fn is_stopped(&self) -> bool {
        self.shard.is_stopped()
    }

    /// Ends the process at once. Its connections are closed or, if `silently`, stop responding.
    #[inline]
    pub(crate) fn kill(self, silently: bool) {
        self.network.lock().kill(self.id, silently);
        // The shard is not polled again, so this sends nothing. It only keeps the drop from logging an error.
        self.handle.shutdown();
    }
}

/// Adds `event` to the trace.
fn record(event: &Event<'_>, cx: &Context<'_>) {
    match event {
        Event::Frame { peer, frame, .. } => {
            let mut state = cx.network.lock();
            state.trace.mix_bytes(frame.header().bytes());
            state.trace.mix_bytes(frame.body());
            drop(state);
            cx.log(format_args!(
                "{} from replica {peer}, {} bytes",
                frame.header().command,
                frame.body().len()
            ));
        }
        Event::Up(up) => cx.log(format_args!("link to replica {} is up", up.peer.replica)),
        Event::Down(down) => {
            cx.log(format_args!("link to replica {} is down: {}", down.peer.replica, down.reason));
        }
        Event::Renewed { peer, .. } => cx.log(format_args!("link to replica {peer} was renewed")),
        Event::Drained { peer, .. } => cx.log(format_args!("send queue to replica {peer} is empty")),
        Event::Rejected(refusal) => cx.log(format_args!("handshake rejected: {}", refusal.explanation)),
        Event::Unreachable(unreachable) => {
            cx.log(format_args!(
                "replica {} is unreachable: {}",
                unreachable.peer,
                unreachable.reason.name()
            ));
        }
        Event::Warning(warning) => cx.log(format_args!("warning: {warning}")),
        Event::Reloaded(_) => cx.log("reloaded"),
        Event::Stopped => cx.log("stopped"),
        _ => {}
    }
}

/// Converts `duration` to nanoseconds, saturating after 584 years.
pub(crate) fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}
