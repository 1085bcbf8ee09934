//! The `links` section: how throughput changes with the number of links on one shard.

use replink_bench::link::throughput_on_lanes;
use replink_bench::{Connections, Contender, Driver, Failure};

use super::figures::{flows, size_name};
use crate::side_by_side::lineup::Lineup;
use crate::side_by_side::report::{Kind, Table};
use crate::side_by_side::rounds::{Entry, Plan};

pub(super) const NOTE: &str = "Two replicas with one shard each and a varying number of lanes. 256 KiB of frames \
    are queued on each lane before they are written. Raw TCP has the same number of connections, which one thread \
    per end serves in turn.";

const SIZE: usize = 4 << 10;
const LANES: [u16; 3] = [1, 16, 128];

pub(super) fn measure(lineup: &Lineup, plan: Plan) -> Result<Vec<Table>, Failure> {
    let mut entries = Vec::new();
    for lanes in LANES {
        let raw = lineup.raw(SIZE, Connections::InTurn(lanes))?;
        entries.push(Entry {
            name: raw.name(),
            kind: Kind::Raw,
            base: entries.len(),
            measure: Box::new(move |window| raw.throughput(SIZE, window)),
        });
    }
    for link in lineup.links(&[false, true]).into_iter().filter(|link| link.driver != Driver::Blocking) {
        for (base, lanes) in LANES.into_iter().enumerate() {
            entries.push(Entry {
                name: format!(
                    "replink {}, {lanes} {}",
                    link.name(),
                    if lanes == 1 { "link" } else { "links" }
                ),
                kind: Kind::Link,
                base,
                measure: Box::new(move |window| throughput_on_lanes(&link, SIZE, lanes, window)),
            });
        }
    }
    let title = format!("Parallel links, frames of {}", size_name(SIZE));
    Ok(vec![flows(("links".to_owned(), title), &entries, false, plan)?])
}
