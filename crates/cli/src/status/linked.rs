//! What `--expect linked` asks of a replica.

use std::collections::{BTreeMap, BTreeSet};

use crate::scrape::{Link, ReplicaMetrics};

/// The most lanes that one line names.
const LANES_SHOWN_MAX: usize = 8;

/// Returns a line for each thing that the replica lacks. The peers that are `down` need no link, but must
/// have none that the replica would no longer accept for its key.
pub(super) fn missing(metrics: &ReplicaMetrics, down: &[u8]) -> Vec<String> {
    let mut lines = Vec::new();
    if !metrics.is_healthy() {
        lines.push("the replica is not healthy".to_owned());
    }
    if metrics.has_unidentified_link {
        lines.push("a link has an invalid peer or lane label".to_owned());
    }
    let keys: BTreeSet<&str> = metrics.keys.iter().map(|key| key.id.as_str()).collect();
    let has_dropped_key = |link: &Link| link.key_id.as_deref().is_some_and(|id| !keys.contains(id));
    let requires_key = metrics.requires_key == Some(true);
    let mut faults: BTreeMap<(u8, &str), Vec<u16>> = BTreeMap::new();
    for link in &metrics.links {
        let is_needed = !down.contains(&link.peer);
        let fault = if is_needed && !link.is_up {
            "has no link"
        } else if is_needed && metrics.silence(link).is_some() {
            "is silent"
        } else if has_dropped_key(link) {
            "still uses a dropped key"
        } else if requires_key && link.is_unauthenticated() {
            "is still unauthenticated"
        } else {
            continue;
        };
        faults.entry((link.peer, fault)).or_default().push(link.lane);
    }
    lines.extend(
        faults.iter().map(|((peer, fault), lanes)| format!("replica {peer} {fault} on {}", lane_list(lanes))),
    );
    lines
}

fn lane_list(lanes: &[u16]) -> String {
    let shown: Vec<_> = lanes.iter().take(LANES_SHOWN_MAX).map(u16::to_string).collect();
    let shown = shown.join(", ");
    match lanes.len() {
        1 => format!("lane {shown}"),
        ..=LANES_SHOWN_MAX => format!("lanes {shown}"),
        count => format!("lanes {shown} and {} more", count - LANES_SHOWN_MAX),
    }
}
