//! A client without a key that tries to become the successor of an authenticated link on a migrating replica
//! (H-12).
//!
//! A graceful close lasts only a few round trips, so a Hello sent at a random time would almost never meet
//! one. The intruder therefore keeps a connection to each replica ready, and sends its Hello as soon as that
//! replica starts to close a link that has no successor yet.

use std::collections::BTreeMap;
use std::io::IoSlice;

use replink_frame::ReplicaId;
use replink_sim::internals::network::{EndId, HostId, Network, SECOND, State};
use replink_tests::raw_peer::RawPeer;

use super::hosts::INTRUDER;
use super::ledger::Ledger;
use super::plan::HANDSHAKE_TIMEOUT;
use super::process::Process;

/// How long the intruder keeps a connection after sending its Hello.
const STAYS_FOR: u64 = 2 * SECOND;

/// The intruder's connections, each with the time at which it closes them.
#[derive(Debug, Default)]
pub(super) struct Intruder {
    /// One unused connection per replica, replaced before the replica times it out.
    ready: BTreeMap<HostId, (EndId, u64)>,
    /// Connections on which the Hello was sent.
    used: Vec<(EndId, u64)>,
}

impl Intruder {
    /// Closes the connections that are due to be closed by `time`.
    pub(super) fn close_until(&mut self, time: u64, state: &mut State) {
        let mut keep = |&(end, until): &(EndId, u64)| {
            if until <= time {
                state.close(end);
            }
            until > time
        };
        self.ready.retain(|_, connection| keep(connection));
        self.used.retain(keep);
    }

    /// Opens a connection to `target` unless one is ready.
    fn prepare(&mut self, target: HostId, state: &mut State) {
        let (now, address) = (state.now(), state.names.address_now(target));
        self.close_until(now, state);
        if !self.ready.contains_key(&target)
            && let Ok(end) = state.connect(None, INTRUDER, address)
        {
            self.ready.insert(target, (end, now + HANDSHAKE_TIMEOUT * 3 / 4));
        }
    }

    /// Sends `target` a Hello without a key in the name of `claimed`. Returns false if no connection was
    /// ready.
    fn send_hello(&mut self, target: HostId, claimed: ReplicaId, state: &mut State) -> bool {
        let Some(&(end, _)) = self.ready.get(&target) else { return false };
        if state.connected(end).is_err() {
            return false;
        }
        self.ready.remove(&target);
        self.used.push((end, state.now() + STAYS_FOR));
        let hello = RawPeer { version: 1, nonce: [0; 32], ..RawPeer::new(claimed.0, b"") }.hello();
        let mut rest = &hello[..];
        while !rest.is_empty() {
            let Ok(sent @ 1..) = state.write(end, &[IoSlice::new(rest)]) else { return false };
            rest = &rest[sent..];
        }
        true
    }

    /// Sends a Hello for each link that `process`, the replica at `host`, has started to close.
    pub(super) fn react(&mut self, host: HostId, process: &Process, network: &Network, ledger: &mut Ledger) {
        let up = process.handle.stats().links;
        let mut state = network.lock();
        self.prepare(host, &mut state);
        for (peer, _, link, _) in ledger.live(process.id) {
            // The embedder still has the link, but the node shows none to that peer.
            let is_closing = peer.0 < host.0 && !up.iter().any(|up| up.peer.replica == peer);
            let key = (process.id, link);
            if is_closing && !ledger.intruded_on.contains(&key) && self.send_hello(host, peer, &mut state) {
                ledger.intruded_on.insert(key);
                state.trace.count("attack: a Hello without a key during a graceful close");
                state.note(format_args!("the intruder claims to be {peer} at {host:?}"));
            }
        }
    }
}
