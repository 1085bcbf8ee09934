//! [`Undecodable`]: makes a leader give way if too few of its followers can decode its entries.
//!
//! During a rolling upgrade, a leader may propose a command that only it knows. The followers refuse that
//! entry, so neither it nor any later one commits. They can still decode heartbeats, which would keep them
//! from electing another leader.
//!
//! So a follower that has refused a batch gets no heartbeat until that batch has committed or the follower
//! takes it. If a majority can decode the batch, it commits at once, and the other followers have no reason
//! to disturb the leader.

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use replink_tokio::ReplicaId;

use crate::types::{Append, Types};

/// One group's node on one replica.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Follower {
    pub(crate) group: u64,
    pub(crate) slot: ReplicaId,
}

/// The followers that could not decode their last batch. All clients of a network share it, because openraft
/// sends heartbeats through other clients than entries.
#[derive(Default)]
pub(crate) struct Undecodable(Mutex<BTreeMap<Follower, RefusedBatch>>);

struct RefusedBatch {
    /// The leader's vote. Its type depends on the group.
    vote: Box<dyn Any + Send>,
    /// The index of the batch's last entry. The undecodable entry is this one or an earlier one.
    last_index: u64,
}

impl RefusedBatch {
    fn is_from<T: Types>(&self, vote: &T::Vote) -> bool {
        self.vote.downcast_ref::<T::Vote>() == Some(vote)
    }
}

impl Undecodable {
    /// Records that `follower` cannot decode a batch from the owner of `vote` that ends at `last_index`.
    pub(crate) fn insert<T: Types>(&self, follower: Follower, vote: &T::Vote, last_index: u64) {
        let mut batches = self.lock();
        // A repeated batch also has the entries that were written since. Under steady writes, its end would
        // never have committed.
        let earlier = batches.get(&follower).filter(|batch| batch.is_from::<T>(vote));
        let last_index = earlier.map_or(last_index, |batch| batch.last_index.min(last_index));
        batches.insert(follower, RefusedBatch { vote: Box::new(vote.clone()), last_index });
    }

    pub(crate) fn remove(&self, follower: Follower) {
        self.lock().remove(&follower);
    }

    pub(crate) fn contains(&self, follower: Follower) -> bool {
        self.lock().contains_key(&follower)
    }

    /// Returns whether `follower` must get no heartbeat from the leader whose vote and commit are those in
    /// `rpc`.
    pub(crate) fn withholds_heartbeat<T: Types>(&self, follower: Follower, rpc: &Append<T>) -> bool {
        let committed = rpc.leader_commit.as_ref().map(T::index);
        let batches = self.lock();
        batches
            .get(&follower)
            .is_some_and(|batch| batch.is_from::<T>(&rpc.vote) && committed < Some(batch.last_index))
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Follower, RefusedBatch>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
