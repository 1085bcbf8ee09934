//! Length-delimited messages on tokio, over TLS, QUIC or plain TCP.
//!
//! Writes are batched: a message is flushed when the codec's buffer is full, or when its task has nothing
//! else to do.

use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures_util::future::{Either, select};
use futures_util::{FutureExt, SinkExt, Stream, StreamExt, stream};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::mpsc;
use tokio_util::codec::{Encoder, FramedRead, FramedWrite, LengthDelimitedCodec};

use super::connections::{Connection, Protocol, Server, TUNED_BUFFER_SIZE};
use super::{callers, payload, unsupported};
use crate::crowd::Crowd;
use crate::job::{BULK_SIZE, REQUEST_INTERVAL, REQUEST_SIZE, Workload};
use crate::meter::METER;
use crate::quorum::Quorum;
use crate::testbed::{End, Testbed, spawn_task};

const SEQUENCE_SIZE: usize = size_of::<u64>();

/// How soon after a flush a writer must be woken again to let the other ready tasks run first.
const GATHER_WITHIN: Duration = Duration::from_micros(50);

/// The messages that may wait for a writer. They are about as many bytes as a `Cluster` queues.
const QUEUED_MESSAGES: usize = 2048;

type Reader = FramedRead<Box<dyn AsyncRead + Send + Unpin>, LengthDelimitedCodec>;
type Writer = FramedWrite<Box<dyn AsyncWrite + Send + Unpin>, MessageEncoder>;

/// A sequence number and a payload.
type Message<'a> = (u64, &'a [u8]);

/// Writes the format of `LengthDelimitedCodec`, without first copying both parts of a message into one
/// buffer.
struct MessageEncoder;

impl Encoder<Message<'_>> for MessageEncoder {
    type Error = io::Error;

    fn encode(&mut self, (sequence, body): Message<'_>, buffer: &mut BytesMut) -> io::Result<()> {
        let len = SEQUENCE_SIZE + body.len();
        buffer.reserve(size_of::<u32>() + len);
        buffer.put_u32(len.try_into().map_err(io::Error::other)?);
        buffer.put_u64(sequence);
        buffer.put_slice(body);
        Ok(())
    }
}

/// Returns the sequence number and the payload length of a received message.
#[inline]
fn decode(frame: Option<io::Result<BytesMut>>) -> Result<(u64, usize)> {
    let frame = frame.context("the peer closed the connection")??;
    split(&frame).map(|(sequence, body)| (sequence, body.len()))
}

#[inline]
fn split(mut message: &[u8]) -> Result<Message<'_>> {
    Ok((message.try_get_u64()?, message))
}

async fn flush(writer: &mut Writer) -> io::Result<()> {
    SinkExt::<Message<'_>>::flush(writer).await
}

struct Channel {
    reader: Reader,
    writer: Writer,
}

impl Channel {
    fn new(connection: Connection, protocol: Protocol) -> Self {
        let codec = LengthDelimitedCodec::builder().max_frame_length(SEQUENCE_SIZE + BULK_SIZE).new_codec();
        let mut reader = FramedRead::new(connection.read, codec);
        let mut writer = FramedWrite::new(connection.write, MessageEncoder);
        if protocol == Protocol::TunedTls {
            // Small messages would otherwise reach new pages of this buffer long after the warm-up.
            reader.read_buffer_mut().resize(TUNED_BUFFER_SIZE, 1);
            reader.read_buffer_mut().clear();
            writer.set_backpressure_boundary(TUNED_BUFFER_SIZE);
        }
        Self { reader, writer }
    }

    /// Returns the next message. Flushes the writer before it waits.
    #[inline]
    async fn next(&mut self) -> Option<io::Result<BytesMut>> {
        if let Some(frame) = self.reader.next().now_or_never() {
            return frame;
        }
        match flush(&mut self.writer).await {
            Ok(()) => self.reader.next().await,
            Err(error) => Some(Err(error)),
        }
    }
}

pub(super) fn start(testbed: &Testbed, workload: Workload, protocol: Protocol) -> Result<()> {
    let channel = move |connection| Channel::new(connection, protocol);
    let follower = || Server::start(testbed, protocol, move |connection| follow(channel(connection)));
    match workload {
        Workload::Stream { size } | Workload::DistantReply { size } => {
            let serve = move |connection| receive_stream(channel(connection), size);
            let server = Server::start(testbed, protocol, serve)?;
            testbed.spawn_async(End::Sender, async move {
                send_stream(channel(server.connect(1).await?.remove(0)), size).await
            });
        }
        Workload::Quorum { size, in_flight, .. } => {
            let servers = [follower()?, follower()?];
            testbed.spawn_async(End::Sender, async move {
                let first = servers[0].connect(1).await?.remove(0);
                let second = servers[1].connect(1).await?.remove(0);
                lead([first, second].map(channel), size, in_flight).await
            });
        }
        Workload::Crowd(Crowd::Messages { tasks }) => {
            let serve = move |connection| count_messages(channel(connection));
            let server = Server::start(testbed, protocol, serve)?;
            testbed.spawn_async(End::Sender, async move {
                send_from_tasks(channel(server.connect(1).await?.remove(0)), tasks).await
            });
        }
        Workload::Crowd(Crowd::Majority { followers, tasks }) => {
            let start = |_| Server::start(testbed, protocol, move |connection| echo(channel(connection)));
            let servers = (0..followers).map(start).collect::<Result<Vec<_>>>()?;
            testbed.spawn_async(End::Sender, async move {
                let mut followers = Vec::new();
                for server in &servers {
                    followers.push(channel(server.connect(1).await?.remove(0)));
                }
                request_majorities(followers, tasks).await
            });
        }
        Workload::Request { in_flight } | Workload::Crowd(Crowd::Requests { tasks: in_flight }) => {
            let server = Server::start(testbed, protocol, move |connection| echo(channel(connection)))?;
            testbed.spawn_async(End::Sender, async move {
                request(channel(server.connect(1).await?.remove(0)), in_flight).await
            });
        }
        Workload::Bulk { lanes } => {
            let server = follower()?;
            testbed.spawn_async(End::Sender, async move {
                let mut channels = server.connect(lanes).await?.into_iter().map(channel);
                request_under_bulk(channels.next().context("no lanes")?, channels.next()).await
            });
        }
        Workload::DistantBulk => return start(testbed, Workload::Bulk { lanes: 2 }, protocol),
        Workload::SharedLane { .. }
        | Workload::TwoShards(_)
        | Workload::CatchUp(_)
        | Workload::RoundTrip { .. }
        | Workload::Handshake
        | Workload::Idle => {
            return unsupported(workload);
        }
    }
    Ok(())
}

async fn send_stream(mut channel: Channel, size: usize) -> Result<()> {
    let body = payload(size);
    for sequence in 0.. {
        channel.writer.feed((sequence, &body[..])).await?;
    }
    Ok(())
}

async fn receive_stream(mut channel: Channel, size: usize) -> Result<()> {
    loop {
        let (sequence, len) = decode(channel.reader.next().await)?;
        METER.receive(sequence, len, size)?;
    }
}

async fn lead(mut followers: [Channel; 2], size: usize, in_flight: usize) -> Result<()> {
    let (body, mut quorum) = (payload(size), Quorum::new(in_flight));
    loop {
        while let Some(sequence) = quorum.propose() {
            for follower in &mut followers {
                follower.writer.feed((sequence, &body[..])).await?;
            }
        }
        for follower in &mut followers {
            flush(&mut follower.writer).await?;
        }
        let [first, second] = &mut followers;
        let (index, frame) = match select(first.reader.next(), second.reader.next()).await {
            Either::Left((frame, _)) => (0, frame),
            Either::Right((frame, _)) => (1, frame),
        };
        quorum.acknowledge(index, decode(frame)?.0)?;
        for (index, follower) in followers.iter_mut().enumerate() {
            while let Some(frame) = follower.reader.next().now_or_never() {
                quorum.acknowledge(index, decode(frame)?.0)?;
            }
        }
    }
}

/// Acknowledges entries and requests, and counts bulk messages.
async fn follow(mut channel: Channel) -> Result<()> {
    loop {
        match decode(channel.next().await)? {
            (_, BULK_SIZE) => METER.advance(),
            (sequence, _) => channel.writer.feed((sequence, &[][..])).await?,
        }
    }
}

async fn request(channel: Channel, in_flight: usize) -> Result<()> {
    let Channel { mut reader, writer } = channel;
    let (requests, mut waiting) = callers::spawn_multiplexed(in_flight);
    spawn_task(async move {
        loop {
            waiting.answer(reader.next().await.context("the peer closed the connection")??.freeze())?;
        }
    });
    write_batches(requests, vec![writer]).await
}

/// Writes the `messages` of other tasks to each of `writers`, and flushes when none is ready.
async fn write_batches(
    mut messages: impl Stream<Item = Bytes> + Unpin,
    mut writers: Vec<Writer>,
) -> Result<()> {
    let has_workers = Handle::current().runtime_flavor() == RuntimeFlavor::MultiThread;
    let mut flushed_at = None::<Instant>;
    while let Some(first) = messages.next().await {
        // A worker runs this task right after the sender that has woken it, so each sender would get a write
        // of its own. A `Cluster` has the same remedy.
        if flushed_at.is_some_and(|at| at.elapsed() < GATHER_WITHIN) {
            tokio::task::yield_now().await;
        }
        let mut next = Some(first);
        while let Some(message) = next {
            for writer in &mut writers {
                writer.feed(split(&message)?).await?;
            }
            next = messages.next().now_or_never().flatten();
        }
        for writer in &mut writers {
            flush(writer).await?;
        }
        flushed_at = has_workers.then(Instant::now);
    }
    Ok(())
}

async fn send_from_tasks(channel: Channel, tasks: usize) -> Result<()> {
    let (sender, mut queue) = mpsc::channel(QUEUED_MESSAGES);
    for _ in 0..tasks {
        let (sender, message) = (sender.clone(), payload(SEQUENCE_SIZE + REQUEST_SIZE));
        spawn_task(async move {
            loop {
                sender.send(message.clone()).await?;
            }
        });
    }
    // tokio's budget would end each batch after 128 messages.
    let messages = stream::poll_fn(|context| match queue.try_recv() {
        Ok(message) => Some(message).into(),
        Err(_) => queue.poll_recv(context),
    });
    write_batches(messages, vec![channel.writer]).await
}

async fn count_messages(mut channel: Channel) -> Result<()> {
    loop {
        decode(channel.reader.next().await)?;
        METER.advance();
    }
}

/// Counts the followers' replies. Each follower answers in order, so the requests get their majorities in
/// order.
struct Votes {
    needed: usize,
    /// The number of requests that have had their majority.
    decided: usize,
    /// The replies to each later request.
    counts: VecDeque<usize>,
    waiting: callers::Waiting,
}

impl Votes {
    fn add(&mut self, request: usize, reply: BytesMut) -> Result<()> {
        let Some(index) = request.checked_sub(self.decided) else { return Ok(()) };
        if index == self.counts.len() {
            self.counts.push_back(0);
        }
        self.counts[index] += 1;
        if self.counts[index] < self.needed {
            return Ok(());
        }
        self.counts.pop_front();
        self.decided += 1;
        self.waiting.answer(reply.freeze())
    }
}

async fn request_majorities(followers: Vec<Channel>, tasks: usize) -> Result<()> {
    let (requests, waiting) = callers::spawn_multiplexed(tasks);
    let votes = Votes { needed: followers.len().div_ceil(2), decided: 0, counts: VecDeque::new(), waiting };
    let votes = Arc::new(Mutex::new(votes));
    let mut writers = Vec::new();
    for Channel { mut reader, writer } in followers {
        writers.push(writer);
        let votes = Arc::clone(&votes);
        spawn_task(async move {
            for request in 0.. {
                let reply = reader.next().await.context("the peer closed the connection")??;
                votes.lock().unwrap_or_else(PoisonError::into_inner).add(request, reply)?;
            }
            Ok(())
        });
    }
    write_batches(requests, writers).await
}

async fn echo(mut channel: Channel) -> Result<()> {
    loop {
        let request = channel.next().await.context("the peer closed the connection")??;
        channel.writer.feed(split(&request)?).await?;
    }
}

/// Without a separate channel for bulk, requests are written between two bulk messages.
async fn request_under_bulk(channel: Channel, bulk_channel: Option<Channel>) -> Result<()> {
    let Channel { mut reader, mut writer } = channel;
    let (request, bulk) = (payload(REQUEST_SIZE), payload(BULK_SIZE));
    let (due_sender, mut due) = mpsc::unbounded_channel();
    // Replies arrive in the order of their requests.
    let (timers, mut unanswered) = mpsc::unbounded_channel();

    spawn_task(async move {
        let mut interval = tokio::time::interval(REQUEST_INTERVAL);
        loop {
            interval.tick().await;
            timers.send(METER.start_request())?;
            due_sender.send(())?;
        }
    });
    spawn_task(async move {
        loop {
            decode(reader.next().await)?;
            unanswered.try_recv().context("a reply has no request")?.finish();
        }
    });

    let Some(bulk_channel) = bulk_channel else {
        loop {
            while due.try_recv().is_ok() {
                writer.feed((0, &request[..])).await?;
            }
            writer.send((0, &bulk[..])).await?;
        }
    };
    spawn_task(send_stream(bulk_channel, BULK_SIZE));
    while due.recv().await.is_some() {
        writer.send((0, &request[..])).await?;
    }
    Ok(())
}
