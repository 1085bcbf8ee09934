//! [`LogRosters`]: what the embedder's log says about the membership.

use super::CommittedRoster;
use crate::config::{ConfigErrors, NodeConfig, check_roster};
use crate::proto::mesh::Role;

/// The two rosters of a log that [`Handle::follow_log`](crate::node::Handle::follow_log) needs. The default
/// describes an empty log.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct LogRosters {
    pub(super) latest: CommittedRoster,
    pub(super) committed: CommittedRoster,
    pub(super) is_catching_up: bool,
}

impl LogRosters {
    /// Takes the last roster that the log has stored, committed or not, and the last one that it has
    /// committed. Pass the default roster for one that the log lacks.
    ///
    /// A change is pending while the two differ in their version or their members.
    pub fn new(latest: CommittedRoster, committed: CommittedRoster) -> Self {
        Self { latest, committed, is_catching_up: false }
    }

    /// Says that the log may lack entries that this replica has stored before ([I-12](crate::protocol#i-12)).
    ///
    /// Only a server that lets a voter return under its id with an empty disk needs this. Set it until that
    /// voter has the leader's log, also across restarts. A replica that has joined needs nothing: its
    /// [`Identity`](super::Identity) shows how far it must catch up.
    pub fn catching_up(self, is_catching_up: bool) -> Self {
        Self { is_catching_up, ..self }
    }

    /// Checks that the ids and the addresses in each roster are unique and usable.
    pub(crate) fn check(&self) -> Result<(), ConfigErrors> {
        check_roster(&self.latest.nodes(), self.latest.version(), [])?;
        self.committed.check()
    }
}

/// I-14: returns the members of `latest`, and as standbys those that it drops from `committed`.
///
/// A dropped member needs its links until the change commits, because it may be the leader.
pub(super) fn members_to_link(latest: &CommittedRoster, committed: &CommittedRoster) -> Vec<NodeConfig> {
    let mut linked = latest.nodes();
    for old in committed.nodes() {
        let address = old.address.canonical();
        if linked.iter().all(|new| new.id != old.id && new.address.canonical() != address) {
            linked.push(NodeConfig::new(old.id, old.address, Role::Standby));
        }
    }
    linked
}
