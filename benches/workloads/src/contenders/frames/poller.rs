//! [`Poller`]: a shard, and how its task waits for it.

use std::io;
use std::time::Duration;

use replink_tokio::RuntimeDriver;
use replink_transport::driver::{Driver, SystemDriver};
use replink_transport::node::{Events, Handle, Node, Shard};

use super::sockets::{CompioSocket, Socket, TokioSocket};

pub(super) trait Poller: Sized + 'static {
    /// Selects the runtime of the task.
    type Socket: Socket;
    type Driver: Driver;
    /// A shard that can still move to its thread.
    type Unattached: Send + 'static;

    /// Whether a poll that waits keeps the thread's other tasks from running.
    const BLOCKS_THREAD: bool = false;

    fn split(node: Node, shards: usize) -> io::Result<Vec<Self::Unattached>>;

    /// Binds `shard` to the current thread's runtime.
    fn attach(shard: Self::Unattached) -> io::Result<Self>;

    /// Starts a node with one shard on the current thread.
    fn start(node: Node) -> io::Result<Self> {
        Self::attach(Self::split(node, 1)?.remove(0))
    }

    fn handle(&self) -> Handle;

    /// May return `None` if `wait_max` has passed.
    async fn poll(&mut self, wait_max: Option<Duration>) -> io::Result<Option<Events<'_, Self::Driver>>>;
}

/// The shard blocks the thread, so the runtime takes no part in the traffic.
impl Poller for Shard {
    type Socket = CompioSocket;
    type Driver = SystemDriver;
    type Unattached = Self;

    const BLOCKS_THREAD: bool = true;

    fn split(node: Node, shards: usize) -> io::Result<Vec<Self>> {
        node.into_shards(shards)
    }

    fn attach(shard: Self) -> io::Result<Self> {
        Ok(shard)
    }

    fn handle(&self) -> Handle {
        self.handle()
    }

    #[inline]
    async fn poll(&mut self, wait_max: Option<Duration>) -> io::Result<Option<Events<'_>>> {
        self.poll(wait_max).map(Some)
    }
}

impl Poller for replink_compio::AsyncShard {
    type Socket = CompioSocket;
    type Driver = SystemDriver;
    type Unattached = Shard;

    fn split(node: Node, shards: usize) -> io::Result<Vec<Shard>> {
        node.into_shards(shards)
    }

    fn attach(shard: Shard) -> io::Result<Self> {
        Self::new(shard)
    }

    fn handle(&self) -> Handle {
        self.shard().handle()
    }

    #[inline]
    async fn poll(&mut self, wait_max: Option<Duration>) -> io::Result<Option<Events<'_>>> {
        self.poll(wait_max).await.map(Some)
    }
}

impl Poller for replink_tokio::AsyncShard {
    type Socket = TokioSocket;
    type Driver = RuntimeDriver;
    type Unattached = Self;

    fn split(node: Node, shards: usize) -> io::Result<Vec<Self>> {
        replink_tokio::into_shards(node, shards)
    }

    fn attach(shard: Self) -> io::Result<Self> {
        Ok(shard)
    }

    fn handle(&self) -> Handle {
        self.handle()
    }

    #[inline]
    async fn poll(&mut self, wait_max: Option<Duration>) -> io::Result<Option<Events<'_, RuntimeDriver>>> {
        match wait_max {
            None => self.poll().await.map(Some),
            Some(wait_max) => tokio::time::timeout(wait_max, self.poll()).await.ok().transpose(),
        }
    }
}
