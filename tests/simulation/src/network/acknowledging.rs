//! State for TCP acknowledgements and probes. A host probes its peer while data is unacknowledged and, with
//! TCP keepalive, periodically while the connection is idle.
//!
//! A pipe stands for both the send buffer and the receive buffer. Half of it is the receive window. Bytes
//! that arrived beyond the window count as still in the sender's kernel, and are not acknowledged until the
//! reader frees space. The receiving host answers probes even then.

use std::io;
use std::time::Duration;

use super::happening::{Happening, News};
use super::{EndId, SECOND, State};

/// A closed window is not reported as open until it has grown by this much, or by half its size.
const SEGMENT: usize = 1460;

/// TCP keepalive: the idle time before the first probe, the probe interval, and the idle time at which it
/// fails.
const IDLE: u64 = 10 * SECOND;
const ASK_EVERY: u64 = 3 * SECOND;
const GIVE_UP: u64 = 19 * SECOND;

/// The probe interval while data is unacknowledged.
const PROBE_EVERY: u64 = SECOND;

/// Byte counters for one direction of a connection.
#[derive(Debug, Default)]
pub(super) struct Acknowledged {
    /// Bytes accepted by the sender's kernel.
    pub(super) sent: u64,
    /// Bytes consumed by the reader.
    pub(super) read: u64,
    /// Bytes for which the receiver has sent an acknowledgement.
    told: u64,
    /// Bytes whose acknowledgement has reached the sender.
    known: u64,
}

/// One end's view of whether the peer host responds.
#[derive(Debug, Default)]
pub(super) struct Answers {
    /// Whether keepalive is on. Acknowledgements are only simulated when it is.
    kept: bool,
    /// When the last packet arrived from the peer host.
    last: u64,
    /// Whether a probe was sent since then.
    asked: bool,
}

impl State {
    /// Turns on keepalive and acknowledgement tracking for `end`.
    pub(crate) fn keep_alive(&mut self, end: EndId) {
        let now = self.now;
        let Some(connection) = self.connections.get_mut(&end.connection) else { return };
        let answers = &mut connection.ends[end.side].answers;
        if answers.kept {
            return;
        }
        *answers = Answers { kept: true, last: now, asked: false };
        // Acknowledgements were not tracked until now, so catch up.
        let pipe = &mut connection.pipes[end.side];
        let reached = pipe.reached();
        (pipe.acknowledged.told, pipe.acknowledged.known) = (reached, reached);
        self.schedule(now + PROBE_EVERY, Happening::Wonders { end });
    }

    /// Returns how long the peer host has been silent, if data and a probe are both unanswered.
    pub(crate) fn unacknowledged_for(&self, end: EndId) -> Option<Duration> {
        let connection = self.connections.get(&end.connection)?;
        let (answers, account) =
            (&connection.ends[end.side].answers, &connection.pipes[end.side].acknowledged);
        let owed = answers.kept && answers.asked && account.known < account.sent;
        owed.then(|| Duration::from_nanos(self.now - answers.last))
    }

    /// Returns when the peer host last responded, if keepalive is on.
    pub(crate) fn answered(&self, end: EndId) -> Option<u64> {
        let answers = &self.connections.get(&end.connection)?.ends[end.side].answers;
        answers.kept.then_some(answers.last)
    }

    /// Sends a probe if one is due, or fails the connection if keepalive has expired.
    pub(super) fn wonder(&mut self, end: EndId) {
        let now = self.now;
        let Some(connection) = self.connections.get_mut(&end.connection) else { return };
        let (this, account) = (&mut connection.ends[end.side], &connection.pipes[end.side].acknowledged);
        if this.gone || this.shut || this.failed.is_some() {
            return;
        }
        let (waits, idle) = (account.known < account.sent, now - this.answers.last);
        let asks =
            if waits { idle >= PROBE_EVERY } else { idle >= IDLE && (idle - IDLE) % ASK_EVERY < SECOND };
        if !waits && idle >= GIVE_UP {
            this.failed = Some(io::ErrorKind::TimedOut);
            self.trace.count("keepalive: no answer");
            return self.report(end, true, true);
        }
        if asks {
            this.answers.asked = true;
            let at = self.after_delay();
            self.schedule(at, News::Asks { from: end });
        }
        self.schedule(now + PROBE_EVERY, Happening::Wonders { end });
    }

    /// Answers a probe sent by `from`.
    pub(super) fn be_asked(&mut self, from: EndId) {
        let to = from.peer();
        let Some(connection) = self.connections.get(&from.connection) else { return };
        let end = &connection.ends[to.side];
        if self.dark.contains(&end.host) {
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
        self.schedule(at, News::Replies { end: from });
    }

    /// Records that a packet from the peer host reached `end`.
    pub(super) fn hear_answer(&mut self, end: EndId) {
        let now = self.now;
        if let Some(connection) = self.connections.get_mut(&end.connection) {
            let answers = &mut connection.ends[end.side].answers;
            (answers.last, answers.asked) = (now, false);
        }
    }

    /// Acknowledges the data that arrived from `from`, up to the receive window.
    pub(super) fn acknowledge(&mut self, from: EndId, after_read: bool) {
        let Some(connection) = self.connections.get_mut(&from.connection) else { return };
        if !connection.ends[from.side].answers.kept {
            return;
        }
        let pipe = &mut connection.pipes[from.side];
        let (reached, least) = (pipe.reached(), SEGMENT.min(pipe.window() / 2) as u64);
        let more = reached.saturating_sub(pipe.acknowledged.told);
        let is_shut = pipe.arrived.len() > pipe.window();
        if more == 0 || (after_read && is_shut && more < least) {
            return;
        }
        pipe.acknowledged.told = reached;
        let at = self.after_delay();
        self.schedule(at, News::Acknowledges { end: from, up_to: reached });
    }

    /// Handles an acknowledgement at the sender.
    pub(super) fn hear_acknowledgement(&mut self, end: EndId, up_to: u64) {
        self.hear_answer(end);
        let Some(connection) = self.connections.get_mut(&end.connection) else { return };
        let account = &mut connection.pipes[end.side].acknowledged;
        account.known = account.known.max(up_to);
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
        state.dark.push(HostId(1));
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
            state.dark.clear();
            run_for(&mut state, 12 * SECOND);
            assert_eq!(failure(&state, dialed), Some(io::ErrorKind::ConnectionReset));
        }
    }
}
