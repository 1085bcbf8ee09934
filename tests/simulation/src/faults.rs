//! The faults of the network, which the scenarios share, and the recovery actions of `Cluster::inject_fault`.

use replink_sim::Random;
use replink_sim::internals::network::{HostId, MILLISECOND, Network};

use super::hosts::REPLICAS;

/// The action that ends a fault.
#[derive(Clone, Debug)]
pub(super) enum Recovery {
    Delay,
    Unblock(Vec<(HostId, HostId)>),
    Connects,
    Operations,
    Registrations,
    Names,
    Roster(HostId),
    Duplicate,
}

/// The lateness during the "operations are late" fault: one in two operations, by up to 100 ms.
pub(super) const FAULT_LATENESS: (usize, usize) = (2, 100_000_000);

/// Logs a fault, and counts it as a coverage label.
pub(super) fn record(network: &Network, what: &'static str) {
    let mut state = network.lock();
    state.trace.count(what);
    state.note(format_args!("fault: {what}"));
}

/// Makes all packets slow.
pub(super) fn spike(network: &Network) {
    record(network, "delays");
    network.lock().conditions.delay = (10 * MILLISECOND, 400 * MILLISECOND);
}

/// Blocks some directions from and to `host`, and returns them.
pub(super) fn partition(network: &Network, random: &mut Random, host: HostId) -> Vec<(HostId, HostId)> {
    let (name, pairs): (_, Vec<_>) = match random.below(3) {
        0 => ("partition: one pair", host_pairs(host).into_iter().take(2).collect()),
        1 => ("partition: one replica", host_pairs(host)),
        _ => ("partition: one direction", host_pairs(host).into_iter().take(1).collect()),
    };
    record(network, name);
    network.lock().conditions.blocked.extend(pairs.iter().copied());
    pairs
}

/// Resets one connection, if there is any.
pub(super) fn cut(network: &Network, random: &mut Random) {
    let established = network.lock().established();
    if !established.is_empty() {
        record(network, "reset");
        let which = established[random.below(established.len())];
        network.lock().cut(which);
    }
}

/// Returns both directions between `host` and each other replica, grouped by pair.
fn host_pairs(host: HostId) -> Vec<(HostId, HostId)> {
    let others = (1..REPLICAS).map(|step| HostId((host.0 + step) % REPLICAS));
    others.flat_map(|other| [(host, other), (other, host)]).collect()
}
