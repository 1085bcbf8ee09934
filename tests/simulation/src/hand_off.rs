//! The state of a hand-off, in which a new process takes over a replica's links while frames flow, as in an
//! upgrade.

use replink_sim::internals::driver::{SimListener, SimSocket};
use replink_transport::node::SimulatedExport;

/// A hand-off in progress, held by the old process.
#[derive(Debug)]
pub(super) struct PendingHandOff {
    pub(super) export: SimulatedExport<SimSocket>,
    pub(super) listener: SimListener,
    /// When the successor receives the links collected so far.
    pub(super) at: u64,
    /// Whether all links have been collected.
    pub(super) is_complete: bool,
    /// The number of links after which the successor dies, if it does.
    pub(super) dies_after: Option<usize>,
    /// The index of the link that is paired with the wrong socket, if any.
    pub(super) mixed_up: Option<usize>,
}

/// The longest delay, in milliseconds, between collecting all links and passing them on.
pub(super) const TRANSFER_MAX: usize = 20;
