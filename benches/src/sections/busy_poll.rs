//! The `busypoll` section: round-trip latency when neither end sleeps.

use replink_bench::Failure;

use super::round_trip;
use crate::side_by_side::lineup::Lineup;
use crate::side_by_side::report::Table;
use crate::side_by_side::rounds::Plan;

pub(super) const NOTE: &str = "One frame is sent and one of the same size is returned, one exchange at a time. \
    Nodes busy-poll for 1 ms before they sleep. Raw TCP spins on a nonblocking socket and never sleeps.";

pub(super) fn measure(lineup: &Lineup, plan: Plan) -> Result<Vec<Table>, Failure> {
    round_trip::of("busy-poll", "Busy poll, round trips", &lineup.busy(), plan)
}
