//! An in-memory network with a virtual clock. The seed decides every delay, short read and completion order.
//!
//! [`State`] plays the kernel of every host. It passes each call on to one of three parts, and each part uses
//! only those listed before it:
//!
//! | Part | Owns |
//! |---|---|
//! | `Timeline` | the clock and the scheduled events |
//! | `Tcp` | connections and listeners, whose readiness it reports through a trait |
//! | `Drivers` | each driver's registrations, operations and completions |

mod accounting;
mod conditions;
mod connection;
mod drivers;
mod durations;
mod environment;
mod event;
mod facts;
mod keepalive;
mod listener;
mod names;
mod operations;
mod pipe;
mod tcp;
mod timeline;

use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use replink_transport::config::Address;
use replink_transport::driver::Token;
use replink_transport::node::ResolverAnswer;

pub use self::conditions::{Conditions, NORMAL_LATENESS};
pub(super) use self::drivers::Drivers;
pub use self::durations::{MILLISECOND, SECOND};
pub(super) use self::environment::Environment;
pub use self::facts::{EndFacts, Liveness};
pub use self::listener::AcceptError;
pub use self::names::{Answered, NameServer, Names, name_of};
pub(crate) use self::operations::SocketParts;
pub(super) use self::tcp::Tcp;
pub use super::ids::{DriverId, EndId, HostId, Identity, ProcessId, address_of, host_at};

use self::event::NetEvent;
use self::timeline::Timeline;
use super::CONTRACT;
use super::hooks::{Hooks, NoHooks};
use super::trace::Trace;
use crate::Random;

/// A shared handle to the network.
#[derive(Clone)]
pub struct Network(Arc<Mutex<State>>);

/// Omits the state, which has every byte in flight. An application's `Context` and each socket hold a
/// `Network`.
impl fmt::Debug for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Network").finish_non_exhaustive()
    }
}

/// The clock and the state of all hosts. Tests set faults in the public fields, and read observations from
/// them.
#[derive(Debug)]
pub struct State {
    timeline: Timeline,
    pub(crate) tcp: Tcp,
    pub(super) drivers: Drivers,
    identities: BTreeMap<ProcessId, Identity>,
    pub random: Random,
    pub conditions: Conditions,
    /// Hosts that are down and answer nothing.
    pub down_hosts: Vec<HostId>,
    pub names: Names,
    pub hooks: Box<dyn Hooks>,
    pub trace: Trace,
    /// The first bytes of both directions of connections between replicas.
    pub captured: Vec<[Vec<u8>; 2]>,
}

impl Network {
    pub fn new(seed: u64, trace: Trace) -> Self {
        let mut random = Random::new(seed);
        let conditions = Conditions::healthy(&mut random);
        let capacity = random.pick(&[300, 2_000, 16_000, 64_000, 200_000]);
        Self(Arc::new(Mutex::new(State {
            timeline: Timeline::new(),
            tcp: Tcp::new(capacity),
            drivers: Drivers::default(),
            identities: BTreeMap::new(),
            random,
            conditions,
            down_hosts: Vec::new(),
            names: Names::default(),
            hooks: Box::new(NoHooks),
            trace,
            captured: Vec::new(),
        })))
    }

    pub fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    /// Borrows the parts separately, so that one can call another.
    pub(super) fn split(&mut self) -> (Environment<'_>, &mut Tcp, &mut Drivers) {
        let env = Environment {
            timeline: &mut self.timeline,
            random: &mut self.random,
            conditions: &self.conditions,
            down_hosts: &self.down_hosts,
            names: &mut self.names,
            hooks: &mut *self.hooks,
            trace: &mut self.trace,
            captured: &mut self.captured,
        };
        (env, &mut self.tcp, &mut self.drivers)
    }

    pub fn now(&self) -> u64 {
        self.timeline.now()
    }

    pub(crate) fn instant(&self) -> Instant {
        self.timeline.instant()
    }

    /// Adds a line to the trace.
    pub fn note(&mut self, what: std::fmt::Arguments<'_>) {
        self.trace.note(self.timeline.now(), what);
    }

    /// Returns the time of the next scheduled event.
    pub fn next(&self) -> Option<u64> {
        self.timeline.next()
    }

    /// Advances the clock to `to` and handles the events that are due. `to` should not be after
    /// [`State::next`].
    pub fn advance(&mut self, to: u64) {
        self.timeline.set_now(to);
        while let Some(event) = self.timeline.take_due() {
            self.handle_event(event);
        }
    }

    /// Advances the clock to `until`, event by event, without polling any driver.
    #[cfg(test)]
    pub(crate) fn advance_to(&mut self, until: u64) {
        while let Some(next) = self.next().filter(|&next| next <= until) {
            self.advance(next);
        }
        self.advance(until);
    }

    /// Records the identity of `process`.
    pub fn identify(&mut self, process: ProcessId, identity: Identity) {
        self.identities.insert(process, identity);
    }

    /// Returns the identity of `process`.
    pub fn identity(&self, process: ProcessId) -> Identity {
        self.identities[&process]
    }

    fn handle_event(&mut self, event: NetEvent) {
        let (env, tcp, drivers) = &mut self.split();
        match event {
            NetEvent::Packet(packet) => tcp.deliver(env, *drivers, packet),
            NetEvent::ProbeTimer { end } => tcp.handle_probe_timer(env, *drivers, end),
            NetEvent::Execute(operation) => drivers.execute(tcp, env, operation),
            NetEvent::Complete(operation) => drivers.push_completion(operation),
            NetEvent::DnsAnswer { query } => env.answer_query(query),
            NetEvent::SpuriousWake(driver) => drivers.wake(driver),
        }
    }

    /// Writes directly to the socket, bypassing the driver, as any thread may do.
    pub(crate) fn write_directly(&mut self, end: EndId, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        assert!(
            !self.drivers.is_sending(&self.tcp, end),
            "{CONTRACT}: {end:?} is written to while a send is in flight"
        );
        if self.random.once_in(50) {
            self.trace.count("write is interrupted");
            return Err(io::ErrorKind::Interrupted.into());
        }
        self.write(end, slices)
    }

    /// Returns the facts about `end`. Silences that ended after `since` count, because they may be reported
    /// late.
    pub fn facts(&self, end: EndId, since: u64) -> EndFacts {
        EndFacts {
            registration_failed: self.drivers.failed_to_register(end),
            changed: self.hooks.has_tampered(end.connection),
            ..self.tcp.facts(self.now(), end, since)
        }
    }

    /// Starts resolving `name` for `process`.
    pub fn look_up(&mut self, process: ProcessId, name: &Address, answer: ResolverAnswer) {
        self.split().0.look_up(process, name, answer);
    }

    // The remaining methods only forward to a part, which documents them.

    pub fn is_due(&self, driver: DriverId) -> bool {
        self.drivers.is_due(driver)
    }

    pub fn end_of(&self, process: ProcessId, token: Token) -> Option<EndId> {
        self.drivers.end_of(process, token)
    }

    pub fn wait(&mut self, driver: DriverId, arrived: &mut Vec<Token>) {
        let (env, tcp, drivers) = &mut self.split();
        drivers.wait(tcp, env, driver, arrived);
    }

    pub fn process_at(&self, end: EndId) -> Option<ProcessId> {
        self.tcp.process_at(end)
    }

    pub fn given_to(&self, end: EndId) -> Option<ProcessId> {
        self.tcp.given_to(end)
    }

    pub fn host_of(&self, end: EndId) -> Option<HostId> {
        self.tcp.host_of(end)
    }

    pub fn share(&mut self, end: EndId, process: ProcessId) {
        self.tcp.share(end, process);
    }

    pub fn held_by(&self, process: ProcessId) -> usize {
        self.tcp.held_by(process)
    }

    pub fn open_ends_of(&self, process: ProcessId) -> usize {
        self.tcp.open_ends_of(process)
    }

    pub fn capacity(&self) -> usize {
        self.tcp.capacity()
    }

    pub fn set_capacity(&mut self, bytes: usize) {
        self.tcp.set_capacity(bytes);
    }

    pub fn established(&self) -> Vec<u64> {
        self.tcp.established()
    }

    pub fn connect(&mut self, process: Option<ProcessId>, from: HostId, to: SocketAddr) -> io::Result<EndId> {
        let (env, tcp, _) = &mut self.split();
        tcp.connect(env, process, from, to)
    }

    pub fn connected(&self, end: EndId) -> io::Result<()> {
        self.tcp.connected(end)
    }

    pub fn listen(&mut self, host: HostId, process: Option<ProcessId>) -> u64 {
        let (env, tcp, drivers) = &mut self.split();
        tcp.listen(env, *drivers, host, process)
    }

    pub fn accept(&mut self, host: HostId, process: Option<ProcessId>) -> io::Result<(EndId, SocketAddr)> {
        let (env, tcp, drivers) = &mut self.split();
        tcp.accept(env, *drivers, host, process)
    }

    pub(crate) fn close_listener(&mut self, host: HostId, number: u64) {
        let (env, tcp, drivers) = &mut self.split();
        tcp.close_listener(env, *drivers, host, number);
    }

    pub fn write(&mut self, end: EndId, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let (env, tcp, _) = &mut self.split();
        tcp.write(env, end, slices)
    }

    pub fn readable(&mut self, end: EndId, max: usize) -> io::Result<usize> {
        let (env, tcp, _) = &mut self.split();
        tcp.readable(env, end, max)
    }

    pub fn read(&mut self, end: EndId, len: usize, take: impl FnOnce(&[u8]) -> usize) -> usize {
        let (env, tcp, _) = &mut self.split();
        tcp.read(env, end, len, take)
    }

    pub fn finish(&mut self, end: EndId) {
        let (env, tcp, _) = &mut self.split();
        tcp.finish(env, end);
    }

    /// Like [`State::finish`], but nothing more is read at `end`.
    pub fn close_after_data(&mut self, end: EndId) {
        let (env, tcp, drivers) = &mut self.split();
        tcp.close_after_data(env, *drivers, end);
    }

    pub fn shutdown(&mut self, end: EndId) {
        let (env, tcp, drivers) = &mut self.split();
        tcp.shutdown(env, *drivers, end);
    }

    pub fn close(&mut self, end: EndId) {
        let (env, tcp, drivers) = &mut self.split();
        tcp.close(env, *drivers, end);
    }

    pub fn cut(&mut self, connection: u64) {
        let (env, tcp, drivers) = &mut self.split();
        tcp.cut(env, *drivers, connection);
    }

    pub fn last_liveness(&self, end: EndId) -> Option<u64> {
        self.tcp.last_liveness(end)
    }

    pub fn written(&self, end: EndId) -> Option<u64> {
        self.tcp.written(end)
    }

    pub fn kill(&mut self, process: ProcessId, silently: bool) {
        let (env, tcp, drivers) = &mut self.split();
        tcp.kill(env, *drivers, process, silently);
    }

    /// Simulates acknowledgements on all established connections. Otherwise only those with keepalive have
    /// them.
    pub fn track_acknowledgements(&mut self) {
        for connection in self.established() {
            for side in 0..2 {
                self.keep_alive(EndId { connection, side });
            }
        }
    }

    pub(crate) fn keep_alive(&mut self, end: EndId) {
        let (env, tcp, _) = &mut self.split();
        tcp.keep_alive(env, end);
    }

    pub(crate) fn unacknowledged_for(&self, end: EndId) -> Option<Duration> {
        self.tcp.unacknowledged_for(self.now(), end)
    }

    pub fn answered(&self, end: EndId) -> Option<u64> {
        self.tcp.answered(end)
    }

    pub(crate) fn drop_socket(&mut self, end: EndId, process: ProcessId) {
        let (env, tcp, drivers) = &mut self.split();
        tcp.drop_socket(env, *drivers, end, process);
    }

    pub fn is_listening(&self, host: HostId) -> bool {
        self.tcp.listeners.is_listening(host)
    }

    pub fn break_accept(&mut self, host: HostId, error: AcceptError, times: usize) {
        self.tcp.listeners.break_accept(host, error, times);
    }

    pub fn clear_accept_errors(&mut self) {
        self.tcp.listeners.clear_accept_errors();
    }

    pub fn pass_listener(&mut self, host: HostId, process: ProcessId) {
        self.tcp.listeners.pass(host, process);
    }
}
