//! [`CrashedPeer`]: a replica that links with the leader once, and is down from then on.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Result, ensure};
use bytes::Bytes;
use replink_transport::frame::{GenericHeader, ReplicaId};
use replink_transport::node::Handle;

use crate::contenders::replicas::Replica;

/// How often the replica checks whether it should crash.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// A node has less state for a peer that it has never reached, so a missing replica would not do.
#[derive(Clone)]
pub(super) struct CrashedPeer {
    id: ReplicaId,
    lanes: u16,
    must_crash: Arc<AtomicBool>,
}

impl CrashedPeer {
    /// Runs `replica` on a thread of its own, until [`CrashedPeer::poll_crash`] ends it.
    pub(super) fn start(replica: Replica, lanes: u16) -> Result<Self> {
        let peer = Self { id: replica.id(), lanes, must_crash: Arc::default() };
        let must_crash = Arc::clone(&peer.must_crash);
        let mut shard = replica.into_node()?.into_shards(1)?.remove(0);
        thread::spawn(move || {
            while !must_crash.load(Ordering::Acquire) {
                let mut events = shard.poll(Some(POLL_INTERVAL)).expect("the driver works");
                while events.next().is_some() {}
            }
        });
        Ok(peer)
    }

    /// Crashes the replica once the `leader` has a link on each lane. Returns whether the leader has since
    /// lost them all.
    pub(super) fn poll_crash(&self, leader: &Handle) -> bool {
        let is_crashing = self.must_crash.load(Ordering::Acquire);
        let links = (0..self.lanes).filter(|&lane| leader.link(self.id, lane).is_some()).count();
        if links == usize::from(self.lanes) {
            self.must_crash.store(true, Ordering::Release);
        }
        is_crashing && links == 0
    }

    /// Queues a frame, which the `leader` must refuse.
    pub(super) fn queue(&self, leader: &Handle, header: &GenericHeader, body: Bytes) -> Result<()> {
        let result = leader.queue(self.id, header, body);
        ensure!(result.is_err_and(|error| error.is_gone()), "replica {} is not down", self.id);
        Ok(())
    }
}
