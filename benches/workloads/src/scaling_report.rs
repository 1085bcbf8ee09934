//! The table of the [workload on two shards](crate::scaling).

use std::iter;

use crate::job::Workload;
use crate::results::Series;
use crate::scaling::{Layout, Load};
use crate::{headlines, ratios};

/// Returns the header of the table, and a row for each load that was measured.
pub(crate) fn table(all: &[Series]) -> (Vec<&'static str>, Vec<Vec<String>>) {
    let columns = headlines::README.columns;
    let row = |load: Load| {
        let cells = columns.iter().map(|&(contender, _)| {
            // The time is the inverse of the rate.
            let time = |layout| {
                let wanted = (Workload::TwoShards(load), contender, layout);
                let series = all
                    .iter()
                    .find(|Series { job, .. }| (job.workload, job.contender, job.layout) == wanted)?;
                ratios::of(series, all, |outcome| outcome.rate.recip())
            };
            Some(format!("{:.2} / {:.2}", time(Layout::Lanes)?.median, time(Layout::Peers)?.median))
        });
        let cells: Vec<_> = cells.collect();
        let is_measured = cells.iter().any(Option::is_some);
        is_measured.then(|| {
            iter::once(load.label()).chain(cells.into_iter().map(Option::unwrap_or_default)).collect()
        })
    };
    let header = iter::once("Time of two shards, on two lanes / to two peers")
        .chain(columns.iter().map(|&(_, title)| title));
    (header.collect(), Load::all().filter_map(row).collect())
}
