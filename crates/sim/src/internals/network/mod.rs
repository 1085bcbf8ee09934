//! An in-memory network with a virtual clock. The seed decides every delay, short read and completion order.
//!
//! [`State`] plays the kernel of every host: TCP, the I/O operations behind each driver, and DNS. Its methods
//! are grouped in sections by topic. The submodules hold the types that it is built from.

mod accounting;
mod conditions;
mod connection;
mod event;
mod facts;
mod keepalive;
mod listener;
mod names;
mod operations;
mod pipe;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::{self, IoSlice};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use replink_frame::ReplicaId;
use replink_transport::config::Address;
use replink_transport::driver::{Completion, Released, Token};
use replink_transport::memory::{BLOCK_SIZE, Block, ReceiveMemory, SendBatch};
use replink_transport::node::ResolverAnswer;

pub use self::conditions::{Conditions, NORMAL_LATENESS};
pub use self::facts::{EndFacts, Liveness};
pub use self::listener::AcceptError;
pub use self::names::{Answered, NameServer, Names, name_of};
pub(crate) use self::operations::SocketParts;

use self::accounting::{Blocks, FILLED, KEPT_MAX, hash};
use self::conditions::draw_delay;
use self::connection::{Connection, End, Progress};
use self::event::{NetEvent, Packet};
use self::keepalive::{
    KEEPALIVE_IDLE, KEEPALIVE_INTERVAL, KEEPALIVE_TIMEOUT, Keepalive, PROBE_INTERVAL, SEGMENT,
};
use self::listener::Listener;
use self::operations::{
    DriverProfile, DriverTable, Kind, Listening, OperationId, Receive, Registered, Resource, Send, SentSoFar,
    happens,
};
use self::pipe::{Item, Pipe};
use super::CONTRACT;
use super::hooks::{Hooks, NoHooks};
use super::trace::Trace;
use crate::Random;

/// One millisecond, in nanoseconds of virtual time.
pub const MILLISECOND: u64 = 1_000_000;
/// One second, in nanoseconds of virtual time.
pub const SECOND: u64 = 1_000 * MILLISECOND;

/// The retransmission interval for packets that did not get through.
const RESEND: u64 = 150 * MILLISECOND;

/// The most connections in one listener's backlog.
const BACKLOG_MAX: usize = 16;

/// The average number of SYNs sent to a full backlog or an unreachable host.
const SYN_TRIES: usize = 3;

/// `EMFILE`, which has no [`io::ErrorKind`].
const EMFILE: i32 = 24;

/// The error that `epoll_ctl` returns when too many descriptors are registered.
const ENOSPC: i32 = 28;

/// The most connections accepted in one step, so that other operations can interleave.
const ACCEPTS_AT_ONCE: usize = 8;

/// One in this many waits is followed by a spurious wake-up.
const SPURIOUS_WAKE_ODDS: usize = 40;

/// A machine that runs a replica or an attacker.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct HostId(pub u8);

/// One run of a replica, from start to exit. IDs are never reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ProcessId(pub u32);

/// How peers identify a process. A hand-off passes the identity on to the successor.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Identity {
    pub replica: ReplicaId,
    pub incarnation: u64,
}

impl Identity {
    /// Returns a fresh identity for `process`.
    pub fn new(replica: ReplicaId, process: ProcessId) -> Self {
        Self { replica, incarnation: 1_000 + u64::from(process.0) }
    }
}

/// The driver of one shard.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct DriverId(pub usize);

/// One end of a connection. Side 0 dialed and side 1 accepted.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct EndId {
    pub connection: u64,
    pub side: usize,
}

impl EndId {
    /// The other end.
    pub fn peer(self) -> Self {
        Self { side: 1 - self.side, ..self }
    }
}

/// A shared handle to the network.
#[derive(Clone, Debug)]
pub struct Network(Arc<Mutex<State>>);

/// The clock and the state of all hosts.
#[derive(Debug)]
pub struct State {
    now: u64,
    base: Instant,
    pub random: Random,
    pub conditions: Conditions,
    pub trace: Trace,
    timeline: BTreeMap<(u64, u64), NetEvent>,
    events_scheduled: u64,
    connections: BTreeMap<u64, Connection>,
    next_connection: u64,
    listeners: BTreeMap<HostId, Listener>,
    next_listener: u64,
    /// Hosts that are down and answer nothing.
    pub down_hosts: Vec<HostId>,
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
    pub captured: Vec<[Vec<u8>; 2]>,
    pub names: Names,
    pub hooks: Box<dyn Hooks>,
}

impl Network {
    pub fn new(seed: u64, trace: Trace) -> Self {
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
            hooks: Box::new(NoHooks),
        })))
    }

    pub fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the initial address of `host`.
pub fn address_of(host: HostId) -> SocketAddr {
    (Ipv4Addr::new(10, 0, 0, host.0.wrapping_add(1)), 7400).into()
}

/// Returns the host that `address` belongs to.
pub fn host_at(address: SocketAddr) -> HostId {
    match address {
        SocketAddr::V4(address) => HostId(address.ip().octets()[3].wrapping_sub(1)),
        SocketAddr::V6(_) => HostId(u8::MAX),
    }
}

impl State {
    // ---- Clock, processes and lookups ----

    pub fn now(&self) -> u64 {
        self.now
    }

    pub(crate) fn instant(&self) -> Instant {
        self.base + Duration::from_nanos(self.now)
    }

    pub fn note(&mut self, what: std::fmt::Arguments<'_>) {
        self.trace.note(self.now, what);
    }

    /// Returns the time of the next scheduled event.
    pub fn next(&self) -> Option<u64> {
        self.timeline.first_key_value().map(|(&(at, _), _)| at)
    }

    /// Advances the clock to `to` and handles the events that are due. `to` should not be after
    /// [`State::next`].
    pub fn advance(&mut self, to: u64) {
        assert!(to >= self.now, "time must not go backwards");
        self.now = to;
        while let Some(entry) = self.timeline.first_entry().filter(|entry| entry.key().0 <= to) {
            let event = entry.remove();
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

    /// Draws the arrival time of a packet that `from` sends now.
    fn after_delay(&mut self, from: EndId) -> u64 {
        let hosts = || self.host_of(from).zip(self.host_of(from.peer()));
        let range = self.conditions.delay_between(hosts);
        self.now + draw_delay(range, &mut self.random)
    }

    pub(crate) fn wake(&mut self, driver: DriverId) {
        if let Some(table) = self.tables.get_mut(&driver) {
            table.wake();
        }
    }

    /// Whether the shard of `driver` needs to be polled.
    pub fn is_due(&self, driver: DriverId) -> bool {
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
    pub fn end_of(&self, process: ProcessId, token: Token) -> Option<EndId> {
        self.tokens.get(&(process, token)).copied()
    }

    /// Returns the process that owns `end`, or `None` for an attacker or an unaccepted connection.
    pub fn process_at(&self, end: EndId) -> Option<ProcessId> {
        self.connections.get(&end.connection)?.ends[end.side].process
    }

    /// Returns the last process that received `end` in a hand-off.
    pub fn given_to(&self, end: EndId) -> Option<ProcessId> {
        self.connections.get(&end.connection)?.ends[end.side].given_to
    }

    /// Returns the local address of `end`.
    fn address_at(&self, end: EndId) -> SocketAddr {
        self.connections[&end.connection].ends[end.side].address
    }

    /// Returns the host that `end` is on.
    pub fn host_of(&self, end: EndId) -> Option<HostId> {
        self.connections.get(&end.connection).map(|connection| connection.ends[end.side].host)
    }

    /// Records the identity of `process`.
    pub fn identify(&mut self, process: ProcessId, identity: Identity) {
        self.identities.insert(process, identity);
    }

    /// Returns the identity of `process`.
    pub fn identity(&self, process: ProcessId) -> Identity {
        self.identities[&process]
    }

    /// Gives `process` a duplicate socket for `end` and makes it the owner.
    pub fn share(&mut self, end: EndId, process: ProcessId) {
        if let Some(connection) = self.connections.get_mut(&end.connection) {
            let this = &mut connection.ends[end.side];
            this.others.extend(this.process.replace(process));
            this.given_to = Some(process);
        }
        self.add_held(process);
    }

    /// Counts one more socket held by `process`.
    pub(crate) fn add_held(&mut self, process: ProcessId) {
        *self.held.entry(process).or_default() += 1;
    }

    /// Counts a socket dropped by `process`.
    pub(crate) fn remove_held(&mut self, process: ProcessId) {
        *self.held.entry(process).or_default() -= 1;
    }

    /// Returns the number of sockets that `process` holds.
    pub fn held_by(&self, process: ProcessId) -> usize {
        self.held.get(&process).copied().unwrap_or(0)
    }

    /// Returns the number of connection ends owned by `process` that are still open.
    pub fn open_ends_of(&self, process: ProcessId) -> usize {
        let ends = self.connections.values().flat_map(|connection| &connection.ends);
        ends.filter(|end| end.process == Some(process) && !end.gone).count()
    }

    /// Returns the buffer size of one direction of a connection, in bytes.
    pub fn capacity(&self) -> usize {
        self.capacity
    }

    /// Sets the buffer size of connections that are made from now on.
    pub fn set_capacity(&mut self, bytes: usize) {
        self.capacity = bytes;
    }

    /// Returns the established connections that a replica holds at both ends.
    pub fn established(&self) -> Vec<u64> {
        let whole = |connection: &&Connection| {
            connection.progress == Progress::Connected
                && connection.ends.iter().all(|end| end.process.is_some() && !end.gone)
        };
        self.connections.iter().filter(|(_, connection)| whole(connection)).map(|(&id, _)| id).collect()
    }

    fn error(kind: io::ErrorKind) -> io::Error {
        kind.into()
    }

    // ---- Timeline ----

    fn schedule(&mut self, at: u64, event: impl Into<NetEvent>) {
        self.events_scheduled += 1;
        self.timeline.insert((at, self.events_scheduled), event.into());
    }

    fn handle_event(&mut self, event: NetEvent) {
        match event {
            NetEvent::Packet(packet) => self.deliver(packet),
            NetEvent::ProbeTimer { end } => self.handle_probe_timer(end),
            NetEvent::Execute(operation) => self.execute(operation),
            NetEvent::Complete(operation) => self.push_completion(operation),
            NetEvent::DnsAnswer { query } => self.answer_query(query),
            NetEvent::SpuriousWake(driver) => self.wake(driver),
        }
    }

    fn deliver(&mut self, packet: Packet) {
        let (connection, sender) = match packet {
            Packet::Data { from } | Packet::Reset { from } | Packet::Probe { from } => {
                (from.connection, from.side)
            }
            // These packets name their receiver, so the sender is the other end.
            Packet::WindowUpdate { end } | Packet::Ack { end, .. } | Packet::ProbeReply { end } => {
                (end.connection, 1 - end.side)
            }
            Packet::Syn { connection } => (connection, 0),
            Packet::SynReply { connection, .. } => (connection, 1),
        };
        let Some(known) = self.connections.get(&connection) else { return };
        let (from, to) = (known.ends[sender].host, known.ends[1 - sender].host);
        if !self.conditions.passes(from, to) {
            let again = self.now + RESEND;
            return self.schedule(again, packet);
        }
        match packet {
            Packet::Data { from } => self.handle_data(from),
            Packet::WindowUpdate { end } => self.report(end, false, true),
            Packet::Syn { connection } => self.handle_syn(connection),
            Packet::SynReply { connection, refused } => self.handle_syn_reply(connection, refused),
            Packet::Reset { from } => self.handle_reset(from.peer()),
            Packet::Ack { end, up_to } => self.handle_ack(end, up_to),
            Packet::Probe { from } => self.handle_probe(from),
            Packet::ProbeReply { end } => self.record_response(end),
        }
    }

    // ---- TCP: connecting, listening and accepting ----

    /// Starts a connection attempt. `process` is `None` for an attacker.
    pub fn connect(&mut self, process: Option<ProcessId>, from: HostId, to: SocketAddr) -> io::Result<EndId> {
        if process.is_some()
            && self.conditions.connect_errors > 0
            && self.random.once_in(self.conditions.connect_errors)
        {
            if self.random.once_in(2) {
                self.trace.count("connect: out of files");
                return Err(io::Error::from_raw_os_error(EMFILE));
            }
            self.trace.count("connect: no port is free");
            return Err(Self::error(io::ErrorKind::AddrNotAvailable));
        }
        let id = self.next_connection;
        self.next_connection += 1;
        let port = 10_000 + u16::try_from(id % 50_000).unwrap_or(0);
        let own = SocketAddr::new(self.names.address_now(from).ip(), port);
        let ends = [End::new(from, process, own), End::new(host_at(to), None, to)];
        let pipes = [Pipe::new(self.capacity), Pipe::new(self.capacity)];
        self.connections.insert(id, Connection { ends, pipes, progress: Progress::Connecting });
        if process.is_some()
            && self.conditions.connect_drops > 0
            && self.random.once_in(self.conditions.connect_drops)
        {
            self.trace.count("connect is never answered");
        } else {
            let at = self.after_delay(EndId { connection: id, side: 0 });
            self.schedule(at, Packet::Syn { connection: id });
        }
        Ok(EndId { connection: id, side: 0 })
    }

    /// Returns the result of the connection attempt, or `WouldBlock` while it is in progress.
    pub fn connected(&self, end: EndId) -> io::Result<()> {
        let Some(connection) = self.connections.get(&end.connection) else {
            return Err(Self::error(io::ErrorKind::NotConnected));
        };
        if let Some(kind) = connection.ends[end.side].failed {
            return Err(Self::error(kind));
        }
        match connection.progress {
            Progress::Connecting => Err(Self::error(io::ErrorKind::WouldBlock)),
            Progress::Failed(kind) => Err(Self::error(kind)),
            Progress::Connected => Ok(()),
        }
    }

    fn handle_syn(&mut self, id: u64) {
        let Some(connection) = self.connections.get(&id) else { return };
        if connection.ends[0].gone {
            return;
        }
        let host = connection.ends[1].host;
        let is_there = connection.ends[1].address == self.names.address_now(host);
        if self.down_hosts.contains(&host) || !is_there {
            return self.retry_syn(id);
        }
        let at = self.after_delay(EndId { connection: id, side: 1 });
        let Some(listener) = self.listeners.get_mut(&host) else {
            return self.schedule(at, Packet::SynReply { connection: id, refused: true });
        };
        if listener.backlog.len() >= BACKLOG_MAX {
            self.trace.count("backlog is full");
            return self.retry_syn(id);
        }
        let was_empty = listener.backlog.is_empty();
        listener.backlog.push_back(id);
        let registered_as = listener.registered_as;
        if let Some((driver, token)) = registered_as.filter(|_| was_empty || self.random.once_in(2)) {
            self.becomes_ready(driver, token, true, false);
        }
        self.schedule(at, Packet::SynReply { connection: id, refused: false });
    }

    fn retry_syn(&mut self, id: u64) {
        if !self.random.once_in(SYN_TRIES) {
            let again = self.now + RESEND;
            self.schedule(again, Packet::Syn { connection: id });
        }
    }

    fn handle_syn_reply(&mut self, id: u64, refused: bool) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        let end = &connection.ends[0];
        if end.gone {
            // The dialer has abandoned the attempt, so its host resets the connection.
            if !refused && !self.down_hosts.contains(&end.host) {
                self.send_reset(EndId { connection: id, side: 0 });
            }
            return;
        }
        connection.progress =
            if refused { Progress::Failed(io::ErrorKind::ConnectionRefused) } else { Progress::Connected };
        if refused {
            self.trace.count("connection refused");
        }
        self.report(EndId { connection: id, side: 0 }, refused, true);
    }

    /// Opens the port of `host`. Returns a number that distinguishes this listener from later ones.
    pub fn listen(&mut self, host: HostId, process: Option<ProcessId>) -> u64 {
        self.next_listener += 1;
        let number = self.next_listener;
        let listener = Listener {
            number,
            holders: 1,
            process,
            backlog: VecDeque::new(),
            errors: VecDeque::new(),
            registered_as: None,
        };
        if let Some(before) = self.listeners.insert(host, listener) {
            self.drop_backlog(before);
        }
        number
    }

    /// Accepts the next connection in the backlog of `host`, for `process` or, if that is `None`, for an
    /// attacker.
    pub fn accept(&mut self, host: HostId, process: Option<ProcessId>) -> io::Result<(EndId, SocketAddr)> {
        let Some(listener) = self.listeners.get_mut(&host) else {
            return Err(Self::error(io::ErrorKind::NotConnected));
        };
        if let Some(&id) = listener.backlog.front() {
            if let Some(error) = listener.errors.pop_front() {
                if error == AcceptError::OutOfFiles {
                    self.trace.count("accept: out of files");
                    return Err(io::Error::from_raw_os_error(EMFILE));
                }
                listener.backlog.pop_front();
                self.trace.count("accept: aborted");
                self.close(EndId { connection: id, side: 1 });
                return Err(Self::error(io::ErrorKind::ConnectionAborted));
            }
            listener.backlog.pop_front();
            if let Some(connection) = self.connections.get_mut(&id) {
                connection.ends[1].process = process;
                return Ok((EndId { connection: id, side: 1 }, connection.ends[0].address));
            }
        }
        Err(Self::error(io::ErrorKind::WouldBlock))
    }

    /// Whether `host` has an open listener.
    pub fn is_listening(&self, host: HostId) -> bool {
        self.listeners.contains_key(&host)
    }

    /// Makes the next `times` accepts at `host` fail.
    pub fn break_accept(&mut self, host: HostId, error: AcceptError, times: usize) {
        if let Some(listener) = self.listeners.get_mut(&host) {
            listener.errors.extend(std::iter::repeat_n(error, times));
        }
    }

    /// Clears all injected accept failures.
    pub fn clear_accept_errors(&mut self) {
        self.listeners.values_mut().for_each(|listener| listener.errors.clear());
    }

    /// Adds a process to the holders of the listener at `host`, and returns the listener's number.
    pub(crate) fn share_listener(&mut self, host: HostId) -> Option<u64> {
        let listener = self.listeners.get_mut(&host).filter(|listener| listener.process.is_some())?;
        listener.holders += 1;
        Some(listener.number)
    }

    /// Makes `process` the owner of the listener at `host`.
    pub fn pass_listener(&mut self, host: HostId, process: ProcessId) {
        if let Some(listener) = self.listeners.get_mut(&host) {
            listener.process = Some(process);
        }
    }

    /// Drops one reference to listener `number`, if it is still open. The last one closes the backlog.
    pub(crate) fn close_listener(&mut self, host: HostId, number: u64) {
        let Some(listener) = self.listeners.get_mut(&host).filter(|listener| listener.number == number)
        else {
            return;
        };
        listener.holders -= 1;
        if listener.holders > 0 {
            return;
        }
        if let Some(listener) = self.listeners.remove(&host) {
            self.drop_backlog(listener);
        }
    }

    fn drop_backlog(&mut self, listener: Listener) {
        for connection in listener.backlog {
            self.close(EndId { connection, side: 1 });
        }
    }

    // ---- TCP: reading, writing and closing ----

    /// Writes directly to the socket, bypassing the driver, as any thread may do.
    pub(crate) fn write_directly(&mut self, end: EndId, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        assert!(!self.is_sending(end), "{CONTRACT}: {end:?} is written to while a send is in flight");
        if self.random.once_in(50) {
            self.trace.count("write is interrupted");
            return Err(Self::error(io::ErrorKind::Interrupted));
        }
        self.write(end, slices)
    }

    /// Writes as many bytes as fit, or sometimes fewer.
    pub fn write(&mut self, end: EndId, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let arrival = self.after_delay(end);
        let Some(connection) = self.connections.get_mut(&end.connection) else {
            return Err(Self::error(io::ErrorKind::BrokenPipe));
        };
        let (this, pipe) = (&connection.ends[end.side], &mut connection.pipes[end.side]);
        if let Some(kind) = this.failed {
            return Err(Self::error(kind));
        }
        if this.shut || this.gone || pipe.ended {
            return Err(Self::error(io::ErrorKind::BrokenPipe));
        }
        if end.side == 0 && connection.progress != Progress::Connected {
            return Err(Self::error(io::ErrorKind::NotConnected));
        }
        let is_replica = this.process.is_some();
        let given: usize = slices.iter().map(|slice| slice.len()).sum();
        let mut taken = given.min(pipe.free_space());
        if taken == 0 {
            pipe.wants_space = true;
            if is_replica {
                self.hooks.observe_write(end, slices, 0);
            }
            self.trace.count("write would block");
            return Err(Self::error(io::ErrorKind::WouldBlock));
        }
        if taken > 1 && self.random.once_in(10) {
            taken = self.random.between(1, taken);
        }
        if taken < given {
            // After a short write, a retry may or may not find the pipe full.
            pipe.wants_space = true;
            self.trace.count("short write");
        }
        let mut bytes = first_bytes(slices, taken);
        if is_replica {
            self.hooks.observe_write(end, slices, taken);
            bytes = self.hooks.tamper(end, bytes, &mut self.random);
        }
        pipe.send(bytes, arrival);
        let at = pipe.last_arrival();
        connection.ends[end.side].written += taken as u64;
        self.trace.mix(taken as u64);
        self.schedule(at, Packet::Data { from: end });
        Ok(taken)
    }

    /// Returns the length of the next read, up to `max`. It may be less than what has arrived.
    pub fn readable(&mut self, end: EndId, max: usize) -> io::Result<usize> {
        let Some(connection) = self.connections.get_mut(&end.connection) else { return Ok(0) };
        let (this, pipe) = (&connection.ends[end.side], &connection.pipes[1 - end.side]);
        // Buffered data is read before an error is reported. A reset has already discarded it.
        if let Some(kind) = this.failed.filter(|_| pipe.arrived.is_empty()) {
            return Err(Self::error(kind));
        }
        if let Progress::Failed(kind) = connection.progress {
            return Err(Self::error(kind));
        }
        let available = pipe.arrived.len().min(max);
        if this.shut || (pipe.arrived.is_empty() && pipe.end_arrived) {
            return Ok(0);
        }
        if available == 0 {
            return Err(Self::error(io::ErrorKind::WouldBlock));
        }
        if available > 1 && self.random.once_in(6) {
            self.trace.count("short read");
            return Ok(self.random.between(1, available));
        }
        Ok(available)
    }

    /// Passes the first `len` unread bytes to `take`, and consumes as many as it returns.
    pub fn read(&mut self, end: EndId, len: usize, take: impl FnOnce(&[u8]) -> usize) -> usize {
        let Some(connection) = self.connections.get_mut(&end.connection) else { return 0 };
        let pipe = &mut connection.pipes[1 - end.side];
        let taken = take(&pipe.arrived.make_contiguous()[..len]);
        pipe.arrived.drain(..taken);
        pipe.acknowledged.read += taken as u64;
        self.trace.mix(taken as u64);
        if pipe.wants_space && taken > 0 {
            pipe.wants_space = false;
            let at = self.after_delay(end);
            self.schedule(at, Packet::WindowUpdate { end: end.peer() });
        }
        self.acknowledge(end.peer(), true);
        taken
    }

    /// Shuts down the sending direction.
    pub fn finish(&mut self, end: EndId) {
        let arrival = self.after_delay(end);
        let Some(connection) = self.connections.get_mut(&end.connection) else { return };
        let pipe = &mut connection.pipes[end.side];
        if connection.progress != Progress::Connected || pipe.ended {
            return;
        }
        pipe.end(arrival);
        let at = pipe.last_arrival();
        self.schedule(at, Packet::Data { from: end });
    }

    /// Shuts down both directions. This resets the connection, losing data in flight, if there is unread
    /// data. It sometimes does so without unread data too, because more may arrive unless the peer has sent
    /// its FIN.
    pub fn shutdown(&mut self, end: EndId) {
        let abortive = self.random.once_in(4);
        let Some(connection) = self.connections.get_mut(&end.connection) else { return };
        let unread = !connection.pipes[1 - end.side].arrived.is_empty();
        let abortive = abortive && !connection.pipes[1 - end.side].end_arrived;
        let this = &mut connection.ends[end.side];
        if this.shut || this.gone {
            return;
        }
        this.shut = true;
        self.report(end, true, true);
        if unread || abortive {
            self.send_reset(end);
        } else {
            self.finish(end);
        }
    }

    /// Closes `end`.
    pub fn close(&mut self, end: EndId) {
        self.shutdown(end);
        self.clear_registration(end);
        let Some(connection) = self.connections.get_mut(&end.connection) else { return };
        connection.ends[end.side].gone = true;
        if connection.ends.iter().all(|end| end.gone) && connection.ends[1].process.is_some() {
            let between_replicas = connection.ends.iter().all(|end| end.process.is_some());
            if between_replicas && self.captured.len() < 40 {
                self.captured.push([0, 1].map(|side| connection.pipes[side].captured.clone()));
            }
        }
    }

    /// Sends a reset to the other end, which then loses the data in flight to it.
    pub(crate) fn send_reset(&mut self, from: EndId) {
        let at = self.after_delay(from);
        let Some(connection) = self.connections.get_mut(&from.connection) else { return };
        let pipe = &mut connection.pipes[from.side];
        pipe.ended = true;
        pipe.in_flight.retain(|(_, item)| matches!(item, Item::Bytes(_)));
        self.schedule(at, Packet::Reset { from });
    }

    /// Resets both ends of a connection, as a middlebox might.
    pub fn cut(&mut self, connection: u64) {
        for side in 0..2 {
            self.handle_reset(EndId { connection, side });
        }
    }

    /// Handles a reset that arrives at `end`.
    fn handle_reset(&mut self, end: EndId) {
        let Some(connection) = self.connections.get_mut(&end.connection) else { return };
        connection.pipes[1 - end.side].lose();
        if connection.ends[end.side].failed.is_some() {
            return;
        }
        connection.ends[end.side].failed = Some(io::ErrorKind::ConnectionReset);
        self.report(end, true, true);
    }

    /// Delivers the segments from `from` that are due.
    fn handle_data(&mut self, from: EndId) {
        let (now, to) = (self.now, from.peer());
        let edge_only = self.random.once_in(2);
        let Some(connection) = self.connections.get_mut(&from.connection) else { return };
        let landed = connection.pipes[from.side].land(now);
        let end = &connection.ends[to.side];
        if end.gone || end.shut || end.failed.is_some() {
            let bytes = landed.iter().any(|item| matches!(item, Item::Bytes(_)));
            // If this end was reset, the peer already knows.
            let knows = end.failed == Some(io::ErrorKind::ConnectionReset);
            if bytes && !knows && !self.down_hosts.contains(&end.host) {
                self.send_reset(to);
            }
            return;
        }
        let lens = landed.iter().map(|item| if let Item::Bytes(bytes) = item { bytes.len() } else { 0 });
        if self.hooks.observe_arrival(from, lens.sum()) {
            connection.ends[to.side].liveness.record(now);
        }
        let pipe = &mut connection.pipes[from.side];
        let was_ready = pipe.end_arrived || !pipe.arrived.is_empty();
        for item in landed {
            match item {
                Item::Bytes(bytes) => pipe.arrived.extend(bytes),
                Item::Fin => pipe.end_arrived = true,
            }
        }
        // An already readable socket produces no new edge, but a kernel may report one anyway.
        if connection.is_readable(to.side) && !(was_ready && edge_only) {
            self.report(to, true, false);
        }
        self.record_response(to);
        self.acknowledge(from, false);
    }

    /// Returns when `end` last received a sign of liveness.
    pub fn last_liveness(&self, end: EndId) -> Option<u64> {
        self.connections.get(&end.connection).map(|connection| connection.ends[end.side].liveness.last)
    }

    /// Returns the number of bytes written at `end`, once it is closed.
    pub fn written(&self, end: EndId) -> Option<u64> {
        let end = &self.connections.get(&end.connection)?.ends[end.side];
        end.gone.then_some(end.written)
    }

    /// Kills `process`. Its connections are closed or, if `silently`, just stop responding.
    pub fn kill(&mut self, process: ProcessId, silently: bool) {
        let held = |id: u64, connection: &Connection| {
            let sides = (0..2).filter(|&side| connection.ends[side].process == Some(process));
            sides.map(|side| EndId { connection: id, side }).collect::<Vec<_>>()
        };
        let ends: Vec<EndId> =
            self.connections.iter().flat_map(|(&id, connection)| held(id, connection)).collect();
        for end in ends {
            if silently {
                if let Some(connection) = self.connections.get_mut(&end.connection) {
                    connection.pipes[end.side].in_flight.clear();
                    connection.ends[end.side].gone = true;
                }
                self.clear_registration(end);
            } else {
                self.close(end);
            }
        }
        let listener = self.listeners.iter_mut().find(|(_, listener)| listener.process == Some(process));
        if let Some((&host, listener)) = listener {
            listener.holders = 1; // a successor will never receive it
            let number = listener.number;
            self.close_listener(host, number);
        }
    }

    // ---- TCP: acknowledgements and keepalive ----

    /// Turns on keepalive and acknowledgement tracking for `end`.
    pub(crate) fn keep_alive(&mut self, end: EndId) {
        let now = self.now;
        let Some(connection) = self.connections.get_mut(&end.connection) else { return };
        let keepalive = &mut connection.ends[end.side].keepalive;
        if keepalive.enabled {
            return;
        }
        *keepalive = Keepalive { enabled: true, last: now, probed: false };
        // Acknowledgements were not tracked until now, so catch up.
        let pipe = &mut connection.pipes[end.side];
        let reached = pipe.reached();
        (pipe.acknowledged.acked, pipe.acknowledged.ack_received) = (reached, reached);
        self.schedule(now + PROBE_INTERVAL, NetEvent::ProbeTimer { end });
    }

    /// Returns how long the peer host has been silent, if data and a probe are both unanswered.
    pub(crate) fn unacknowledged_for(&self, end: EndId) -> Option<Duration> {
        let connection = self.connections.get(&end.connection)?;
        let (keepalive, counters) =
            (&connection.ends[end.side].keepalive, &connection.pipes[end.side].acknowledged);
        let owed = keepalive.enabled && keepalive.probed && counters.ack_received < counters.sent;
        owed.then(|| Duration::from_nanos(self.now - keepalive.last))
    }

    /// Returns when the peer host last responded, if keepalive is on.
    pub fn answered(&self, end: EndId) -> Option<u64> {
        let keepalive = &self.connections.get(&end.connection)?.ends[end.side].keepalive;
        keepalive.enabled.then_some(keepalive.last)
    }

    /// Sends a probe if one is due, or fails the connection if keepalive has expired.
    fn handle_probe_timer(&mut self, end: EndId) {
        let now = self.now;
        let Some(connection) = self.connections.get_mut(&end.connection) else { return };
        let (this, counters) = (&mut connection.ends[end.side], &connection.pipes[end.side].acknowledged);
        if this.gone || this.shut || this.failed.is_some() {
            return;
        }
        let (has_unacked, idle) = (counters.ack_received < counters.sent, now - this.keepalive.last);
        let should_probe = if has_unacked {
            idle >= PROBE_INTERVAL
        } else {
            idle >= KEEPALIVE_IDLE && (idle - KEEPALIVE_IDLE) % KEEPALIVE_INTERVAL < SECOND
        };
        if !has_unacked && idle >= KEEPALIVE_TIMEOUT {
            this.failed = Some(io::ErrorKind::TimedOut);
            self.trace.count("keepalive: no answer");
            return self.report(end, true, true);
        }
        if should_probe {
            this.keepalive.probed = true;
            let at = self.after_delay(end);
            self.schedule(at, Packet::Probe { from: end });
        }
        self.schedule(now + PROBE_INTERVAL, NetEvent::ProbeTimer { end });
    }

    /// Answers a probe sent by `from`.
    fn handle_probe(&mut self, from: EndId) {
        let to = from.peer();
        let Some(connection) = self.connections.get(&from.connection) else { return };
        let end = &connection.ends[to.side];
        if self.down_hosts.contains(&end.host) {
            return;
        }
        // The kernel remembers a closed socket until the last data sent on it is acknowledged.
        let is_known = end.gone && !connection.pipes[to.side].in_flight.is_empty();
        if (end.gone || end.failed.is_some()) && !is_known {
            return self.send_reset(to);
        }
        if connection.pipes[from.side].arrived.len() > connection.pipes[from.side].window() {
            self.trace.count("receive window closed");
        }
        let at = self.after_delay(to);
        self.schedule(at, Packet::ProbeReply { end: from });
    }

    /// Records that a packet from the peer host reached `end`.
    fn record_response(&mut self, end: EndId) {
        let now = self.now;
        if let Some(connection) = self.connections.get_mut(&end.connection) {
            let keepalive = &mut connection.ends[end.side].keepalive;
            (keepalive.last, keepalive.probed) = (now, false);
        }
    }

    /// Acknowledges the data that arrived from `from`, up to the receive window.
    fn acknowledge(&mut self, from: EndId, after_read: bool) {
        let Some(connection) = self.connections.get_mut(&from.connection) else { return };
        if !connection.ends[from.side].keepalive.enabled {
            return;
        }
        let pipe = &mut connection.pipes[from.side];
        let (reached, least) = (pipe.reached(), SEGMENT.min(pipe.window() / 2) as u64);
        let more = reached.saturating_sub(pipe.acknowledged.acked);
        let is_shut = pipe.arrived.len() > pipe.window();
        if more == 0 || (after_read && is_shut && more < least) {
            return;
        }
        pipe.acknowledged.acked = reached;
        let at = self.after_delay(from.peer());
        self.schedule(at, Packet::Ack { end: from, up_to: reached });
    }

    /// Handles an acknowledgement at the sender.
    fn handle_ack(&mut self, end: EndId, up_to: u64) {
        self.record_response(end);
        let Some(connection) = self.connections.get_mut(&end.connection) else { return };
        let counters = &mut connection.pipes[end.side].acknowledged;
        counters.ack_received = counters.ack_received.max(up_to);
    }

    // ---- Driver: registration ----

    /// Adds a driver for a shard of `process`.
    pub(crate) fn add_driver(&mut self, process: ProcessId) -> DriverId {
        let profile = DriverProfile::draw(&mut self.random);
        self.note(format_args!("a driver of process {}: {profile:?}", process.0));
        self.drivers += 1;
        let driver = DriverId(self.drivers);
        self.tables.insert(driver, DriverTable::new(process, profile));
        driver
    }

    /// Removes a driver and all its registrations.
    pub(crate) fn remove_driver(&mut self, driver: DriverId) {
        let tokens: Vec<Token> = self.table(driver).registered.keys().copied().collect();
        for token in tokens {
            self.unregister(driver, token);
        }
        let table = self.table(driver);
        table.account.check(0);
        self.tables.remove(&driver);
    }

    pub(crate) fn register_listener(
        &mut self,
        driver: DriverId,
        token: Token,
        (host, number): (HostId, u64),
    ) {
        let process = self.table(driver).process;
        let listening = Listening { host, number, wanted: 0, accepted: 0, results: VecDeque::new() };
        self.add_registration(driver, token, Resource::Listener(listening));
        let listener = self.listeners.get_mut(&host).filter(|listener| listener.number == number);
        if let Some(listener) = listener {
            // During a hand-off the previous process may still have the listener registered.
            let before = listener.registered_as.replace((driver, token));
            let before = before.and_then(|(driver, _)| self.tables.get(&driver)).map(|table| table.process);
            assert!(before != Some(process), "{CONTRACT}: a listener is registered twice");
        }
    }

    /// Starts connecting. A host has one address, so binding to any other `source` fails.
    pub(crate) fn register_connect(
        &mut self,
        driver: DriverId,
        token: Token,
        (from, source): (HostId, Option<IpAddr>),
        to: SocketAddr,
    ) -> io::Result<()> {
        if source.is_some_and(|source| source != self.names.address_now(from).ip()) {
            return Err(Self::error(io::ErrorKind::AddrNotAvailable));
        }
        let process = self.table(driver).process;
        let end = self.connect(Some(process), from, to)?;
        self.add_registration(driver, token, Resource::Connecting { end, result: None, taken: false });
        self.set_registration(driver, token, end);
        Ok(())
    }

    pub(crate) fn register_connection(
        &mut self,
        driver: DriverId,
        token: Token,
        end: EndId,
    ) -> io::Result<()> {
        if happens(&mut self.random, self.conditions.register_errors) {
            self.trace.count("registration fails");
            self.registration_failed.insert(end);
            let process = self.table(driver).process;
            self.tokens.insert((process, token), end);
            return Err(io::Error::from_raw_os_error(ENOSPC));
        }
        self.add_registration(driver, token, Resource::Connection { end, receive: None, send: None });
        self.set_registration(driver, token, end);
        Ok(())
    }

    fn add_registration(&mut self, driver: DriverId, token: Token, resource: Resource) {
        self.registrations += 1;
        let number = self.registrations;
        let before = self.table(driver).registered.insert(token, Registered { number, resource });
        assert!(before.is_none(), "{CONTRACT}: {token:?} is registered twice");
    }

    fn set_registration(&mut self, driver: DriverId, token: Token, end: EndId) {
        let process = self.table(driver).process;
        self.tokens.insert((process, token), end);
        let Some(connection) = self.connections.get_mut(&end.connection) else { return };
        let registered_as = connection.ends[end.side].registered_as.replace((driver, token));
        assert!(
            registered_as.is_none(),
            "{CONTRACT}: {end:?} is registered twice, the first time as {registered_as:?}"
        );
    }

    /// Queues dropped registrations for removal.
    pub(crate) fn depart(&mut self, driver: DriverId, tokens: Vec<Token>) {
        self.table(driver).departed.extend(tokens);
    }

    pub(crate) fn unregister_departed(&mut self, driver: DriverId) {
        for token in std::mem::take(&mut self.table(driver).departed) {
            self.unregister(driver, token);
        }
    }

    pub(crate) fn is_busy(&mut self, driver: DriverId) -> bool {
        self.table(driver).is_busy()
    }

    /// Removes the registration for `token` and discards its operations.
    pub(crate) fn unregister(&mut self, driver: DriverId, token: Token) {
        let Some(resource) = self.remove_registration(driver, token) else { return };
        match resource {
            Resource::Listener(listening) => {
                for (end, _) in listening.results.into_iter().flatten() {
                    self.trace.count("accepted and not taken");
                    self.close(end);
                }
            }
            Resource::Connecting { end, .. } => self.close(end),
            Resource::Connection { end, receive, send } => {
                if receive.is_some() || send.is_some() {
                    self.trace.count("dropped with operations in flight");
                }
                let table = self.table(driver);
                table.account.dropped += u64::from(receive.is_some()) + u64::from(send.is_some());
                if let Some(Receive { memory: Some(memory), provided, .. }) = receive {
                    self.keep_block(driver, memory, provided);
                }
                self.close_if_dropped(end);
            }
        }
    }

    /// Removes `token` from the driver's table and returns what was registered.
    fn remove_registration(&mut self, driver: DriverId, token: Token) -> Option<Resource> {
        let table = self.table(driver);
        let registered = table.registered.remove(&token)?;
        table.to_try.retain(|operation| operation.token != token);
        table.to_receive.retain(|operation| operation.token != token);
        table.ended.retain(|operation| operation.token != token);
        table.arrived.remove(&token);
        match &registered.resource {
            Resource::Listener(listening) => {
                let registered_as = Some((driver, token));
                let listener = self.listeners.get_mut(&listening.host);
                if let Some(listener) = listener.filter(|listener| listener.registered_as == registered_as) {
                    listener.registered_as = None;
                }
            }
            Resource::Connecting { end, .. } | Resource::Connection { end, .. } => {
                if let Some(connection) = self.connections.get_mut(&end.connection) {
                    connection.ends[end.side].registered_as = None;
                }
            }
        }
        Some(registered.resource)
    }

    /// Handles `process` dropping a socket. The end closes once it has neither a socket nor a registration.
    pub(crate) fn drop_socket(&mut self, end: EndId, process: ProcessId) {
        let Some(connection) = self.connections.get_mut(&end.connection) else { return };
        let this = &mut connection.ends[end.side];
        if this.process != Some(process) && !this.others.is_empty() {
            return this.others.retain(|&other| other != process);
        }
        // If the successor refuses a link, ownership reverts to the previous process.
        if let Some(other) = this.others.pop() {
            this.process = Some(other);
            return;
        }
        this.dropped = true;
        if this.registered_as.is_none() {
            self.close(end);
        }
    }

    fn close_if_dropped(&mut self, end: EndId) {
        let connection = self.connections.get(&end.connection);
        if connection.is_some_and(|connection| connection.ends[end.side].dropped) {
            self.close(end);
        }
    }

    fn table(&mut self, driver: DriverId) -> &mut DriverTable {
        self.tables.get_mut(&driver).expect("the driver exists")
    }

    // ---- Driver: starting and executing operations ----

    /// Accepts up to `at_most` connections from now on.
    pub(crate) fn begin_accept(&mut self, driver: DriverId, token: Token, at_most: usize) {
        let Resource::Listener(listening) = &mut self.table(driver).find(token).resource else {
            panic!("{CONTRACT}: accept on {token:?}, which is not a listener");
        };
        let continues = listening.accepted < listening.wanted;
        (listening.wanted, listening.accepted) = (at_most, 0);
        // An accept that is already in flight only takes the new limit.
        if at_most > 0 && !continues {
            self.begin(driver, token, Kind::Accept);
        }
    }

    pub(crate) fn begin_receive(
        &mut self,
        driver: DriverId,
        token: Token,
        memory: Option<ReceiveMemory>,
        at_most: usize,
    ) {
        assert!(at_most > 0, "{CONTRACT}: a receive of zero bytes on {token:?}");
        assert!(
            memory.as_ref().is_none_or(|memory| memory.room() > 0),
            "{CONTRACT}: a receive into an empty buffer on {token:?}"
        );
        let table = self.table(driver);
        let Resource::Connection { receive, .. } = &mut table.find(token).resource else {
            panic!("{CONTRACT}: a receive on {token:?}, which is not a connection");
        };
        assert!(receive.is_none(), "{CONTRACT}: a second receive was started on {token:?}");
        let provided = memory.is_none();
        *receive = Some(Receive { memory, provided, at_most, result: None });
        table.account.begun += 1;
        self.begin(driver, token, Kind::Receive);
    }

    pub(crate) fn begin_send(&mut self, driver: DriverId, token: Token, batch: SendBatch) {
        assert!(batch.iter().next().is_some() && !batch.is_empty(), "{CONTRACT}: an empty send on {token:?}");
        let table = self.table(driver);
        let Resource::Connection { send, .. } = &mut table.find(token).resource else {
            panic!("{CONTRACT}: a send on {token:?}, which is not a connection");
        };
        assert!(send.is_none(), "{CONTRACT}: a second send was started on {token:?}");
        let hash = hash(&batch);
        *send = Some(Send { batch, hash, result: None });
        table.account.begun += 1;
        self.begin(driver, token, Kind::Send);
    }

    fn begin(&mut self, driver: DriverId, token: Token, kind: Kind) {
        let times = self.table(driver).profile.tries_at_once;
        let Some(operation) = self.waiting(driver, token, kind) else { return };
        if self.defer_receive(operation) {
            // The receive is attempted in `next_received`.
        } else if happens(&mut self.random, times) {
            self.execute(operation);
        } else {
            self.table(driver).to_try.insert(operation);
        }
    }

    /// Whether a send is in flight on `end`.
    fn is_sending(&self, end: EndId) -> bool {
        let registered_as =
            self.connections.get(&end.connection).and_then(|found| found.ends[end.side].registered_as);
        let on = registered_as.and_then(|(driver, token)| self.tables.get(&driver)?.registered.get(&token));
        on.is_some_and(|on| matches!(&on.resource, Resource::Connection { send: Some(_), .. }))
    }

    fn waiting(&mut self, driver: DriverId, token: Token, kind: Kind) -> Option<OperationId> {
        let registered = self.tables.get(&driver)?.registered.get(&token)?;
        let registration = registered.number;
        registered.is_pending(kind).then_some(OperationId { driver, token, registration, kind })
    }

    /// Handles readiness of the socket registered as `token`.
    fn becomes_ready(&mut self, driver: DriverId, token: Token, readable: bool, writable: bool) {
        let table = self.table(driver);
        let on = table.registered.get(&token).map(|registered| &registered.resource);
        if let Some(Resource::Connection { receive, .. }) = on
            && readable
            && (receive.is_some() || table.profile.sees_unread)
        {
            table.arrived.insert(token);
        }
        let kinds = [
            (Kind::Accept, readable),
            (Kind::Connect, true),
            (Kind::Receive, readable),
            (Kind::Send, writable),
        ];
        for (kind, _) in kinds.into_iter().filter(|&(_, ready)| ready) {
            if let Some(operation) = self.waiting(driver, token, kind) {
                self.operation_ready(operation);
            }
        }
    }

    fn operation_ready(&mut self, operation: OperationId) {
        let times = self.table(operation.driver).profile.executes_in_background;
        if self.defer_receive(operation) {
            return;
        }
        if !happens(&mut self.random, times) {
            self.table(operation.driver).to_try.insert(operation);
        } else if happens(&mut self.random, self.conditions.lateness.0) {
            self.trace.count("operation executed late");
            let at = self.after_lateness();
            self.schedule(at, NetEvent::Execute(operation));
        } else {
            self.execute(operation);
        }
    }

    /// Randomly defers a long receive until the shard calls `next_received`. Returns whether it did.
    fn defer_receive(&mut self, operation: OperationId) -> bool {
        let table = self.table(operation.driver);
        let times = if table.is_long(operation) { table.profile.defers_receives } else { 0 };
        let is_left = happens(&mut self.random, times);
        if is_left {
            self.table(operation.driver).to_receive.insert(operation);
        }
        is_left
    }

    fn after_lateness(&mut self) -> u64 {
        self.now + 1 + self.random.below(self.conditions.lateness.1) as u64
    }

    /// Executes `operation` if it is still pending and would not block.
    fn execute(&mut self, operation: OperationId) {
        if self.waiting(operation.driver, operation.token, operation.kind) != Some(operation) {
            return;
        }
        let table = self.table(operation.driver);
        table.to_try.remove(&operation);
        table.to_receive.remove(&operation);
        match operation.kind {
            Kind::Accept => self.execute_accept(operation),
            Kind::Connect => self.execute_connect(operation),
            Kind::Receive => self.execute_receive(operation),
            Kind::Send => self.execute_send(operation),
        }
    }

    fn execute_accept(&mut self, operation: OperationId) {
        let Some(Resource::Listener(listening)) = self.table(operation.driver).resource(operation) else {
            return;
        };
        let (host, number, room) = (listening.host, listening.number, listening.wanted - listening.accepted);
        if self.listeners.get(&host).is_none_or(|listener| listener.number != number) {
            return;
        }
        let most = self.random.between(1, room.min(ACCEPTS_AT_ONCE));
        let process = self.table(operation.driver).process;
        for _ in 0..most {
            let result = self.accept(host, Some(process));
            if result.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock) {
                return;
            }
            let Some(Resource::Listener(listening)) = self.table(operation.driver).resource(operation) else {
                return;
            };
            listening.results.push_back(result);
            listening.accepted += 1;
            assert!(
                listening.accepted <= listening.wanted,
                "{CONTRACT}: accepted more connections than requested"
            );
            self.complete(operation);
        }
        if room > most {
            self.operation_ready(operation);
        } else if self.listeners.get(&host).is_some_and(|listener| !listener.backlog.is_empty()) {
            self.trace.count("accept: limit reached with a backlog");
        }
    }

    fn execute_connect(&mut self, operation: OperationId) {
        let Some(&mut Resource::Connecting { end, .. }) = self.table(operation.driver).resource(operation)
        else {
            return;
        };
        let outcome = self.connected(end);
        if outcome.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock) {
            return;
        }
        if let Some(Resource::Connecting { result, .. }) = self.table(operation.driver).resource(operation) {
            *result = Some(outcome);
        }
        self.complete(operation);
    }

    fn execute_receive(&mut self, operation: OperationId) {
        let table = self.table(operation.driver);
        let Some(Resource::Connection { end, receive, .. }) = table.resource(operation) else { return };
        let (end, Some(mut receive)) = (*end, receive.take()) else { return };
        receive.result = self.try_receive(operation.driver, end, &mut receive);
        let is_done = receive.result.is_some();
        let back = Some(receive);
        if let Some(Resource::Connection { receive, .. }) = self.table(operation.driver).resource(operation) {
            *receive = back;
        }
        if is_done {
            self.complete(operation);
        }
    }

    fn try_receive(
        &mut self,
        driver: DriverId,
        end: EndId,
        receive: &mut Receive,
    ) -> Option<io::Result<usize>> {
        let room = receive.memory.as_ref().map_or(BLOCK_SIZE, ReceiveMemory::room);
        let len = match self.readable(end, room.min(receive.at_most)) {
            Ok(0) => return Some(Ok(0)),
            Ok(len) => len,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return None,
            Err(error) => return Some(Err(error)),
        };
        let table = self.table(driver);
        let memory = receive.memory.get_or_insert_with(|| table.blocks.pop().unwrap_or_default().into());
        self.read(end, len, |bytes| {
            let [first, second] = memory.slices();
            let (head, tail) = bytes.split_at(bytes.len().min(first.len()));
            first[..head.len()].copy_from_slice(head);
            second[..tail.len()].copy_from_slice(tail);
            len
        });
        if len < room {
            self.trace.count("receive did not fill its buffer");
        }
        Some(Ok(len))
    }

    fn execute_send(&mut self, operation: OperationId) {
        let table = self.table(operation.driver);
        let Some(Resource::Connection { end, send, .. }) = table.resource(operation) else { return };
        let (end, Some(mut send)) = (*end, send.take()) else { return };
        send.result = self.try_send(end, &send);
        let is_done = send.result.is_some();
        let back = Some(send);
        if let Some(Resource::Connection { send, .. }) = self.table(operation.driver).resource(operation) {
            *send = back;
        }
        if is_done {
            self.complete(operation);
        }
    }

    fn try_send(&mut self, end: EndId, send: &Send) -> Option<io::Result<usize>> {
        let slices: Vec<IoSlice<'_>> = send.batch.iter().map(IoSlice::new).collect();
        match self.write(end, &slices) {
            Ok(taken) => {
                if taken < send.batch.len() {
                    self.trace.count("batch partly sent");
                }
                Some(Ok(self.hooks.reported_len(end, taken)))
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => None,
            Err(error) => Some(Err(error)),
        }
    }

    // ---- Driver: completions ----

    /// Queues the completion of an executed operation, now or after a delay.
    fn complete(&mut self, operation: OperationId) {
        if happens(&mut self.random, self.conditions.lateness.0) {
            self.trace.count("completion comes late");
            let at = self.after_lateness();
            self.schedule(at, NetEvent::Complete(operation));
        } else {
            self.push_completion(operation);
        }
    }

    fn push_completion(&mut self, operation: OperationId) {
        let Some(table) = self.tables.get_mut(&operation.driver) else { return };
        if table.resource(operation).is_none() {
            return;
        }
        table.ended.push(operation);
        if operation.kind == Kind::Receive {
            table.arrived.insert(operation.token);
        }
    }

    /// Runs one `Driver::wait`, which takes no virtual time. Adds the tokens that received data to `arrived`.
    pub fn wait(&mut self, driver: DriverId, arrived: &mut Vec<Token>) {
        let table = self.table(driver);
        table.woken = false;
        let mut to_try: Vec<_> = std::mem::take(&mut table.to_try).into_iter().collect();
        while !to_try.is_empty() {
            let which = self.random.below(to_try.len());
            self.execute(to_try.swap_remove(which));
        }
        if happens(&mut self.random, SPURIOUS_WAKE_ODDS) {
            self.trace.count("spurious wake-up");
            let at = self.after_lateness();
            self.schedule(at, NetEvent::SpuriousWake(driver));
        }
        let is_made_up = self.hooks.invents_arrivals();
        arrived.extend(self.readable_deferred(driver));
        let in_flight = self.table(driver).in_flight();
        let table = self.table(driver);
        table.account.check(in_flight);
        arrived.extend(std::mem::take(&mut table.arrived));
        if is_made_up {
            arrived.extend(table.registered.keys());
        }
        let ended = table.ended.len() as u64;
        self.trace.mix(ended);
    }

    /// Returns the readable connections that have a deferred receive.
    fn readable_deferred(&self, driver: DriverId) -> Vec<Token> {
        let Some(table) = self.tables.get(&driver) else { return Vec::new() };
        let has_something = |operation: &&OperationId| {
            let on = table.registered.get(&operation.token).map(|registered| &registered.resource);
            let Some(Resource::Connection { end, .. }) = on else { return false };
            self.connections.get(&end.connection).is_some_and(|connection| connection.is_readable(end.side))
        };
        table.to_receive.iter().filter(has_something).map(|operation| operation.token).collect()
    }

    /// Returns any one completion other than a long receive.
    pub(crate) fn next_completion(&mut self, driver: DriverId) -> Option<Completion<SocketParts>> {
        self.next_ended(driver, false)
    }

    /// Returns the next completed long receive, executing deferred receives as needed.
    pub(crate) fn next_received(&mut self, driver: DriverId) -> Option<Completion<SocketParts>> {
        loop {
            if let Some(completion) = self.next_ended(driver, true) {
                return Some(completion);
            }
            let waiting: Vec<_> = self.table(driver).to_receive.iter().copied().collect();
            if waiting.is_empty() {
                return None;
            }
            self.trace.count("deferred receive");
            let which = self.random.below(waiting.len());
            self.execute(waiting[which]);
        }
    }

    fn next_ended(&mut self, driver: DriverId, long: bool) -> Option<Completion<SocketParts>> {
        let table = self.table(driver);
        let (ended, pauses) = (table.ended.clone(), table.profile.pauses);
        let ended: Vec<_> = ended.into_iter().filter(|&operation| table.is_long(operation) == long).collect();
        if ended.is_empty() || happens(&mut self.random, pauses) {
            return None;
        }
        let which = self.random.below(ended.len());
        if which > 0 {
            self.trace.count("completion out of order");
        }
        let operation = ended[which];
        let table = self.table(driver);
        let index = table.ended.iter().position(|&other| other == operation);
        index.map(|index| table.ended.remove(index));
        self.trace.mix(operation.token.0 << 8 | operation.kind as u64);
        Some(self.take(operation))
    }

    fn take(&mut self, operation: OperationId) -> Completion<SocketParts> {
        let (driver, token) = (operation.driver, operation.token);
        let table = self.table(driver);
        let process = table.process;
        let on = table.resource(operation).expect("a completed operation is still registered");
        match (operation.kind, on) {
            (Kind::Accept, Resource::Listener(listening)) => {
                let result = listening.results.pop_front().expect("each accept completion has a result");
                let result = result.map(|(end, peer)| ((end, peer), peer));
                if result.is_ok() {
                    self.count_socket(process);
                }
                Completion::Accepted { token, result }
            }
            (Kind::Connect, Resource::Connecting { end, result, taken }) => {
                let (end, result) = (*end, result.take().expect("a completed connect has a result"));
                *taken = true;
                Completion::Connected { token, result: self.make_connection(operation, end, result) }
            }
            (Kind::Receive, Resource::Connection { receive, .. }) => {
                let receive = receive.take().expect("a receive completes once");
                table.account.taken += 1;
                table.arrived.remove(&token);
                let result = receive.result.expect("a completed receive has a result");
                let memory = match receive.memory {
                    Some(memory) => memory,
                    None => self.memory_for_empty_receive(driver),
                };
                if receive.provided {
                    self.give_block(process, &memory);
                }
                Completion::Received { token, memory, result }
            }
            (Kind::Send, Resource::Connection { send, .. }) => {
                let send = send.take().expect("a send completes once");
                table.account.taken += 1;
                assert!(
                    hash(&send.batch) == send.hash,
                    "{CONTRACT}: the batch of {token:?} changed while in flight"
                );
                let result = send.result.expect("a completed send has a result");
                assert!(!matches!(result, Ok(0)), "{CONTRACT}: a send completed with zero bytes");
                Completion::Sent { token, batch: send.batch, result }
            }
            (kind, resource) => panic!("{CONTRACT}: {kind:?} on {resource:?}"),
        }
    }

    fn make_connection(
        &mut self,
        operation: OperationId,
        end: EndId,
        result: io::Result<()>,
    ) -> io::Result<SocketParts> {
        result?;
        let process = self.table(operation.driver).process;
        if let Some(resource) = self.table(operation.driver).resource(operation) {
            *resource = Resource::Connection { end, receive: None, send: None };
        }
        self.count_socket(process);
        Ok((end, self.address_at(end.peer())))
    }

    /// Returns the memory for a receive that got no data. A driver may or may not supply a block.
    fn memory_for_empty_receive(&mut self, driver: DriverId) -> ReceiveMemory {
        if self.random.once_in(2) {
            return ReceiveMemory::with_len(0);
        }
        self.table(driver).blocks.pop().unwrap_or_default().into()
    }

    // ---- Driver: releasing a connection to another shard ----

    /// Cancels the operations on `token`, unregisters it, and returns their memory and progress.
    pub(crate) fn release(&mut self, driver: DriverId, token: Token) -> Released {
        self.table(driver).find(token);
        let is_connection = matches!(self.table(driver).find(token).resource, Resource::Connection { .. });
        if !is_connection {
            // A listener or a connection attempt has nothing to pass on.
            self.unregister(driver, token);
            return Released::default();
        }
        let Some(Resource::Connection { end, receive, send }) = self.remove_registration(driver, token)
        else {
            return Released::default();
        };
        if receive.is_some() || send.is_some() {
            self.trace.count("released with operations in flight");
        }
        self.table(driver).account.released += u64::from(receive.is_some()) + u64::from(send.is_some());
        let received = receive.map(|receive| self.cancel_receive(driver, end, receive));
        let sent = send.map(|send| self.cancel_send(token, end, send));
        self.close_if_dropped(end);
        let received = received.and_then(|receive| {
            let len = receive.result.and_then(Result::ok).unwrap_or(0);
            if receive.provided {
                let process = self.table(driver).process;
                receive.memory.iter().for_each(|memory| self.give_block(process, memory));
            }
            if len > 0 {
                self.trace.count("released with received bytes");
            }
            receive.memory.map(|memory| (memory, len))
        });
        Released { received, sent }
    }

    /// Cancels a receive, which may still complete first.
    fn cancel_receive(&mut self, driver: DriverId, end: EndId, mut receive: Receive) -> Receive {
        if receive.result.is_none() && self.random.once_in(2) {
            receive.result = self.try_receive(driver, end, &mut receive);
        }
        receive
    }

    /// Cancels a send, which may still write some bytes first.
    fn cancel_send(&mut self, token: Token, end: EndId, mut send: Send) -> SentSoFar {
        if send.result.is_none() && self.random.once_in(2) {
            send.result = self.try_send(end, &send);
        }
        assert!(hash(&send.batch) == send.hash, "{CONTRACT}: the batch of {token:?} changed while in flight");
        (send.batch, send.result.unwrap_or(Ok(0)))
    }

    // ---- Driver: receive blocks ----

    /// Counts a driver's block lent to a shard of `process`, and checks that blocks are not leaking.
    fn give_block(&mut self, process: ProcessId, memory: &ReceiveMemory) {
        if memory.room() == 0 {
            return;
        }
        self.trace.count("block provided");
        let blocks = self.blocks.entry(process).or_default();
        blocks.given += 1;
        assert!(
            blocks.given <= blocks.back + blocks.sockets + KEPT_MAX,
            "{CONTRACT}: blocks are not recycled: {blocks:?}"
        );
    }

    /// Takes back a block from a shard.
    pub(crate) fn recycle(&mut self, driver: DriverId, mut block: Block) {
        self.trace.count("block recycled");
        // Poison the block to expose reads after recycling. Filling all of it every time would be too slow.
        let len = if self.random.once_in(32) { block.len() } else { FILLED };
        block[..len].fill(0xa5);
        let table = self.table(driver);
        table.blocks.push(block);
        let process = table.process;
        self.blocks.entry(process).or_default().back += 1;
    }

    /// Returns the block of a dropped receive to the pool. It counts as recycled if the shard had supplied
    /// it.
    fn keep_block(&mut self, driver: DriverId, memory: ReceiveMemory, provided: bool) {
        let Some(block) = memory.into_block() else { return };
        let table = self.table(driver);
        table.blocks.push(block);
        let process = table.process;
        self.blocks.entry(process).or_default().back += u64::from(!provided);
    }

    /// Counts a new socket of `process`, which allows it to keep one more block.
    fn count_socket(&mut self, process: ProcessId) {
        self.blocks.entry(process).or_default().sockets += 1;
        self.add_held(process);
    }

    // ---- DNS ----

    /// Starts resolving `name` for `process`.
    pub fn look_up(&mut self, process: ProcessId, name: &Address, answer: ResolverAnswer) {
        let query = self.names.add_query(process, name, answer);
        let at = self.now + draw_delay(self.conditions.delay, &mut self.random);
        self.schedule(at, NetEvent::DnsAnswer { query });
    }

    /// Answers query `number`, or retries later if the name server hangs.
    fn answer_query(&mut self, number: u64) {
        if self.conditions.names == NameServer::Hangs {
            let again = self.now + RESEND;
            return self.schedule(again, NetEvent::DnsAnswer { query: number });
        }
        let fails = self.conditions.names == NameServer::Fails;
        self.names.answer(number, fails, &mut self.random, &mut self.trace);
    }

    // ---- Ground truth for the checks ----

    /// Returns the facts about `end`. Silences that ended after `since` count, because they may be reported
    /// late.
    pub fn facts(&self, end: EndId, since: u64) -> EndFacts {
        let Some(connection) = self.connections.get(&end.connection) else { return EndFacts::default() };
        let this = &connection.ends[end.side];
        EndFacts {
            failed: this.failed,
            registration_failed: self.registration_failed.contains(&end),
            changed: self.hooks.has_tampered(end.connection),
            peer_has_ended: connection.pipes[1 - end.side].end_arrived,
            silent_for: this.liveness.silent_for(since, self.now),
            unread: [connection.pipes[end.side].bytes_in_flight, connection.pipes[end.side].arrived.len()],
            unresponsive_for: self.answered(end).map_or(0, |answered| self.now - answered),
        }
    }
}

/// The first `len` bytes of `slices`.
fn first_bytes(slices: &[IoSlice<'_>], len: usize) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(len);
    for slice in slices {
        let wanted = slice.len().min(len - bytes.len());
        bytes.extend_from_slice(&slice[..wanted]);
    }
    bytes
}
