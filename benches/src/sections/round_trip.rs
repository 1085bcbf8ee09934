//! The `roundtrip` section: the latency of a frame and its reply.

use replink_bench::{Failure, Raw};

use super::figures::{size_name, trips};
use crate::side_by_side::lineup::{Entrant, Lineup};
use crate::side_by_side::report::Table;
use crate::side_by_side::rounds::{Entry, Plan};

pub(super) const NOTE: &str = "One frame is sent and one of the same size is returned, one exchange at a time. \
    Both ends sleep while they wait.";

const SIZES: [usize; 2] = [256, 4 << 10];

pub(super) fn measure(lineup: &Lineup, plan: Plan) -> Result<Vec<Table>, Failure> {
    of("round-trip", "Round trips", &lineup.all(&Raw::untried(false))?, plan)
}

/// Measures the round trips of `all`, and builds one table per frame size.
pub(super) fn of(id: &str, title: &str, all: &[Entrant], plan: Plan) -> Result<Vec<Table>, Failure> {
    let entrants: Vec<&Entrant> = all.iter().collect();
    let of_size = |size| {
        let entries = Entry::of_all(&entrants, move |one, window| one.round_trip(size, window));
        trips((format!("{id}-{size}"), format!("{title}, frames of {}", size_name(size))), &entries, plan)
    };
    SIZES.into_iter().map(of_size).collect()
}
