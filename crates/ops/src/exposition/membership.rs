//! The metrics of a node that takes part in introductions. Other nodes have no series of them.

use std::collections::BTreeMap;

use replink_transport::node::NodeStats;

use crate::family::{Labels, Page};

pub(super) fn add(page: &mut Page, stats: &NodeStats) {
    let membership = stats.membership.as_ref();
    let versions = membership.into_iter().flat_map(|membership| {
        [
            ("committed", Some(membership.version)),
            ("learned", membership.learned_version),
            ("removed", membership.removed_at),
        ]
    });
    page.gauge(
        "replink_roster_version",
        "Version of the committed roster, of a learned one, and of one that has removed this replica.",
        versions.filter_map(|(roster, version)| Some((vec![("roster", roster.to_owned())], version?))),
    );
    let is_up = |peer| stats.links.iter().any(|link| link.peer.replica == peer);
    let learned = membership.into_iter().flat_map(|membership| &membership.learned);
    page.gauge(
        "replink_learned_peer_up",
        "1 if a link is up to this member, which only a peer's newer roster has.",
        learned.map(|node| (vec![("peer", node.id.to_string())], u32::from(is_up(node.id)))),
    );
    page.gauge(
        "replink_other_history_peers",
        "Peers that have lately announced a roster of another history of this cluster.",
        membership.map(|membership| (Labels::new(), membership.other_history.len() as u64)),
    );
    let kinds = ["joined", "join_refused", "learned", "removed", "other_history"];
    page.counter(
        "replink_membership_events_total",
        "Joins, refused joins, learned rosters, reports of this replica's removal, and peers of other histories.",
        membership.into_iter().flat_map(|membership| counts("kind", &kinds, &membership.events)),
    );
    let results = ["answered", "unsupported", "failed"];
    page.counter(
        "replink_announcements_total",
        "Exchanges of rosters that this replica began, by result.",
        membership.into_iter().flat_map(|membership| counts("result", &results, &membership.announcements)),
    );
}

/// Returns the `counted` series, with a zero for each of the `known` values that has no count yet.
fn counts(label: &'static str, known: &[&str], counted: &[(&str, u64)]) -> Vec<(Labels, u64)> {
    let all: BTreeMap<_, _> = known.iter().map(|&value| (value, 0)).chain(counted.iter().copied()).collect();
    all.into_iter().map(|(value, count)| (vec![(label, value.to_owned())], count)).collect()
}
