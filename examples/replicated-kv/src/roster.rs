//! Passes the membership in the Raft log to `Cluster::set_roster`.
//!
//! replink does the rest: a replica whose log is stale learns the present members from any peer that it can reach.
//! `replink-openraft` could drive the roster too, but it would leave no room for the [search](crate::compat) that
//! peers with an earlier release need.

use std::collections::HashSet;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use replink_tokio::{ClusterOptions, CommittedRoster, HistoryId};
use replink_transport::config::{Address, Config, NodeConfig};
use replink_transport::frame::ReplicaId;
use replink_transport::mesh::Role;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep};

use crate::address::canonical_address;
use crate::compat::{ExtraPeers, Search};
use crate::leadership::live_leader;
use crate::peers::Peers;
use crate::types::{Raft, StoredMembership};

/// How often the search is advanced while Raft reports no change.
const SEARCH_INTERVAL: Duration = Duration::from_millis(500);

/// The replicas that this one knows of without its log.
pub(crate) struct Roster {
    own: NodeConfig,
    /// The nodes in the file as of the start or the last reload, or those that a join has named.
    listed: Vec<NodeConfig>,
}

impl Roster {
    /// Returns `None` if neither the log nor the file has an address for `replica`.
    pub(crate) fn new(replica: ReplicaId, file: &Config, stored: &StoredMembership) -> Option<Self> {
        let own = [nodes(stored), file.nodes.clone()].into_iter().flatten().find(|node| node.id == replica);
        let own = own.or_else(|| Some(NodeConfig::new(replica, file.listen.clone()?, Role::Voter)))?;
        Some(Self { own, listed: file.nodes.clone() })
    }

    /// Returns `file` with the members of `stored` added. They keep their links through a hot upgrade, and the file's
    /// other nodes are where replink looks for the cluster.
    pub(crate) fn configuration(&self, file: Config, stored: &StoredMembership) -> Result<Config, String> {
        let nodes = self.merge([nodes(stored), file.nodes.clone()]);
        file.with_nodes(nodes).map_err(|errors| errors.to_string())
    }

    /// Returns the replicas to link with. Until a change has committed, the members before it are needed too.
    fn linked(
        &self,
        effective: &StoredMembership,
        committed: &StoredMembership,
        search: ExtraPeers,
    ) -> Vec<NodeConfig> {
        // `merge` keeps the first entry for each ID, so only a member that the change drops becomes a standby.
        let previous =
            nodes(committed).into_iter().map(|node| NodeConfig::new(node.id, node.address, Role::Standby));
        let members: Vec<_> = nodes(effective).into_iter().chain(previous).collect();
        let listed = self.listed.clone();
        // A new replica replays memberships from before its time.
        let is_member = members.iter().any(|node| node.id == self.own.id);
        match if is_member { search } else { ExtraPeers::PreferFile } {
            ExtraPeers::None => self.merge([members]),
            ExtraPeers::FromFile => self.merge([members, listed]),
            ExtraPeers::PreferFile => self.merge([listed, members]),
        }
    }

    fn merge(&self, lists: impl IntoIterator<Item = Vec<NodeConfig>>) -> Vec<NodeConfig> {
        let nodes: Vec<_> = lists.into_iter().flatten().collect();
        // This replica keeps the address that it has started with, but its role follows the log.
        let role = nodes.iter().find(|node| node.id == self.own.id).map_or(self.own.role, |node| node.role);
        distinct([NodeConfig::new(self.own.id, self.own.address.clone(), role)].into_iter().chain(nodes))
    }

    /// Adds the first roster to `options`, so that the node has it before its first link.
    pub(crate) fn start(
        &self,
        options: ClusterOptions,
        stored: &StoredMembership,
        applied: &StoredMembership,
        history: Option<HistoryId>,
    ) -> ClusterOptions {
        options.roster(self.linked(stored, applied, ExtraPeers::None), committed_roster(applied, history))
    }

    fn apply(
        &self,
        peers: &Peers,
        effective: &StoredMembership,
        committed: &StoredMembership,
        history: Option<HistoryId>,
        search: ExtraPeers,
    ) {
        let roster = committed_roster(committed, history);
        if let Err(error) = peers.set_roster(self.linked(effective, committed, search), roster) {
            tracing::warn!("cannot change the roster; keeping the old one: {error}");
        }
    }
}

fn committed_roster(committed: &StoredMembership, history: Option<HistoryId>) -> CommittedRoster {
    // Version 0 means that nothing has committed.
    let version = committed.log_id().map_or(0, |log_id| log_id.index + 1);
    CommittedRoster::new(version, distinct(nodes(committed))).with_history(history)
}

/// Converts members to roster entries. A learner is a standby, so it does not count for readiness.
///
/// A member with an unusable ID or address is skipped instead of causing an error. It stays in the log until
/// it is removed, and a replica that refused to start because of it would never see the removal.
fn nodes(membership: &StoredMembership) -> Vec<NodeConfig> {
    let node = |id: u64, address: &str| {
        canonical_address(address)?;
        let role = if membership.voter_ids().any(|voter| voter == id) { Role::Voter } else { Role::Standby };
        Some(NodeConfig::new(ReplicaId(id.try_into().ok()?), address.parse::<Address>().ok()?, role))
    };
    let usable = membership.nodes().filter_map(|(&id, member)| {
        let node = node(id, &member.addr);
        if node.is_none() {
            tracing::warn!("not connecting to replica {id} at {:?}: invalid ID or address", member.addr);
        }
        node
    });
    usable.collect()
}

/// Keeps the first node with each ID and with each address.
fn distinct(nodes: impl IntoIterator<Item = NodeConfig>) -> Vec<NodeConfig> {
    let (mut ids, mut addresses) = (HashSet::new(), HashSet::new());
    let is_first = |node: &NodeConfig| {
        if !ids.insert(node.id) {
            return false;
        }
        let is_free =
            canonical_address(&node.address.to_string()).is_none_or(|address| addresses.insert(address));
        if !is_free {
            tracing::warn!("not connecting to replica {}: another replica is at {}", node.id, node.address);
        }
        is_free
    };
    nodes.into_iter().filter(is_first).collect()
}

/// A new copy of the file, and the channel for the result of applying it.
pub(crate) struct Reload {
    pub(crate) config: Config,
    pub(crate) respond: oneshot::Sender<Result<(), String>>,
}

/// Updates the node's roster whenever the Raft membership or the history changes, and applies each of `reloads`.
pub(crate) async fn follow(
    mut roster: Roster,
    raft: Raft,
    peers: Peers,
    mut histories: watch::Receiver<Option<HistoryId>>,
    mut reloads: mpsc::Receiver<Reload>,
) {
    let (mut changes, mut search, mut applied) = (raft.server_metrics(), Search::default(), None);
    loop {
        let metrics = changes.borrow_and_update().clone();
        let (effective, committed) = (metrics.membership_config, metrics.committed_membership_config);
        let leader = live_leader(&raft.metrics().borrow_watched());
        // A replica on probation starts no election, so Raft never forgets a leader that is gone.
        let leader = leader.filter(|&leader| is_reachable(&peers, leader));
        search.update(leader.map(|leader| effective.get_node(&leader).is_some()), Instant::now());
        let history = *histories.borrow_and_update();
        let wanted = Some((*effective.log_id(), *committed.log_id(), history, search.extra_peers()));
        if applied != wanted {
            roster.apply(&peers, &effective, &committed, history, search.extra_peers());
            applied = wanted;
        }
        tokio::select! {
            result = changes.changed() => if result.is_err() { return },
            Ok(()) = histories.changed() => {}
            () = sleep(SEARCH_INTERVAL) => {}
            Some(Reload { config, respond }) = reloads.recv() => {
                let listed = config.nodes.clone();
                let config = roster.configuration(config, &effective);
                let reloaded = config.and_then(|config| peers.reload(config).map_err(|error| error.to_string()));
                if reloaded.is_ok() {
                    (roster.listed, applied) = (listed, None);
                }
                let _ = respond.send(reloaded);
            }
        }
    }
}

/// Returns whether `id` is this replica, or a peer whose link is up.
fn is_reachable(peers: &Peers, id: u64) -> bool {
    let is_up = || peers.peers().iter().any(|peer| u64::from(peer.id.0) == id && peer.is_up);
    id == u64::from(peers.replica().0) || is_up()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use openraft::BasicNode;
    use replink_transport::handshake::Secret;

    use super::*;

    fn membership(members: &[(u64, &str)]) -> StoredMembership {
        let nodes: BTreeMap<_, _> =
            members.iter().map(|&(id, address)| (id, BasicNode::new(address))).collect();
        StoredMembership::new(None, nodes.into())
    }

    fn file(nodes: &[(u8, &str)]) -> Config {
        let builder = Config::builder("test").shared_secret(Secret::new(vec![7; 32]).unwrap());
        let builder = nodes.iter().fold(builder, |builder, &(id, address)| {
            builder.node(ReplicaId(id), address.parse::<Address>().unwrap())
        });
        builder.build().unwrap()
    }

    fn ids(nodes: &[NodeConfig]) -> Vec<u8> {
        let mut ids: Vec<u8> = nodes.iter().map(|node| node.id.0).collect();
        ids.sort_unstable();
        ids
    }

    #[test]
    fn own_address_comes_from_the_log_before_the_file() {
        let (mut file, stored) = (file(&[(0, "a:1"), (1, "b:1")]), membership(&[(1, "moved:1")]));
        let own = |file: &Config, id| {
            Roster::new(ReplicaId(id), file, &stored).map(|roster| roster.own.address.to_string())
        };
        assert_eq!([0, 1, 9].map(|id| own(&file, id)), [Some("a:1".into()), Some("moved:1".into()), None]);
        file.listen = Some("new:1".parse().unwrap());
        assert_eq!(own(&file, 9), Some("new:1".into()));
    }

    #[test]
    fn removed_member_is_linked_until_its_removal_has_committed() {
        let (before, after) = (membership(&[(0, "a:1"), (1, "b:1")]), membership(&[(0, "a:1")]));
        let roster = Roster::new(ReplicaId(0), &file(&[(0, "a:1"), (1, "b:1")]), &before).unwrap();
        assert_eq!(ids(&roster.linked(&after, &before, ExtraPeers::None)), [0, 1]);
        assert_eq!(ids(&roster.linked(&after, &after, ExtraPeers::None)), [0]);
    }

    /// A replica that refused to start because of a bad member would never see the entry that removes it.
    #[test]
    fn invalid_members_do_not_prevent_startup() {
        let stored = membership(&[
            (0, "127.0.0.1:7400"),
            (1, "127.0.0.1:7401"),
            (3, "127.0.0.1:7401"),
            (4, "[::ffff:127.0.0.1]:7400"),
            (5, "[::ffff:0.0.0.0]:7400"),
            (6, "no address"),
            (300, "127.0.0.1:7500"),
        ]);
        for (own, expected) in [(0, [0, 1]), (3, [0, 3])] {
            let file = file(&[(0, "127.0.0.1:7400")]);
            let roster = Roster::new(ReplicaId(own), &file, &stored).unwrap();
            assert_eq!(ids(&roster.configuration(file, &stored).unwrap().nodes), expected);
        }
    }

    /// Its log is still at the point where a removed replica had its address.
    #[test]
    fn new_replica_keeps_its_address_and_the_members_in_its_file() {
        let (mut file, old) = (file(&[(4, "b:1")]), membership(&[(0, "a:1"), (1, "b:1"), (2, "c:1")]));
        file.listen = Some("c:1".parse().unwrap());
        let roster = Roster::new(ReplicaId(5), &file, &old).unwrap();
        assert_eq!(ids(&roster.linked(&old, &old, ExtraPeers::None)), [0, 4, 5]);
    }

    /// Either the log or the file may be the stale one.
    #[test]
    fn search_round_decides_an_address_conflict_between_log_and_file() {
        let stored = membership(&[(0, "a:1"), (1, "b:1"), (2, "c:1")]);
        let roster = Roster::new(ReplicaId(0), &file(&[(3, "b:1")]), &stored).unwrap();
        assert_eq!(ids(&roster.linked(&stored, &stored, ExtraPeers::FromFile)), [0, 1, 2]);
        assert_eq!(ids(&roster.linked(&stored, &stored, ExtraPeers::PreferFile)), [0, 2, 3]);
    }
}
