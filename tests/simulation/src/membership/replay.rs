//! [`Replay`]: a replica gets the log again, one entry at a time.

use replink_transport::membership::NotServing;

use super::node::Node;
use super::plan::Plan;
use super::replica::World;
use crate::defects::Defect;
use crate::rules::{Broken, broken};

/// The state of a replica that passes through old rosters, and has no change pending in any of them.
#[derive(Clone, Copy, Debug)]
pub(super) struct Replay {
    /// The number of entries with which it has caught up.
    pub(super) until: usize,
    /// The number of entries that a leader has offered.
    pub(super) offered: usize,
    /// Whether it has returned under its old id, so that only its embedder knows of the replay. Otherwise it
    /// has joined.
    pub(super) is_wiped: bool,
}

impl Replay {
    /// Returns the argument of `LogRosters::catching_up` after `applied` entries.
    pub(super) fn is_stated(&self, applied: usize, plan: &Plan) -> bool {
        let is_early = plan.has(Defect::CaughtUpEarly) && applied + 1 == self.until;
        self.is_wiped && !is_early && !plan.has(Defect::ReplayingWitness)
    }

    /// Checks the node of a replica that has not caught up.
    pub(super) fn check(node: &Node, world: &World) -> Result<(), Broken> {
        let history = node.handle.stats().membership.and_then(|stats| stats.roster.history());
        if history.is_some() && history != world.log.latest().history() {
            return Err(broken!(Replays, "{:?} has gone back to history {history:?}", node.host));
        }
        // That defect is there to break the rule on alarms, which takes longer.
        if node.handle.may_serve().is_ok() && !world.plan.has(Defect::ReplayingWitness) {
            return Err(broken!(Serving, "{:?} may serve before it has caught up", node.host));
        }
        Ok(())
    }

    /// Checks the node of a member that has the whole log. It may still be contested.
    pub(super) fn check_ended(node: &Node) -> Result<(), Broken> {
        match node.handle.may_serve() {
            Ok(()) | Err(NotServing::Contested) => Ok(()),
            Err(reason) => Err(broken!(Serving, "{:?} has the whole log, but: {reason}", node.host)),
        }
    }
}
