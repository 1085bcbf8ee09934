//! The `shards` section: the throughput gained from a second shard.

use replink_bench::{Connections, Failure, ReplicaLink};

use super::figures::{flows, size_name};
use crate::side_by_side::lineup::{Entrant, Lineup, link, raw};
use crate::side_by_side::report::Table;
use crate::side_by_side::rounds::{Entry, Plan};

pub(super) const NOTE: &str = "Two shards per node, each with its own lane, are compared with one shard and one \
    lane. Raw TCP has the same number of connections and threads. Two shards per node need four threads in total, \
    so expect a ratio close to 1 on a machine with fewer cores.";

const SIZE: usize = 256;

pub(super) fn measure(lineup: &Lineup, plan: Plan) -> Result<Vec<Table>, Failure> {
    let one = lineup.raw(SIZE, Connections::ONE)?;
    let two = lineup.raw(SIZE, Connections::Threads(2))?;
    let mut all = vec![raw(&one), raw(&two).with_baseline(&one)];
    for node in lineup.nodes() {
        all.push(link(node, &node));
        all.push(link(ReplicaLink { shards: 2, ..node }, &node));
    }
    let entrants: Vec<&Entrant> = all.iter().collect();
    let entries = Entry::of_all(&entrants, |one, window| one.throughput(SIZE, window));
    let title = format!("Two shards against one, frames of {}", size_name(SIZE));
    Ok(vec![flows(("shards".to_owned(), title), &entries, true, plan)?])
}
