//! Decides which replica a starting process is: a founder, a member from its log, or a new one.

use std::collections::BTreeMap;
use std::path::Path;

use openraft::BasicNode;
use replink_tokio::{ClusterOptions, Config, ReplicaId};

use crate::address::is_same_address;
use crate::join::{JoinData, join};
use crate::leader::Joiner;
use crate::roster::Roster;
use crate::settings::ServeArguments;
use crate::storage::{self, LogStore, StateMachine};
use crate::types::StoredMembership;

/// What a replica needs to start its node.
pub(crate) struct Identity {
    pub(crate) replica: ReplicaId,
    pub(crate) config: Config,
    pub(crate) options: ClusterOptions,
    pub(crate) roster: Roster,
    /// The latest membership in the log, or an empty one after a join.
    pub(crate) stored: StoredMembership,
    /// The first membership, if this replica has to write it into its log. Otherwise empty.
    pub(crate) founders: BTreeMap<u64, BasicNode>,
}

impl Identity {
    /// Joins the cluster first if `arguments` ask for that and the log does not name this replica.
    pub(crate) async fn establish(
        arguments: &ServeArguments,
        mut file: Config,
        replica: Option<ReplicaId>,
        directory: &Path,
        (log, state): (&LogStore, &StateMachine),
    ) -> Result<Self, Box<dyn std::error::Error + Send + Sync>> {
        let (path, (applied, applied_membership)) = (arguments.config.display(), state.applied()?);
        let mut stored = log.last_membership(applied)?.unwrap_or(applied_membership);
        let is_member = replica.is_some_and(|replica| stored.get_node(&replica.0.into()).is_some());
        let mut founders = BTreeMap::new();
        let (replica, options) = match &arguments.join {
            // A predecessor has stopped by now, so its successor must not wait for the other members.
            Some(member) if !is_member && !arguments.take_over => {
                let joiner = Joiner { id: replica.map(|replica| replica.0), has_log: !log.is_pristine() };
                let owns_id = replica.is_some() && storage::owner_id(directory) == replica;
                let data = JoinData { joiner, owns_id };
                let entry = join(&file, member, arguments.advertise.as_ref(), data).await?;
                file = file.with_nodes(entry.roster.nodes()).map_err(|errors| errors.to_string())?;
                // The members from the join are newer than any in the log.
                stored = StoredMembership::default();
                (entry.member.id, ClusterOptions::new(entry.member.id).joined_in(entry.roster))
            }
            _ => {
                let replica = replica.ok_or_else(|| missing_id(arguments))?;
                if file.nodes.is_empty() && stored.log_id().is_none() {
                    let remedy = "list the founding replicas for the first start, or pass --join";
                    return Err(format!("{path} has no cluster.nodes and the log is empty; {remedy}").into());
                }
                if log.is_pristine() && arguments.join.is_none() && file.node(replica).is_some() {
                    founders.extend(
                        file.nodes.iter().map(|node| (node.id.0.into(), BasicNode::new(&node.address))),
                    );
                }
                (replica, ClusterOptions::new(replica))
            }
        };
        warn_of_ignored_address(arguments, &file, replica, &stored);
        let roster = Roster::new(replica, &file, &stored).ok_or_else(|| {
            format!(
                "{path} does not list replica {replica} and has no cluster.listen; set cluster.listen on a replica \
                 that is joining the cluster"
            )
        })?;
        Ok(Self { replica, config: roster.configuration(file, &stored)?, options, roster, stored, founders })
    }
}

/// Warns if `--advertise`, or else the file, gives `replica` another address than its log does. The log decides.
fn warn_of_ignored_address(
    arguments: &ServeArguments,
    file: &Config,
    replica: ReplicaId,
    stored: &StoredMembership,
) {
    let Some(logged) = stored.get_node(&replica.0.into()).map(|node| &node.addr) else { return };
    let (given, source) = match (&arguments.advertise, file.node(replica)) {
        (Some(advertised), _) => (advertised, "--advertise"),
        (None, Some(listed)) => (&listed.address, "cluster.nodes"),
        (None, None) => return,
    };
    if !is_same_address(logged, &given.to_string()) {
        tracing::warn!(
            "replica {replica} is a member at {logged}, so it ignores {given} from {source}, and its peers still dial \
             {logged}; to move one replica, remove it and join with an empty directory; to move all, restore a backup"
        );
    }
}

pub(crate) fn missing_id(arguments: &ServeArguments) -> String {
    format!(
        "{} has no cluster.replica_id; set it, or pass --replica-id or --join",
        arguments.config.display()
    )
}
