//! The recovery actions and parameters of faults. `Cluster::inject_fault` chooses and starts each fault.

use super::network::HostId;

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
