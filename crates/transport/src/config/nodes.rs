//! The roster, `[[cluster.nodes]]`: reading and validation.

use std::collections::HashMap;

use replink_frame::ReplicaId;

use super::address::{self, Address};
use super::keys;
use super::reader::{Entry, Reporter, Table, integer_hint};
use super::text::quoted;
use crate::proto::mesh::Role;

/// One replica of the roster: a `[[cluster.nodes]]` table.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct NodeConfig {
    /// The replica's id, unique in the cluster.
    pub id: ReplicaId,
    /// The address that peers dial.
    pub address: Address,
    /// Whether the replica is a voter or a standby.
    pub role: Role,
}

impl NodeConfig {
    /// Creates the entry for replica `id`, which its peers dial at `address`.
    pub fn new(id: ReplicaId, address: impl Into<Address>, role: Role) -> Self {
        Self { id, address: address.into(), role }
    }
}

/// A roster entry from a file or a builder, before validation.
#[derive(Clone, Default, Debug)]
pub(super) struct NodeDraft {
    /// `None` if the id is missing or invalid.
    pub(super) id: Option<ReplicaId>,
    /// `None` if the address is missing or invalid.
    pub(super) address: Option<Address>,
    pub(super) role: Role,
}

impl NodeDraft {
    pub(super) fn resolve(&self) -> Option<NodeConfig> {
        Some(NodeConfig { id: self.id?, address: self.address.clone()?, role: self.role })
    }
}

impl From<&NodeConfig> for NodeDraft {
    fn from(node: &NodeConfig) -> Self {
        Self { id: Some(node.id), address: Some(node.address.clone()), role: node.role }
    }
}

/// Where a roster comes from, which tells the reader of an error where to correct it.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) enum RosterSource {
    /// `cluster.nodes`, in a file or in a builder.
    #[default]
    Settings,
    /// `ConfigLoader::default_nodes`.
    DefaultNodes,
}

/// The roster and this node's id, against which the pair file is validated.
pub(super) struct Members<'a> {
    pub(super) nodes: &'a [NodeConfig],
    /// Whether every entry was valid. If not, a replica that seems absent may be in an invalid entry.
    pub(super) complete: bool,
    /// `cluster.replica_id`.
    pub(super) replica: Option<ReplicaId>,
}

impl Members<'_> {
    /// Returns whether replica `id` is certainly not in the roster.
    pub(super) fn excludes(&self, id: ReplicaId) -> bool {
        self.complete && !self.nodes.iter().any(|node| node.id == id)
    }
}

/// The largest roster: one entry for each possible replica id.
const NODES_MAX: usize = 256;

const NODES_HINT: &str = "must be one [[cluster.nodes]] with id and address for each replica";

/// Reads `[[cluster.nodes]]`. An invalid value is reported and treated as absent.
pub(super) fn read(cluster: &Table<'_>) -> Vec<NodeDraft> {
    let Some(list) = cluster.entry("nodes") else {
        cluster.report_missing("nodes", NODES_HINT);
        return Vec::new();
    };
    read_list(&list)
}

/// Returns whether `list` would be a valid roster if the server had not declared all of `cluster.nodes` as
/// its own. The declarations of single keys in `own_keys`, such as `cluster.nodes.http_port`, still apply.
pub(super) fn is_valid_if_undeclared(list: &Entry<'_>, own_keys: &[String]) -> bool {
    let single_keys: Vec<_> = own_keys.iter().filter(|own| !keys::NODE.is_covered_by(own)).cloned().collect();
    list.passes(&single_keys, |list| check(&read_list(list), &list.reporter()))
}

/// Returns whether `list` is meant to be in replink's format. One valid entry shows that, so that a mistake
/// in another entry is reported instead of hiding the whole roster.
pub(super) fn has_valid_entry(list: &Entry<'_>, own_keys: &[String]) -> bool {
    let is_valid = |entry: &Entry<'_>| entry.passes(own_keys, |entry| drop(read_entry(entry)));
    list.is_list() && list.list(NODES_HINT).is_some_and(|entries| entries.iter().any(is_valid))
}

/// Returns whether `list` has entries, but none in replink's format. The server has then probably not
/// declared a roster of its own.
pub(super) fn may_be_foreign(list: &Entry<'_>) -> bool {
    let with_any_keys = [keys::NODE.path().to_owned()];
    !list.is_empty_list() && !has_valid_entry(list, &with_any_keys)
}

fn read_list(list: &Entry<'_>) -> Vec<NodeDraft> {
    let entries = list.list(NODES_HINT).unwrap_or_default();
    if entries.len() > NODES_MAX {
        list.report(format!("has {} entries", entries.len()), format!("must have at most {NODES_MAX}"));
        return Vec::new();
    }
    entries.iter().map(read_entry).collect()
}

fn read_entry(entry: &Entry<'_>) -> NodeDraft {
    let Some(node) = entry.table(&keys::NODE) else { return NodeDraft::default() };
    let hint = integer_hint(0, u8::MAX);
    let required = |key, hint: &str| {
        let entry = node.entry(key);
        if entry.is_none() {
            node.report_missing(key, hint);
        }
        entry
    };
    let id = required("id", &hint).and_then(|entry| entry.integer(&hint)).map(ReplicaId);
    let address = required("address", address::HINT).and_then(|entry| address::read(&entry));
    let role =
        node.entry("role").and_then(|entry| entry.parse_string("must be \"voter\" or \"standby\"", role));
    NodeDraft { id, address, role: role.unwrap_or_default() }
}

/// Parses the keyword of a role.
fn role(keyword: &str) -> Option<Role> {
    [Role::Voter, Role::Standby].into_iter().find(|role| role.as_str().eq_ignore_ascii_case(keyword))
}

/// Validates a roster that is being loaded or built.
///
/// Only this check requires an interface index. A roster in a log must keep opening without one.
pub(super) fn check_configured(nodes: &[NodeDraft], source: RosterSource, reporter: &Reporter<'_>) {
    let reporter = match source {
        RosterSource::DefaultNodes if !nodes.is_empty() => {
            reporter.outside_file("this roster comes from --node or from the server")
        }
        _ => *reporter,
    };
    check(nodes, &reporter);
    for (index, node) in nodes.iter().enumerate() {
        address::check_scope(&format!("nodes[{index}].address"), node.address.as_ref(), &reporter);
    }
}

/// Validates the roster: it is not empty, ids and addresses are unique, and addresses are dialable.
pub(super) fn check(nodes: &[NodeDraft], reporter: &Reporter<'_>) {
    if nodes.is_empty() {
        reporter.conflict(["nodes"], "is an empty list", NODES_HINT);
    }
    let (mut ids, mut addresses) = (HashMap::new(), HashMap::new());
    for (index, node) in nodes.iter().enumerate() {
        if let Some(id) = node.id {
            let key = format!("nodes[{index}].id");
            if let Some(other) = ids.insert(id, key.clone()) {
                let problem = format!("is {id}, as in {}", location(&other, reporter));
                reporter.error(&key, problem, "each replica needs a unique id");
            }
        }
        if let Some(address) = &node.address {
            let key = format!("nodes[{index}].address");
            if !address.is_dialable() {
                let hint = "use the address that peers dial, and put the bind address in cluster.listen";
                reporter.error(&key, "has a wildcard address or port 0, which peers cannot dial", hint);
            }
            if let Some(other) = addresses.insert(address.canonical(), key.clone()) {
                let problem = format!("duplicates the address in {}", location(&other, reporter));
                reporter.error(&key, problem, "each replica needs a unique address");
            }
        }
    }
}

/// Validates a roster from the embedder's log or from a peer. Unlike a file's roster, it may be empty or lack
/// this replica.
///
/// `version` is the roster's own version. `joined` gives, for each member, the version of the roster that
/// first had it.
pub(crate) fn check_roster(
    nodes: &[NodeConfig],
    version: u64,
    joined: impl IntoIterator<Item = (ReplicaId, u64)>,
) -> Result<(), super::ConfigErrors> {
    let collector = super::reader::Collector::without_file();
    let reporter = Reporter::new(&collector, None);
    if !nodes.is_empty() {
        check(&nodes.iter().map(NodeDraft::from).collect::<Vec<_>>(), &reporter);
    }
    for (id, joined) in joined.into_iter().filter(|&(_, joined)| joined > version) {
        let problem = format!("has version {version}, but replica {id} joined at {joined}");
        reporter.conflict(["nodes"], problem, "a member cannot join after the version of its roster");
    }
    collector.finish(Some(()))
}

/// Reports a `replica_id` that is not in the roster. Skipped if an entry is invalid, because that may be the
/// one meant. `host_name` is the name that the id comes from, if it does.
pub(super) fn check_replica(
    nodes: &[NodeDraft],
    source: RosterSource,
    replica: Option<ReplicaId>,
    host_name: Option<&str>,
    reporter: &Reporter<'_>,
) {
    let ids: Option<Vec<_>> = nodes.iter().map(|node| node.resolve().map(|node| node.id)).collect();
    let (Some(id), Some(ids)) = (replica, ids.filter(|ids| !ids.is_empty())) else { return };
    if !ids.contains(&id) {
        let ids: Vec<String> = ids.iter().map(ToString::to_string).collect();
        let roster = match source {
            RosterSource::Settings => "cluster.nodes",
            RosterSource::DefaultNodes => "the roster from --node or from the server",
        };
        let origin = host_name.map_or_default(|name| format!(" from the host name {}", quoted(name)));
        let problem = format!("is {id}{origin}, which is not in {roster}");
        reporter.error("replica_id", problem, format!("must be one of {}", ids.join(", ")));
    }
}

/// Describes where `key` is set: by line in a file, and by its full name otherwise.
fn location(key: &str, reporter: &Reporter<'_>) -> String {
    reporter.line(key).map_or_else(|| format!("cluster.{key}"), |line| format!("line {line}"))
}
