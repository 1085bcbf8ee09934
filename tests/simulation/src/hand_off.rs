//! The state of a hand-off, in which a new process takes over a replica's links while frames flow, as in an
//! upgrade.

use replink_handshake::Nonce;
use replink_transport::hand_off::HandOffError;
use replink_transport::node::{Relay, Surrender};

use super::cluster::{Cluster, PREDECESSOR};
use super::defects::Defect;
use super::driver::{SimListener, SimSocket};
use super::network::{HostId, MILLISECOND, ProcessId};
use super::process::{Process, config_of, options};

/// A hand-off in progress, held by the old process.
#[derive(Debug)]
pub(super) struct PendingHandOff {
    surrender: Surrender<SimSocket>,
    listener: SimListener,
    /// When the successor receives the links collected so far.
    pub(super) at: u64,
    /// Whether all links have been collected.
    is_complete: bool,
    /// The number of links after which the successor dies, if it does.
    dies_after: Option<usize>,
    /// The index of the link that is paired with the wrong socket, if any.
    mixed_up: Option<usize>,
}

/// The longest delay, in milliseconds, between collecting all links and passing them on.
const TRANSFER_MAX: usize = 20;

impl Cluster {
    /// Starts a hand-off at `host`. If `fault_free`, the successor survives and waits long enough for all
    /// links.
    pub(super) fn begin_hand_off(&mut self, host: HostId, fault_free: bool) {
        let now = self.now();
        // Busy shards may not have surrendered all their links by then.
        let timeout_ms = if fault_free { 4_000 } else { self.random.pick(&[5, 100, 4_000]) };
        let dies_after = (!fault_free && self.random.once_in(3)).then(|| self.random.below(5));
        let mixed_up = (!fault_free && self.random.once_in(4)).then(|| self.random.below(2));
        // The successor would refuse links with a key that should be gone, which breaks a different rule.
        if self.replica(PREDECESSOR).process.is_some() || self.network.lock().has(Defect::OldKeyStays) {
            return;
        }
        let network = self.network.clone();
        let process = self.replica(host).process.as_mut();
        let Some(process) = process.filter(|process| process.stopping.is_none()) else { return };
        let Some(listener) = SimListener::share(&network, host) else { return };
        let Some(surrender) = process.handle.surrender() else { return };
        let at = now + timeout_ms * MILLISECOND;
        process.hand_off =
            Some(PendingHandOff { surrender, listener, at, is_complete: false, dies_after, mixed_up });
        process.stopping = Some(now);
        let id = process.id;
        self.ledger.causes.handed_over.insert(id);
        self.record_fault("hand-off begins");
    }

    /// Brings the transfer forward once all links have been collected.
    pub(super) fn poll_hand_off(&mut self, host: HostId) {
        let (now, wait) = (self.now(), self.random.below(TRANSFER_MAX) as u64 * MILLISECOND);
        let Some(hand_off) =
            self.replica(host).process.as_mut().and_then(|process| process.hand_off.as_mut())
        else {
            return;
        };
        if !hand_off.is_complete && hand_off.surrender.is_complete() {
            hand_off.is_complete = true;
            hand_off.at = hand_off.at.min(now + wait);
        }
    }

    /// Passes the links and the listener to the successor, unless it dies. The old process runs on until it
    /// stops.
    pub(super) fn finish_hand_off(&mut self, host: HostId) {
        let Some(mut old) = self.replica(host).process.take() else { return };
        let Some(PendingHandOff { surrender, listener, is_complete, dies_after, mixed_up, .. }) =
            old.hand_off.take()
        else {
            self.replica(host).process = Some(old);
            return;
        };
        let id = self.new_process();
        let nonce = Nonce::new(self.random.array()).unwrap();
        let Self { network, plan, replicas, ledger, .. } = self;
        let settings = &replicas[usize::from(host.0)].settings;
        let identity = network.lock().identity(old.id);
        network.lock().identify(id, identity);
        let config = config_of(network, plan, HostId(old.replica.0), settings);
        let mut relay = Relay::new(config, options(plan, old.replica), identity.incarnation, nonce).unwrap();
        let (nonce, mut left, mut count) = (*relay.nonce(), dies_after, 0);
        let (given, lost) = surrender.give(&nonce, SimSocket::name, |socket, parcel| {
            if left == Some(0) {
                return Err(HandOffError::Closed);
            }
            left = left.map(|left| left - 1);
            count += 1;
            // A ticket is valid for only one socket.
            if mixed_up == Some(count - 1) {
                let taken = relay.take(socket.share(id), &[], parcel);
                assert!(
                    matches!(taken, Err(HandOffError::Refused(_))),
                    "a link was accepted with the wrong socket: {taken:?}"
                );
                network.lock().trace.count("hand-off: sockets are mixed up");
                return taken;
            }
            relay.take(socket.share(id), &socket.name(), parcel)?;
            ledger.changed.inherit(socket.end().peer());
            let mut state = network.lock();
            if state.has(Defect::HandedOverIsReset) {
                state.cut(socket.end().connection);
            }
            Ok(())
        });
        let mut state = network.lock();
        state.note(format_args!(
            "{host:?}: process {} took {given} links from process {}; lost: {lost:?}",
            id.0, old.id.0
        ));
        if given > 0 && dies_after.is_none() {
            state.trace.count("hand-off: links transferred");
        }
        if lost.iter().any(|error| matches!(error, HandOffError::Refused(_))) {
            state.trace.count("hand-off: a link is refused");
        }
        if !is_complete {
            state.trace.count("hand-off: not all links in time");
        }
        if dies_after.is_some() {
            state.trace.count("hand-off: the successor dies");
            drop(state);
            drop((relay, listener));
            let restart = self.now() + self.random.between(0, 2_000) as u64 * MILLISECOND;
            self.replica(host).restart_at = Some(restart);
        } else {
            state.pass_listener(host, id);
            drop(state);
            let next = Process::on((network, plan, settings), id, host, identity, |resolver, drivers| {
                relay.into_shards(resolver, listener, drivers).unwrap()
            });
            self.replica(host).process = Some(next);
        }
        self.replica(PREDECESSOR).process = Some(old);
    }

    /// Allocates a process ID.
    pub(super) fn new_process(&mut self) -> ProcessId {
        self.next_process += 1;
        ProcessId(self.next_process)
    }
}
