//! Decides which replica a starting process is: a founder, a member from its log, or a new one.

use std::collections::BTreeMap;

use openraft::BasicNode;
use replink_tokio::{ClusterOptions, Config, ReplicaId};

use crate::join::{Joiner, join};
use crate::roster::Roster;
use crate::settings::ServeArguments;
use crate::storage::{LogStore, StateMachine};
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
        (log, state): (&LogStore, &StateMachine),
    ) -> Result<Self, Box<dyn std::error::Error + Send + Sync>> {
        let (path, (applied, applied_membership)) = (arguments.config.display(), state.applied()?);
        let mut stored = log.last_membership(applied)?.unwrap_or(applied_membership);
        let is_member = replica.is_some_and(|replica| stored.get_node(&replica.0.into()).is_some());
        let mut founders = BTreeMap::new();
        let (replica, options) = match &arguments.join {
            // A predecessor has stopped by now, so its successor must not wait for the other members.
            Some(member) if !is_member && !arguments.take_over => {
                let request = Joiner { id: replica.map(|replica| replica.0), has_log: !log.is_pristine() };
                let joined = join(&file, member, arguments.advertise.as_ref(), request).await?;
                file = file.with_nodes(joined.roster.nodes()).map_err(|errors| errors.to_string())?;
                // The members from the join are newer than any in the log.
                stored = StoredMembership::default();
                (joined.member.id, ClusterOptions::new(joined.member.id).joined_at(joined.roster.version()))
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
        let roster = Roster::new(replica, &file, &stored).ok_or_else(|| {
            format!(
                "{path} does not list replica {replica} and has no cluster.listen; set cluster.listen on a replica \
                 that is joining the cluster"
            )
        })?;
        Ok(Self { replica, config: roster.configuration(file, &stored)?, options, roster, stored, founders })
    }
}

pub(crate) fn missing_id(arguments: &ServeArguments) -> String {
    format!(
        "{} has no cluster.replica_id; set it, or pass --replica-id or --join",
        arguments.config.display()
    )
}
