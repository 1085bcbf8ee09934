//! The ratios of replink's APIs on loopback, for the chart and its table.

use crate::job::{Contender, Workload};
use crate::ratios;
use crate::results::Series;

#[derive(Clone, Copy)]
pub(crate) struct Column {
    contender: Contender,
    /// Names the API, in Markdown.
    pub(crate) title: &'static str,
}

pub(crate) const COLUMNS: [Column; 9] = [
    Column { contender: Contender::ShardThread, title: "A `Shard` on its own thread" },
    Column { contender: Contender::CompioShard, title: "A `Shard` on compio" },
    Column { contender: Contender::TokioShard, title: "A `Shard` on tokio" },
    Column { contender: Contender::Compio, title: "Links on compio" },
    Column { contender: Contender::FramedLink, title: "`FramedLink` on tokio" },
    Column { contender: Contender::Async, title: "`Cluster`, current-thread runtime" },
    Column { contender: Contender::AsyncThreads, title: "`Cluster`, multi-thread runtime" },
    Column { contender: Contender::Messenger, title: "`Messenger` on a `Shard`" },
    Column { contender: Contender::Shard, title: "Frames on a `Shard`" },
];

pub(crate) struct Summary {
    /// Describes the base of the ratios.
    pub(crate) base: String,
    pub(crate) rows: Vec<Row>,
}

/// One workload.
pub(crate) struct Row {
    pub(crate) label: String,
    /// The median ratio for each of [`COLUMNS`] that was measured.
    pub(crate) ratios: [Option<f64>; COLUMNS.len()],
}

impl Summary {
    /// Returns `None` if no API has a ratio on a loopback workload.
    pub(crate) fn of(all: &[Series]) -> Option<Self> {
        let workloads = all.chunk_by(|a, b| a.job.workload == b.job.workload);
        let rows: Vec<_> = workloads.filter_map(|series| Row::of(series, all)).collect();
        let base = ratios::describe_base(all);
        (!rows.is_empty()).then_some(Self { base, rows })
    }
}

impl Row {
    /// Summarizes the `series` of one workload.
    fn of(series: &[Series], all: &[Series]) -> Option<Self> {
        let workload = series[0].job.workload;
        // Handshakes are the same for all APIs.
        if workload == Workload::Handshake {
            return None;
        }
        let label = workload.title()?;
        let ratios = COLUMNS.map(|column| {
            let own = series.iter().find(|series| series.job.contender == column.contender)?;
            let ratio = ratios::of(own, all, |outcome| outcome.rate)?.median;
            // The base of a very short window may have made no progress.
            ratio.is_finite().then_some(ratio)
        });
        ratios.iter().any(Option::is_some).then_some(Self { label, ratios })
    }

    /// Returns each ratio with the index of its column.
    pub(crate) fn bars(&self) -> impl Iterator<Item = (usize, f64)> {
        self.ratios.iter().enumerate().filter_map(|(column, ratio)| Some((column, (*ratio)?)))
    }
}
