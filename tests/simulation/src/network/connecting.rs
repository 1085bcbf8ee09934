//! How connections come to be.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;

use super::connection::{Connection, End, Progress};
use super::event::Packet;
use super::pipe::Pipe;
use super::{EndId, HostId, Listener, ProcessId, RESEND, State, host_at};

/// The most connections in one listener's backlog.
const BACKLOG_MAX: usize = 16;

/// The average number of SYNs sent to a full backlog or an unreachable host.
const SYN_TRIES: usize = 3;

/// An injected `accept` failure.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum AcceptError {
    /// The process has too many open files.
    OutOfFiles,
    /// The connection was closed before it could be accepted.
    Aborted,
}

/// `EMFILE`, which has no [`io::ErrorKind`].
const EMFILE: i32 = 24;

impl State {
    /// Starts a connection attempt. `process` is `None` for an attacker.
    pub(crate) fn connect(
        &mut self,
        process: Option<ProcessId>,
        from: HostId,
        to: SocketAddr,
    ) -> io::Result<EndId> {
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
        let own = SocketAddr::new(self.address_now(from).ip(), port);
        let ends = [End::new(from, process, own), End::new(host_at(to), None, to)];
        let pipes = [Pipe::new(self.capacity), Pipe::new(self.capacity)];
        self.connections.insert(id, Connection { ends, pipes, progress: Progress::Connecting });
        if process.is_some()
            && self.conditions.connect_drops > 0
            && self.random.once_in(self.conditions.connect_drops)
        {
            self.trace.count("connect is never answered");
        } else {
            let at = self.after_delay();
            self.schedule(at, Packet::Syn { connection: id });
        }
        Ok(EndId { connection: id, side: 0 })
    }

    /// Returns the result of the connection attempt, or `WouldBlock` while it is in progress.
    pub(crate) fn connected(&self, end: EndId) -> io::Result<()> {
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

    pub(super) fn handle_syn(&mut self, id: u64) {
        let Some(connection) = self.connections.get(&id) else { return };
        if connection.ends[0].gone {
            return;
        }
        let host = connection.ends[1].host;
        let is_there = connection.ends[1].address == self.address_now(host);
        if self.down_hosts.contains(&host) || !is_there {
            return self.retry_syn(id);
        }
        let at = self.after_delay();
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

    pub(super) fn handle_syn_reply(&mut self, id: u64, refused: bool) {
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
    pub(crate) fn listen(&mut self, host: HostId, process: Option<ProcessId>) -> u64 {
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
    pub(crate) fn accept(
        &mut self,
        host: HostId,
        process: Option<ProcessId>,
    ) -> io::Result<(EndId, SocketAddr)> {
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
    pub(crate) fn is_listening(&self, host: HostId) -> bool {
        self.listeners.contains_key(&host)
    }

    /// Makes the next `times` accepts at `host` fail.
    pub(crate) fn break_accept(&mut self, host: HostId, error: AcceptError, times: usize) {
        if let Some(listener) = self.listeners.get_mut(&host) {
            listener.errors.extend(std::iter::repeat_n(error, times));
        }
    }

    /// Clears all injected accept failures.
    pub(crate) fn clear_accept_errors(&mut self) {
        self.listeners.values_mut().for_each(|listener| listener.errors.clear());
    }

    /// Adds a process to the holders of the listener at `host`, and returns the listener's number.
    pub(crate) fn share_listener(&mut self, host: HostId) -> Option<u64> {
        let listener = self.listeners.get_mut(&host).filter(|listener| listener.process.is_some())?;
        listener.holders += 1;
        Some(listener.number)
    }

    /// Makes `process` the owner of the listener at `host`.
    pub(crate) fn pass_listener(&mut self, host: HostId, process: ProcessId) {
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
}
