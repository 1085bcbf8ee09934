//! The `sealed` section: sealed links compared with unsealed links and with TLS.

use replink_bench::{Driver, Failure, Flow, ReplicaLink};

use super::figures::{FLOW, flows, median, size_name, table};
use super::{handshakes, round_trip};
use crate::side_by_side::lineup::{Entrant, IO_URING, Lineup, link, peer};
use crate::side_by_side::peers;
use crate::side_by_side::report::Table;
use crate::side_by_side::rounds::{Entry, Plan, in_rounds, rows};

pub(super) const NOTE: &str = "Sealed links are compared with the same links unsealed, and with TLS 1.3 in the \
    fastest rustls configuration that was built (AES-128-GCM), which authenticates only the server. The sealing \
    column is the extra CPU time per 10⁹ bytes, for both ends, over the unsealed link in the same round; it shows \
    the median over the rounds. Broadcasts have their own section.";

const SIZES: [usize; 4] = [256, 4 << 10, 64 << 10, 1 << 20];

pub(super) fn measure(lineup: &Lineup, plan: Plan) -> Result<Vec<Table>, Failure> {
    let mut tables = against_unsealed(lineup, plan)?;
    tables.extend(against_tls(lineup, plan)?);
    Ok(tables)
}

fn against_unsealed(lineup: &Lineup, plan: Plan) -> Result<Vec<Table>, Failure> {
    let mut all = Vec::new();
    for driver in drivers(lineup) {
        let unsealed = ReplicaLink::new(driver, false);
        all.push(link(unsealed, &unsealed));
        all.push(link(ReplicaLink::new(driver, true), &unsealed));
    }
    let entrants: Vec<&Entrant> = all.iter().collect();
    let mut tables = Vec::new();
    for size in SIZES {
        let entries = Entry::of_all(&entrants, move |one, window| one.throughput(size, window));
        let title = format!("Sealing, throughput, frames of {}", size_name(size));
        tables.push(flows_with_cost((format!("sealed-throughput-{size}"), title), &entries, plan)?);
    }
    tables.extend(round_trip::of("sealed-round-trip", "Sealing, round trips", &all, plan)?);
    Ok(tables)
}

/// Builds a throughput table with an extra column for the CPU time that each entry uses beyond its baseline.
fn flows_with_cost(
    (id, title): (String, String),
    entries: &[Entry<'_, Flow>],
    plan: Plan,
) -> Result<Table, Failure> {
    let found = in_rounds(&title, entries, plan)?;
    let mut rows = rows(entries, &found, &FLOW, |_| Vec::new());
    for (index, (row, entry)) in rows.iter_mut().zip(entries).enumerate() {
        let cost = |(own, base): (&Flow, &Flow)| {
            (entry.base != index).then(|| own.cpu_seconds_per_gigabyte() - base.cpu_seconds_per_gigabyte())
        };
        row.extra = vec![median(found[index].iter().zip(&found[entry.base]).filter_map(cost))];
    }
    Ok(table((id, title), &FLOW, &["sealing, CPU s/GB"], rows))
}

fn against_tls(lineup: &Lineup, plan: Plan) -> Result<Vec<Table>, Failure> {
    let (fastest, ring) = (peers::best_tls()?, peers::tls()?);
    let lineup_with = |forward_secrecy| -> Vec<Entrant> {
        let mut all = vec![peer(Box::new(fastest.clone()), &fastest), peer(Box::new(ring.clone()), &fastest)];
        let links = drivers(lineup).map(|driver| ReplicaLink::new(driver, true));
        all.extend(links.map(|one| link(ReplicaLink { forward_secrecy, ..one }, &fastest)));
        all
    };
    let (all, forward_secret) = (lineup_with(false), lineup_with(true));
    let entrants: Vec<&Entrant> = all.iter().collect();
    let mut tables = Vec::new();
    for size in SIZES {
        let entries = Entry::of_all(&entrants, move |one, window| one.throughput(size, window));
        let title = format!("Sealed links and TLS, throughput, frames of {}", size_name(size));
        tables.push(flows((format!("sealed-and-tls-{size}"), title), &entries, false, plan)?);
    }
    // TLS 1.3 always has forward secrecy here, so enable it for the links too.
    let (id, title) = ("sealed-and-tls-handshakes", "Sealed links and TLS, handshakes with forward secrecy");
    let entrants: Vec<&Entrant> = forward_secret.iter().collect();
    tables.push(handshakes::of(id, title, &entrants, plan)?);
    Ok(tables)
}

/// Returns the simplest driver (blocking) and, if it is available, `io_uring`.
fn drivers(lineup: &Lineup) -> impl Iterator<Item = Driver> {
    lineup.drivers.iter().copied().filter(|&driver| driver == Driver::Blocking || driver == IO_URING)
}
