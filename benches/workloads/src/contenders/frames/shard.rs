//! A node's shard, which a compio task waits for.

use std::sync::Arc;

use anyhow::{Result, bail};
use bytes::Bytes;
use replink_compio::AsyncShard;
use replink_transport::frame::ReplicaId;
use replink_transport::memory::OwnMemory;
use replink_transport::node::{Event, Handle};

use super::sockets::{CompioSocket, Socket};
use super::{Frame, header};
use crate::contenders::replicas::{self, FOLLOWERS, RECEIVER, Replica, follower_index};
use crate::contenders::round_trips::RoundTrips;
use crate::contenders::{payload, unsupported};
use crate::job::{REQUEST_SIZE, Tuning, Workload};
use crate::meter::METER;
use crate::quorum::Quorum;
use crate::testbed::{End, Testbed};

pub(super) fn start(testbed: &Testbed, workload: Workload, tuning: Tuning) -> Result<()> {
    let (sender, receivers) = replicas::configure(testbed, workload, tuning)?;
    let peers = receivers.len();
    for receiver in receivers {
        CompioSocket::spawn_thread(testbed, End::Receiver, async move || {
            let task = Task::new(receiver)?;
            match workload {
                Workload::Stream { size } => task.receive_stream(size).await,
                Workload::RoundTrip { .. } => task.answer(payload(REQUEST_SIZE)).await,
                _ => task.answer(Bytes::new()).await,
            }
        });
    }
    CompioSocket::spawn_thread(testbed, End::Sender, async move || {
        let mut task = Task::new(sender)?;
        while task.links < peers {
            task.poll(|_, _, _| Ok(())).await?;
        }
        match workload {
            Workload::Stream { size } => task.send_stream(size).await,
            Workload::Quorum { size, in_flight } => task.lead(size, in_flight).await,
            Workload::RoundTrip { in_flight } => task.make_round_trips(in_flight).await,
            _ => unsupported(workload),
        }
    });
    Ok(())
}

struct Task {
    shard: AsyncShard,
    outbox: Outbox,
    memory: Arc<OwnMemory<Vec<u8>>>,
    /// The number of links that have come up.
    links: usize,
}

struct Outbox(Handle);

impl Outbox {
    /// Returns `false` if the send queue is full.
    #[inline]
    fn try_queue(&self, peer: ReplicaId, sequence: u64, body: &Bytes) -> Result<bool> {
        match self.0.queue(peer, &header(self.0.cluster(), sequence, body.len()), body.clone()) {
            Ok(()) => Ok(true),
            Err(error) if error.is_backpressure() => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    #[inline]
    fn queue(&self, peer: ReplicaId, sequence: u64, body: &Bytes) -> Result<()> {
        if self.try_queue(peer, sequence, body)? { Ok(()) } else { bail!("the send queue is full") }
    }
}

impl Task {
    fn new(replica: Replica) -> Result<Self> {
        let memory = Arc::new(OwnMemory::new(|len| vec![0; len]));
        let shard =
            replica.into_node_with(|options| options.memory(memory.clone()))?.into_shards(1)?.remove(0);
        Ok(Self { outbox: Outbox(shard.handle()), shard: AsyncShard::new(shard)?, memory, links: 0 })
    }

    /// Polls once, and passes each frame to `take`. Fails if a link goes down.
    #[inline]
    async fn poll(&mut self, mut take: impl FnMut(&Outbox, ReplicaId, Frame) -> Result<()>) -> Result<()> {
        let mut events = self.shard.poll(None).await?;
        while let Some(event) = events.next() {
            match event {
                Event::Frame { peer, frame, .. } => {
                    take(&self.outbox, peer, Frame::take(frame, &self.memory))?;
                }
                Event::Up(_) => self.links += 1,
                Event::Down(down) => bail!("a link went down: {}", down.reason),
                _ => {}
            }
        }
        Ok(())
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

    /// Answers each frame with one that has the same number, and `body`.
    async fn answer(mut self, body: Bytes) -> Result<()> {
        loop {
            self.poll(|outbox, peer, frame| outbox.queue(peer, frame.sequence(), &body)).await?;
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

    async fn lead(mut self, size: usize, in_flight: usize) -> Result<()> {
        let body = payload(size);
        let mut quorum = Quorum::new(in_flight);
        loop {
            while let Some(sequence) = quorum.propose() {
                for follower in FOLLOWERS {
                    self.outbox.queue(follower, sequence, &body)?;
                }
            }
            self.poll(|_, peer, frame| quorum.acknowledge(follower_index(peer), frame.sequence())).await?;
        }
    }
}
