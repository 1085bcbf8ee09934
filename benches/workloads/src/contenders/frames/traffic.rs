//! The workloads on connections that the server opens itself. Every [`Transport`] runs the same code.

use std::cell::RefCell;
use std::future::{pending, poll_fn};
use std::net::{self, SocketAddr};
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::Poll;

use anyhow::{Context, Result};
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::try_join;
use futures_util::stream::{self, Stream};
use replink_transport::frame::ReplicaId;
use replink_transport::handshake::DialTarget;

use super::Frame;
use super::inbox::Inbox;
use super::log::Log;
use super::sockets::Socket;
use crate::catch_up::{self, Direction, ENTRY_SIZE, POLL_BYTES, THIRD_PEER};
use crate::contenders::replicas::{self, Replica, SENDER, follower_index};
use crate::contenders::round_trips::RoundTrips;
use crate::contenders::{payload, unsupported};
use crate::job::{IDLE_LINKS, Job, LIGHT_PAUSE, REQUEST_SIZE, Shape, Workload};
use crate::meter::METER;
use crate::quorum::Quorum;
use crate::testbed::{End, Testbed};

/// The size of the one frame that a link carries before it goes idle. It makes the link allocate its buffers.
const BEFORE_IDLE_SIZE: usize = 64 << 10;

/// One replica's means to open connections.
pub(super) trait Transport: Sized + Send + 'static {
    type Socket: Socket;
    type Sender: Sender;
    type Receiver: Receiver;

    /// Returns the transport of each of `replicas`, in their order.
    fn of_each(replicas: &[Replica]) -> Result<Vec<Self>>;

    async fn accept(&self, socket: Self::Socket) -> Result<Connection<Self>>;

    async fn dial(&self, peer: DialTarget, address: SocketAddr) -> Result<Connection<Self>>;
}

pub(super) type Connection<T> = (<T as Transport>::Sender, <T as Transport>::Receiver);

pub(super) trait Sender: 'static {
    /// Queues a frame, and waits only if too much is queued.
    async fn send(&mut self, sequence: u64, body: &Bytes) -> Result<()>;

    /// Writes the queued frames, unless the transport does so by itself. The task calls this before it waits.
    async fn flush(&mut self) -> Result<()>;
}

pub(super) trait Receiver: 'static {
    async fn receive(&mut self) -> Result<Frame>;
}

pub(super) fn start<T: Transport>(testbed: &Testbed, Job { workload, tuning, .. }: Job) -> Result<()> {
    let (sender, mut replicas) = replicas::configure(testbed, workload, tuning)?;
    replicas.push(sender);
    let mut transports = T::of_each(&replicas)?;
    let sender = transports.pop().context("the sender has no transport")?;

    let mut peers = Vec::new();
    for (transport, replica) in transports.into_iter().zip(replicas) {
        let id = replica.id();
        let listener = replica.into_listener();
        peers.push((id, listener.local_addr()?));
        T::Socket::spawn_thread(testbed, End::Receiver, move || serve(transport, id, listener, workload));
    }
    T::Socket::spawn_thread(testbed, End::Sender, async move || {
        let dial = |index: usize| sender.dial(peers[index].0.into(), peers[index].1);
        match workload {
            Workload::Stream { size } => send_stream::<T>(dial(0).await?, size).await,
            Workload::Quorum { size, in_flight, shape: Shape::BASIC | Shape::ONE_CORE } => {
                lead_two::<T>([dial(0).await?, dial(1).await?], size, in_flight).await
            }
            Workload::Quorum { size, in_flight, shape } => {
                // No handshake may fall into the window, so all lanes connect before the first one starts.
                let mut lanes = Vec::new();
                for lane in 0..shape.lanes {
                    let mut followers = Vec::new();
                    for &(id, address) in &peers {
                        followers.push((id, sender.dial(DialTarget::new(id).lane(lane), address).await?));
                    }
                    lanes.push(followers);
                }
                for followers in lanes {
                    T::Socket::spawn_task(lead::<T>(followers, size, in_flight, shape));
                }
                pending().await
            }
            Workload::CatchUp(direction) => {
                let followers = [dial(0).await?, dial(1).await?];
                T::Socket::spawn_task(stream_beside_commits::<T>(dial(2).await?, direction));
                lead_on_schedule::<T>(followers).await
            }
            Workload::RoundTrip { in_flight } => make_round_trips::<T>(dial(0).await?, in_flight).await,
            Workload::Idle => {
                for _ in 0..IDLE_LINKS {
                    T::Socket::spawn_task(go_idle::<T>(dial(0).await?));
                }
                pending().await
            }
            _ => unsupported(workload),
        }
    });
    Ok(())
}

async fn serve<T: Transport>(
    transport: T,
    id: ReplicaId,
    listener: net::TcpListener,
    workload: Workload,
) -> Result<()> {
    let listener = T::Socket::listen(listener)?;
    loop {
        let connection = transport.accept(T::Socket::accept_from(&listener).await?).await?;
        let log = Log::open(workload);
        match workload {
            Workload::Stream { size } => T::Socket::spawn_task(receive_stream::<T>(connection, size)),
            Workload::CatchUp(direction) if id == THIRD_PEER => {
                T::Socket::spawn_task(be_third_peer::<T>(connection, direction));
            }
            Workload::RoundTrip { .. } => {
                T::Socket::spawn_task(answer::<T>(connection, log, payload(REQUEST_SIZE)));
            }
            _ if workload.shape().has_second_task => {
                T::Socket::spawn_task(acknowledge_from_inbox::<T>(connection));
            }
            _ => T::Socket::spawn_task(answer::<T>(connection, log, Bytes::new())),
        }
    }
}

/// Polls `future` once, with the waker of the current task.
#[inline]
async fn poll_once<F: Future + Unpin>(mut future: F) -> Poll<F::Output> {
    poll_fn(|context| Poll::Ready(Pin::new(&mut future).poll(context))).await
}

/// Returns the output of `receive`. Runs `flush` first if that output is not there yet.
#[inline]
async fn flush_before_waiting<T>(
    receive: impl Future<Output = T>,
    flush: impl AsyncFnOnce() -> Result<()>,
) -> Result<T> {
    let mut receive = pin!(receive);
    if let Poll::Ready(received) = poll_once(receive.as_mut()).await {
        return Ok(received);
    }
    flush().await?;
    Ok(receive.await)
}

async fn send_stream<T: Transport>((mut sender, _receiver): Connection<T>, size: usize) -> Result<()> {
    let body = payload(size);
    for sequence in 0.. {
        sender.send(sequence, &body).await?;
    }
    Ok(())
}

async fn receive_stream<T: Transport>((_sender, mut receiver): Connection<T>, size: usize) -> Result<()> {
    loop {
        let frame = receiver.receive().await?;
        METER.receive(frame.sequence(), frame.body_len(), size)?;
    }
}

/// Stores each frame, and answers it with one that has the same number, and `body`.
async fn answer<T: Transport>(
    (mut sender, mut receiver): Connection<T>,
    log: Log,
    body: Bytes,
) -> Result<()> {
    loop {
        let frame = flush_before_waiting(receiver.receive(), async || sender.flush().await).await??;
        log.store(&frame);
        sender.send(frame.sequence(), &body).await?;
    }
}

async fn make_round_trips<T: Transport>(
    (mut sender, mut receiver): Connection<T>,
    in_flight: usize,
) -> Result<()> {
    let body = payload(REQUEST_SIZE);
    let mut round_trips = RoundTrips::new(in_flight);
    loop {
        while let Some(sequence) = round_trips.begin() {
            sender.send(sequence, &body).await?;
        }
        let frame = flush_before_waiting(receiver.receive(), async || sender.flush().await).await??;
        round_trips.answer(frame.sequence(), frame.body_len())?;
    }
}

/// Selects over two followers, which polls an idle connection again for each frame of the busy one.
async fn lead_two<T: Transport>(followers: [Connection<T>; 2], size: usize, in_flight: usize) -> Result<()> {
    let [(mut first, from_first), (mut second, from_second)] = followers;
    let mut acknowledgements = pin!(stream::select(frames(0, from_first), frames(1, from_second)));
    let body = payload(size);
    let mut quorum = Quorum::new(in_flight);
    loop {
        while let Some(sequence) = quorum.propose() {
            first.send(sequence, &body).await?;
            second.send(sequence, &body).await?;
        }
        try_join(first.flush(), second.flush()).await?;
        // The entries that replace all acknowledged ones share a write.
        let mut next = Poll::Ready(acknowledgements.next().await);
        while let Poll::Ready(Some((follower, frame))) = next {
            quorum.acknowledge(follower, frame?.sequence())?;
            next = poll_once(acknowledgements.next()).await;
        }
    }
}

async fn be_third_peer<T: Transport>(connection: Connection<T>, direction: Direction) -> Result<()> {
    catch_up::register_third_peer();
    match direction {
        Direction::Outgoing => receive_stream::<T>(connection, direction.body_size()).await,
        Direction::Incoming => send_stream::<T>(connection, direction.body_size()).await,
    }
}

/// Runs the leader's end of a catch-up stream, and yields after each [`POLL_BYTES`].
async fn stream_beside_commits<T: Transport>(
    (mut sender, mut receiver): Connection<T>,
    direction: Direction,
) -> Result<()> {
    let body = payload(direction.body_size());
    let frames_per_yield = POLL_BYTES.div_ceil(direction.frame_size()) as u64;
    for sequence in 0.. {
        match direction {
            Direction::Outgoing => sender.send(sequence, &body).await?,
            Direction::Incoming => {
                let frame = receiver.receive().await?;
                catch_up::store(frame.sequence(), frame.body_len())?;
            }
        }
        if sequence % frames_per_yield == 0 {
            T::Socket::yield_now().await;
        }
    }
    Ok(())
}

/// Proposes each entry when it is due. A task for each follower takes its acknowledgements.
async fn lead_on_schedule<T: Transport>(followers: [Connection<T>; 2]) -> Result<()> {
    let quorum = Rc::new(RefCell::new(Quorum::scheduled()));
    let [(mut first, from_first), (mut second, from_second)] = followers;
    for (follower, mut receiver) in [from_first, from_second].into_iter().enumerate() {
        let quorum = Rc::clone(&quorum);
        T::Socket::spawn_task(async move {
            loop {
                let frame = receiver.receive().await?;
                quorum.borrow_mut().acknowledge(follower, frame.sequence())?;
            }
        });
    }
    let entry = payload(ENTRY_SIZE);
    // No borrow may last across a wait.
    let propose = || quorum.borrow_mut().propose();
    loop {
        while let Some(sequence) = propose() {
            first.send(sequence, &entry).await?;
            second.send(sequence, &entry).await?;
        }
        try_join(first.flush(), second.flush()).await?;
        let wait = quorum.borrow().time_until_due();
        T::Socket::sleep_precisely(wait).await?;
    }
}

/// Commits the entries of one lane.
async fn lead<T: Transport>(
    followers: Vec<(ReplicaId, Connection<T>)>,
    size: usize,
    in_flight: usize,
    shape: Shape,
) -> Result<()> {
    let quorum = Quorum::with_followers(in_flight, followers.len());
    let mut leader = Leader { senders: Vec::new(), quorum, body: payload(size) };
    let mut receivers = Vec::new();
    for (id, (sender, receiver)) in followers {
        leader.senders.push(sender);
        receivers.push((id, receiver));
    }
    if shape.has_second_task {
        leader.run_on_inbox(&spawn_readers::<T>(receivers)).await
    } else {
        leader.run::<T>(receivers, shape).await
    }
}

/// A leader of any number of followers.
struct Leader<S> {
    senders: Vec<S>,
    quorum: Quorum,
    body: Bytes,
}

impl<S: Sender> Leader<S> {
    /// Takes all acknowledgements of one follower before it turns to the next.
    async fn run<T: Transport>(
        mut self,
        receivers: Vec<(ReplicaId, T::Receiver)>,
        shape: Shape,
    ) -> Result<()> {
        let mut streams: Vec<_> = receivers
            .into_iter()
            .map(|(id, receiver)| Box::pin(frames(follower_index(id), receiver)))
            .collect();
        loop {
            if !shape.is_light {
                self.propose().await?;
            } else if self.quorum.is_complete() {
                T::Socket::sleep(LIGHT_PAUSE).await; // Each stream keeps its pending receive.
                self.propose().await?;
            }
            poll_fn(|context| {
                let mut polled = Poll::Pending;
                for stream in &mut streams {
                    while let Poll::Ready(Some((follower, frame))) = stream.poll_next_unpin(context) {
                        self.quorum.acknowledge(follower, frame?.sequence())?;
                        polled = Poll::Ready(anyhow::Ok(()));
                    }
                }
                polled
            })
            .await?;
        }
    }

    async fn run_on_inbox(mut self, inbox: &Inbox) -> Result<()> {
        loop {
            self.propose().await?;
            for (peer, frame) in inbox.take().await {
                self.quorum.acknowledge(follower_index(peer), frame.sequence())?;
            }
        }
    }

    #[inline]
    async fn propose(&mut self) -> Result<()> {
        while let Some(sequence) = self.quorum.propose() {
            for sender in &mut self.senders {
                sender.send(sequence, &self.body).await?;
            }
        }
        for sender in &mut self.senders {
            sender.flush().await?;
        }
        Ok(())
    }
}

/// Gives each receiver a task, which only passes its frames to the returned inbox.
fn spawn_readers<T: Transport>(receivers: impl IntoIterator<Item = (ReplicaId, T::Receiver)>) -> Rc<Inbox> {
    let inbox = Rc::<Inbox>::default();
    for (peer, mut receiver) in receivers {
        let inbox = Rc::clone(&inbox);
        T::Socket::spawn_task(async move {
            loop {
                inbox.push(peer, receiver.receive().await?);
            }
        });
    }
    inbox
}

async fn acknowledge_from_inbox<T: Transport>((mut sender, receiver): Connection<T>) -> Result<()> {
    let inbox = spawn_readers::<T>([(SENDER, receiver)]);
    let body = Bytes::new();
    loop {
        for (_, frame) in inbox.take().await {
            sender.send(frame.sequence(), &body).await?;
        }
        sender.flush().await?;
    }
}

/// Pairs each frame of `receiver` with `follower`. The stream keeps its pending read, which compio cannot
/// drop without loss.
fn frames(follower: usize, receiver: impl Receiver) -> impl Stream<Item = (usize, Result<Frame>)> {
    stream::unfold(Box::new(receiver), move |mut receiver| async move {
        Some(((follower, receiver.receive().await), receiver))
    })
}

/// Makes one round trip, and then waits for a frame that never comes.
async fn go_idle<T: Transport>((mut sender, mut receiver): Connection<T>) -> Result<()> {
    sender.send(0, &payload(BEFORE_IDLE_SIZE)).await?;
    sender.flush().await?;
    loop {
        receiver.receive().await?;
        METER.advance();
    }
}
