//! The workloads on a node with one shard. Every [`Poller`] runs the same code.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use bytes::Bytes;
use replink_transport::frame::ReplicaId;
use replink_transport::memory::OwnMemory;
use replink_transport::node::{Event, Handle, To};

use super::inbox::Inbox;
use super::log::Log;
use super::poller::Poller;
use super::sockets::Socket;
use super::{Frame, header};
use crate::catch_up::{self, Direction, ENTRY_SIZE, THIRD_PEER};
use crate::contenders::replicas::{self, FOLLOWERS, RECEIVER, Replica, SENDER, follower_index};
use crate::contenders::round_trips::RoundTrips;
use crate::contenders::{payload, unsupported};
use crate::job::{Job, LIGHT_PAUSE, REQUEST_SIZE, Shape, Workload};
use crate::meter::METER;
use crate::quorum::Quorum;
use crate::testbed::{End, Testbed};

/// The number of replicas that have all their links. The traffic waits for them, so that no handshake falls
/// into the window.
static MESHED: AtomicUsize = AtomicUsize::new(0);

/// The difference between two sequence numbers of one task on a shared lane. So their lowest byte names the
/// task.
const TASK_STEP: u16 = 256;

pub(super) fn start<P: Poller>(testbed: &Testbed, job: Job) -> Result<()> {
    let Job { workload, tasks, tuning, has_long_polls, .. } = job;
    let (sender, receivers) = replicas::configure(testbed, workload, tuning)?;
    let peers = receivers.len();
    let links = peers * usize::from(workload.shape().lanes);
    for receiver in receivers {
        P::Socket::spawn_thread(testbed, End::Receiver, async move || {
            let id = receiver.id();
            let mut task = Task::<P>::new(receiver, None)?;
            if let Workload::SharedLane { size } = workload {
                return task.receive_from_tasks(size, tasks.max(1)).await;
            }
            let log = Log::open(workload);
            task.wait_for_mesh(links).await?;
            match workload {
                Workload::Stream { size } => task.receive_stream(size).await,
                Workload::CatchUp(direction) if id == THIRD_PEER => {
                    task.be_third_peer(direction, peers).await
                }
                Workload::RoundTrip { .. } => task.answer(log, payload(REQUEST_SIZE)).await,
                _ if workload.shape().has_second_task => task.acknowledge_from_inbox().await,
                _ => task.answer(log, Bytes::new()).await,
            }
        });
    }
    P::Socket::spawn_thread(testbed, End::Sender, async move || {
        let mut task = Task::<P>::new(sender, has_long_polls.then_some(usize::MAX))?;
        if let Workload::SharedLane { size } = workload {
            return task.send_from_tasks(size, tasks).await;
        }
        task.wait_for_mesh(links).await?;
        task.wait_for_peers(peers).await?;
        match workload {
            Workload::Stream { size } => task.send_stream(RECEIVER, size, 1).await,
            Workload::Quorum { size, in_flight, shape } => task.lead(size, in_flight, shape).await,
            Workload::CatchUp(direction) => task.lead_beside_stream(direction).await,
            Workload::RoundTrip { in_flight } => task.make_round_trips(in_flight).await,
            _ => unsupported(workload),
        }
    });
    Ok(())
}

/// The link on which a frame has arrived.
#[derive(Clone, Copy)]
struct Origin {
    peer: ReplicaId,
    lane: u16,
}

struct Task<P> {
    shard: P,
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

/// Queues the entries of a [scheduled](Quorum::scheduled) leader.
#[derive(Clone)]
struct Proposer {
    outbox: Outbox,
    quorum: Rc<RefCell<Quorum>>,
    entry: Bytes,
}

impl Proposer {
    /// Queues the entries that are due, and returns the time until the next one.
    fn propose(&self) -> Result<Duration> {
        let mut quorum = self.quorum.borrow_mut();
        while let Some(sequence) = quorum.propose() {
            for follower in FOLLOWERS {
                self.outbox.queue(follower, sequence, &self.entry)?;
            }
        }
        Ok(quorum.time_until_due())
    }

    async fn run<S: Socket>(self) -> Result<()> {
        loop {
            S::sleep_precisely(self.propose()?).await?;
        }
    }
}

impl<P: Poller> Task<P> {
    fn new(replica: Replica, poll_bytes: Option<usize>) -> Result<Self> {
        let memory = Arc::new(OwnMemory::new(|len| vec![0; len]));
        let node = replica.into_node_with(|options| {
            let options = options.memory(memory.clone());
            if let Some(bytes) = poll_bytes { options.poll_bytes(bytes) } else { options }
        })?;
        let shard = P::start(node)?;
        let outbox = Outbox(shard.handle());
        Ok(Self { shard, outbox, memory, links: 0 })
    }

    /// Polls once, and passes each frame to `take`. Fails if a link goes down.
    #[inline]
    async fn poll(&mut self, take: impl FnMut(&Outbox, Origin, Frame) -> Result<()>) -> Result<()> {
        self.poll_within(None, take).await
    }

    #[inline]
    async fn poll_within(
        &mut self,
        wait_max: Option<Duration>,
        mut take: impl FnMut(&Outbox, Origin, Frame) -> Result<()>,
    ) -> Result<()> {
        let Some(mut events) = self.shard.poll(wait_max).await? else { return Ok(()) };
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

    /// Waits until the other replicas have all their links too. Leaves any frame for a later poll.
    async fn wait_for_peers(&mut self, peers: usize) -> Result<()> {
        while MESHED.load(Ordering::Relaxed) <= peers {
            self.shard.poll(Some(Duration::ZERO)).await?;
            P::Socket::sleep(Duration::from_millis(1)).await;
        }
        Ok(())
    }

    /// Keeps polling for `time`, in which no frame may arrive.
    async fn rest(&mut self, time: Duration) -> Result<()> {
        let end = Instant::now() + time;
        while let Some(left) = end.checked_duration_since(Instant::now()) {
            self.poll_within(Some(left), |_, _, _| bail!("a frame has arrived unasked")).await?;
        }
        Ok(())
    }

    /// Leaves the polling to a new task, which only passes the frames to the returned inbox.
    fn spawn_reader(mut self) -> Rc<Inbox> {
        let inbox = Rc::<Inbox>::default();
        let filled = Rc::clone(&inbox);
        P::Socket::spawn_task(async move {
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

    async fn send_stream(mut self, to: ReplicaId, size: usize, step: u64) -> Result<()> {
        let body = payload(size);
        let mut sequence = 0;
        loop {
            while self.outbox.try_queue(to, sequence, &body)? {
                sequence += step;
            }
            self.poll(|_, _, _| Ok(())).await?;
        }
    }

    async fn receive_stream(mut self, size: usize) -> Result<()> {
        loop {
            self.poll(|_, _, frame| METER.receive(frame.sequence(), frame.body_len(), size)).await?;
        }
    }

    async fn send_from_tasks(mut self, size: usize, tasks: u8) -> Result<()> {
        for task in 0..tasks {
            let node = self.outbox.0.clone();
            P::Socket::spawn_task(async move {
                let body = payload(size);
                for sequence in (u64::from(task)..).step_by(TASK_STEP.into()) {
                    node.queue_async(RECEIVER, &header(node.cluster(), sequence, size), body.clone()).await?;
                }
                Ok(())
            });
        }
        self.wait_for_mesh(1).await?;
        if tasks == 0 {
            return self.send_stream(RECEIVER, size, TASK_STEP.into()).await;
        }
        loop {
            self.poll(|_, _, _| Ok(())).await?;
        }
    }

    async fn receive_from_tasks(mut self, size: usize, tasks: u8) -> Result<()> {
        let mut next: Vec<u64> = (0..tasks.into()).collect();
        loop {
            self.poll(|_, _, frame| {
                let sequence = frame.sequence();
                let expected = &mut next[usize::from(sequence.to_le_bytes()[0])];
                ensure!(
                    sequence == *expected && frame.body_len() == size,
                    "frame {expected} is missing or damaged"
                );
                *expected += u64::from(TASK_STEP);
                METER.advance();
                Ok(())
            })
            .await?;
        }
    }

    /// Stores each frame, and answers it with one that has the same number, and `body`.
    async fn answer(mut self, log: Log, body: Bytes) -> Result<()> {
        loop {
            self.poll(|outbox, Origin { peer, lane }, frame| {
                log.store(&frame);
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

    async fn be_third_peer(mut self, direction: Direction, peers: usize) -> Result<()> {
        catch_up::register_third_peer();
        match direction {
            Direction::Outgoing => self.receive_stream(direction.body_size()).await,
            Direction::Incoming => {
                self.wait_for_peers(peers).await?;
                self.send_stream(SENDER, direction.body_size(), 1).await
            }
        }
    }

    /// On a runtime, another task proposes, as with TLS. A commit then also shows how long the shard keeps
    /// its thread.
    async fn lead_beside_stream(mut self, direction: Direction) -> Result<()> {
        let quorum = Rc::new(RefCell::new(Quorum::scheduled()));
        let proposer =
            Proposer { outbox: self.outbox.clone(), quorum: Rc::clone(&quorum), entry: payload(ENTRY_SIZE) };
        if !P::BLOCKS_THREAD {
            P::Socket::spawn_task(proposer.clone().run::<P::Socket>());
        }
        let body = payload(direction.body_size());
        let mut sequence = 0;
        loop {
            while direction == Direction::Outgoing && self.outbox.try_queue(THIRD_PEER, sequence, &body)? {
                sequence += 1;
            }
            let wait_max = if P::BLOCKS_THREAD { Some(proposer.propose()?) } else { None };
            self.poll_within(wait_max, |_, Origin { peer, .. }, frame| match peer {
                THIRD_PEER => catch_up::store(frame.sequence(), frame.body_len()),
                _ => quorum.borrow_mut().acknowledge(follower_index(peer), frame.sequence()),
            })
            .await?;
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
            if !shape.is_light {
                propose(&mut lanes)?;
            } else if lanes[0].is_complete() {
                self.rest(LIGHT_PAUSE).await?;
                propose(&mut lanes)?;
            }
            self.poll(|_, Origin { peer, lane }, frame| {
                lanes[usize::from(lane)].acknowledge(follower_index(peer), frame.sequence())
            })
            .await?;
        }
    }
}
