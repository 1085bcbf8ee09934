//! A thread-per-core replica on two compio runtimes. Shard 0 authenticates the links, and shard 1 uses them through a
//! [`Messenger`].
//!
//! Given a number, the replica sends that many requests to every peer and then broadcasts a commit. Without one, it
//! answers the requests. Every replica exits after the commit.

use std::collections::HashMap;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use compio::runtime::Runtime;
use compio::runtime::fd::PollFd;
use compio::time::timeout;
use embedders::{Arguments, Failure, say_answers};
use futures_lite::future::yield_now;
use replink_requests::{Class, Messenger, Received, RequestId};
use replink_transport::frame::ReplicaId;
use replink_transport::node::{Node, NodeOptions, Placement, Shard};

/// The longest wait of an idle loop. A shard that is not polled for `heartbeat_timeout` counts as stalled.
const IDLE_MAX: Duration = Duration::from_secs(1);

/// The time limit of each request, and of the shutdown.
const TIMEOUT: Duration = Duration::from_secs(30);

fn main() -> Result<(), Failure> {
    let Arguments { config, replica, peers, prepares } = Arguments::parse()?;
    let options = NodeOptions::new(replica).placement(Placement::Function(Arc::new(|_peer| 1)));
    let shards = Node::bind(config, options)?.into_shards(2)?;
    let [control, worker] = shards.try_into().map_err(|_| "the node does not have two shards")?;
    // Shard 0 owns no link here, so its messenger receives nothing.
    let control = thread::spawn(|| Runtime::new()?.block_on(drive(control, |_, _| Ok(()))));
    let mut replica = Replica { peers: peers.len(), prepares, pending: HashMap::new(), answers: 0 };
    Runtime::new()?.block_on(drive(worker, |messenger, received| replica.handle(messenger, received)))?;
    control.join().map_err(|_| "shard 0 panicked")?
}

/// Runs a shard and its messenger as a task of the current runtime, until the node stops.
async fn drive(
    mut shard: Shard,
    mut handle: impl FnMut(&mut Messenger, Received) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let mut messenger = Messenger::new(&mut shard);
    let descriptor = PollFd::new(shard.as_fd().try_clone_to_owned()?)?;
    while !shard.is_stopped() {
        let wait = [messenger.flush(), shard.timeout()].into_iter().flatten().fold(IDLE_MAX, Duration::min);
        if wait.is_zero() {
            yield_now().await;
        } else if let Ok(ready) = timeout(wait, descriptor.read_ready()).await {
            ready?;
        }
        let mut events = shard.poll(Some(Duration::ZERO))?;
        while let Some(event) = events.next() {
            messenger.handle_event(event);
        }
        while let Some(received) = messenger.recv() {
            handle(&mut messenger, received)?;
        }
    }
    Ok(())
}

/// The application. It gives up if a request fails.
struct Replica {
    peers: usize,
    /// How many requests to send to each peer, or `None` to only answer.
    prepares: Option<u32>,
    /// The peer and the number of each request in flight.
    pending: HashMap<RequestId, (ReplicaId, u32)>,
    /// The replies that this replica has received or sent.
    answers: usize,
}

impl Replica {
    fn handle(&mut self, messenger: &mut Messenger, received: Received) -> Result<(), Failure> {
        match received {
            Received::PeerUp(peer) => self.prepare(messenger, peer, 0)?,
            Received::Request(operation, request) => {
                messenger.reply(request, operation)?;
                self.answers += 1;
            }
            Received::Reply(id, reply) => {
                let (peer, number) = self.pending.remove(&id).ok_or("a reply without a request")?;
                if reply? != operation(number) {
                    return Err(format!("replica {peer} acknowledged another operation").into());
                }
                self.answers += 1;
                self.prepare(messenger, peer, number + 1)?;
                if self.prepares.is_some_and(|prepares| self.answers == self.peers * prepares as usize) {
                    let errors = messenger.broadcast(Class::Ordered, &"commit".into());
                    errors.into_iter().try_for_each(Err)?;
                    self.finish(messenger);
                }
            }
            Received::Message(..) => self.finish(messenger),
            _ => {}
        }
        Ok(())
    }

    fn prepare(&mut self, messenger: &mut Messenger, peer: ReplicaId, number: u32) -> Result<(), Failure> {
        if self.prepares.is_some_and(|prepares| number < prepares) {
            let id = messenger.request(peer, Class::Ordered, operation(number), TIMEOUT)?;
            self.pending.insert(id, (peer, number));
        }
        Ok(())
    }

    fn finish(&self, messenger: &mut Messenger) {
        say_answers(self.answers);
        messenger.shutdown(TIMEOUT);
    }
}

fn operation(number: u32) -> Bytes {
    format!("operation {number}").into()
}
