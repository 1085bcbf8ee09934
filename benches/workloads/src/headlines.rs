//! The cells of the README's table, and how they differ between two runs.

use std::iter;

use replink_benches::Spread;

use crate::job::{Contender, Workload};
use crate::ratios;
use crate::results::Series;

/// Small and large items, alone and pipelined.
const WORKLOADS: [Workload; 11] = [
    Workload::Stream { size: 0 },
    Workload::Stream { size: 64 },
    Workload::Stream { size: 4 << 10 },
    Workload::Stream { size: 64 << 10 },
    Workload::Quorum { size: 128, in_flight: 1 },
    Workload::Quorum { size: 128, in_flight: 64 },
    Workload::Quorum { size: 16 << 10, in_flight: 64 },
    Workload::RoundTrip { in_flight: 1 },
    Workload::RoundTrip { in_flight: 64 },
    Workload::Request { in_flight: 1 },
    Workload::Handshake,
];

/// Each contender with its title.
pub(crate) const COLUMNS: [(Contender, &str); 5] = [
    (Contender::Compio, "Links on compio"),
    (Contender::CompioShard, "A shard on compio"),
    (Contender::CompioTcp, "The limit: plain TCP on compio"),
    (Contender::Async, "tokio, current-thread"),
    (Contender::AsyncThreads, "tokio, multi-thread"),
];

/// Two runs agree in a cell if the higher ratio exceeds the lower by at most this share.
const DIFFERENCE_MAX: f64 = 0.1;

pub(crate) struct Row {
    pub(crate) title: String,
    /// The ratio for each of [`COLUMNS`] that was measured.
    pub(crate) cells: [Option<Spread>; COLUMNS.len()],
}

/// Returns the rows of which at least one cell was measured.
pub(crate) fn rows(all: &[Series]) -> Vec<Row> {
    let row = |workload: Workload| {
        let cells = COLUMNS.map(|(contender, _)| {
            let series = all.iter().find(|s| s.job.workload == workload && s.job.contender == contender)?;
            ratios::of(series, all, |outcome| outcome.rate)
        });
        let title = workload.title()?;
        cells.iter().any(Option::is_some).then_some(Row { title, cells })
    };
    WORKLOADS.into_iter().filter_map(row).collect()
}

/// Lists the cells in which two runs disagree. Cells that only one of them has are left out.
pub(crate) fn compare(first: &[Series], second: &[Series]) -> String {
    let second_rows = rows(second);
    let mut shared = 0;
    let mut differences = Vec::new();
    for row in rows(first) {
        let Some(other) = second_rows.iter().find(|other| other.title == row.title) else { continue };
        for ((_, column), cells) in iter::zip(COLUMNS, iter::zip(row.cells, other.cells)) {
            let (Some(first), Some(second)) = cells else { continue };
            shared += 1;
            let difference = first.median.max(second.median) / first.median.min(second.median) - 1.0;
            if difference > DIFFERENCE_MAX {
                differences.push(format!(
                    "- {}; {column}: {:.2}× and {:.2}× ({:.1} %)\n",
                    row.title,
                    first.median,
                    second.median,
                    difference * 100.0,
                ));
            }
        }
    }
    format!(
        "{} of the {shared} cells that both runs have differ by more than {:.0} %.\n{}",
        differences.len(),
        DIFFERENCE_MAX * 100.0,
        differences.concat(),
    )
}
