//! The cells of the README's table.

use replink_benches::Spread;

use crate::job::{Contender, Shape, Workload};
use crate::ratios;
use crate::results::Series;

/// Small and large frames, alone and pipelined. They are a sample: TLS is further ahead on busy lanes and with a second task.
///
/// Single commits run on one core. On two, their ratio depends on how long the machine takes to wake the other core.
const WORKLOADS: [Workload; 6] = [
    Workload::Stream { size: 0 },
    Workload::Stream { size: 4 << 10 },
    Workload::Quorum { size: 128, in_flight: 1, shape: Shape::ONE_CORE },
    Workload::Quorum { size: 128, in_flight: 1, shape: Shape { followers: 20, ..Shape::ONE_CORE } },
    Workload::Quorum { size: 128, in_flight: 64, shape: Shape::BASIC },
    Workload::Quorum { size: 128, in_flight: 64, shape: Shape { followers: 20, ..Shape::BASIC } },
];

/// Each contender with its title. TLS carries the same frames as each of them, on the same runtime.
pub(crate) const COLUMNS: [(Contender, &str); 3] = [
    (Contender::CompioShard, "A shard on compio"),
    (Contender::Compio, "Links on compio"),
    (Contender::FramedLink, "`FramedLink` on tokio"),
];

pub(crate) struct Row {
    pub(crate) title: String,
    /// The ratio for each of [`COLUMNS`] that was measured.
    pub(crate) cells: [Option<Spread>; COLUMNS.len()],
}

/// Returns the rows of which at least one cell was measured.
pub(crate) fn rows(all: &[Series]) -> Vec<Row> {
    let row = |workload: Workload| {
        let cells = COLUMNS.map(|(contender, _)| ratios::of_rate(contender, workload, all));
        let title = workload.title()?;
        cells.iter().any(Option::is_some).then_some(Row { title, cells })
    };
    WORKLOADS.into_iter().filter_map(row).collect()
}
