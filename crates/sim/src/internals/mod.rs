//! The scheduler, the simulated network and the driver beneath [`Simulation`](crate::Simulation).
//!
//! This module is public only for replink's own simulation, which also attacks the nodes and checks them
//! against the network's state. It may change in any release.

pub mod driver;
pub mod hash;
pub mod hooks;
mod ids;
pub mod network;
pub mod scheduler;
pub mod thread;
pub mod trace;

/// The start of the panic message when a shard breaks the `Driver` contract.
pub const CONTRACT: &str = "the driver contract was broken";

/// The start of the panic message when simulated time cannot pass.
pub const LIVELOCK: &str = "the cluster never becomes idle";
