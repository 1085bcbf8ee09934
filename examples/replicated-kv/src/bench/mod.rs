//! The `bench` command: compares the store's write throughput over sealed replink links, plain TCP, and tonic
//! with TLS.
//!
//! Raft, the storage and the encoding are the same for all three, and all three pipeline their entries.
//! Each run ends by killing the leader and timing the failover.
//!
//! Each replica is a thread with its own runtime, and the clients are tasks on the leader's, so only
//! replication and the log are measured. Every round runs every transport and the median is reported, so
//! background load affects all of them alike.

mod pipeline;
mod replica;
mod tcp;
#[cfg(feature = "tonic")]
mod tonic;

use std::error::Error;
use std::fmt::{self, Write as _};
use std::time::Duration;

use crate::serve::print_line;
use crate::storage::Medium;
use replica::run_cluster;

type Failure = Box<dyn Error + Send + Sync>;

/// A transport under test.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Transport {
    /// Sealed replink links.
    Replink,
    /// Length-prefixed frames over plain TCP.
    Tcp,
    /// gRPC streams over TLS.
    #[cfg(feature = "tonic")]
    Tonic,
}

#[cfg(not(feature = "tonic"))]
const TRANSPORTS: [Transport; 2] = [Transport::Replink, Transport::Tcp];
#[cfg(feature = "tonic")]
const TRANSPORTS: [Transport; 3] = [Transport::Replink, Transport::Tcp, Transport::Tonic];

impl fmt::Display for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Replink => "replink",
            Self::Tcp => "tcp",
            #[cfg(feature = "tonic")]
            Self::Tonic => "tonic",
        })
    }
}

/// The number of concurrent clients and the size of their values.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Workload {
    clients: usize,
    bytes: usize,
}

const WORKLOADS: [Workload; 4] = [
    Workload { clients: 1, bytes: 64 },
    Workload { clients: 64, bytes: 64 },
    Workload { clients: 1, bytes: 4096 },
    Workload { clients: 64, bytes: 4096 },
];

/// Measures each transport and workload for `rounds` rounds of `seconds` each, and prints the results.
///
/// # Errors
///
/// Fails if `seconds` is not a valid duration or a cluster fails.
pub fn bench(rounds: usize, seconds: f64) -> Result<(), Failure> {
    let window = Duration::try_from_secs_f64(seconds)?;
    print_line(&format!("writes per second, medians of {rounds} rounds of {seconds} s"))?;
    for medium in [Medium::Memory, Medium::Disk] {
        let mut all = vec![vec![Vec::new(); WORKLOADS.len()]; TRANSPORTS.len()];
        let mut failovers = vec![Vec::new(); TRANSPORTS.len()];
        for round in 0..rounds {
            for turn in 0..TRANSPORTS.len() {
                // Rotate the order, so that no transport always runs first.
                let chosen = (round + turn) % TRANSPORTS.len();
                let measurement = run_cluster(TRANSPORTS[chosen], medium, window)?;
                for (workload, rate) in measurement.rates.into_iter().enumerate() {
                    all[chosen][workload].push(rate);
                }
                failovers[chosen].push(measurement.failover.as_secs_f64() * 1000.0);
            }
        }
        print(medium, all, failovers)?;
    }
    Ok(())
}

fn print(medium: Medium, all: Vec<Vec<Vec<f64>>>, failovers: Vec<Vec<f64>>) -> std::io::Result<()> {
    print_line(&format!("\nlog {}", if medium == Medium::Memory { "in memory" } else { "on disk" }))?;
    let mut head = format!("{:10}", "");
    for Workload { clients, bytes } in WORKLOADS {
        let _ = write!(head, "{:>24}", format!("{clients} × {bytes} B"));
    }
    let _ = write!(head, "{:>12}", "failover");
    print_line(&head)?;
    let medians: Vec<Vec<f64>> =
        all.into_iter().map(|workloads| workloads.into_iter().map(median).collect()).collect();
    for ((transport, rates), failovers) in TRANSPORTS.iter().zip(&medians).zip(failovers) {
        let mut line = format!("{transport:10}");
        for (rate, replink) in rates.iter().zip(&medians[0]) {
            let _ = write!(line, "{:>24}", format!("{rate:.0} ({:.2})", replink / rate));
        }
        let _ = write!(line, "{:>12}", format!("{:.0} ms", median(failovers)));
        print_line(&line)?;
    }
    print_line(
        "in parentheses: replink's rate / this rate; failover: from the leader's death to the next write",
    )
}

fn median(mut rates: Vec<f64>) -> f64 {
    rates.sort_by(f64::total_cmp);
    rates.get(rates.len() / 2).copied().unwrap_or(f64::NAN)
}

#[cfg(test)]
mod tests {
    use super::replica::Measurement;
    use super::*;

    /// Checks only that each transport works, not how fast it is.
    #[test]
    fn every_transport_replicates() {
        for transport in TRANSPORTS {
            // Long enough for a busy machine to commit the writes of 64 clients.
            let Measurement { rates, .. } =
                run_cluster(transport, Medium::Memory, Duration::from_millis(400)).unwrap();
            assert_eq!(rates.len(), WORKLOADS.len());
            assert!(rates.iter().all(|&rate| rate > 0.0), "{transport}: {rates:?}");
        }
    }

    #[test]
    fn median_is_the_middle_value() {
        assert!((median(vec![3.0, 1.0, 2.0]) - 2.0).abs() < f64::EPSILON);
    }
}
