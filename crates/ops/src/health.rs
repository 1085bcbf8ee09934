//! The liveness and readiness checks behind `/healthz`, `/readyz` and the systemd watchdog.

use std::collections::BTreeMap;
use std::time::Duration;
use std::{fmt, io};

use replink_transport::config::Config;
use replink_transport::frame::ReplicaId;
use replink_transport::membership::NotServing;
use replink_transport::mesh::Role;
use replink_transport::node::{Handle, NodeStats};
use thiserror::Error;

/// How long one loop iteration may take when `heartbeat_timeout` is 0 (disabled).
const DEFAULT_STALL_LIMIT: Duration = Duration::from_secs(5);

/// The error of [`healthy`]: a shard has stopped polling, or the listener has failed.
#[derive(Error, Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Unhealthy {
    /// The index of the first stalled shard, or 0, which has the listener.
    pub shard: usize,
    /// The time since that shard was last polled, or zero if only the listener has failed.
    pub stalled_for: Duration,
    /// The operating system's error code, if only the listener has failed.
    listener_error: Option<i32>,
}

impl fmt::Display for Unhealthy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.listener_error.map(io::Error::from_raw_os_error) {
            Some(error) => write!(f, "the listener has failed: {error}; restart this replica"),
            None => write!(f, "shard {} has been stalled for {:?}", self.shard, self.stalled_for),
        }
    }
}

/// The error of [`ready`]: the node has stopped or is unhealthy, too few voters are reachable, or the
/// replica may not serve.
#[derive(Error, Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct NotReady {
    /// The number of linked voters, plus this replica if it votes.
    pub reachable: usize,
    /// The number of voters in the roster.
    pub voters: usize,
    /// Whether a cluster with the same name and key but another history counts this replica as a member.
    pub is_contested: bool,
    is_stopped: bool,
    unhealthy: Option<Unhealthy>,
    not_serving: Option<NotServing>,
}

impl fmt::Display for NotReady {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(unhealthy) = self.unhealthy {
            return unhealthy.fmt(f);
        }
        if self.is_stopped {
            return f.write_str("the node has stopped");
        }
        if let Some(not_serving) = self.not_serving {
            return not_serving.fmt(f);
        }
        write!(f, "no majority: {} of {} voters are reachable", self.reachable, self.voters)
    }
}

/// Checks that every shard has polled within `heartbeat_timeout`, or 5 seconds if that is 0, and that the
/// listener works.
///
/// # Errors
///
/// Fails if a shard is stalled, which includes a paused `Cluster`. Such a shard delivers nothing, although it
/// keeps its links for up to `NodeOptions::busy_max`. A shard that has stopped in an orderly way is not
/// stalled.
///
/// Also fails if the listener [has failed](replink_transport::node::Warning::ListenerFailed). A lack of
/// descriptors or memory does not count, because the node recovers from that.
pub fn healthy(handle: &Handle) -> Result<(), Unhealthy> {
    Criteria::new(&handle.config(), handle.replica()).healthy(&handle.stats())
}

/// Checks that the node is [`healthy`], and that the linked voters, plus this replica if it votes, are a
/// majority of all voters.
///
/// # Errors
///
/// Fails if either does not hold, if the node has stopped, or if [`Handle::may_serve`] fails: the replica is
/// catching up, contested or removed.
pub fn ready(handle: &Handle) -> Result<(), NotReady> {
    let criteria =
        Criteria { is_stopped: handle.is_stopped(), ..Criteria::new(&handle.config(), handle.replica()) };
    criteria.ready(&handle.stats(), handle.may_serve().err())
}

/// What the checks depend on, besides the statistics.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Criteria {
    /// How long a shard may go without polling before it counts as stalled.
    pub(crate) heartbeat_timeout: Duration,
    /// Whether this replica is one of the voters.
    pub(crate) is_voter: bool,
    /// Whether the node has stopped. A sole voter is a majority even then.
    pub(crate) is_stopped: bool,
}

impl Criteria {
    pub(crate) fn new(config: &Config, replica: ReplicaId) -> Self {
        let is_voter = config.node(replica).is_some_and(|node| node.role == Role::Voter);
        Self { heartbeat_timeout: config.link.heartbeat_timeout, is_voter, is_stopped: false }
    }

    pub(crate) fn healthy(self, stats: &NodeStats) -> Result<(), Unhealthy> {
        let timeout = self.heartbeat_timeout;
        let stall_limit = if timeout.is_zero() { DEFAULT_STALL_LIMIT } else { timeout };
        let stalled = stats.shards.iter().enumerate().find(|(_, shard)| shard.last_turn > stall_limit);
        match (stalled, stats.listener_error) {
            (Some((index, shard)), _) => {
                Err(Unhealthy { shard: index, stalled_for: shard.last_turn, listener_error: None })
            }
            (None, listener_error @ Some(_)) => {
                Err(Unhealthy { shard: 0, stalled_for: Duration::ZERO, listener_error })
            }
            (None, None) => Ok(()),
        }
    }

    pub(crate) fn ready(self, stats: &NodeStats, not_serving: Option<NotServing>) -> Result<(), NotReady> {
        let mut peers = BTreeMap::new();
        for peer in stats.peers.iter().filter(|peer| peer.role == Role::Voter) {
            *peers.entry(peer.peer).or_insert(false) |= peer.up;
        }
        let own = usize::from(self.is_voter);
        let linked = peers.values().filter(|&&up| up).count();
        let (reachable, voters) = (own + linked, own + peers.len());
        let is_contested = not_serving == Some(NotServing::Contested);
        // A stalled shard does not notice that its links have closed, so `reachable` may be too high.
        let unhealthy = self.healthy(stats).err();
        if 2 * reachable > voters && not_serving.is_none() && unhealthy.is_none() && !self.is_stopped {
            Ok(())
        } else {
            Err(NotReady {
                reachable,
                voters,
                is_contested,
                is_stopped: self.is_stopped,
                unhealthy,
                not_serving,
            })
        }
    }
}

#[cfg(test)]
mod tests {
    use replink_transport::node::{PeerStats, ShardStats};

    use super::*;

    fn criteria(is_voter: bool) -> Criteria {
        Criteria { heartbeat_timeout: Duration::from_secs(5), is_voter, is_stopped: false }
    }

    #[test]
    fn stalled_shard_is_unhealthy() {
        let mut stats = NodeStats::default();
        stats.shards = [0, 5].map(|seconds| ShardStats::new(Duration::from_secs(seconds))).into();
        assert_eq!(criteria(true).healthy(&stats), Ok(()));
        stats.shards[1].last_turn = Duration::from_millis(5001);
        assert_eq!(
            criteria(true).healthy(&stats).unwrap_err().to_string(),
            "shard 1 has been stalled for 5.001s"
        );
        // With heartbeats disabled, the fallback limit applies.
        let without = Criteria { heartbeat_timeout: Duration::ZERO, ..criteria(true) };
        assert!(without.healthy(&stats).is_err());
        stats.shards[1].last_turn = Duration::from_millis(10);
        assert_eq!(without.healthy(&stats), Ok(()));
    }

    #[test]
    fn stopped_node_is_healthy_but_not_ready() {
        let stopped = Criteria { is_stopped: true, ..criteria(true) };
        assert_eq!(stopped.healthy(&NodeStats::default()), Ok(()));
        assert_eq!(
            stopped.ready(&NodeStats::default(), None).unwrap_err().to_string(),
            "the node has stopped"
        );
    }

    #[test]
    fn replica_that_may_not_serve_is_not_ready() {
        for cause in [NotServing::CatchingUp, NotServing::Contested, NotServing::Removed] {
            let error = criteria(true).ready(&NodeStats::default(), Some(cause)).unwrap_err();
            assert_eq!(error.to_string(), cause.to_string());
            assert_eq!(error.is_contested, cause == NotServing::Contested);
        }
    }

    #[test]
    fn ready_requires_a_majority_of_voters() {
        // Each case: the peers (role, up per lane), whether this replica votes, and the expected readiness.
        use Role::{Standby, Voter};
        type Peers = &'static [(Role, &'static [bool])];
        let cases: [(Peers, bool, bool); 9] = [
            (&[], true, true),
            (&[(Voter, &[false])], true, false),
            (&[(Voter, &[true])], true, true),
            (&[(Voter, &[false]), (Voter, &[false])], true, false),
            (&[(Voter, &[true]), (Voter, &[false])], true, true),
            (&[(Voter, &[false, true]), (Voter, &[false, false])], true, true),
            (&[(Voter, &[false]), (Voter, &[false]), (Standby, &[true])], true, false),
            (&[(Voter, &[true]), (Voter, &[false]), (Voter, &[false])], true, false),
            (&[(Voter, &[true]), (Voter, &[false]), (Voter, &[false])], false, false),
        ];
        for (peers, is_voter, expected) in cases {
            let mut stats = NodeStats::default();
            for (id, (role, lanes)) in (0u8..).zip(peers) {
                for (lane, &up) in (0u16..).zip(*lanes) {
                    let mut peer = PeerStats::new(ReplicaId(id), lane, *role);
                    peer.up = up;
                    stats.peers.push(peer);
                }
            }
            let found = criteria(is_voter).ready(&stats, None);
            assert_eq!(found.is_ok(), expected, "{peers:?} {is_voter}: {found:?}");
        }
    }
}
