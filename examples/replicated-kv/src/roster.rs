//! Keeps the replink node's roster in step with the membership in the Raft log.
//!
//! The roster in `cluster.toml` is only the seed: replicas that start with an empty log write it as their
//! first entry. From then on the log is authoritative, and the file may omit its roster.
//!
//! A log can be so old that none of its members still exists. A replica that has no leader for a while
//! therefore also connects to the replicas in its file, until it has a leader that its log names (see
//! `search`).

use std::collections::{BTreeMap, HashSet};
use std::future::pending;
use std::path::{Path, PathBuf};
use std::time::Duration;

use openraft::BasicNode;
use openraft::async_runtime::WatchReceiver;
use replink_tokio::ReconfigureError;
use replink_transport::config::{Address, Config, DriverChoice, NodeConfig};
use replink_transport::frame::ReplicaId;
use replink_transport::mesh::Role;
use thiserror::Error;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep_until};

use crate::address::canonical_address;
use crate::compat::{ExtraPeers, LEADERLESS_TIMEOUT, Search};
use crate::leadership::live_leader;
use crate::peers::Peers;
use crate::types::{Raft, StoredMembership};

/// How long links to a removed replica stay up. It may be a leader that removed itself and needs the
/// followers' responses to learn that the removal has committed.
const REMOVAL_GRACE_PERIOD: Duration = Duration::from_secs(2);

/// The smallest usable `max_frame_size`. A frame must hold a 1 MiB value or snapshot chunk plus its envelope.
const FRAME_SIZE_MIN: u32 = 2 * 1024 * 1024;

/// Why a replica's configuration cannot be built.
#[derive(Error, Debug)]
pub(crate) enum RosterError {
    #[error("{0}")]
    Config(String),
    #[error(transparent)]
    Refused(#[from] ReconfigureError),
    #[error(
        "{file} does not list replica {replica} and has no cluster.listen; set cluster.listen on a replica \
         that is joining the cluster"
    )]
    NoAddress { file: String, replica: ReplicaId },
    #[error(
        "{file} has no cluster.nodes and the log is empty; list the founding replicas for the first start"
    )]
    NoSeed { file: String },
    #[error(
        "{file} sets cluster.link.max_frame_size below 2MiB, which is too small for a 1 MiB value or \
         snapshot chunk; raise it"
    )]
    SmallFrames { file: String },
    #[error(
        "{file} sets cluster.link.driver = \"io_uring\", but the store polls its links with tokio; set it to \
         \"auto\" or \"poll\""
    )]
    Driver { file: String },
}

/// Builds the node's configuration from `cluster.toml` and the membership in the log.
pub(crate) struct Roster {
    file: PathBuf,
    replica: ReplicaId,
    /// The file as of startup or the last reload. Membership changes use this copy, because the file on disk
    /// may be in the middle of an edit.
    cached: Option<Config>,
    /// The roster that was last passed to [`Peers::set_members`].
    applied: Vec<NodeConfig>,
}

/// The address of each member, by replica ID.
pub(crate) type Members = BTreeMap<u64, String>;

impl Roster {
    pub(crate) fn new(file: PathBuf, replica: ReplicaId) -> Self {
        Self { file, replica, cached: None, applied: Vec::new() }
    }

    /// Reads the file and returns the node's configuration and the seed membership. The seed is empty unless
    /// the log has no members and the file lists this replica.
    pub(crate) fn load(
        &mut self,
        members: &Members,
    ) -> Result<(Config, BTreeMap<u64, BasicNode>), RosterError> {
        let config = read_for(&self.file, members, self.replica)?;
        self.cached = Some(config.clone());
        let seed = if members.is_empty() && config.node(self.replica).is_some() {
            config.nodes.iter().map(|node| (node.id.0.into(), BasicNode::new(&node.address))).collect()
        } else {
            BTreeMap::new()
        };
        Ok((self.with_roster(config, members, ExtraPeers::None)?, seed))
    }

    /// Applies a new copy of the file. After a failure, membership changes keep using the old copy.
    fn reload(&mut self, peers: &Peers, file: Config, members: &Members) -> Result<(), RosterError> {
        peers.reload(self.with_roster(file.clone(), members, ExtraPeers::None)?)?;
        self.cached = Some(file);
        Ok(())
    }

    /// Makes `members` and `extra_peers` the node's roster, unless they already are.
    fn apply(
        &mut self,
        peers: &Peers,
        members: &Members,
        extra_peers: ExtraPeers,
    ) -> Result<(), RosterError> {
        let nodes = self.configuration(members, extra_peers)?.nodes;
        if nodes != self.applied {
            peers.set_members(nodes.clone())?;
            self.applied = nodes;
            if extra_peers == ExtraPeers::None {
                tracing::info!("the roster is now {members:?}");
            } else {
                tracing::info!("no leader; connecting to {members:?} and to the replicas in the file");
            }
        }
        Ok(())
    }

    /// Builds the configuration for `members` and `extra_peers` from the cached copy of the file.
    fn configuration(&self, members: &Members, extra_peers: ExtraPeers) -> Result<Config, RosterError> {
        let cached = self.cached.clone().map_or_else(|| read_for(&self.file, members, self.replica), Ok)?;
        self.with_roster(cached, members, extra_peers)
    }

    /// Replaces the roster of `config` with `members` (if there are any), this replica, and the nodes of
    /// `config` that `extra_peers` selects.
    fn with_roster(
        &self,
        config: Config,
        members: &Members,
        extra_peers: ExtraPeers,
    ) -> Result<Config, RosterError> {
        let mut nodes = if members.is_empty() { config.nodes.clone() } else { nodes(members) };
        // A node must be in its own roster, but a joining or removed replica is not a member.
        if !nodes.iter().any(|node| node.id == self.replica) {
            let own = config.node(self.replica).map(|node| node.address.clone());
            let address = config.listen.clone().or(own).ok_or_else(|| RosterError::NoAddress {
                file: self.file.display().to_string(),
                replica: self.replica,
            })?;
            nodes.push(NodeConfig::new(self.replica, address, Role::Voter));
        }
        let is_new = |node: &&NodeConfig| nodes.iter().all(|listed| listed.id != node.id);
        let others: Vec<_> = config.nodes.iter().filter(is_new).cloned().collect();
        let nodes = match extra_peers {
            ExtraPeers::None => nodes,
            ExtraPeers::FromFile => [nodes, others].concat(),
            ExtraPeers::PreferFile => [others, nodes].concat(),
        };
        let nodes = distinct(nodes, self.replica);
        config.with_nodes(nodes).map_err(|errors| RosterError::Config(errors.to_string()))
    }
}

/// Converts members to roster entries. All are voters to the node, since Raft alone decides who votes.
///
/// A member with an unusable ID or address is skipped instead of causing an error. It stays in the log until
/// it is removed, and a replica that refused to start because of it would never see the removal.
fn nodes(members: &Members) -> Vec<NodeConfig> {
    let node = |(&id, address): (&u64, &String)| {
        let id = u8::try_from(id).map(ReplicaId).ok()?;
        canonical_address(address)?;
        Some(NodeConfig::new(id, address.parse::<Address>().ok()?, Role::Voter))
    };
    let usable = members.iter().filter_map(|member| {
        let node = node(member);
        if node.is_none() {
            tracing::warn!("not connecting to replica {} at {:?}: invalid ID or address", member.0, member.1);
        }
        node
    });
    usable.collect()
}

/// Keeps one node per address: this replica at its own address, and the first node at any other.
fn distinct(mut nodes: Vec<NodeConfig>, own: ReplicaId) -> Vec<NodeConfig> {
    let canonical = |node: &NodeConfig| canonical_address(&node.address.to_string());
    let mut taken: HashSet<_> = nodes.iter().filter(|node| node.id == own).filter_map(canonical).collect();
    nodes.retain(|node| {
        let stays = node.id == own || canonical(node).is_none_or(|canonical| taken.insert(canonical));
        if !stays {
            tracing::warn!("not connecting to replica {}: another replica is at {}", node.id, node.address);
        }
        stays
    });
    nodes
}

pub(crate) fn members(stored: &StoredMembership) -> Members {
    stored.nodes().map(|(&id, node)| (id, node.addr.clone())).collect()
}

/// Validates the file, which may omit its roster, and returns it. The roster may be a placeholder.
pub(crate) fn check(path: &Path) -> Result<Config, RosterError> {
    let placeholder = Members::from([(0, "127.0.0.1:1".to_owned())]);
    read(path, &nodes(&placeholder))
}

/// Reads the file for `replica`, using `members` as its roster if it has none.
pub(crate) fn read_for(path: &Path, members: &Members, replica: ReplicaId) -> Result<Config, RosterError> {
    read(path, &distinct(nodes(members), replica))
}

/// Loads the file, using `nodes` as its roster if it has none, and checks the settings that the store depends
/// on.
fn read(path: &Path, nodes: &[NodeConfig]) -> Result<Config, RosterError> {
    let config =
        Config::loader().default_nodes(nodes).environment_overrides().load(path).map_err(|errors| {
            if nodes.is_empty() && errors.iter().all(|error| error.key == "cluster.nodes") {
                RosterError::NoSeed { file: path.display().to_string() }
            } else {
                RosterError::Config(errors.to_string())
            }
        })?;
    if config.link.max_frame_size < FRAME_SIZE_MIN {
        return Err(RosterError::SmallFrames { file: path.display().to_string() });
    }
    if config.link.driver == DriverChoice::IoUring {
        return Err(RosterError::Driver { file: path.display().to_string() });
    }
    Ok(config)
}

/// A new copy of the file, and the channel for the result of applying it.
pub(crate) struct Reload {
    pub(crate) config: Config,
    pub(crate) respond: oneshot::Sender<Result<(), RosterError>>,
}

/// Updates the node's roster whenever the Raft membership changes, and applies each of `reloads`.
pub(crate) async fn follow(
    mut roster: Roster,
    raft: Raft,
    peers: Peers,
    mut reloads: mpsc::Receiver<Reload>,
) {
    let mut metrics = raft.server_metrics();
    let (mut recent, mut search) = (RecentMembers::default(), Search::default());
    let mut attempted = None;
    loop {
        let (leader, now) = (live_leader(&raft.metrics().borrow_watched()), Instant::now());
        let recheck_at = Some(now + LEADERLESS_TIMEOUT / 3);
        recent.update(&members(&metrics.borrow_and_update().membership_config), now);
        let members = recent.members();
        search.update(leader.map(|leader| members.contains_key(&leader)), now);
        let wanted = (members, search.extra_peers());
        if attempted.as_ref() != Some(&wanted) {
            if let Err(error) = roster.apply(&peers, &wanted.0, wanted.1) {
                tracing::warn!("cannot change the roster; keeping the old one: {error}");
            }
            // Record a failed attempt too: a retry is pointless until the file or the membership changes.
            attempted = Some(wanted);
        }
        tokio::select! {
            changed = metrics.changed() => if changed.is_err() { return },
            Some(Reload { config, respond }) = reloads.recv() => {
                let _ = respond.send(roster.reload(&peers, config, &recent.members()));
                attempted = None;
            }
            () = until(recent.next().into_iter().chain(search.next()).chain(recheck_at).min()) => {}
        }
    }
}

async fn until(time: Option<Instant>) {
    match time {
        Some(time) => sleep_until(time).await,
        None => pending().await,
    }
}

/// The current members, and removed members within their grace period. Maps an ID to its address and expiry
/// time.
#[derive(Default)]
struct RecentMembers(BTreeMap<u64, (String, Option<Instant>)>);

impl RecentMembers {
    fn update(&mut self, members: &Members, now: Instant) {
        for (&id, address) in members {
            self.0.insert(id, (address.clone(), None));
        }
        for (id, (_, until)) in &mut self.0 {
            if !members.contains_key(id) {
                until.get_or_insert(now + REMOVAL_GRACE_PERIOD);
            }
        }
        let in_use: HashSet<_> = members.values().filter_map(|address| canonical_address(address)).collect();
        let is_free =
            |address: &str| canonical_address(address).is_none_or(|canonical| !in_use.contains(&canonical));
        self.0.retain(|_, (address, until)| until.is_none_or(|until| until > now && is_free(address)));
    }

    fn members(&self) -> Members {
        self.0.iter().map(|(&id, (address, _))| (id, address.clone())).collect()
    }

    /// Returns when the next removed member expires.
    fn next(&self) -> Option<Instant> {
        self.0.values().filter_map(|(_, until)| *until).min()
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn members(ids: &[u64]) -> Members {
        ids.iter().map(|&id| (id, format!("127.0.0.1:{}", 7400 + id))).collect()
    }

    #[test]
    fn removed_member_is_kept_for_the_grace_period() {
        let (mut recent, start) = (RecentMembers::default(), Instant::now());
        recent.update(&members(&[0, 1, 2]), start);
        assert_eq!((recent.members(), recent.next()), (members(&[0, 1, 2]), None));
        recent.update(&members(&[0, 1]), start);
        assert_eq!(
            (recent.members(), recent.next()),
            (members(&[0, 1, 2]), Some(start + REMOVAL_GRACE_PERIOD))
        );
        recent.update(&members(&[0, 1]), start + REMOVAL_GRACE_PERIOD / 2);
        assert_eq!(recent.members(), members(&[0, 1, 2]));
        recent.update(&members(&[0, 1]), start + REMOVAL_GRACE_PERIOD);
        assert_eq!((recent.members(), recent.next()), (members(&[0, 1]), None));
        // The grace period ends early if a new member takes over the address.
        let successor = Members::from([(0, "127.0.0.1:7400".to_owned()), (3, "127.0.0.1:7401".to_owned())]);
        recent.update(&successor, start);
        assert_eq!((recent.members(), recent.next()), (successor, None));
    }

    fn file(text: &str) -> (tempfile::TempDir, PathBuf) {
        let directory = tempfile::TempDir::new().unwrap();
        let path = directory.path().join("cluster.toml");
        std::fs::write(&path, text).unwrap();
        let key = directory.path().join("cluster.key");
        std::fs::write(&key, "a secret of a test, of 32 bytes or more").unwrap();
        make_private(&key);
        (directory, path)
    }

    fn make_private(path: &Path) {
        let mode = PermissionsExt::from_mode(0o600);
        std::fs::set_permissions(path, mode).unwrap();
    }

    const HEAD: &str =
        "[cluster]\nname = \"test\"\nLISTEN\n[cluster.auth]\nshared_secret_file = \"cluster.key\"\n";
    const NODES: &str = "[[cluster.nodes]]\nid = 0\naddress = \"127.0.0.1:7400\"\n\
        [[cluster.nodes]]\nid = 1\naddress = \"127.0.0.1:7401\"\n";

    fn text(listen: &str, nodes: &str) -> String {
        HEAD.replace("LISTEN", listen) + nodes
    }

    fn ids(config: &Config) -> Vec<u8> {
        config.nodes.iter().map(|node| node.id.0).collect()
    }

    #[test]
    fn file_seeds_the_membership_and_the_log_overrides_it() {
        let (_directory, path) = file(&text("", NODES));
        let mut roster = Roster::new(path, ReplicaId(1));
        let (config, seed) = roster.load(&Members::new()).unwrap();
        assert_eq!((ids(&config), seed.len()), (vec![0, 1], 2));
        let (config, seed) = roster.load(&members(&[1, 2, 3])).unwrap();
        assert_eq!((ids(&config), seed.len()), (vec![1, 2, 3], 0));
        // For a member, the address in the log wins over the one in the file.
        let moved = Members::from([(1, "127.0.0.1:7501".to_owned()), (2, "127.0.0.1:7402".to_owned())]);
        let config = roster.configuration(&moved, ExtraPeers::FromFile).unwrap();
        assert_eq!(ids(&config), [1, 2, 0]);
        assert_eq!(config.node(ReplicaId(1)).unwrap().address.to_string(), "127.0.0.1:7501");
    }

    #[test]
    fn replica_missing_from_the_file_does_not_seed_a_cluster() {
        let (_directory, path) = file(&text("listen = \"127.0.0.1:7409\"", NODES));
        let (config, seed) = Roster::new(path, ReplicaId(9)).load(&Members::new()).unwrap();
        assert_eq!((ids(&config), seed.len()), (vec![0, 1, 9], 0));
        assert_eq!(config.listen_address(ReplicaId(9)).unwrap().to_string(), "127.0.0.1:7409");
        let (_directory, path) = file(&text("", NODES));
        let result = Roster::new(path, ReplicaId(9)).load(&Members::new());
        assert!(matches!(result, Err(RosterError::NoAddress { .. })), "{result:?}");
    }

    /// With smaller frames, large writes would fail with "no leader" and a snapshot transfer would never
    /// finish.
    #[test]
    fn max_frame_size_below_2_mib_is_rejected() {
        for (size, fits) in [("1MiB", false), ("2047KiB", false), ("2MiB", true)] {
            for nodes in [NODES, ""] {
                let nodes = format!("[cluster.link]\nmax_frame_size = \"{size}\"\n{nodes}");
                let (_directory, path) = file(&text("", &nodes));
                let read = Roster::new(path.clone(), ReplicaId(1)).load(&members(&[0, 1]));
                assert_eq!((read.is_ok(), check(&path).is_ok()), (fits, fits), "{size}: {read:?}");
            }
        }
    }

    /// The check must catch this before a hot upgrade stops the running process.
    #[test]
    fn io_uring_driver_is_rejected() {
        for (driver, fits) in [("io_uring", false), ("auto", true), ("poll", true)] {
            let (_directory, path) =
                file(&text("", &format!("[cluster.link]\ndriver = \"{driver}\"\n{NODES}")));
            assert_eq!(check(&path).is_ok(), fits, "{driver}");
        }
    }

    #[test]
    fn file_needs_no_roster_once_the_log_has_one() {
        let (_directory, path) = file(&text("", ""));
        let mut roster = Roster::new(path, ReplicaId(1));
        let result = roster.load(&Members::new());
        assert!(matches!(result, Err(RosterError::NoSeed { .. })), "{result:?}");
        let (config, _) = roster.load(&members(&[0, 1, 2])).unwrap();
        assert_eq!(ids(&config), [0, 1, 2]);
        assert_eq!(config.listen_address(ReplicaId(1)).unwrap().to_string(), "127.0.0.1:7401");
        let inline = text("", "").replace("shared_secret_file = \"cluster.key\"", "shared_secret = \"KEY\"");
        let (_directory, path) = file(&inline.replace("KEY", &"k".repeat(32)));
        let mut roster = Roster::new(path.clone(), ReplicaId(1));
        let set_mode = |mode| std::fs::set_permissions(&path, PermissionsExt::from_mode(mode)).unwrap();
        for (mode, is_warned_about) in [(0o666, true), (0o644, true), (0o600, false)] {
            set_mode(mode);
            let (config, _) = roster.load(&members(&[0, 1, 2])).unwrap();
            assert_eq!(ids(&config), [0, 1, 2]);
            let warnings = &config.auth.secret_remarks;
            let warns = warnings.iter().any(|warning| warning.to_string().contains(&format!("{mode:04o}")));
            assert_eq!(warns, is_warned_about, "{warnings:?}");
        }
    }

    #[test]
    fn file_without_a_roster_gets_the_same_permission_warnings() {
        let accepted = format!("accept_secrets = [\"{}\"]\n", "k".repeat(32));
        for (auth, file_mode, directory_mode, expected) in [
            (accepted.as_str(), 0o644, 0o700, "readable by all users"),
            (&accepted, 0o666, 0o700, "readable and writable by all users"),
            (&accepted, 0o600, 0o777, "cluster.toml; run chmod o-w"),
            ("", 0o666, 0o700, "could disable authentication"),
        ] {
            let (directory, path) = file("");
            std::fs::set_permissions(&path, PermissionsExt::from_mode(file_mode)).unwrap();
            std::fs::set_permissions(&directory, PermissionsExt::from_mode(directory_mode)).unwrap();
            let [with_roster, without] = [NODES, ""].map(|nodes| {
                std::fs::write(&path, text("", &format!("{auth}{nodes}"))).unwrap();
                let (config, _) = Roster::new(path.clone(), ReplicaId(1)).load(&members(&[0, 1])).unwrap();
                config.auth.secret_remarks
            });
            assert!(without.iter().any(|warning| warning.to_string().contains(expected)), "{without:?}");
            assert_eq!(without, with_roster);
        }
    }

    /// A replica that refused to start because of a bad member would never see the entry that removes it.
    #[test]
    fn invalid_members_do_not_prevent_startup() {
        let mut members = members(&[0, 1]);
        for (id, address) in [
            (3, "127.0.0.1:7401"),
            (4, "[::ffff:127.0.0.1]:7400"),
            (5, "[::ffff:0.0.0.0]:7400"),
            (6, "no address"),
            (300, "127.0.0.1:7500"),
        ] {
            members.insert(id, address.to_owned());
        }
        for nodes in [NODES, ""] {
            let (_directory, path) = file(&text("", nodes));
            let (config, _) = Roster::new(path.clone(), ReplicaId(0)).load(&members).unwrap();
            assert_eq!(ids(&config), [0, 1]);
            let (config, _) = Roster::new(path, ReplicaId(3)).load(&members).unwrap();
            assert_eq!(ids(&config), [0, 3], "a replica keeps its own address");
        }
    }

    /// The new replica's log is still at the point where the removed replica had that address.
    #[test]
    fn new_replica_restarts_at_the_address_of_a_removed_one() {
        for nodes in [NODES, ""] {
            let (_directory, path) = file(&text("listen = \"127.0.0.1:7402\"", nodes));
            let (config, _) = Roster::new(path, ReplicaId(3)).load(&members(&[0, 1, 2])).unwrap();
            assert_eq!(ids(&config), [0, 1, 3]);
        }
    }

    /// Either the log or the file may be the stale one.
    #[test]
    fn search_round_decides_an_address_conflict_between_log_and_file() {
        let nodes = NODES.replace("id = 1", "id = 3");
        let (_directory, path) = file(&text("", &nodes));
        let mut roster = Roster::new(path, ReplicaId(0));
        let members = members(&[0, 1, 2]);
        roster.load(&members).unwrap();
        for (extra_peers, expected) in
            [(ExtraPeers::FromFile, [0, 1, 2]), (ExtraPeers::PreferFile, [0, 2, 3])]
        {
            let mut ids = ids(&roster.configuration(&members, extra_peers).unwrap());
            ids.sort_unstable();
            assert_eq!(ids, expected);
        }
    }
}
