//! Compares the writes of openraft 0.9 over `replink-openraft-09` with those over plain TCP.
//!
//! ```text
//! raft-writes [ROUNDS [MILLISECONDS]]
//! ```
//!
//! Each network gets a cluster of three replicas on loopback, with their logs in memory. A round runs every
//! cluster for `MILLISECONDS` in turn, so that a change in the machine's speed affects all of them. The table
//! has the median and the range of the rounds.
#![allow(clippy::print_stdout, reason = "the output is the result")]

mod cluster;
mod tcp;

use std::env;
use std::error::Error;
use std::time::Duration;

use replink_openraft_09::{Encoding, Replica};
use replink_openraft_tests::v09::{File, StoredTypes};
use serde::{Deserialize, Serialize};

use crate::cluster::{Cluster, Contender, Load};

const DEFAULT_ROUNDS: usize = 9;
const DEFAULT_MILLISECONDS: u64 = 200;

/// The first is the reference for the others.
const CONTENDERS: [(&str, Contender); 4] = [
    ("Plain TCP, writes/s", Contender::Tcp),
    ("replink", Contender::Replink { encoding: Encoding::Cbor, checks_entries: true }),
    ("Without `check_entry`", Contender::Replink { encoding: Encoding::Cbor, checks_entries: false }),
    ("With postcard", Contender::Replink { encoding: Encoding::Postcard, checks_entries: true }),
];

const LOADS: [Load; 4] = [
    Load { value_size: 100, clients: 1 },
    Load { value_size: 100, clients: 16 },
    Load { value_size: 16 * 1024, clients: 1 },
    Load { value_size: 16 * 1024, clients: 16 },
];

type Result<T = ()> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

/// The data of an entry, as a key-value store would declare it.
#[derive(Clone, Debug, Serialize, Deserialize)]
enum Command {
    Put { key: String, value: Vec<u8> },
}

openraft::declare_raft_types!(Types: D = Command, R = usize, NodeId = u128, Node = Replica, SnapshotData = File);

type Raft = openraft::Raft<Types>;

impl StoredTypes for Types {
    /// The state machine keeps nothing, so a snapshot costs the same in every round.
    fn line(_: Command) -> Option<String> {
        None
    }
}

fn main() -> Result {
    let mut arguments = env::args().skip(1);
    let rounds = arguments.next().map_or(Ok(DEFAULT_ROUNDS), |text| text.parse())?;
    let milliseconds = arguments.next().map_or(Ok(DEFAULT_MILLISECONDS), |text| text.parse())?;
    if rounds == 0 || arguments.next().is_some() {
        return Err("usage: raft-writes [ROUNDS [MILLISECONDS]], with at least one round".into());
    }
    let clusters: Vec<_> =
        CONTENDERS.into_iter().map(|(_, contender)| Cluster::start(contender)).collect::<Result<_>>()?;

    println!("| Value | Clients | {} |", CONTENDERS.map(|(title, _)| title).join(" | "));
    println!("|---|---|{}", "---|".repeat(CONTENDERS.len()));
    for load in LOADS {
        let rates = measure(&clusters, load, rounds, Duration::from_millis(milliseconds))?;
        let mut cells = vec![summarize(rates.iter().map(|round| round[0]), 0)];
        for index in 1..clusters.len() {
            cells.push(summarize(rates.iter().map(|round| round[index] / round[0]), 2));
        }
        println!("| {} B | {} | {} |", load.value_size, load.clients, cells.join(" | "));
    }
    Ok(())
}

/// Returns the writes per second of each cluster, for each round.
fn measure(clusters: &[Cluster], load: Load, rounds: usize, duration: Duration) -> Result<Vec<Vec<f64>>> {
    // This fills the logs and the allocator's caches with entries of the new size.
    for cluster in clusters {
        cluster.measure(load, duration)?;
    }
    let mut rates = vec![vec![0.0; clusters.len()]; rounds];
    for (round, rates) in rates.iter_mut().enumerate() {
        // Each round starts with another cluster.
        for index in (0..clusters.len()).cycle().skip(round).take(clusters.len()) {
            rates[index] = clusters[index].measure(load, duration)?;
        }
    }
    Ok(rates)
}

/// Formats the median and the range of `values`.
fn summarize(values: impl Iterator<Item = f64>, decimals: usize) -> String {
    let mut sorted: Vec<_> = values.collect();
    sorted.sort_by(f64::total_cmp);
    let last = sorted.len() - 1;
    let median = f64::midpoint(sorted[last / 2], sorted[sorted.len() / 2]);
    format!("{median:.decimals$} ({:.decimals$} to {:.decimals$})", sorted[0], sorted[last])
}
