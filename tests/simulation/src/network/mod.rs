//! An in-memory network with a virtual clock. The seed decides every delay, short read and completion order.
//!
//! [`State`] plays the kernel of every host: TCP, the I/O operations behind each driver, and DNS. Its methods
//! are grouped in sections by topic. The submodules hold the types that it is built from.

mod conditions;
mod connecting;
mod connection;
mod event;
mod facts;
mod keepalive;
mod names;
mod operations;
mod path;
mod pipe;
mod streams;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use replink_frame::ReplicaId;
use replink_transport::driver::Token;

pub(super) use self::connecting::AcceptError;
pub(super) use self::facts::EndFacts;
#[cfg(test)]
pub(super) use self::facts::Liveness;
pub(super) use self::names::{NameServer, name_of};

use self::conditions::Conditions;
pub(super) use self::conditions::NORMAL_LATENESS;
use self::connection::{Connection, Progress};
use self::event::NetEvent;
use self::names::Names;
pub(super) use self::operations::SocketParts;
use self::operations::{Blocks, DriverTable};
use self::path::Path;
pub(super) use self::path::{CHANGES, Change};
use super::defects::Defect;
use super::plan::REPLICAS;
use super::trace::Trace;
use replink_tests::random::Random;

/// One millisecond, in nanoseconds of virtual time.
pub(super) const MILLISECOND: u64 = 1_000_000;
/// One second, in nanoseconds of virtual time.
pub(super) const SECOND: u64 = 1_000 * MILLISECOND;

/// The retransmission interval for packets that did not get through.
const RESEND: u64 = 150 * MILLISECOND;

/// A machine that runs a replica or an attacker.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct HostId(pub(super) u8);

/// One run of a replica, from start to exit. IDs are never reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct ProcessId(pub(super) u32);

/// How peers identify a process. A hand-off passes the identity on to the successor.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Identity {
    pub(super) replica: ReplicaId,
    pub(super) incarnation: u64,
}

impl Identity {
    /// Returns a fresh identity for `process`.
    pub(super) fn new(replica: ReplicaId, process: ProcessId) -> Self {
        Self { replica, incarnation: 1_000 + u64::from(process.0) }
    }
}

/// The driver of one shard.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct DriverId(pub(super) usize);

/// One end of a connection. Side 0 dialed and side 1 accepted.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct EndId {
    pub(super) connection: u64,
    pub(super) side: usize,
}

impl EndId {
    /// The other end.
    pub(super) fn peer(self) -> Self {
        Self { side: 1 - self.side, ..self }
    }
}

/// A shared handle to the network.
#[derive(Clone, Debug)]
pub(super) struct Network(Arc<Mutex<State>>);

/// The clock and the state of all hosts.
#[derive(Debug)]
pub(super) struct State {
    now: u64,
    base: Instant,
    pub(super) random: Random,
    pub(super) conditions: Conditions,
    pub(super) trace: Trace,
    timeline: BTreeMap<(u64, u64), NetEvent>,
    events_scheduled: u64,
    connections: BTreeMap<u64, Connection>,
    next_connection: u64,
    listeners: BTreeMap<HostId, Listener>,
    next_listener: u64,
    /// Hosts that are down and answer nothing.
    pub(super) down_hosts: Vec<HostId>,
    drivers: usize,
    tables: BTreeMap<DriverId, DriverTable>,
    registrations: u64,
    blocks: BTreeMap<ProcessId, Blocks>,
    /// The end registered under each token. A link's ID is its token.
    tokens: BTreeMap<(ProcessId, Token), EndId>,
    capacity: usize,
    /// Ends that a driver failed to register.
    registration_failed: BTreeSet<EndId>,
    /// The number of sockets that each process holds.
    held: BTreeMap<ProcessId, usize>,
    /// The identity of each process.
    identities: BTreeMap<ProcessId, Identity>,
    /// The first bytes of both directions of connections between replicas.
    pub(super) captured: Vec<[Vec<u8>; 2]>,
    names: Names,
    /// The on-path observer and tamperer.
    pub(super) path: Path,
    /// The deliberate defect of this run, if any.
    pub(super) defect: Option<Defect>,
}

/// A listening socket and its backlog.
#[derive(Debug)]
struct Listener {
    number: u64,
    /// The number of processes that have it open: two during a hand-off.
    holders: usize,
    process: Option<ProcessId>,
    backlog: VecDeque<u64>,
    errors: VecDeque<AcceptError>,
    registered_as: Option<(DriverId, Token)>,
}

impl Network {
    pub(super) fn new(seed: u64, trace: Trace) -> Self {
        let mut random = Random::new(seed);
        let conditions = Conditions::healthy(&mut random);
        let capacity = random.pick(&[300, 2_000, 16_000, 64_000, 200_000]);
        Self(Arc::new(Mutex::new(State {
            now: 0,
            base: Instant::now(),
            random,
            conditions,
            trace,
            timeline: BTreeMap::new(),
            events_scheduled: 0,
            connections: BTreeMap::new(),
            next_connection: 1,
            listeners: BTreeMap::new(),
            next_listener: 0,
            down_hosts: Vec::new(),
            drivers: 0,
            tables: BTreeMap::new(),
            registrations: 0,
            blocks: BTreeMap::new(),
            tokens: BTreeMap::new(),
            capacity,
            registration_failed: BTreeSet::new(),
            held: BTreeMap::new(),
            identities: BTreeMap::new(),
            captured: Vec::new(),
            names: Names::default(),
            path: Path::default(),
            defect: None,
        })))
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the initial address of `host`.
pub(super) fn address_of(host: HostId) -> SocketAddr {
    (Ipv4Addr::new(10, 0, 0, host.0 + 1), 7400).into()
}

/// Returns the host that `address` belongs to.
pub(super) fn host_at(address: SocketAddr) -> HostId {
    match address {
        SocketAddr::V4(address) => HostId(address.ip().octets()[3] - 1),
        SocketAddr::V6(_) => HostId(u8::MAX),
    }
}

/// Returns both directions between `host` and each other replica, grouped by pair.
pub(super) fn host_pairs(host: HostId) -> Vec<(HostId, HostId)> {
    let others = (1..REPLICAS).map(|step| HostId((host.0 + step) % REPLICAS));
    others.flat_map(|other| [(host, other), (other, host)]).collect()
}

impl State {
    pub(super) fn now(&self) -> u64 {
        self.now
    }

    pub(super) fn instant(&self) -> Instant {
        self.base + Duration::from_nanos(self.now)
    }

    /// Whether this run has `defect`.
    pub(super) fn has(&self, defect: Defect) -> bool {
        self.defect == Some(defect)
    }

    pub(super) fn note(&mut self, what: std::fmt::Arguments<'_>) {
        self.trace.note(self.now, what);
    }

    /// Returns the time of the next scheduled event.
    pub(super) fn next(&self) -> Option<u64> {
        self.timeline.first_key_value().map(|(&(at, _), _)| at)
    }

    /// Advances the clock to `to` and handles the events that are due. `to` should not be after
    /// [`State::next`].
    pub(super) fn advance(&mut self, to: u64) {
        assert!(to >= self.now, "time must not go backwards");
        self.now = to;
        while let Some(entry) = self.timeline.first_entry().filter(|entry| entry.key().0 <= to) {
            let event = entry.remove();
            self.handle_event(event);
        }
    }

    /// Advances the clock to `until`, event by event, without polling any driver.
    #[cfg(test)]
    pub(super) fn advance_to(&mut self, until: u64) {
        while let Some(next) = self.next().filter(|&next| next <= until) {
            self.advance(next);
        }
        self.advance(until);
    }

    fn after_delay(&mut self) -> u64 {
        self.now + self.conditions.draw_delay(&mut self.random)
    }

    pub(super) fn wake(&mut self, driver: DriverId) {
        if let Some(table) = self.tables.get_mut(&driver) {
            table.wake();
        }
    }

    /// Whether the shard of `driver` needs to be polled.
    pub(super) fn is_due(&self, driver: DriverId) -> bool {
        self.tables.get(&driver).is_some_and(DriverTable::is_due)
    }

    fn report(&mut self, end: EndId, readable: bool, writable: bool) {
        let Some(connection) = self.connections.get(&end.connection) else { return };
        if let Some((driver, token)) = connection.ends[end.side].registered_as {
            self.becomes_ready(driver, token, readable, writable);
        }
    }

    /// Stops reporting readiness of `end` to its driver.
    fn clear_registration(&mut self, end: EndId) {
        if let Some(connection) = self.connections.get_mut(&end.connection) {
            connection.ends[end.side].registered_as = None;
        }
    }

    /// Returns the end that `process` last registered under `token`.
    pub(super) fn end_of(&self, process: ProcessId, token: Token) -> Option<EndId> {
        self.tokens.get(&(process, token)).copied()
    }

    /// Returns the process that owns `end`, or `None` for an attacker or an unaccepted connection.
    pub(super) fn process_at(&self, end: EndId) -> Option<ProcessId> {
        self.connections.get(&end.connection)?.ends[end.side].process
    }

    /// Returns the last process that received `end` in a hand-off.
    pub(super) fn given_to(&self, end: EndId) -> Option<ProcessId> {
        self.connections.get(&end.connection)?.ends[end.side].given_to
    }

    /// Returns the local address of `end`.
    fn address_at(&self, end: EndId) -> SocketAddr {
        self.connections[&end.connection].ends[end.side].address
    }

    /// Returns the host that `end` is on.
    pub(super) fn host_of(&self, end: EndId) -> Option<HostId> {
        self.connections.get(&end.connection).map(|connection| connection.ends[end.side].host)
    }

    /// Records the identity of `process`.
    pub(super) fn identify(&mut self, process: ProcessId, identity: Identity) {
        self.identities.insert(process, identity);
    }

    /// Returns the identity of `process`.
    pub(super) fn identity(&self, process: ProcessId) -> Identity {
        self.identities[&process]
    }

    /// Gives `process` a duplicate socket for `end` and makes it the owner.
    pub(super) fn share(&mut self, end: EndId, process: ProcessId) {
        if let Some(connection) = self.connections.get_mut(&end.connection) {
            let this = &mut connection.ends[end.side];
            this.others.extend(this.process.replace(process));
            this.given_to = Some(process);
        }
        self.add_held(process);
    }

    /// Counts one more socket held by `process`.
    pub(super) fn add_held(&mut self, process: ProcessId) {
        *self.held.entry(process).or_default() += 1;
    }

    /// Counts a socket dropped by `process`.
    pub(super) fn remove_held(&mut self, process: ProcessId) {
        *self.held.entry(process).or_default() -= 1;
    }

    /// Returns the number of sockets that `process` holds.
    pub(super) fn held_by(&self, process: ProcessId) -> usize {
        self.held.get(&process).copied().unwrap_or(0)
    }

    /// Returns the number of connection ends owned by `process` that are still open.
    pub(super) fn open_ends_of(&self, process: ProcessId) -> usize {
        let ends = self.connections.values().flat_map(|connection| &connection.ends);
        ends.filter(|end| end.process == Some(process) && !end.gone).count()
    }

    /// Returns the buffer size of one direction of a connection, in bytes.
    pub(super) fn capacity(&self) -> usize {
        self.capacity
    }

    /// Returns the established connections that a replica holds at both ends.
    pub(super) fn established(&self) -> Vec<u64> {
        let whole = |connection: &&Connection| {
            connection.progress == Progress::Connected
                && connection.ends.iter().all(|end| end.process.is_some() && !end.gone)
        };
        self.connections.iter().filter(|(_, connection)| whole(connection)).map(|(&id, _)| id).collect()
    }

    fn error(kind: io::ErrorKind) -> io::Error {
        kind.into()
    }
}
