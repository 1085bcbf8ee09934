//! A node's shard, which a compio task waits for, or which has its thread to itself.

use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Result, bail};
use bytes::Bytes;
use compio::time::sleep;
use replink_compio::AsyncShard;
use replink_transport::frame::ReplicaId;
use replink_transport::memory::OwnMemory;
use replink_transport::node::{Event, Events, Handle, Shard, To};

use super::inbox::Inbox;
use super::log::Log;
use super::sockets::{CompioSocket, Socket};
use super::{Frame, header};
use crate::contenders::replicas::{self, RECEIVER, Replica, follower_index};
use crate::contenders::round_trips::RoundTrips;
use crate::contenders::{payload, unsupported};
use crate::job::{Contender, Job, REQUEST_SIZE, Shape, Workload};
use crate::meter::METER;
use crate::quorum::Quorum;
use crate::testbed::{End, Testbed};

/// The number of replicas that have all their links. The traffic waits for them, so that no handshake falls into the window.
static MESHED: AtomicUsize = AtomicUsize::new(0);

pub(super) fn start(testbed: &Testbed, Job { workload, contender, tuning, .. }: Job) -> Result<()> {
    let (sender, receivers) = replicas::configure(testbed, workload, tuning)?;
    let peers = receivers.len();
    let links = peers * usize::from(workload.shape().lanes);
    for receiver in receivers {
        CompioSocket::spawn_thread(testbed, End::Receiver, async move || {
            let mut task = Task::new(receiver, contender)?;
            let log = Log::open(workload)?;
            task.wait_for_mesh(links).await?;
            match workload {
                Workload::Stream { size } => task.receive_stream(size).await,
                Workload::RoundTrip { .. } => task.answer(log, payload(REQUEST_SIZE)).await,
                _ if workload.shape().has_second_task => task.acknowledge_from_inbox().await,
                _ => task.answer(log, Bytes::new()).await,
            }
        });
    }
    CompioSocket::spawn_thread(testbed, End::Sender, async move || {
        let mut task = Task::new(sender, contender)?;
        task.wait_for_mesh(links).await?;
        while MESHED.load(Ordering::Relaxed) <= peers {
            task.shard.poll(Some(Duration::ZERO)).await?;
            sleep(Duration::from_millis(1)).await;
        }
        match workload {
            Workload::Stream { size } => task.send_stream(size).await,
            Workload::Quorum { size, in_flight, shape } => task.lead(size, in_flight, shape).await,
            Workload::RoundTrip { in_flight } => task.make_round_trips(in_flight).await,
            _ => unsupported(workload),
        }
    });
    Ok(())
}

/// A shard, and how its task waits for it.
enum Poller {
    Compio(AsyncShard),
    /// The shard blocks the thread, so the runtime takes no part in the traffic.
    Blocking(Shard),
}

impl Poller {
    #[inline]
    async fn poll(&mut self, wait_max: Option<Duration>) -> io::Result<Events<'_>> {
        match self {
            Self::Compio(shard) => shard.poll(wait_max).await,
            Self::Blocking(shard) => shard.poll(wait_max),
        }
    }
}

/// The link on which a frame has arrived.
#[derive(Clone, Copy)]
struct Origin {
    peer: ReplicaId,
    lane: u16,
}

struct Task {
    shard: Poller,
    outbox: Outbox,
    memory: Arc<OwnMemory<Vec<u8>>>,
    /// The number of links that have come up.
    links: usize,
}

#[derive(Clone)]
struct Outbox(Handle);

impl Outbox {
    /// Returns `false` if the send queue is full.
    #[inline]
    fn try_queue(&self, to: impl Into<To>, sequence: u64, body: &Bytes) -> Result<bool> {
        match self.0.queue(to, &header(self.0.cluster(), sequence, body.len()), body.clone()) {
            Ok(()) => Ok(true),
            Err(error) if error.is_backpressure() => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    #[inline]
    fn queue(&self, to: impl Into<To>, sequence: u64, body: &Bytes) -> Result<()> {
        if self.try_queue(to, sequence, body)? { Ok(()) } else { bail!("the send queue is full") }
    }
}

impl Task {
    fn new(replica: Replica, contender: Contender) -> Result<Self> {
        let memory = Arc::new(OwnMemory::new(|len| vec![0; len]));
        let shard =
            replica.into_node_with(|options| options.memory(memory.clone()))?.into_shards(1)?.remove(0);
        let outbox = Outbox(shard.handle());
        let shard = match contender {
            Contender::ShardThread => Poller::Blocking(shard),
            _ => Poller::Compio(AsyncShard::new(shard)?),
        };
        Ok(Self { shard, outbox, memory, links: 0 })
    }

    /// Polls once, and passes each frame to `take`. Fails if a link goes down.
    #[inline]
    async fn poll(&mut self, mut take: impl FnMut(&Outbox, Origin, Frame) -> Result<()>) -> Result<()> {
        let mut events = self.shard.poll(None).await?;
        while let Some(event) = events.next() {
            match event {
                Event::Frame { peer, lane, frame, .. } => {
                    take(&self.outbox, Origin { peer, lane }, Frame::take(frame, &self.memory))?;
                }
                Event::Up(_) => self.links += 1,
                Event::Down(down) => bail!("a link went down: {}", down.reason),
                _ => {}
            }
        }
        Ok(())
    }

    async fn wait_for_mesh(&mut self, links: usize) -> Result<()> {
        while self.links < links {
            self.poll(|_, _, _| Ok(())).await?;
        }
        MESHED.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    /// Leaves the polling to a new task, which only passes the frames to the returned inbox.
    fn spawn_reader(mut self) -> Rc<Inbox> {
        let inbox = Rc::<Inbox>::default();
        let filled = Rc::clone(&inbox);
        CompioSocket::spawn_task(async move {
            loop {
                self.poll(|_, origin, frame| {
                    filled.push(origin.peer, frame);
                    Ok(())
                })
                .await?;
            }
        });
        inbox
    }

    async fn acknowledge_from_inbox(self) -> Result<()> {
        let outbox = self.outbox.clone();
        let inbox = self.spawn_reader();
        let body = Bytes::new();
        loop {
            for (peer, frame) in inbox.take().await {
                outbox.queue(peer, frame.sequence(), &body)?;
            }
        }
    }

    async fn send_stream(mut self, size: usize) -> Result<()> {
        let body = payload(size);
        let mut sequence = 0;
        loop {
            while self.outbox.try_queue(RECEIVER, sequence, &body)? {
                sequence += 1;
            }
            self.poll(|_, _, _| Ok(())).await?;
        }
    }

    async fn receive_stream(mut self, size: usize) -> Result<()> {
        loop {
            self.poll(|_, _, frame| METER.receive(frame.sequence(), frame.body_len(), size)).await?;
        }
    }

    /// Stores each frame, and answers it with one that has the same number, and `body`.
    async fn answer(mut self, log: Log, body: Bytes) -> Result<()> {
        loop {
            self.poll(|outbox, Origin { peer, lane }, frame| {
                log.store(&frame)?;
                outbox.queue((peer, lane), frame.sequence(), &body)
            })
            .await?;
        }
    }

    async fn make_round_trips(mut self, in_flight: usize) -> Result<()> {
        let body = payload(REQUEST_SIZE);
        let mut round_trips = RoundTrips::new(in_flight);
        loop {
            while let Some(sequence) = round_trips.begin() {
                self.outbox.queue(RECEIVER, sequence, &body)?;
            }
            self.poll(|_, _, frame| round_trips.answer(frame.sequence(), frame.body_len())).await?;
        }
    }

    async fn lead(mut self, size: usize, in_flight: usize, shape: Shape) -> Result<()> {
        let body = payload(size);
        let outbox = self.outbox.clone();
        let propose = |lanes: &mut [Quorum]| {
            for (lane, quorum) in (0..).zip(lanes) {
                while let Some(sequence) = quorum.propose() {
                    for follower in 1..=shape.followers {
                        outbox.queue((ReplicaId(follower), lane), sequence, &body)?;
                    }
                }
            }
            anyhow::Ok(())
        };
        let mut lanes: Vec<_> =
            (0..shape.lanes).map(|_| Quorum::with_followers(in_flight, shape.followers.into())).collect();
        if shape.has_second_task {
            // No workload has both a second task and a second lane.
            let inbox = self.spawn_reader();
            loop {
                propose(&mut lanes)?;
                for (peer, frame) in inbox.take().await {
                    lanes[0].acknowledge(follower_index(peer), frame.sequence())?;
                }
            }
        }
        loop {
            propose(&mut lanes)?;
            self.poll(|_, Origin { peer, lane }, frame| {
                lanes[usize::from(lane)].acknowledge(follower_index(peer), frame.sequence())
            })
            .await?;
        }
    }
}
