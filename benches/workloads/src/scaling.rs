//! The workload that shows whether two busy shards of one node slow each other down.
//!
//! Two pinned threads each run both ends of one link. The [`Layout`]s differ only in what those threads
//! share, so the time that one takes beyond [`Layout::Separate`] is the cost of sharing a node.

use serde::{Deserialize, Serialize};

/// The nodes to which the two threads' shards belong.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub(crate) enum Layout {
    /// Two pairs of nodes with one shard each, which share nothing.
    #[default]
    Separate,
    /// One pair of nodes with two shards and two lanes.
    Lanes,
    /// A leader with two shards and one lane, and two followers.
    Peers,
}

impl Layout {
    pub(crate) const ALL: [Self; 3] = [Self::Separate, Self::Lanes, Self::Peers];
}

/// What each thread sends on its link.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Load {
    pub(crate) traffic: Traffic,
    pub(crate) is_plaintext: bool,
    /// Whether both ends await `queue_async`, in place of calling `queue`.
    pub(crate) awaits: bool,
    /// Whether the leader also queues each frame for a replica that has crashed, as a broadcast does.
    #[serde(default)]
    pub(crate) has_peer_down: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Traffic {
    /// Bursts of 256 headers, each burst with one answer. Sending is a large part of their cost.
    Headers,
    /// Bursts of 64 entries of 128 B, each entry with its own answer.
    Commits,
}

impl Load {
    pub(crate) fn all() -> impl Iterator<Item = Self> {
        let healthy = [(Traffic::Headers, true), (Traffic::Headers, false), (Traffic::Commits, false)]
            .into_iter()
            .flat_map(|(traffic, is_plaintext)| {
                [false, true].map(|awaits| Self { traffic, is_plaintext, awaits, has_peer_down: false })
            });
        // `queue_async` would wait for the peer's return.
        let in_an_outage = [Traffic::Headers, Traffic::Commits].map(|traffic| Self {
            traffic,
            is_plaintext: false,
            awaits: false,
            has_peer_down: true,
        });
        healthy.chain(in_an_outage)
    }

    pub(crate) fn label(self) -> String {
        let traffic = match self.traffic {
            Traffic::Headers => "Headers",
            Traffic::Commits => "Commits of 128 B",
        };
        let protection = if self.is_plaintext { "plaintext" } else { "encrypted" };
        let call = if self.awaits { "queue_async" } else { "queue" };
        let outage = if self.has_peer_down { ", also to a peer that is down" } else { "" };
        format!("{traffic}, {protection}, `{call}`{outage}")
    }
}
