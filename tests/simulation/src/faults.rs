//! The recovery actions and parameters of faults. `Cluster::inject_fault` chooses and starts each fault.

use replink_sim::internals::network::HostId;

use super::plan::REPLICAS;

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

/// Returns both directions between `host` and each other replica, grouped by pair.
pub(super) fn host_pairs(host: HostId) -> Vec<(HostId, HostId)> {
    let others = (1..REPLICAS).map(|step| HostId((host.0 + step) % REPLICAS));
    others.flat_map(|other| [(host, other), (other, host)]).collect()
}
