//! State for TCP acknowledgements and probes. A host probes its peer while data is unacknowledged and, with
//! TCP keepalive, periodically while the connection is idle.
//!
//! A pipe stands for both the send buffer and the receive buffer. Half of it is the receive window. Bytes
//! that arrived beyond the window count as still in the sender's kernel, and are not acknowledged until the
//! reader frees space. The receiving host answers probes even then.

use super::durations::SECOND;

/// A closed window is not reported as open until it has grown by this much, or by half its size.
pub(super) const SEGMENT: usize = 1460;

/// TCP keepalive: the idle time before the first probe, the probe interval, and the idle time at which it
/// fails.
pub(super) const KEEPALIVE_IDLE: u64 = 10 * SECOND;
pub(super) const KEEPALIVE_INTERVAL: u64 = 3 * SECOND;
pub(super) const KEEPALIVE_TIMEOUT: u64 = 19 * SECOND;

/// The probe interval while data is unacknowledged.
pub(super) const PROBE_INTERVAL: u64 = SECOND;

/// Byte counters for one direction of a connection.
#[derive(Debug, Default)]
pub(super) struct Acknowledged {
    /// Bytes accepted by the sender's kernel.
    pub(super) sent: u64,
    /// Bytes consumed by the reader.
    pub(super) read: u64,
    /// Bytes for which the receiver has sent an acknowledgement.
    pub(super) acked: u64,
    /// Bytes whose acknowledgement has reached the sender.
    pub(super) ack_received: u64,
}

/// One end's view of whether the peer host responds.
#[derive(Debug, Default)]
pub(super) struct Keepalive {
    /// Whether keepalive is on. Acknowledgements are only simulated when it is.
    pub(super) enabled: bool,
    /// When the last packet arrived from the peer host.
    pub(super) last: u64,
    /// Whether a probe was sent since then.
    pub(super) probed: bool,
}

#[cfg(test)]
mod tests {
    use std::io::{self, IoSlice};
    use std::time::Duration;

    use super::super::{EndId, HostId, Network, ProcessId, State, address_of};
    use super::*;
    use crate::internals::trace::Trace;

    /// Returns an established connection from host 0 to host 1.
    fn connected(seed: u64) -> (Network, EndId, EndId) {
        let network = Network::new(seed, Trace::new(false));
        let mut state = network.lock();
        state.set_capacity(20_000);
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
        state.facts(end, 0).failed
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
