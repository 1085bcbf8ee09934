//! A replica that polls its shard in a tokio task, next to the application's own tasks: here, one sender per
//! peer.

use std::collections::{BTreeSet, HashMap};

use bytes::Bytes;
use embedders::{Arguments, Failure, answer, complain, operation, say_answers};
use replink_tokio::into_shards;
use replink_transport::frame::{Command, GenericHeader, ReplicaId};
use replink_transport::node::{Event, Handle, Node, NodeOptions};
use tokio::runtime::Builder;
use tokio::sync::mpsc::error::SendError;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

type Frame = (GenericHeader, Bytes);

fn main() -> Result<(), Failure> {
    // The shard and all other tasks share one thread.
    Builder::new_current_thread().enable_all().build()?.block_on(run(Arguments::parse()?))
}

/// Handles the shard's events and passes outgoing frames to the sender tasks.
async fn run(Arguments { config, replica, peers, prepares }: Arguments) -> Result<(), Failure> {
    let shards = into_shards(Node::bind(config, NodeOptions::new(replica))?, 1)?;
    let Some(mut shard) = shards.into_iter().next() else { return Err("the node has no shard".into()) };
    let handle = shard.handle();
    let views = 0..prepares.unwrap_or(0);
    // The Prepares that are not yet acknowledged, by peer and view.
    let mut unanswered: BTreeSet<(ReplicaId, u32)> =
        peers.iter().flat_map(|&peer| views.clone().map(move |view| (peer, view))).collect();
    let mut expected = prepares.map(|_| unanswered.len());
    let mut outgoing = Outgoing { handle: handle.clone(), peers: HashMap::new() };
    while !shard.is_stopped() {
        if let Some(count) = expected.take_if(|_| unanswered.is_empty()) {
            say_answers(count);
            handle.shutdown();
        }
        let mut events = shard.poll().await?;
        while let Some(event) = events.next() {
            match event {
                // Send all unacknowledged Prepares: they may have been lost with the previous link.
                Event::Up(up) => {
                    let peer = up.peer.replica;
                    for &(_, view) in unanswered.range((peer, 0)..=(peer, u32::MAX)) {
                        outgoing.send((peer, 0), operation(handle.cluster(), view));
                    }
                }
                Event::Frame { peer, frame, .. } if frame.header().command == Command::PREPARE_OK => {
                    unanswered.remove(&(peer, frame.header().view.get()));
                }
                Event::Frame { peer, lane, frame, .. } => {
                    if let Some(answer) = answer(frame.header(), frame.body()) {
                        outgoing.send((peer, lane), (answer, Bytes::new()));
                    }
                }
                _ => {}
            }
        }
    }
    Ok(())
}

/// One channel and sender task per peer and lane, so that a slow peer does not delay the others.
struct Outgoing {
    handle: Handle,
    peers: HashMap<(ReplicaId, u16), UnboundedSender<Frame>>,
}

impl Outgoing {
    fn send(&mut self, to: (ReplicaId, u16), mut frame: Frame) {
        if let Some(frames) = self.peers.get(&to) {
            match frames.send(frame) {
                Ok(()) => return,
                // The task exited when the peer was removed from the roster. The peer is back, so start
                // another.
                Err(SendError(unsent)) => frame = unsent,
            }
        }
        let (sender, frames) = unbounded_channel();
        let _ = sender.send(frame); // cannot fail: the receiver is still here
        self.peers.insert(to, sender);
        // A `Handle` and its futures can be used from any task or thread.
        tokio::spawn(deliver(self.handle.clone(), to, frames));
    }
}

/// Sends frames to one peer, waiting under backpressure. The peer matches acknowledgements by view, so they
/// may go out on any link.
async fn deliver(handle: Handle, (peer, lane): (ReplicaId, u16), mut frames: UnboundedReceiver<Frame>) {
    while let Some((header, body)) = frames.recv().await {
        loop {
            // This fails once the node shuts down or the peer is removed from the roster.
            let Ok(sender) = handle.when_up(peer, lane).await else { return };
            match sender.queue(&header, body.clone()) {
                Ok(()) => break,
                // If the link goes down during the wait, the next attempt notices.
                Err(error) if error.is_backpressure() => _ = sender.when_room().await,
                Err(error) if error.is_gone() => {}
                // No link will accept this frame. Skip it and continue with the next.
                Err(error) => break complain(peer, &error),
            }
        }
    }
}
