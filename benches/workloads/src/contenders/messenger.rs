//! replink's message layer on a shard: one shard and one `Messenger` per replica, and no async runtime.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use replink_requests::{Class, ErrorKind, Messenger, Received};
use replink_transport::frame::ReplicaId;
use replink_transport::node::Shard;

use super::callers::REQUEST_TIMEOUT;
use super::messages::{Messages, check};
use super::replicas::{self, FOLLOWERS, RECEIVER, Replica, follower_index};
use super::unsupported;
use crate::job::{REQUEST_SIZE, Tuning, Workload};
use crate::meter::{METER, is_timed};
use crate::quorum::Quorum;
use crate::testbed::{End, Testbed};

/// The sender of a stream polls its shard after this many bytes, so that the link works while the queue
/// fills.
const BATCH_SIZE: usize = 256 << 10;

pub(super) fn start(testbed: &Testbed, workload: Workload, tuning: Tuning) -> Result<()> {
    let (sender, receivers) = replicas::configure(testbed, workload, tuning)?;
    let peers = receivers.len();
    for receiver in receivers {
        testbed.spawn(End::Receiver, move || {
            let endpoint = Endpoint::open(receiver, 1)?;
            match workload {
                Workload::Stream { size } => receive_stream(endpoint, size),
                Workload::Quorum { .. } => follow(endpoint),
                Workload::Request { .. } => echo(endpoint),
                _ => unsupported(workload),
            }
        });
    }
    testbed.spawn(End::Sender, move || {
        let endpoint = Endpoint::open(sender, peers)?;
        match workload {
            Workload::Stream { size } => send_stream(endpoint, size),
            Workload::Quorum { size, in_flight, .. } => lead(endpoint, size, in_flight),
            Workload::Request { in_flight } => request(endpoint, in_flight),
            _ => unsupported(workload),
        }
    });
    Ok(())
}

/// A shard and its messenger. The shard is polled only when the caller cannot continue without it.
struct Endpoint {
    shard: Shard,
    messenger: Messenger,
}

impl Endpoint {
    /// Starts `replica`, and waits until `peers` of its peers are up.
    fn open(replica: Replica, peers: usize) -> Result<Self> {
        let mut shard = replica.into_node()?.into_shards(1)?.remove(0);
        let mut endpoint = Self { messenger: Messenger::new(&mut shard), shard };
        let mut up = 0;
        while up < peers {
            match endpoint.messenger.recv() {
                Some(Received::PeerUp(_)) => up += 1,
                Some(other) => bail!("expected a peer to come up, but received {other:?}"),
                None => endpoint.poll(None)?,
            }
        }
        Ok(endpoint)
    }

    /// Flushes the messenger, and polls the shard once. The poll waits for at most `limit`.
    #[inline]
    fn poll(&mut self, limit: Option<Duration>) -> Result<()> {
        let timeout = self.messenger.flush().into_iter().chain(limit).min();
        self.messenger.handle_events(self.shard.poll(timeout)?, |_| {});
        Ok(())
    }

    /// Returns the next message, request or reply that has already arrived. Fails if a link has gone down.
    #[inline]
    fn try_next(&mut self) -> Result<Option<Received>> {
        loop {
            match self.messenger.recv() {
                Some(Received::PeerUp(_) | Received::Drained(_)) => {}
                Some(Received::PeerDown(peer)) => bail!("the link to replica {peer} went down"),
                received => return Ok(received),
            }
        }
    }

    #[inline]
    fn next(&mut self) -> Result<Received> {
        loop {
            match self.try_next()? {
                Some(received) => return Ok(received),
                None => self.poll(None)?,
            }
        }
    }

    #[inline]
    fn next_message(&mut self) -> Result<(ReplicaId, Bytes)> {
        match self.next()? {
            Received::Message(peer, message) => Ok((peer, message)),
            other => bail!("expected a message, but received {other:?}"),
        }
    }

    /// Queues `message`, and waits while the queue is full.
    #[inline]
    fn send(&mut self, peer: ReplicaId, message: &Bytes) -> Result<()> {
        loop {
            match self.messenger.send(peer, Class::Ordered, message.clone()) {
                Err(error) if error.kind() == ErrorKind::QueueFull => self.poll(None)?,
                result => return Ok(result?),
            }
        }
    }
}

fn send_stream(mut endpoint: Endpoint, size: usize) -> Result<()> {
    let (messages, mut sequence) = (Messages::new(size), 0);
    loop {
        for _ in 0..BATCH_SIZE.div_ceil(size) {
            endpoint.send(RECEIVER, messages.get(sequence))?;
            sequence += 1;
        }
        endpoint.poll(Some(Duration::ZERO))?;
        ensure!(endpoint.try_next()?.is_none(), "the receiver of a stream sent something");
    }
}

fn receive_stream(mut endpoint: Endpoint, size: usize) -> Result<()> {
    for sequence in 0.. {
        let (_, message) = endpoint.next_message()?;
        METER.receive(sequence, check(&message, sequence)?, size)?;
    }
    Ok(())
}

fn lead(mut endpoint: Endpoint, size: usize, in_flight: usize) -> Result<()> {
    let (entries, mut quorum) = (Messages::new(size), Quorum::new(in_flight));
    loop {
        while let Some(sequence) = quorum.propose() {
            for follower in FOLLOWERS {
                endpoint.send(follower, entries.get(sequence))?;
            }
        }
        let (peer, message) = endpoint.next_message()?;
        let follower = follower_index(peer);
        let sequence = quorum.acknowledged(follower);
        check(&message, sequence)?;
        quorum.acknowledge(follower, sequence)?;
    }
}

fn follow(mut endpoint: Endpoint) -> Result<()> {
    let acknowledgements = Messages::new(0);
    for sequence in 0.. {
        let (leader, entry) = endpoint.next_message()?;
        check(&entry, sequence)?;
        endpoint.send(leader, acknowledgements.get(sequence))?;
    }
    Ok(())
}

fn request(mut endpoint: Endpoint, in_flight: usize) -> Result<()> {
    let (requests, mut sequence) = (Messages::new(REQUEST_SIZE), 0);
    // Replies arrive in the order of their requests.
    let mut unanswered = VecDeque::new();
    loop {
        while unanswered.len() < in_flight {
            let (start, request) = (is_timed(in_flight, sequence).then(Instant::now), requests.get(sequence));
            let id =
                endpoint.messenger.request(RECEIVER, Class::Ordered, request.clone(), REQUEST_TIMEOUT)?;
            unanswered.push_back((id, request, start));
            sequence += 1;
        }
        let (id, reply) = match endpoint.next()? {
            Received::Reply(id, reply) => (id, reply?),
            other => bail!("expected a reply, but received {other:?}"),
        };
        let (oldest, request, start) = unanswered.pop_front().context("a reply has no request")?;
        ensure!(id == oldest && reply == request, "expected the reply to {oldest:?}, but received another");
        METER.complete(start);
    }
}

fn echo(mut endpoint: Endpoint) -> Result<()> {
    loop {
        match endpoint.next()? {
            Received::Request(payload, request) => endpoint.messenger.reply(request, payload)?,
            other => bail!("expected a request, but received {other:?}"),
        }
    }
}
