//! What can be done with a connection that is made.

use std::io::{self, IoSlice};

use super::connection::Progress;
use super::event::Packet;
use super::pipe::Item;
use super::{EndId, ProcessId, State};
use crate::defects::Defect;
use crate::rules::CONTRACT;

impl State {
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
    pub(crate) fn write(&mut self, end: EndId, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let (arrival, is_unnoticed) = (self.after_delay(), self.has(Defect::ChangeUnnoticed));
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
                self.path.observe(end, slices, 0);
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
            self.path.observe(end, slices, taken);
            let kept = is_unnoticed.then(|| bytes.clone());
            bytes = self.path.pass(end, bytes, &mut self.random);
            bytes = kept.unwrap_or(bytes);
        }
        pipe.send(bytes, arrival);
        let at = pipe.last_arrival();
        connection.ends[end.side].written += taken as u64;
        self.trace.mix(taken as u64);
        self.schedule(at, Packet::Data { from: end });
        Ok(taken)
    }

    /// Returns the length of the next read, up to `max`. It may be less than what has arrived.
    pub(crate) fn readable(&mut self, end: EndId, max: usize) -> io::Result<usize> {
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
    pub(crate) fn read(&mut self, end: EndId, len: usize, take: impl FnOnce(&[u8]) -> usize) -> usize {
        let Some(connection) = self.connections.get_mut(&end.connection) else { return 0 };
        let pipe = &mut connection.pipes[1 - end.side];
        let taken = take(&pipe.arrived.make_contiguous()[..len]);
        pipe.arrived.drain(..taken);
        pipe.acknowledged.read += taken as u64;
        self.trace.mix(taken as u64);
        if pipe.wants_space && taken > 0 {
            pipe.wants_space = false;
            let at = self.after_delay();
            self.schedule(at, Packet::WindowUpdate { end: end.peer() });
        }
        self.acknowledge(end.peer(), true);
        taken
    }

    /// Shuts down the sending direction.
    pub(crate) fn finish(&mut self, end: EndId) {
        let arrival = self.after_delay();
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
    pub(crate) fn shutdown(&mut self, end: EndId) {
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
    pub(crate) fn close(&mut self, end: EndId) {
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
        let at = self.after_delay();
        let Some(connection) = self.connections.get_mut(&from.connection) else { return };
        let pipe = &mut connection.pipes[from.side];
        pipe.ended = true;
        pipe.in_flight.retain(|(_, item)| matches!(item, Item::Bytes(_)));
        self.schedule(at, Packet::Reset { from });
    }

    /// Resets both ends of a connection, as a middlebox might.
    pub(crate) fn cut(&mut self, connection: u64) {
        for side in 0..2 {
            self.handle_reset(EndId { connection, side });
        }
    }

    /// Handles a reset that arrives at `end`.
    pub(super) fn handle_reset(&mut self, end: EndId) {
        let Some(connection) = self.connections.get_mut(&end.connection) else { return };
        connection.pipes[1 - end.side].lose();
        if connection.ends[end.side].failed.is_some() {
            return;
        }
        connection.ends[end.side].failed = Some(io::ErrorKind::ConnectionReset);
        self.report(end, true, true);
    }

    /// Delivers the segments from `from` that are due.
    pub(super) fn handle_data(&mut self, from: EndId) {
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
        if self.path.arrived(from, lens.sum()) {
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
    pub(crate) fn last_liveness(&self, end: EndId) -> Option<u64> {
        self.connections.get(&end.connection).map(|connection| connection.ends[end.side].liveness.last)
    }

    /// Returns the number of bytes written at `end`, once it is closed.
    pub(crate) fn written(&self, end: EndId) -> Option<u64> {
        let end = &self.connections.get(&end.connection)?.ends[end.side];
        end.gone.then_some(end.written)
    }

    /// Kills `process`. Its connections are closed or, if `silently`, just stop responding.
    pub(crate) fn kill(&mut self, process: ProcessId, silently: bool) {
        let held = |id: u64, connection: &super::Connection| {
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
