//! [`Headlines`]: the small tables that have one ratio for each workload and way to hold a link.

use replink_benches::Spread;

use crate::job::{Contender, Shape, Workload};
use crate::ratios;
use crate::results::Series;

const HEADERS: Workload = Workload::Stream { size: 0 };
const PAGES: Workload = Workload::Stream { size: 4 << 10 };
/// On two cores, the ratio of single commits depends on how long the machine takes to wake the other core.
const SINGLE_COMMITS: Workload = Workload::Quorum { size: 128, in_flight: 1, shape: Shape::ONE_CORE };
const PIPELINED_COMMITS: Workload = Workload::Quorum { size: 128, in_flight: 64, shape: Shape::BASIC };

const OWN_THREAD: Column = (Contender::ShardThread, "A shard on its own thread");
const ON_COMPIO: Column = (Contender::CompioShard, "A shard on compio");
const ON_TOKIO: Column = (Contender::TokioShard, "A shard on tokio");
pub(crate) const LINKS: Column = (Contender::Compio, "Links on compio");

/// Small and large frames, alone and pipelined. They are a sample: TLS is further ahead in some other shapes.
pub(crate) const README: Headlines = Headlines {
    title: "Rate relative to TLS",
    workloads: &[
        HEADERS,
        PAGES,
        SINGLE_COMMITS,
        Workload::Quorum { size: 128, in_flight: 1, shape: Shape { followers: 20, ..Shape::ONE_CORE } },
        PIPELINED_COMMITS,
        Workload::Quorum { size: 128, in_flight: 64, shape: Shape { followers: 20, ..Shape::BASIC } },
    ],
    columns: &[OWN_THREAD, ON_COMPIO, ON_TOKIO],
};

pub(crate) const PLAINTEXT: Headlines = Headlines {
    title: "Plaintext, relative to raw TCP",
    workloads: &[HEADERS, PAGES, SINGLE_COMMITS, PIPELINED_COMMITS],
    columns: &[OWN_THREAD, ON_COMPIO, ON_TOKIO, LINKS],
};

/// A contender and its title. Its base carries the same frames.
pub(crate) type Column = (Contender, &'static str);

pub(crate) struct Headlines {
    pub(crate) title: &'static str,
    pub(crate) workloads: &'static [Workload],
    pub(crate) columns: &'static [Column],
}

pub(crate) struct Row {
    pub(crate) title: String,
    /// The ratio for each column that was measured.
    pub(crate) cells: Vec<Option<Spread>>,
}

impl Headlines {
    pub(crate) fn has_column(&self, contender: Contender) -> bool {
        self.columns.iter().any(|&(column, _)| column == contender)
    }

    /// Returns the rows of which at least one cell was measured.
    pub(crate) fn rows(&self, all: &[Series]) -> Vec<Row> {
        let row = |&workload: &Workload| {
            let cells: Vec<_> = self
                .columns
                .iter()
                .map(|&(contender, _)| ratios::of_rate(contender, workload, all))
                .collect();
            let title = workload.title()?;
            cells.iter().any(Option::is_some).then_some(Row { title, cells })
        };
        self.workloads.iter().filter_map(row).collect()
    }
}
