//! The workloads on connections that the server opens itself. Every [`Transport`] runs the same code.

use std::future::{pending, poll_fn};
use std::net::{self, SocketAddr};
use std::pin::{Pin, pin};
use std::task::Poll;

use anyhow::{Context, Result};
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::try_join;
use futures_util::stream::{self, Stream};
use replink_transport::frame::ReplicaId;

use super::Frame;
use super::sockets::Socket;
use crate::contenders::replicas::{self, Replica};
use crate::contenders::round_trips::RoundTrips;
use crate::contenders::{payload, unsupported};
use crate::job::{IDLE_LINKS, Job, REQUEST_SIZE, Workload};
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

    async fn dial(&self, peer: ReplicaId, address: SocketAddr) -> Result<Connection<Self>>;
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
        T::Socket::spawn_thread(testbed, End::Receiver, move || serve(transport, listener, workload));
    }
    T::Socket::spawn_thread(testbed, End::Sender, async move || {
        let dial = |index: usize| sender.dial(peers[index].0, peers[index].1);
        match workload {
            Workload::Stream { size } => send_stream::<T>(dial(0).await?, size).await,
            Workload::Quorum { size, in_flight } => {
                lead::<T>([dial(0).await?, dial(1).await?], size, in_flight).await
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

async fn serve<T: Transport>(transport: T, listener: net::TcpListener, workload: Workload) -> Result<()> {
    let listener = T::Socket::listen(listener)?;
    loop {
        let connection = transport.accept(T::Socket::accept_from(&listener).await?).await?;
        match workload {
            Workload::Stream { size } => T::Socket::spawn_task(receive_stream::<T>(connection, size)),
            Workload::RoundTrip { .. } => {
                T::Socket::spawn_task(answer::<T>(connection, payload(REQUEST_SIZE)));
            }
            _ => T::Socket::spawn_task(answer::<T>(connection, Bytes::new())),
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

/// Answers each frame with one that has the same number, and `body`.
async fn answer<T: Transport>((mut sender, mut receiver): Connection<T>, body: Bytes) -> Result<()> {
    loop {
        let frame = flush_before_waiting(receiver.receive(), async || sender.flush().await).await??;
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

async fn lead<T: Transport>(followers: [Connection<T>; 2], size: usize, in_flight: usize) -> Result<()> {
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

/// Pairs each frame of `receiver` with `follower`. The stream keeps its pending read, which compio cannot drop without loss.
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
