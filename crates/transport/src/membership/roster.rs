//! [`CommittedRoster`]: the members of a cluster, as of one entry in the embedder's log.

use replink_frame::ReplicaId;

use super::HistoryId;
use crate::config::{Address, ConfigErrors, NodeConfig, check_roster};
use crate::proto::mesh::Role;

/// One entry of a [`CommittedRoster`].
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Member {
    /// The member's id. A later member may reuse it.
    pub id: ReplicaId,
    /// The address that peers dial.
    pub address: Address,
    /// Whether the member votes.
    pub role: Role,
    /// The version at which the member joined, which may be 0 for a founder. It lets a removed replica see
    /// that its id now belongs to another.
    ///
    /// It must be above the version of every roster in which the id belonged to another member, and at most
    /// the version of the first roster that has this member.
    pub joined: u64,
}

impl Member {
    /// Creates an entry.
    pub fn new(id: ReplicaId, address: impl Into<Address>, role: Role, joined: u64) -> Self {
        Self { id, address: address.into(), role, joined }
    }
}

/// Makes the node a founder.
impl From<NodeConfig> for Member {
    fn from(node: NodeConfig) -> Self {
        Self::new(node.id, node.address, node.role, 0)
    }
}

impl From<Member> for NodeConfig {
    fn from(member: Member) -> Self {
        Self::new(member.id, member.address, member.role)
    }
}

/// A roster that the embedder has committed, with its version. The default is empty, and has version 0.
///
/// With the `serde` feature, it can be stored in any format.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CommittedRoster {
    version: u64,
    history: Option<HistoryId>,
    /// In the order of their ids.
    members: Vec<Member>,
}

impl CommittedRoster {
    /// Creates a roster. `version` must grow with each change, and mean the same on every replica, as the
    /// index of the log entry does.
    pub fn new(version: u64, members: impl IntoIterator<Item: Into<Member>>) -> Self {
        let mut members: Vec<Member> = members.into_iter().map(Into::into).collect();
        members.sort_by_key(|member| member.id);
        Self { version, history: None, members }
    }

    /// Names the history that this roster belongs to. Versions can be compared only within one history.
    pub fn with_history(self, history: impl Into<Option<HistoryId>>) -> Self {
        Self { history: history.into(), ..self }
    }

    /// Returns the history, if the embedder names one.
    pub fn history(&self) -> Option<HistoryId> {
        self.history
    }

    /// Returns the version.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Returns the members, in the order of their ids.
    pub fn members(&self) -> &[Member] {
        &self.members
    }

    /// Returns the member with this id.
    pub fn get(&self, id: ReplicaId) -> Option<&Member> {
        self.members.iter().find(|member| member.id == id)
    }

    /// Returns the members as entries for [`Config::with_nodes`](crate::Config::with_nodes).
    pub fn nodes(&self) -> Vec<NodeConfig> {
        self.members.iter().cloned().map(NodeConfig::from).collect()
    }

    /// I-4: checks that ids and addresses are unique and usable, and that no member has joined after this
    /// version.
    pub(crate) fn check(&self) -> Result<(), ConfigErrors> {
        check_roster(
            &self.nodes(),
            self.version,
            self.members.iter().map(|member| (member.id, member.joined)),
        )
    }
}

/// Whether a committed roster has this replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Standing {
    /// It does.
    Member,
    /// The roster is from before this replica joined, or after it was removed. The node keeps running until
    /// the embedder stops it.
    Absent,
}
