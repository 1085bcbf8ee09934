//! [`CrashedPeer`]: a replica that links with the leader once, and is down from then on.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use anyhow::{Result, ensure};
use bytes::Bytes;
use replink_transport::frame::{GenericHeader, ReplicaId};
use replink_transport::node::{Event, Handle};

use crate::contenders::replicas::{Replica, SENDER};

/// A node has less state for a peer that it has never reached, so a missing replica would not do.
#[derive(Clone)]
pub(super) struct CrashedPeer {
    id: ReplicaId,
    lanes: u16,
    has_crashed: Arc<AtomicBool>,
}

impl CrashedPeer {
    /// Runs `replica` on a thread of its own, until all of its `lanes` to the leader are up.
    pub(super) fn start(replica: Replica, lanes: u16) -> Result<Self> {
        let peer = Self { id: replica.id(), lanes, has_crashed: Arc::default() };
        let has_crashed = Arc::clone(&peer.has_crashed);
        let mut shard = replica.into_node()?.into_shards(1)?.remove(0);
        thread::spawn(move || {
            let mut links = 0;
            while links < lanes {
                let mut events = shard.poll(None).expect("the driver works");
                while let Some(event) = events.next() {
                    links += u16::from(matches!(event, Event::Up(up) if up.peer.replica == SENDER));
                }
            }
            drop(shard);
            has_crashed.store(true, Ordering::Release);
        });
        Ok(peer)
    }

    /// Returns whether the replica has crashed, and the `leader` has lost all links to it.
    pub(super) fn is_down_for(&self, leader: &Handle) -> bool {
        self.has_crashed.load(Ordering::Acquire)
            && (0..self.lanes).all(|lane| leader.link(self.id, lane).is_none())
    }

    /// Queues a frame, which the `leader` must refuse.
    pub(super) fn queue(&self, leader: &Handle, header: &GenericHeader, body: Bytes) -> Result<()> {
        let result = leader.queue(self.id, header, body);
        ensure!(result.is_err_and(|error| error.is_gone()), "replica {} is not down", self.id);
        Ok(())
    }
}
