//! `serve --join`: a new replica asks any member to add it.
//!
//! The leader adds the joiner as a learner, and replink then tells the joiner its ID. Once the joiner has caught up, it
//! asks to become a voter. The joiner drives both steps and may repeat either, so no crash leaves a join stuck.

use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use replink_tokio::{Config, Join, JoinRequest, Joined, ReplicaId};
use replink_transport::config::Address;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use crate::address::canonical_address;
use crate::leader::Leader;
use crate::peers::{OperationError, encode};
use crate::storage::StateReader;
use crate::store::Store;
use crate::types::{Raft, RaftMetrics};

/// The pause before a learner asks again to become a voter.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// What a joiner says about itself.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Joiner {
    /// The ID that its operator has chosen, or that an earlier attempt has got.
    pub(crate) id: Option<u8>,
    /// Whether its log holds anything.
    pub(crate) has_log: bool,
}

/// Asks the replica at `member` to add this one, which its peers reach at `advertised` or else at `cluster.listen`.
pub(crate) async fn join(
    config: &Config,
    member: &Address,
    advertised: Option<&Address>,
    joiner: Joiner,
) -> Result<Joined, String> {
    let own =
        advertised.or(config.listen.as_ref()).filter(|own| canonical_address(&own.to_string()).is_some());
    let own =
        own.ok_or("--join needs the address at which peers reach this replica; pass --advertise HOST:PORT")?;
    let join =
        Join::new(own.clone(), member.clone()).data(encode(&joiner).map_err(|error| error.to_string())?);
    replink_tokio::join(config, join).await.map_err(|error| format!("cannot join through {member}: {error}"))
}

/// Waits until this replica has caught up with the entry that added it, and makes it a voter.
pub(crate) async fn become_voter(store: Store) {
    let has_arrived =
        |metrics: &RaftMetrics| metrics.committed_membership_config.get_node(&store.id).is_some();
    while let Ok(metrics) = store.raft.wait(None).metrics(has_arrived, "this replica is a member").await {
        let membership = metrics.membership_config;
        let Some(own) = membership.get_node(&store.id) else { return };
        if membership.voter_ids().any(|voter| voter == store.id) {
            return;
        }
        match store.add(store.id, own.addr.clone()).await {
            Ok(()) => return,
            Err(error) => tracing::warn!("this replica is not a voter yet: {error}; asking again"),
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// The members' side of a join.
pub(crate) struct Admission {
    pub(crate) raft: Raft,
    pub(crate) leader: Leader,
    pub(crate) state: StateReader,
}

impl Admission {
    /// Answers a joiner. Dropping the request makes it ask again.
    pub(crate) async fn answer(&self, request: JoinRequest) {
        let leader = self.raft.metrics().borrow_watched().current_leader;
        let Some(leader) = leader.and_then(|leader| u8::try_from(leader).ok()) else { return };
        if u64::from(leader) != *self.raft.node_id() {
            return request.redirect(ReplicaId(leader));
        }
        let Ok(joiner) = postcard::from_bytes(request.data()) else {
            return request.refuse("the joiner is not a replica of this store");
        };
        match self.leader.admit(request.member().address.to_string(), joiner, &self.state).await {
            Ok(()) => request.accept(),
            Err(OperationError::Invalid(reason)) => request.refuse(&reason),
            Err(error) => tracing::info!("cannot add {} yet: {error}", request.member().address),
        }
    }
}
