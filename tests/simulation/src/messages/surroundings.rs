//! [`Surroundings`]: the cluster's state that a process borrows.

use replink_sim::Random;

use super::ledger::Ledger;

/// What a process needs from the cluster in order to act.
pub(super) struct Surroundings<'a> {
    pub(super) ledger: &'a mut Ledger,
    pub(super) random: &'a mut Random,
    pub(super) now: u64,
    /// The longest payload that an application may make.
    pub(super) len_max: usize,
}
