//! The liveness and readiness checks behind `/healthz`, `/readyz` and the systemd watchdog.

use std::collections::BTreeMap;
use std::time::Duration;

use replink_transport::mesh::Role;
use replink_transport::node::NodeStats;

use super::active_config::ActiveConfig;

/// How long one loop iteration may take when `heartbeat_timeout` is 0 (disabled).
const DEFAULT_STALL_LIMIT: Duration = Duration::from_secs(5);

/// Checks that every shard has polled within `heartbeat_timeout`. A stalled shard answers no pings, so its
/// peers drop their links.
pub(crate) fn healthy(stats: &NodeStats, active: &ActiveConfig) -> Result<(), String> {
    let timeout = active.heartbeat_timeout;
    let stall_limit = if timeout.is_zero() { DEFAULT_STALL_LIMIT } else { timeout };
    let stuck = stats.shards.iter().enumerate().find(|(_, shard)| shard.last_turn > stall_limit);
    match stuck {
        Some((index, shard)) => Err(format!("shard {index} has been stalled for {:?}", shard.last_turn)),
        None => Ok(()),
    }
}

/// Checks that the linked voters, plus this replica if it votes, are a majority of all voters.
pub(super) fn ready(stats: &NodeStats, active: &ActiveConfig) -> Result<(), String> {
    let mut voters = BTreeMap::new();
    for peer in stats.peers.iter().filter(|peer| peer.role == Role::Voter) {
        *voters.entry(peer.peer).or_insert(false) |= peer.up;
    }
    let own = usize::from(active.is_voter);
    let linked = voters.values().filter(|&&up| up).count();
    let (present, all) = (own + linked, own + voters.len());
    if 2 * present > all {
        return Ok(());
    }
    Err(format!("no majority: {present} of {all} voters are reachable"))
}

#[cfg(test)]
mod tests {
    use replink_transport::frame::ReplicaId;
    use replink_transport::node::{PeerStats, ShardStats};

    use super::*;

    fn active(is_voter: bool) -> ActiveConfig {
        ActiveConfig {
            file: None,
            hash: "00".to_owned(),
            heartbeat_timeout: Duration::from_secs(5),
            is_voter,
            reloads: (0, 0),
            since: Duration::ZERO,
        }
    }

    #[test]
    fn stalled_shard_is_unhealthy() {
        let mut stats = NodeStats::default();
        stats.shards = [0, 5].map(|seconds| ShardStats::new(Duration::from_secs(seconds))).into();
        assert_eq!(healthy(&stats, &active(true)), Ok(()));
        stats.shards[1].last_turn = Duration::from_millis(5001);
        assert_eq!(healthy(&stats, &active(true)).unwrap_err(), "shard 1 has been stalled for 5.001s");
        // With heartbeats disabled, the fallback limit applies.
        let without = ActiveConfig { heartbeat_timeout: Duration::ZERO, ..active(true) };
        assert!(healthy(&stats, &without).is_err());
        stats.shards[1].last_turn = Duration::from_millis(10);
        assert_eq!(healthy(&stats, &without), Ok(()));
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
            let found = ready(&stats, &active(is_voter));
            assert_eq!(found.is_ok(), expected, "{peers:?} {is_voter}: {found:?}");
        }
    }
}
