//! The node beneath a cluster, with its socket type erased.
//!
//! This lets a [`Cluster`](super::Cluster) have the same type on real sockets and in a simulation.

use std::any::Any;

use bytes::Bytes;
use replink_transport::config::NodeConfig;
use replink_transport::driver::Socket;
use replink_transport::frame::{Command, GenericHeader, ReplicaId};
use replink_transport::node::{Handle, LinkSender, NodeStats, ReloadError};
use replink_transport::{Config, LinkId, SendError};

/// The methods of [`Handle`] that a cluster uses.
pub(super) trait AnyNode: Any + Send + Sync {
    /// Returns a sender for `link`, unless it has ended or been replaced already.
    fn sender(&self, link: LinkId, peer: ReplicaId, lane: u16) -> Option<Box<dyn AnySender>>;
    fn permits(&self, replica: ReplicaId, command: Command) -> bool;
    fn stats(&self) -> NodeStats;
    fn config(&self) -> Config;
    fn reload(&self, config: Config) -> Result<(), ReloadError>;
    fn set_nodes(&self, nodes: Vec<NodeConfig>) -> Result<(), ReloadError>;
    fn shutdown(&self);
}

impl<S: Socket> AnyNode for Handle<S> {
    fn sender(&self, link: LinkId, peer: ReplicaId, lane: u16) -> Option<Box<dyn AnySender>> {
        let sender = self.sender(peer, lane).filter(|sender| sender.link() == link)?;
        Some(Box::new(sender))
    }

    fn permits(&self, replica: ReplicaId, command: Command) -> bool {
        self.permits(replica, command)
    }

    fn stats(&self) -> NodeStats {
        self.stats()
    }

    fn config(&self) -> Config {
        self.config()
    }

    fn reload(&self, config: Config) -> Result<(), ReloadError> {
        self.reload(config)
    }

    fn set_nodes(&self, nodes: Vec<NodeConfig>) -> Result<(), ReloadError> {
        self.set_nodes(nodes)
    }

    fn shutdown(&self) {
        self.shutdown();
    }
}

/// When a frame is written to the socket.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Write {
    /// By the caller.
    Now,
    /// By the shard, when it is next polled.
    OnNextPoll,
}

/// The methods of [`LinkSender`] that a cluster uses.
pub(super) trait AnySender: Send {
    fn transmit(&self, header: &GenericHeader, body: Bytes, write: Write) -> Result<(), SendError>;
}

impl<S: Socket> AnySender for LinkSender<S> {
    fn transmit(&self, header: &GenericHeader, body: Bytes, write: Write) -> Result<(), SendError> {
        match write {
            Write::Now => self.send(header, body).map(drop),
            Write::OnNextPoll => self.queue(header, body),
        }
    }
}
