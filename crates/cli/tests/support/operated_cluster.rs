//! Starts the cluster of an [`Operator`], and inspects its links. The tests of the manual's procedures share
//! these steps.
#![allow(clippy::float_cmp, reason = "the metrics compared are whole numbers")]

use std::collections::BTreeSet;
use std::fs;

use super::operator::{Operator, Setup};

/// Runs `test` on a cluster that has followed "First start".
pub fn with_cluster(setup: Setup, test: impl FnOnce(&mut Operator)) {
    Operator::with(setup, |operator| {
        start_cluster(operator);
        test(operator);
    });
}

pub fn wait_for_links(operator: &mut Operator) {
    operator.run_everywhere("replink status --metrics $metrics --expect linked --wait 60");
}

pub fn start_cluster(operator: &mut Operator) {
    operator.follow_some("First start", 2..);
    assert_linked(operator, 3);
    // The ids that the manual asks the operator to compare are printed, and are equal.
    for shown in ["\n  id = ", "\n  offered_key_id = "] {
        let values = [0, 1, 2].map(|replica| {
            let transcript = operator.transcript(&format!("replica {replica}"));
            let value = transcript.split(shown).nth(1).unwrap_or_else(|| panic!("no {shown}in {transcript}"));
            value.lines().next().unwrap().to_owned()
        });
        assert!(values.iter().all(|value| *value == values[0]), "{values:?}");
    }
}

/// Asserts that every replica has a sealed link on each lane to each of the others, and expects no further
/// peer.
#[track_caller]
pub fn assert_linked(operator: &Operator, replicas: u8) {
    for replica in 0..replicas {
        let samples = operator.scrape(&format!("replica {replica}"));
        let links = (replicas - 1) * operator.setup.lanes();
        let found = ["replink_links", "replink_sealed_links", "replink_ready"].map(|name| samples.get(name));
        assert!(found == [links, links, 1].map(f64::from), "replica {replica} of {replicas}: {found:?}");
        let ups = samples.all("replink_peer_up").count();
        assert_eq!(ups, usize::from(links), "replica {replica} has the wrong roster");
    }
}

/// Returns the key ids used by the links of the first `replicas` replicas.
pub fn key_ids(operator: &Operator, replicas: u8) -> BTreeSet<String> {
    let ids = (0..replicas).flat_map(|replica| {
        let samples = operator.scrape(&format!("replica {replica}"));
        let links: Vec<_> = samples.all("replink_link_info").map(str::to_owned).collect();
        links.into_iter().map(|link| link.split("key_id=\"").nth(1).unwrap()[..16].to_owned())
    });
    ids.collect()
}

/// Returns how many of a replica's links have ended per lane, excluding renewals.
pub fn ended(operator: &Operator, replica: u8) -> f64 {
    operator.scrape(&format!("replica {replica}")).sum("replink_links_ended_total")
        / f64::from(operator.setup.lanes())
}

/// Probes replica 1 as replica 0, with this `[cluster.auth]` table, and returns the handshake status.
pub fn probe(operator: &mut Operator, auth: &str) -> String {
    let toml = fs::read_to_string(operator.path("replica 0", "cluster.toml")).unwrap();
    let (before, rest) = toml.split_once("[cluster.auth]\n").unwrap();
    let nodes = rest.split_once("[[").unwrap().1;
    let other = format!("{before}[cluster.auth]\n{auth}\n[[{nodes}");
    fs::write(operator.path("replica 0", "thief.toml"), other).unwrap();
    let transcript =
        operator.run("replica 0", "replink probe --json --config thief.toml --replica-id 0 --peer 1 || true");
    let status = transcript.split("\"status\":").nth(1).unwrap_or_else(|| panic!("{transcript}"));
    status.split('"').nth(1).unwrap().to_owned()
}

/// Runs the first `steps` steps of the manual rotation, after the one that it shares with the automatic one.
pub fn rotate_by_hand(operator: &mut Operator, steps: usize) {
    operator.follow_some("Rotate the key", ..1);
    operator.follow_some("Rotate the key by hand", ..steps);
}
