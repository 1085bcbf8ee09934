//! A replica with one thread per shard. This is the usual way to embed replink.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use embedders::{Arguments, Failure, answer, operation, say_answers};
use replink_transport::frame::{Command, GenericHeader, ReplicaId};
use replink_transport::mesh::LinkId;
use replink_transport::node::{Event, Handle, Node, NodeOptions, Placement, Shard, To};

/// How long to wait for each acknowledgement.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The Prepares that are not yet acknowledged, by peer and view.
type Unanswered = Arc<Mutex<BTreeSet<(ReplicaId, u32)>>>;

fn main() -> Result<(), Failure> {
    let Arguments { config, replica, peers, prepares } = Arguments::parse()?;
    // Keep each peer on one shard, so that a renewed link stays on the thread that holds its backlog.
    let options = NodeOptions::new(replica).placement(Placement::ByPeer);
    let shards = Node::bind(config, options)?.into_shards(2)?;
    let Some(handle) = shards.first().map(Shard::handle) else { return Err("the node has no shard".into()) };
    let views = 0..prepares.unwrap_or(0);
    let all: BTreeSet<_> =
        peers.iter().flat_map(|&peer| views.clone().map(move |view| (peer, view))).collect();
    let expected = all.len();
    let (unanswered, (answered, answers)) = (Arc::new(Mutex::new(all)), channel());
    let serve = |shard| {
        let (unanswered, answered) = (Arc::clone(&unanswered), answered.clone());
        thread::spawn(move || serve(shard, &unanswered, &answered))
    };
    let threads: Vec<_> = shards.into_iter().map(serve).collect();
    if prepares.is_some() {
        for _ in 0..expected {
            answers.recv_timeout(TIMEOUT)?;
        }
        say_answers(expected);
        handle.shutdown();
    }
    for thread in threads {
        thread.join().map_err(|_| "a shard's thread panicked")??;
    }
    Ok(())
}

/// Runs one shard's event loop until the node stops.
fn serve(mut shard: Shard, unanswered: &Unanswered, answered: &Sender<()>) -> Result<(), Failure> {
    let handle = shard.handle();
    let unanswered = || unanswered.lock().unwrap_or_else(PoisonError::into_inner);
    // Frames waiting for space in each link's send queue.
    let mut waiting: HashMap<LinkId, VecDeque<(GenericHeader, Bytes)>> = HashMap::new();
    while !shard.is_stopped() {
        let mut events = shard.poll(None)?;
        while let Some(event) = events.next() {
            let to = match event {
                // Send all unacknowledged Prepares: they may have been lost with the previous link.
                Event::Up(up) => {
                    let (peer, lane) = (up.peer.replica, up.peer.lane);
                    let missing: Vec<_> = unanswered().range((peer, 0)..=(peer, u32::MAX)).copied().collect();
                    let frames = missing.into_iter().map(|(_, view)| operation(handle.cluster(), view));
                    waiting.entry(up.link).or_default().extend(frames);
                    (up.link, peer, lane)
                }
                Event::Frame { peer, frame, .. } if frame.header().command == Command::PREPARE_OK => {
                    if unanswered().remove(&(peer, frame.header().view.get())) {
                        let _ = answered.send(());
                    }
                    continue;
                }
                Event::Frame { link, peer, lane, frame } => {
                    let answer = answer(frame.header(), frame.body());
                    waiting.entry(link).or_default().extend(answer.map(|answer| (answer, Bytes::new())));
                    (link, peer, lane)
                }
                Event::Drained { link, peer, lane } => (link, peer, lane),
                // Drop the backlog. The peer resends its Prepares on the next link.
                Event::Down(down) => {
                    waiting.remove(&down.link);
                    continue;
                }
                // A renewal loses nothing, so the peer will not resend. Move the backlog to the new link.
                Event::Renewed { link, peer, lane, by } => {
                    let before = waiting.remove(&link).unwrap_or_default();
                    waiting.entry(by).or_default().extend(before);
                    (by, peer, lane)
                }
                _ => continue,
            };
            send(&handle, to, waiting.entry(to.0).or_default())?;
        }
    }
    Ok(())
}

/// Queues frames until the send queue is full or the link is gone. An event reports what happens next.
fn send(
    handle: &Handle,
    (link, peer, lane): (LinkId, ReplicaId, u16),
    waiting: &mut VecDeque<(GenericHeader, Bytes)>,
) -> Result<(), Failure> {
    while let Some((header, body)) = waiting.front() {
        match handle.queue(To::back(link, peer, lane), header, body.clone()) {
            Ok(()) => _ = waiting.pop_front(),
            Err(error) if error.is_misuse() => return Err(error.into()),
            Err(_) => return Ok(()),
        }
    }
    Ok(())
}
