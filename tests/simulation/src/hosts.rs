//! The machines that have a fixed role in a run.

use std::net::IpAddr;

use replink_sim::internals::network::{HostId, address_of};

/// The number of replicas. Their hosts are numbered from zero.
pub(super) const REPLICAS: u8 = 3;

/// The host of a duplicate process of some replica. It follows the replicas' hosts, so that it is also an
/// index in the cluster's list of replicas.
pub(super) const DUPLICATE: HostId = HostId(REPLICAS);

/// The intruder's machine.
pub(super) const INTRUDER: HostId = HostId(102);

/// Whether `address` is the intruder's.
pub(super) fn is_intruder(address: IpAddr) -> bool {
    address == address_of(INTRUDER).ip()
}
