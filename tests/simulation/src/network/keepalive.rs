//! State for TCP acknowledgements and probes. A host probes its peer while data is unacknowledged and, with
//! TCP keepalive, periodically while the connection is idle.
//!
//! A pipe stands for both the send buffer and the receive buffer. Half of it is the receive window. Bytes
//! that arrived beyond the window count as still in the sender's kernel, and are not acknowledged until the
//! reader frees space. The receiving host answers probes even then.

use std::io;
use std::time::Duration;

use super::event::{NetEvent, Packet};
use super::{EndId, SECOND, State};

/// A closed window is not reported as open until it has grown by this much, or by half its size.
const SEGMENT: usize = 1460;

/// TCP keepalive: the idle time before the first probe, the probe interval, and the idle time at which it
/// fails.
const KEEPALIVE_IDLE: u64 = 10 * SECOND;
const KEEPALIVE_INTERVAL: u64 = 3 * SECOND;
const KEEPALIVE_TIMEOUT: u64 = 19 * SECOND;

/// The probe interval while data is unacknowledged.
const PROBE_INTERVAL: u64 = SECOND;

/// Byte counters for one direction of a connection.
#[derive(Debug, Default)]
pub(super) struct Acknowledged {
    /// Bytes accepted by the sender's kernel.
    pub(super) sent: u64,
    /// Bytes consumed by the reader.
    pub(super) read: u64,
    /// Bytes for which the receiver has sent an acknowledgement.
    acked: u64,
    /// Bytes whose acknowledgement has reached the sender.
    ack_received: u64,
}

/// One end's view of whether the peer host responds.
#[derive(Debug, Default)]
pub(super) struct Keepalive {
    /// Whether keepalive is on. Acknowledgements are only simulated when it is.
    enabled: bool,
    /// When the last packet arrived from the peer host.
    last: u64,
    /// Whether a probe was sent since then.
    probed: bool,
}

impl State {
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
    pub(crate) fn answered(&self, end: EndId) -> Option<u64> {
        let keepalive = &self.connections.get(&end.connection)?.ends[end.side].keepalive;
        keepalive.enabled.then_some(keepalive.last)
    }

    /// Sends a probe if one is due, or fails the connection if keepalive has expired.
    pub(super) fn handle_probe_timer(&mut self, end: EndId) {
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
            let at = self.after_delay();
            self.schedule(at, Packet::Probe { from: end });
        }
        self.schedule(now + PROBE_INTERVAL, NetEvent::ProbeTimer { end });
    }

    /// Answers a probe sent by `from`.
    pub(super) fn handle_probe(&mut self, from: EndId) {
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
        let at = self.after_delay();
        self.schedule(at, Packet::ProbeReply { end: from });
    }

    /// Records that a packet from the peer host reached `end`.
    pub(super) fn record_response(&mut self, end: EndId) {
        let now = self.now;
        if let Some(connection) = self.connections.get_mut(&end.connection) {
            let keepalive = &mut connection.ends[end.side].keepalive;
            (keepalive.last, keepalive.probed) = (now, false);
        }
    }

    /// Acknowledges the data that arrived from `from`, up to the receive window.
    pub(super) fn acknowledge(&mut self, from: EndId, after_read: bool) {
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
        let at = self.after_delay();
        self.schedule(at, Packet::Ack { end: from, up_to: reached });
    }

    /// Handles an acknowledgement at the sender.
    pub(super) fn handle_ack(&mut self, end: EndId, up_to: u64) {
        self.record_response(end);
        let Some(connection) = self.connections.get_mut(&end.connection) else { return };
        let counters = &mut connection.pipes[end.side].acknowledged;
        counters.ack_received = counters.ack_received.max(up_to);
    }
}

impl super::pipe::Pipe {
    /// Returns the size of the receive buffer in bytes.
    pub(super) fn window(&self) -> usize {
        (self.capacity / 2).max(1)
    }

    /// Returns the stream offset up to which bytes have entered the receive buffer.
    fn reached(&self) -> u64 {
        self.acknowledged.read + self.arrived.len().min(self.window()) as u64
    }
}

#[cfg(test)]
mod tests {
    use std::io::IoSlice;

    use super::super::{HostId, Network, ProcessId, address_of};
    use super::*;
    use crate::trace::Trace;

    /// Returns an established connection from host 0 to host 1.
    fn connected(seed: u64) -> (Network, EndId, EndId) {
        let network = Network::new(seed, Trace::new(false));
        let mut state = network.lock();
        state.capacity = 20_000;
        state.listen(HostId(1), Some(ProcessId(2)));
        let dialed = state.connect(Some(ProcessId(1)), HostId(0), address_of(HostId(1))).unwrap();
        run_for(&mut state, SECOND);
        let (accepted, _) = state.accept(HostId(1), Some(ProcessId(2))).unwrap();
        state.keep_alive(dialed);
        drop(state);
        (network, dialed, accepted)
    }

    fn run_for(state: &mut State, nanos: u64) {
        let until = state.now() + nanos;
        state.advance_to(until);
    }

    /// Sends up to `len` bytes and returns how many fit.
    fn send(state: &mut State, end: EndId, mut len: usize) -> usize {
        let mut sent = 0;
        while len > 0 {
            match state.write(end, &[IoSlice::new(&vec![7; len])]) {
                Ok(taken) => (sent, len) = (sent + taken, len - taken),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(_) => break,
            }
        }
        sent
    }

    fn failure(state: &State, end: EndId) -> Option<io::ErrorKind> {
        state.connections[&end.connection].ends[end.side].failed
    }

    fn vanish(state: &mut State) {
        state.down_hosts.push(HostId(1));
        state.kill(ProcessId(2), true);
    }

    #[test]
    fn a_live_host_answers_probes_even_if_nothing_is_read() {
        for seed in 0..20 {
            let (network, dialed, _accepted) = connected(seed);
            let mut state = network.lock();
            run_for(&mut state, 100 * SECOND);
            // Part of the data stays in the send buffer, and the window stays closed.
            assert_eq!(send(&mut state, dialed, 15_000), 15_000);
            for _ in 0..1000 {
                run_for(&mut state, SECOND / 10);
                let silent = state.unacknowledged_for(dialed).unwrap_or_default();
                assert!(silent < Duration::from_secs(2), "{silent:?}");
            }
            assert_eq!(failure(&state, dialed), None);
        }
    }

    #[test]
    fn a_vanished_host_leaves_data_unacknowledged_or_fails_keepalive() {
        for seed in 0..20 {
            let (network, dialed, _) = connected(seed);
            let mut state = network.lock();
            vanish(&mut state);
            send(&mut state, dialed, 100);
            run_for(&mut state, 20 * SECOND);
            let silent = state.unacknowledged_for(dialed).unwrap();
            assert!(silent >= Duration::from_secs(20), "{silent:?}");
            assert_eq!(failure(&state, dialed), None, "the kernel keeps retransmitting");

            let (network, dialed, _) = connected(seed);
            let mut state = network.lock();
            vanish(&mut state);
            run_for(&mut state, 18 * SECOND);
            assert_eq!((state.unacknowledged_for(dialed), failure(&state, dialed)), (None, None));
            run_for(&mut state, 2 * SECOND);
            assert_eq!(failure(&state, dialed), Some(io::ErrorKind::TimedOut));
        }
    }

    #[test]
    fn a_rebooted_host_resets_the_connection() {
        for seed in 0..20 {
            let (network, dialed, _) = connected(seed);
            let mut state = network.lock();
            vanish(&mut state);
            state.down_hosts.clear();
            run_for(&mut state, 12 * SECOND);
            assert_eq!(failure(&state, dialed), Some(io::ErrorKind::ConnectionReset));
        }
    }
}
