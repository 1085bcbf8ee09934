//! A replica that polls its shard from the application's own epoll loop. The loop also watches standard
//! input, and the replica shuts down when that closes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::{self, Read};
use std::time::Duration;

use bytes::Bytes;
use embedders::{Arguments, Failure, answer, operation, say_answers};
use replink_transport::frame::{Command, GenericHeader, ReplicaId};
use replink_transport::node::{Event, Node, NodeOptions, Shard, To};
use rustix::event::{Timespec, epoll};

const SHARD: epoll::EventData = epoll::EventData::new_u64(0);
const INPUT: epoll::EventData = epoll::EventData::new_u64(1);

fn main() -> Result<(), Failure> {
    let Arguments { config, replica, peers, prepares } = Arguments::parse()?;
    let shards = Node::bind(config, NodeOptions::new(replica))?.into_shards(1)?;
    let Some(mut shard) = shards.into_iter().next() else { return Err("the node has no shard".into()) };
    let mut input = io::stdin();

    let epoll_fd = epoll::create(epoll::CreateFlags::CLOEXEC)?;
    epoll::add(&epoll_fd, &shard, SHARD, epoll::EventFlags::IN)?;
    // This fails for a regular file or /dev/null, which epoll cannot watch.
    let _ = epoll::add(&epoll_fd, &input, INPUT, epoll::EventFlags::IN);

    let mut replication = Replication::new(&peers, prepares.unwrap_or(0));
    let mut ready = Vec::with_capacity(8);
    let mut is_closing = false;
    while !shard.is_stopped() {
        let timeout = shard.timeout().map(timespec).transpose()?;
        match epoll::wait(&epoll_fd, rustix::buffer::spare_capacity(&mut ready), timeout.as_ref()) {
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
        // Poll the shard after every wake-up, since its timeout may have expired.
        replication.tick(&mut shard)?;
        let done = prepares.is_some() && replication.unanswered.is_empty();
        let ended =
            ready.drain(..).any(|event| event.data.u64() == INPUT.u64()) && input.read(&mut [0; 1024])? == 0;
        if ended {
            epoll::delete(&epoll_fd, &input)?;
        }
        if (done || ended) && !is_closing {
            say_answers(replication.answers);
            is_closing = true;
            shard.handle().shutdown();
        }
    }
    Ok(())
}

fn timespec(timeout: Duration) -> Result<Timespec, Failure> {
    Ok(Timespec { tv_sec: timeout.as_secs().try_into()?, tv_nsec: timeout.subsec_nanos().into() })
}

/// The replication state: unacknowledged Prepares and unsent frames.
struct Replication {
    /// The Prepares that are not yet acknowledged, by peer and view.
    unanswered: BTreeSet<(ReplicaId, u32)>,
    answers: usize,
    /// Frames waiting for queue space, kept per peer so that a slow peer does not delay the others.
    outgoing: BTreeMap<ReplicaId, VecDeque<(To, GenericHeader, Bytes)>>,
}

impl Replication {
    fn new(peers: &[ReplicaId], prepares: u32) -> Self {
        let unanswered = peers.iter().flat_map(|&peer| (0..prepares).map(move |view| (peer, view))).collect();
        Self { unanswered, answers: 0, outgoing: BTreeMap::new() }
    }

    /// Handles the shard's events without blocking, then sends as much as the queues accept.
    fn tick(&mut self, shard: &mut Shard) -> Result<(), Failure> {
        let cluster = shard.handle().cluster();
        let mut events = shard.poll(Some(Duration::ZERO))?;
        while let Some(event) = events.next() {
            match event {
                // Send all unacknowledged Prepares: they may have been lost with the previous link.
                Event::Up(up) => {
                    let peer = up.peer.replica;
                    let missing = self.unanswered.range((peer, 0)..=(peer, u32::MAX));
                    self.outgoing.entry(peer).or_default().extend(missing.map(|&(_, view)| {
                        let (header, body) = operation(cluster, view);
                        (To::from(peer), header, body)
                    }));
                }
                Event::Frame { peer, frame, .. } if frame.header().command == Command::PREPARE_OK => {
                    self.answers += usize::from(self.unanswered.remove(&(peer, frame.header().view.get())));
                }
                Event::Frame { link, peer, lane, frame } => {
                    let to = To::back(link, peer, lane);
                    let answer = answer(frame.header(), frame.body());
                    let outgoing = self.outgoing.entry(peer).or_default();
                    outgoing.extend(answer.map(|answer| (to, answer, Bytes::new())));
                }
                _ => {}
            }
        }
        for outgoing in self.outgoing.values_mut() {
            while let Some((to, header, body)) = outgoing.pop_front() {
                match shard.queue(to, &header, body) {
                    Ok(()) => {}
                    Err(error) if error.is_misuse() => return Err(error.into()),
                    Err(error) if error.is_gone() => {} // resent when the next link is up
                    Err(error) => {
                        let (header, body) = error.into_frame();
                        outgoing.push_front((to, header, body));
                        break; // `Event::Drained` wakes the loop when there is space
                    }
                }
            }
        }
        Ok(())
    }
}
