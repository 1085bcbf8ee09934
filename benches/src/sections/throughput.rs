//! The `throughput` section: one-way throughput for several frame sizes.

use replink_bench::{Connections, Failure};

use super::figures::{flows, size_name};
use crate::side_by_side::lineup::{Entrant, Lineup};
use crate::side_by_side::report::Table;
use crate::side_by_side::rounds::{Entry, Plan};

pub(super) const NOTE: &str = "Frames are sent one way over one connection as fast as possible, with one thread \
    per end. Sizes include the header. Raw TCP uses the write and read sizes that were fastest in calibration, \
    and does not parse frames. CPU time covers both ends. Reads and writes are shown only for nodes, which count \
    them.";

const SIZES: [usize; 4] = [256, 4 << 10, 64 << 10, 1 << 20];

pub(super) fn measure(lineup: &Lineup, plan: Plan) -> Result<Vec<Table>, Failure> {
    let of_size = |size| {
        let all = lineup.all(&lineup.raw(size, Connections::ONE)?)?;
        let two_shards = lineup.two_shards(&lineup.raw(size, Connections::Threads(2))?);
        let entrants: Vec<&Entrant> = all.iter().chain(&two_shards).collect();
        let entries = Entry::of_all(&entrants, move |one, window| one.throughput(size, window));
        let title = format!("Throughput, frames of {}", size_name(size));
        flows((format!("throughput-{size}"), title), &entries, true, plan)
    };
    SIZES.into_iter().map(of_size).collect()
}
