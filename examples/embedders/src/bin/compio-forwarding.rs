//! A replica with two shards on compio, which forwards each frame to the thread that owns its group. A full inbox slows the
//! peers down, and loses no frame.
//!
//! Run it as `compio-forwarding CLUSTER.TOML ID [PREPARES [STALL_SECONDS]]`. It sends that many Prepares to every peer, and
//! prints those that it stores, until it is killed. For the first `STALL_SECONDS` it stores nothing, as if its disk hung.

use std::io::{self, Write};
use std::thread;
use std::time::Duration;

use compio::runtime::{Runtime, spawn};
use compio::time::sleep;
use embedders::{Arguments, Failure, log_problem};
use flume::{Receiver, Sender, TrySendError};
use futures_lite::future::{or, try_zip};
use replink_compio::AsyncShard;
use replink_compio::transport::codec::OwnedFrame;
use replink_compio::transport::{
    Bytes, Command, Event, GenericHeader, Handle, Node, NodeOptions, ReplicaId, Shard,
};

const SHARDS: usize = 2;

/// The frames that may wait for one thread.
const INBOX_FRAMES: usize = 16;

/// A frame, and the peer that has sent it.
struct Delivery {
    peer: ReplicaId,
    frame: OwnedFrame,
}

fn main() -> Result<(), Failure> {
    let Arguments { config, replica, peers, prepares } = Arguments::parse()?;
    let stall = Duration::from_secs(std::env::args().nth(4).map_or(Ok(0), |seconds| seconds.parse())?);
    let shards = Node::bind(config, NodeOptions::new(replica))?.into_shards(SHARDS)?;
    let (inboxes, receivers): (Vec<_>, Vec<_>) = (0..SHARDS).map(|_| flume::bounded(INBOX_FRAMES)).unzip();

    let mut threads = Vec::new();
    for (shard, inbox) in shards.into_iter().zip(receivers) {
        let inboxes = inboxes.clone();
        let peers = peers.clone();
        threads.push(thread::spawn(move || {
            Runtime::new()?.block_on(async {
                let index = shard.index();
                for peer in peers {
                    spawn(stream_to(peer, shard.handle(), index, prepares.unwrap_or(0))).detach();
                }
                try_zip(forward(shard, inboxes), store(inbox, index, stall)).await
            })
        }));
    }
    // An inbox then closes once every shard has stopped.
    drop(inboxes);
    for thread in threads {
        thread.join().map_err(|_| "a shard panicked")??;
    }
    Ok(())
}

/// Returns the thread that owns a frame's group. Here the view stands in for the number of a group.
fn owner_of(header: &GenericHeader) -> usize {
    header.view.get() as usize % SHARDS
}

/// Passes each frame to the inbox of its thread, until the node stops.
async fn forward(shard: Shard, inboxes: Vec<Sender<Delivery>>) -> Result<(), Failure> {
    let mut shard = AsyncShard::new(shard)?;
    while !shard.shard().is_stopped() {
        let mut events = shard.poll(None).await?;
        while let Some(event) = events.next() {
            let Event::Frame { peer, frame, .. } = event else { continue };
            let inbox = &inboxes[owner_of(frame.header())];
            match inbox.try_send(Delivery { peer, frame: frame.into_owned() }) {
                Err(TrySendError::Full(held)) => {
                    let delivered = async { Ok(inbox.send_async(held).await?) };
                    or(delivered, hold_back(&mut shard)).await?;
                    break; // The next poll returns the remaining events.
                }
                result => result?,
            }
        }
    }
    Ok(())
}

/// Keeps the shard working, but takes none of its events. It returns only if a poll fails.
async fn hold_back(shard: &mut AsyncShard) -> Result<(), Failure> {
    loop {
        sleep(Duration::from_millis(2)).await;
        shard.poll(Some(Duration::ZERO)).await?;
    }
}

/// Stands in for the groups of one thread, which are slower than the network.
async fn store(inbox: Receiver<Delivery>, thread: usize, stall: Duration) -> Result<(), Failure> {
    sleep(stall).await;
    while let Ok(Delivery { peer, frame }) = inbox.recv_async().await {
        sleep(Duration::from_micros(100)).await;
        writeln!(io::stdout(), "thread {thread} stores from replica {peer}: {}", frame.header.view)?;
    }
    Ok(())
}

/// Sends `peer` the Prepares of the groups that `thread` owns, whichever shard has the link.
async fn stream_to(peer: ReplicaId, node: Handle, thread: usize, prepares: u32) {
    let body = Bytes::from(vec![0; 4096]);
    let mut header = GenericHeader::new(node.cluster(), Command::PREPARE, body.len());
    for view in 0..prepares {
        header.view.set(view);
        if owner_of(&header) == thread
            && let Err(error) = send(&node, peer, 0, OwnedFrame::new(header, body.clone())).await
        {
            return log_problem(peer, &error);
        }
    }
}

/// Queues a frame as soon as the lane has a link with room. Fails if the node stops, or the peer leaves the roster.
async fn send(node: &Handle, peer: ReplicaId, lane: u16, frame: OwnedFrame) -> Result<(), Failure> {
    loop {
        let link = node.when_up(peer, lane).await?;
        match link.queue(&frame.header, frame.body.clone()) {
            // If the link ends during this wait, the next one gets the frame.
            Err(refused) if refused.is_backpressure() => _ = link.when_drained().await,
            // The link is closing, for example in a renewal.
            Err(refused) if refused.is_gone() => sleep(Duration::from_millis(2)).await,
            result => return Ok(result?),
        }
    }
}
