//! The TCP stack of every host: connections, listeners, and the packets between them.

use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::time::Duration;

use replink_transport::driver::Token;

use super::conditions::draw_delay;
use super::connection::{Connection, End, Progress};
use super::durations::{RESEND, SECOND};
use super::environment::Environment;
use super::event::{NetEvent, Packet};
use super::facts::EndFacts;
use super::keepalive::{
    KEEPALIVE_IDLE, KEEPALIVE_INTERVAL, KEEPALIVE_TIMEOUT, Keepalive, PROBE_INTERVAL, SEGMENT,
};
use super::listener::{AcceptError, Listener, Listeners};
use super::pipe::{Item, Pipe};
use crate::internals::ids::{DriverId, EndId, HostId, ProcessId, Registration, host_at};

/// The most connections in one listener's backlog.
const BACKLOG_MAX: usize = 16;

/// The average number of SYNs sent to a full backlog or an unreachable host.
const SYN_TRIES: usize = 3;

/// `EMFILE`, which has no [`io::ErrorKind`].
const EMFILE: i32 = 24;

/// The receiver of readiness events. It may read, write or accept before it returns, as another thread could.
pub(super) trait Readiness {
    /// Reports that the socket which `driver` registered as `token` has become ready.
    fn becomes_ready(
        &mut self,
        tcp: &mut Tcp,
        env: &mut Environment<'_>,
        driver: DriverId,
        token: Token,
        readable: bool,
        writable: bool,
    );
}

/// The sockets of all hosts.
#[derive(Debug)]
pub(crate) struct Tcp {
    connections: BTreeMap<u64, Connection>,
    next_connection: u64,
    pub(crate) listeners: Listeners,
    /// See [`Tcp::capacity`].
    capacity: usize,
    /// The number of sockets that each process holds.
    held: BTreeMap<ProcessId, usize>,
}

impl Tcp {
    pub(super) fn new(capacity: usize) -> Self {
        Self {
            connections: BTreeMap::new(),
            next_connection: 1,
            listeners: Listeners::default(),
            capacity,
            held: BTreeMap::new(),
        }
    }

    // Lookups.

    /// Draws the arrival time of a packet that `from` sends now.
    fn after_delay(&mut self, env: &mut Environment<'_>, from: EndId) -> u64 {
        let hosts = || self.host_of(from).zip(self.host_of(from.peer()));
        let range = env.conditions.delay_between(hosts);
        env.now() + draw_delay(range, env.random)
    }

    fn report(
        &mut self,
        env: &mut Environment<'_>,
        ready: &mut dyn Readiness,
        end: EndId,
        readable: bool,
        writable: bool,
    ) {
        let Some(connection) = self.connections.get(&end.connection) else { return };
        if let Some((driver, token)) = connection.ends[end.side].registered_as {
            ready.becomes_ready(self, env, driver, token, readable, writable);
        }
    }

    /// Stops reporting readiness of `end` to its driver.
    pub(super) fn clear_registration(&mut self, end: EndId) {
        if let Some(connection) = self.connections.get_mut(&end.connection) {
            connection.ends[end.side].registered_as = None;
        }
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
    pub(super) fn address_at(&self, end: EndId) -> SocketAddr {
        self.connections[&end.connection].ends[end.side].address
    }

    /// Returns the host that `end` is on.
    pub(super) fn host_of(&self, end: EndId) -> Option<HostId> {
        self.connections.get(&end.connection).map(|connection| connection.ends[end.side].host)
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
    pub(crate) fn add_held(&mut self, process: ProcessId) {
        *self.held.entry(process).or_default() += 1;
    }

    /// Counts a socket dropped by `process`.
    pub(crate) fn remove_held(&mut self, process: ProcessId) {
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

    /// Sets the buffer size of connections that are made from now on.
    pub(super) fn set_capacity(&mut self, bytes: usize) {
        self.capacity = bytes;
    }

    /// Returns the established connections that a replica holds at both ends.
    pub(super) fn established(&self) -> Vec<u64> {
        let whole = |connection: &&Connection| {
            connection.progress == Progress::Connected
                && connection.ends.iter().all(|end| end.process.is_some() && !end.gone)
        };
        self.connections.iter().filter(|(_, connection)| whole(connection)).map(|(&id, _)| id).collect()
    }

    /// Reports the readiness of `end` to `registration` from now on. Returns the registration that it
    /// replaces.
    pub(super) fn register(&mut self, end: EndId, registration: Registration) -> Option<Registration> {
        self.connections.get_mut(&end.connection)?.ends[end.side].registered_as.replace(registration)
    }

    pub(super) fn registration(&self, end: EndId) -> Option<Registration> {
        self.connections.get(&end.connection)?.ends[end.side].registered_as
    }

    /// Whether a read at `end` would not block.
    pub(super) fn is_readable(&self, end: EndId) -> bool {
        self.connections.get(&end.connection).is_some_and(|connection| connection.is_readable(end.side))
    }

    // Packets.

    pub(super) fn deliver(&mut self, env: &mut Environment<'_>, ready: &mut dyn Readiness, packet: Packet) {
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
        if !env.conditions.passes(from, to) {
            let again = env.now() + RESEND;
            return env.schedule(again, packet);
        }
        match packet {
            Packet::Data { from } => self.handle_data(env, ready, from),
            Packet::WindowUpdate { end } => self.report(env, ready, end, false, true),
            Packet::Syn { connection } => self.handle_syn(env, ready, connection),
            Packet::SynReply { connection, refused } => {
                self.handle_syn_reply(env, ready, connection, refused);
            }
            Packet::Reset { from } => self.handle_reset(env, ready, from.peer()),
            Packet::Ack { end, up_to } => self.handle_ack(env, end, up_to),
            Packet::Probe { from } => self.handle_probe(env, from),
            Packet::ProbeReply { end } => self.record_response(env, end),
        }
    }

    // Connecting, listening and accepting.

    /// Starts a connection attempt. `process` is `None` for an attacker.
    pub(super) fn connect(
        &mut self,
        env: &mut Environment<'_>,
        process: Option<ProcessId>,
        from: HostId,
        to: SocketAddr,
    ) -> io::Result<EndId> {
        if process.is_some()
            && env.conditions.connect_errors > 0
            && env.random.once_in(env.conditions.connect_errors)
        {
            if env.random.once_in(2) {
                env.trace.count("connect: out of files");
                return Err(io::Error::from_raw_os_error(EMFILE));
            }
            env.trace.count("connect: no port is free");
            return Err(io::ErrorKind::AddrNotAvailable.into());
        }
        let id = self.next_connection;
        self.next_connection += 1;
        let port = 10_000 + u16::try_from(id % 50_000).unwrap_or(0);
        let own = SocketAddr::new(env.names.address_now(from).ip(), port);
        let ends = [End::new(from, process, own), End::new(host_at(to), None, to)];
        let pipes = [Pipe::new(self.capacity), Pipe::new(self.capacity)];
        self.connections.insert(id, Connection { ends, pipes, progress: Progress::Connecting });
        if process.is_some()
            && env.conditions.connect_drops > 0
            && env.random.once_in(env.conditions.connect_drops)
        {
            env.trace.count("connect is never answered");
        } else {
            let at = self.after_delay(env, EndId { connection: id, side: 0 });
            env.schedule(at, Packet::Syn { connection: id });
        }
        Ok(EndId { connection: id, side: 0 })
    }

    /// Returns the result of the connection attempt, or `WouldBlock` while it is in progress.
    pub(super) fn connected(&self, end: EndId) -> io::Result<()> {
        let Some(connection) = self.connections.get(&end.connection) else {
            return Err(io::ErrorKind::NotConnected.into());
        };
        if let Some(kind) = connection.ends[end.side].failed {
            return Err(kind.into());
        }
        match connection.progress {
            Progress::Connecting => Err(io::ErrorKind::WouldBlock.into()),
            Progress::Failed(kind) => Err(kind.into()),
            Progress::Connected => Ok(()),
        }
    }

    fn handle_syn(&mut self, env: &mut Environment<'_>, ready: &mut dyn Readiness, id: u64) {
        let Some(connection) = self.connections.get(&id) else { return };
        if connection.ends[0].gone {
            return;
        }
        let host = connection.ends[1].host;
        let is_there = connection.ends[1].address == env.names.address_now(host);
        if env.down_hosts.contains(&host) || !is_there {
            return Self::retry_syn(env, id);
        }
        let at = self.after_delay(env, EndId { connection: id, side: 1 });
        let Some(listener) = self.listeners.get_mut(host) else {
            return env.schedule(at, Packet::SynReply { connection: id, refused: true });
        };
        if listener.backlog.len() >= BACKLOG_MAX {
            env.trace.count("backlog is full");
            return Self::retry_syn(env, id);
        }
        let was_empty = listener.backlog.is_empty();
        listener.backlog.push_back(id);
        let registered_as = listener.registered_as;
        if let Some((driver, token)) = registered_as.filter(|_| was_empty || env.random.once_in(2)) {
            ready.becomes_ready(self, env, driver, token, true, false);
        }
        env.schedule(at, Packet::SynReply { connection: id, refused: false });
    }

    fn retry_syn(env: &mut Environment<'_>, id: u64) {
        if !env.random.once_in(SYN_TRIES) {
            let again = env.now() + RESEND;
            env.schedule(again, Packet::Syn { connection: id });
        }
    }

    fn handle_syn_reply(
        &mut self,
        env: &mut Environment<'_>,
        ready: &mut dyn Readiness,
        id: u64,
        refused: bool,
    ) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        let end = &connection.ends[0];
        if end.gone {
            // The dialer has abandoned the attempt, so its host resets the connection.
            if !refused && !env.down_hosts.contains(&end.host) {
                self.send_reset(env, EndId { connection: id, side: 0 });
            }
            return;
        }
        connection.progress =
            if refused { Progress::Failed(io::ErrorKind::ConnectionRefused) } else { Progress::Connected };
        if refused {
            env.trace.count("connection refused");
        }
        self.report(env, ready, EndId { connection: id, side: 0 }, refused, true);
    }

    /// Opens the port of `host`. Returns a number that distinguishes this listener from later ones.
    pub(super) fn listen(
        &mut self,
        env: &mut Environment<'_>,
        ready: &mut dyn Readiness,
        host: HostId,
        process: Option<ProcessId>,
    ) -> u64 {
        let (number, replaced) = self.listeners.open(host, process);
        if let Some(before) = replaced {
            self.drop_backlog(env, ready, before);
        }
        number
    }

    /// Accepts the next connection in the backlog of `host`, for `process` or, if that is `None`, for an
    /// attacker.
    pub(super) fn accept(
        &mut self,
        env: &mut Environment<'_>,
        ready: &mut dyn Readiness,
        host: HostId,
        process: Option<ProcessId>,
    ) -> io::Result<(EndId, SocketAddr)> {
        let Some(listener) = self.listeners.get_mut(host) else {
            return Err(io::ErrorKind::NotConnected.into());
        };
        if let Some(&id) = listener.backlog.front() {
            if let Some(error) = listener.errors.pop_front() {
                if error == AcceptError::OutOfFiles {
                    env.trace.count("accept: out of files");
                    return Err(io::Error::from_raw_os_error(EMFILE));
                }
                listener.backlog.pop_front();
                env.trace.count("accept: aborted");
                self.close(env, ready, EndId { connection: id, side: 1 });
                return Err(io::ErrorKind::ConnectionAborted.into());
            }
            listener.backlog.pop_front();
            if let Some(connection) = self.connections.get_mut(&id) {
                connection.ends[1].process = process;
                return Ok((EndId { connection: id, side: 1 }, connection.ends[0].address));
            }
        }
        Err(io::ErrorKind::WouldBlock.into())
    }

    /// Drops one reference to listener `number`, if it is still open. The last one closes the backlog.
    pub(super) fn close_listener(
        &mut self,
        env: &mut Environment<'_>,
        ready: &mut dyn Readiness,
        host: HostId,
        number: u64,
    ) {
        if let Some(listener) = self.listeners.release(host, number) {
            self.drop_backlog(env, ready, listener);
        }
    }

    fn drop_backlog(&mut self, env: &mut Environment<'_>, ready: &mut dyn Readiness, listener: Listener) {
        for connection in listener.backlog {
            self.close(env, ready, EndId { connection, side: 1 });
        }
    }

    // Reading, writing and closing.

    /// Writes as many bytes as fit, or sometimes fewer.
    pub(super) fn write(
        &mut self,
        env: &mut Environment<'_>,
        end: EndId,
        slices: &[IoSlice<'_>],
    ) -> io::Result<usize> {
        let arrival = self.after_delay(env, end);
        let Some(connection) = self.connections.get_mut(&end.connection) else {
            return Err(io::ErrorKind::BrokenPipe.into());
        };
        let (this, pipe) = (&connection.ends[end.side], &mut connection.pipes[end.side]);
        if let Some(kind) = this.failed {
            return Err(kind.into());
        }
        if this.shut || this.gone || pipe.ended {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        if end.side == 0 && connection.progress != Progress::Connected {
            return Err(io::ErrorKind::NotConnected.into());
        }
        let is_replica = this.process.is_some();
        let given: usize = slices.iter().map(|slice| slice.len()).sum();
        let mut taken = given.min(pipe.free_space());
        if taken == 0 {
            pipe.wants_space = true;
            if is_replica {
                env.hooks.observe_write(end, slices, 0);
            }
            env.trace.count("write would block");
            return Err(io::ErrorKind::WouldBlock.into());
        }
        if taken > 1 && env.random.once_in(10) {
            taken = env.random.between(1, taken);
        }
        if taken < given {
            // After a short write, a retry may or may not find the pipe full.
            pipe.wants_space = true;
            env.trace.count("short write");
        }
        let mut bytes = first_bytes(slices, taken);
        if is_replica {
            env.hooks.observe_write(end, slices, taken);
            bytes = env.hooks.tamper(end, bytes, env.random);
        }
        pipe.send(bytes, arrival);
        let at = pipe.last_arrival();
        connection.ends[end.side].written += taken as u64;
        env.trace.mix(taken as u64);
        env.schedule(at, Packet::Data { from: end });
        Ok(taken)
    }

    /// Returns the length of the next read, up to `max`. It may be less than what has arrived.
    pub(super) fn readable(
        &mut self,
        env: &mut Environment<'_>,
        end: EndId,
        max: usize,
    ) -> io::Result<usize> {
        let Some(connection) = self.connections.get_mut(&end.connection) else { return Ok(0) };
        let (this, pipe) = (&connection.ends[end.side], &connection.pipes[1 - end.side]);
        // Buffered data is read before an error is reported. A reset may have discarded it.
        if let Some(kind) = this.failed.filter(|_| pipe.arrived.is_empty()) {
            return Err(kind.into());
        }
        if let Progress::Failed(kind) = connection.progress {
            return Err(kind.into());
        }
        let available = pipe.arrived.len().min(max);
        let is_over = if pipe.arrived.is_empty() {
            this.shut || pipe.end_arrived
        } else {
            this.shut && !env.conditions.keeps_arrived_bytes
        };
        if is_over {
            return Ok(0);
        }
        if available == 0 {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        if available > 1 && env.random.once_in(6) {
            env.trace.count("short read");
            return Ok(env.random.between(1, available));
        }
        Ok(available)
    }

    /// Passes the first `len` unread bytes to `take`, and consumes as many as it returns.
    pub(super) fn read(
        &mut self,
        env: &mut Environment<'_>,
        end: EndId,
        len: usize,
        take: impl FnOnce(&[u8]) -> usize,
    ) -> usize {
        let Some(connection) = self.connections.get_mut(&end.connection) else { return 0 };
        let pipe = &mut connection.pipes[1 - end.side];
        let taken = take(&pipe.arrived.make_contiguous()[..len]);
        pipe.arrived.drain(..taken);
        pipe.acknowledged.read += taken as u64;
        env.trace.mix(taken as u64);
        if pipe.wants_space && taken > 0 {
            pipe.wants_space = false;
            let at = self.after_delay(env, end);
            env.schedule(at, Packet::WindowUpdate { end: end.peer() });
        }
        self.acknowledge(env, end.peer(), true);
        taken
    }

    /// Shuts down the sending direction.
    pub(super) fn finish(&mut self, env: &mut Environment<'_>, end: EndId) {
        let arrival = self.after_delay(env, end);
        let Some(connection) = self.connections.get_mut(&end.connection) else { return };
        let pipe = &mut connection.pipes[end.side];
        if connection.progress != Progress::Connected || pipe.ended {
            return;
        }
        pipe.end(arrival);
        let at = pipe.last_arrival();
        env.schedule(at, Packet::Data { from: end });
    }

    /// Shuts down both directions. This resets the connection, losing data in flight, if there is unread
    /// data. It sometimes does so without unread data too, because more may arrive unless the peer has sent
    /// its FIN. After a half-close, only data that does arrive causes the reset.
    pub(super) fn shutdown(&mut self, env: &mut Environment<'_>, ready: &mut dyn Readiness, end: EndId) {
        let abortive = env.random.once_in(4);
        let Some(connection) = self.connections.get_mut(&end.connection) else { return };
        let unread = !connection.pipes[1 - end.side].arrived.is_empty();
        let abortive =
            abortive && !connection.pipes[1 - end.side].end_arrived && !connection.pipes[end.side].ended;
        let this = &mut connection.ends[end.side];
        if this.shut || this.gone {
            return;
        }
        this.shut = true;
        self.report(env, ready, end, true, true);
        if unread || abortive {
            self.send_reset(env, end);
        } else {
            self.finish(env, end);
        }
    }

    /// Shuts down both directions without a reset, so the data that `end` has written still arrives.
    pub(super) fn close_after_data(
        &mut self,
        env: &mut Environment<'_>,
        ready: &mut dyn Readiness,
        end: EndId,
    ) {
        self.finish(env, end);
        let Some(connection) = self.connections.get_mut(&end.connection) else { return };
        connection.ends[end.side].shut = true;
        self.report(env, ready, end, true, true);
    }

    /// Closes `end`.
    pub(super) fn close(&mut self, env: &mut Environment<'_>, ready: &mut dyn Readiness, end: EndId) {
        self.shutdown(env, ready, end);
        self.clear_registration(end);
        let Some(connection) = self.connections.get_mut(&end.connection) else { return };
        connection.ends[end.side].gone = true;
        if connection.ends.iter().all(|end| end.gone) && connection.ends[1].process.is_some() {
            let between_replicas = connection.ends.iter().all(|end| end.process.is_some());
            if between_replicas && env.captured.len() < 40 {
                env.captured.push([0, 1].map(|side| connection.pipes[side].captured.clone()));
            }
        }
    }

    /// Sends a reset to the other end, which then loses the data in flight to it.
    pub(crate) fn send_reset(&mut self, env: &mut Environment<'_>, from: EndId) {
        let at = self.after_delay(env, from);
        let Some(connection) = self.connections.get_mut(&from.connection) else { return };
        let pipe = &mut connection.pipes[from.side];
        pipe.ended = true;
        pipe.in_flight.retain(|(_, item)| matches!(item, Item::Bytes(_)));
        env.schedule(at, Packet::Reset { from });
    }

    /// Resets both ends of a connection, as a middlebox might.
    pub(super) fn cut(&mut self, env: &mut Environment<'_>, ready: &mut dyn Readiness, connection: u64) {
        for side in 0..2 {
            self.handle_reset(env, ready, EndId { connection, side });
        }
    }

    /// Handles a reset that arrives at `end`.
    fn handle_reset(&mut self, env: &mut Environment<'_>, ready: &mut dyn Readiness, end: EndId) {
        let Some(connection) = self.connections.get_mut(&end.connection) else { return };
        let pipe = &mut connection.pipes[1 - end.side];
        pipe.lose_in_flight();
        if !env.conditions.keeps_arrived_bytes {
            pipe.arrived.clear();
        }
        if connection.ends[end.side].failed.is_some() {
            return;
        }
        connection.ends[end.side].failed = Some(io::ErrorKind::ConnectionReset);
        self.report(env, ready, end, true, true);
    }

    /// Delivers the segments from `from` that are due.
    fn handle_data(&mut self, env: &mut Environment<'_>, ready: &mut dyn Readiness, from: EndId) {
        let (now, to) = (env.now(), from.peer());
        let edge_only = env.random.once_in(2);
        let Some(connection) = self.connections.get_mut(&from.connection) else { return };
        let landed = connection.pipes[from.side].land(now);
        let end = &connection.ends[to.side];
        if end.gone || end.shut || end.failed.is_some() {
            let bytes = landed.iter().any(|item| matches!(item, Item::Bytes(_)));
            // If this end was reset, the peer already knows.
            let knows = end.failed == Some(io::ErrorKind::ConnectionReset);
            if bytes && !knows && !env.down_hosts.contains(&end.host) {
                self.send_reset(env, to);
            }
            return;
        }
        let lens = landed.iter().map(|item| if let Item::Bytes(bytes) = item { bytes.len() } else { 0 });
        if env.hooks.observe_arrival(from, lens.sum()) {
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
            self.report(env, ready, to, true, false);
        }
        self.record_response(env, to);
        self.acknowledge(env, from, false);
    }

    /// Returns when `end` last received a sign of liveness.
    pub(super) fn last_liveness(&self, end: EndId) -> Option<u64> {
        self.connections.get(&end.connection).map(|connection| connection.ends[end.side].liveness.last)
    }

    /// Returns the number of bytes written at `end`, once it is closed.
    pub(super) fn written(&self, end: EndId) -> Option<u64> {
        let end = &self.connections.get(&end.connection)?.ends[end.side];
        end.gone.then_some(end.written)
    }

    /// Kills `process`. Its connections are closed or, if `silently`, just stop responding.
    pub(super) fn kill(
        &mut self,
        env: &mut Environment<'_>,
        ready: &mut dyn Readiness,
        process: ProcessId,
        silently: bool,
    ) {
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
                self.close(env, ready, end);
            }
        }
        if let Some(listener) = self.listeners.remove_owned_by(process) {
            self.drop_backlog(env, ready, listener);
        }
    }

    // Acknowledgements and keepalive.

    /// Turns on keepalive and acknowledgement tracking for `end`.
    pub(super) fn keep_alive(&mut self, env: &mut Environment<'_>, end: EndId) {
        let now = env.now();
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
        env.schedule(now + PROBE_INTERVAL, NetEvent::ProbeTimer { end });
    }

    /// Returns how long the peer host has been silent, if data and a probe are both unanswered.
    pub(super) fn unacknowledged_for(&self, now: u64, end: EndId) -> Option<Duration> {
        let connection = self.connections.get(&end.connection)?;
        let (keepalive, counters) =
            (&connection.ends[end.side].keepalive, &connection.pipes[end.side].acknowledged);
        let owed = keepalive.enabled && keepalive.probed && counters.ack_received < counters.sent;
        owed.then(|| Duration::from_nanos(now - keepalive.last))
    }

    /// Returns the bytes from `end` that have not entered the peer's receive buffer. Their acknowledgements
    /// take no time.
    pub(crate) fn unacknowledged_bytes(&self, end: EndId) -> u64 {
        let Some(connection) = self.connections.get(&end.connection) else { return 0 };
        let pipe = &connection.pipes[end.side];
        pipe.acknowledged.sent.saturating_sub(pipe.reached())
    }

    /// Returns when the peer host last responded, if keepalive is on.
    pub(super) fn answered(&self, end: EndId) -> Option<u64> {
        let keepalive = &self.connections.get(&end.connection)?.ends[end.side].keepalive;
        keepalive.enabled.then_some(keepalive.last)
    }

    /// Sends a probe if one is due, or fails the connection if keepalive has expired.
    pub(super) fn handle_probe_timer(
        &mut self,
        env: &mut Environment<'_>,
        ready: &mut dyn Readiness,
        end: EndId,
    ) {
        let now = env.now();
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
            env.trace.count("keepalive: no answer");
            return self.report(env, ready, end, true, true);
        }
        if should_probe {
            this.keepalive.probed = true;
            let at = self.after_delay(env, end);
            env.schedule(at, Packet::Probe { from: end });
        }
        env.schedule(now + PROBE_INTERVAL, NetEvent::ProbeTimer { end });
    }

    /// Answers a probe sent by `from`.
    fn handle_probe(&mut self, env: &mut Environment<'_>, from: EndId) {
        let to = from.peer();
        let Some(connection) = self.connections.get(&from.connection) else { return };
        let end = &connection.ends[to.side];
        if env.down_hosts.contains(&end.host) {
            return;
        }
        // The kernel remembers a closed socket until the last data sent on it is acknowledged.
        let is_known = end.gone && !connection.pipes[to.side].in_flight.is_empty();
        if (end.gone || end.failed.is_some()) && !is_known {
            return self.send_reset(env, to);
        }
        if connection.pipes[from.side].arrived.len() > connection.pipes[from.side].window() {
            env.trace.count("receive window closed");
        }
        let at = self.after_delay(env, to);
        env.schedule(at, Packet::ProbeReply { end: from });
    }

    /// Records that a packet from the peer host reached `end`.
    fn record_response(&mut self, env: &Environment<'_>, end: EndId) {
        let now = env.now();
        if let Some(connection) = self.connections.get_mut(&end.connection) {
            let keepalive = &mut connection.ends[end.side].keepalive;
            (keepalive.last, keepalive.probed) = (now, false);
        }
    }

    /// Acknowledges the data that arrived from `from`, up to the receive window.
    fn acknowledge(&mut self, env: &mut Environment<'_>, from: EndId, after_read: bool) {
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
        let at = self.after_delay(env, from.peer());
        env.schedule(at, Packet::Ack { end: from, up_to: reached });
    }

    /// Handles an acknowledgement at the sender.
    fn handle_ack(&mut self, env: &Environment<'_>, end: EndId, up_to: u64) {
        self.record_response(env, end);
        let Some(connection) = self.connections.get_mut(&end.connection) else { return };
        let counters = &mut connection.pipes[end.side].acknowledged;
        counters.ack_received = counters.ack_received.max(up_to);
    }

    // Dropping sockets.

    /// Handles `process` dropping a socket. The end closes once it has neither a socket nor a registration.
    pub(super) fn drop_socket(
        &mut self,
        env: &mut Environment<'_>,
        ready: &mut dyn Readiness,
        end: EndId,
        process: ProcessId,
    ) {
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
            self.close(env, ready, end);
        }
    }

    pub(super) fn close_if_dropped(
        &mut self,
        env: &mut Environment<'_>,
        ready: &mut dyn Readiness,
        end: EndId,
    ) {
        let connection = self.connections.get(&end.connection);
        if connection.is_some_and(|connection| connection.ends[end.side].dropped) {
            self.close(env, ready, end);
        }
    }

    // Ground truth for the checks.

    /// Returns the facts about `end` that TCP knows: all but `registration_failed` and `changed`.
    pub(super) fn facts(&self, now: u64, end: EndId, since: u64) -> EndFacts {
        let Some(connection) = self.connections.get(&end.connection) else { return EndFacts::default() };
        let this = &connection.ends[end.side];
        EndFacts {
            failed: this.failed,
            registration_failed: false,
            changed: false,
            peer_has_ended: connection.pipes[1 - end.side].end_arrived,
            is_shut: this.shut,
            silent_for: this.liveness.silent_for(since, now),
            unread: [connection.pipes[end.side].bytes_in_flight, connection.pipes[end.side].arrived.len()],
            unresponsive_for: self.answered(end).map_or(0, |answered| now - answered),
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
