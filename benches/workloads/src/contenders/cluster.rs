//! replink's async API, with one application task per replica. Streams and quorums use one-way messages, as
//! the other contenders do.

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use replink_tokio::{Cluster, ErrorKind, Incoming, Received, Responder};
use replink_transport::frame::ReplicaId;

use super::messages::{Messages, check};
use super::replicas::{self, RECEIVER, follower_index};
use super::{callers, payload, unsupported};
use crate::crowd::Crowd;
use crate::job::{BULK_SIZE, REQUEST_INTERVAL, REQUEST_SIZE, Tuning, Workload};
use crate::meter::METER;
use crate::quorum::Quorum;
use crate::testbed::{End, Testbed, spawn_task};

pub(super) fn start(testbed: &Testbed, workload: Workload, tuning: Tuning) -> Result<()> {
    let (sender, receivers) = replicas::configure(testbed, workload, tuning)?;
    for receiver in receivers {
        testbed.spawn_async(End::Receiver, async move {
            let (cluster, incoming) = receiver.into_cluster().await?;
            match workload {
                Workload::Stream { size } => receive_stream(incoming, size).await,
                Workload::Quorum { .. } => follow(&cluster, incoming).await,
                Workload::Request { .. } | Workload::Crowd(Crowd::Requests { .. }) => echo(incoming).await,
                Workload::Crowd(Crowd::Messages { .. }) => count_messages(incoming).await,
                Workload::Crowd(Crowd::Majority { .. }) => vote(incoming).await,
                Workload::Bulk { .. } | Workload::DistantBulk => answer_requests(incoming).await,
                Workload::DistantReply { size } => send_parts(incoming, size).await,
                Workload::SharedLane { .. }
                | Workload::TwoShards(_)
                | Workload::CatchUp(_)
                | Workload::RoundTrip { .. }
                | Workload::Handshake
                | Workload::Idle => unsupported(workload),
            }
        });
    }
    testbed.spawn_async(End::Sender, async move {
        let (cluster, incoming) = sender.into_cluster().await?;
        for peer in cluster.peers() {
            cluster.wait_for_peer(peer.id).await?;
        }
        match workload {
            Workload::Stream { size } => send_stream(&cluster, size).await,
            Workload::Quorum { size, in_flight, .. } => lead(&cluster, incoming, size, in_flight).await,
            Workload::Request { in_flight: tasks } | Workload::Crowd(Crowd::Requests { tasks }) => {
                request(cluster, tasks).await
            }
            Workload::Crowd(Crowd::Messages { tasks }) => send_from_tasks(cluster, tasks).await,
            Workload::Crowd(Crowd::Majority { tasks, .. }) => request_majorities(cluster, tasks).await,
            Workload::Bulk { .. } | Workload::DistantBulk => request_under_bulk(cluster).await,
            Workload::DistantReply { size } => receive_parts(&cluster, size).await,
            Workload::SharedLane { .. }
            | Workload::TwoShards(_)
            | Workload::CatchUp(_)
            | Workload::RoundTrip { .. }
            | Workload::Handshake
            | Workload::Idle => unsupported(workload),
        }
    });
    Ok(())
}

/// Returns the next one-way message. Fails if a link goes down.
#[inline]
async fn next_message(incoming: &mut Incoming) -> Result<(ReplicaId, Bytes)> {
    loop {
        match incoming.recv().await {
            Some(Received::Message(peer, message)) => return Ok((peer, message)),
            Some(Received::PeerUp(_)) => {}
            other => bail!("expected a message, but received {other:?}"),
        }
    }
}

/// Returns the next request. Fails if a link goes down.
#[inline]
async fn next_request(incoming: &mut Incoming) -> Result<(Bytes, Responder)> {
    loop {
        match incoming.recv().await {
            Some(Received::Request(request, responder)) => return Ok((request, responder)),
            Some(Received::PeerUp(_)) => {}
            other => bail!("expected a request, but received {other:?}"),
        }
    }
}

async fn send_stream(cluster: &Cluster, size: usize) -> Result<()> {
    let messages = Messages::new(size);
    for sequence in 0.. {
        cluster.send(RECEIVER, messages.get(sequence)).await?;
    }
    Ok(())
}

async fn receive_stream(mut incoming: Incoming, size: usize) -> Result<()> {
    for sequence in 0.. {
        let (_, message) = next_message(&mut incoming).await?;
        METER.receive(sequence, check(&message, sequence)?, size)?;
    }
    Ok(())
}

async fn lead(cluster: &Cluster, mut incoming: Incoming, size: usize, in_flight: usize) -> Result<()> {
    let (entries, mut quorum) = (Messages::new(size), Quorum::new(in_flight));
    loop {
        while let Some(sequence) = quorum.propose() {
            // Only entries above the default sizes can fill a queue.
            for error in cluster.broadcast(entries.get(sequence)) {
                ensure!(error.kind() == ErrorKind::QueueFull, error);
                cluster.send(error.peer(), entries.get(sequence)).await?;
            }
        }
        let (peer, message) = next_message(&mut incoming).await?;
        let follower = follower_index(peer);
        let sequence = quorum.acknowledged(follower);
        check(&message, sequence)?;
        quorum.acknowledge(follower, sequence)?;
    }
}

async fn follow(cluster: &Cluster, mut incoming: Incoming) -> Result<()> {
    let acknowledgements = Messages::new(0);
    for sequence in 0.. {
        let (leader, entry) = next_message(&mut incoming).await?;
        check(&entry, sequence)?;
        cluster.send(leader, acknowledgements.get(sequence)).await?;
    }
    Ok(())
}

async fn request(cluster: Cluster, in_flight: usize) -> Result<()> {
    callers::spawn(in_flight, move |request| {
        let call = cluster.request(RECEIVER, &request).timeout(callers::REQUEST_TIMEOUT);
        async { Ok(call.await?) }
    });
    std::future::pending().await
}

async fn echo(mut incoming: Incoming) -> Result<()> {
    loop {
        let (request, responder) = next_request(&mut incoming).await?;
        responder.reply(&request).await?;
    }
}

async fn send_from_tasks(cluster: Cluster, tasks: usize) -> Result<()> {
    for _ in 0..tasks {
        let (cluster, message) = (cluster.clone(), payload(size_of::<u64>() + REQUEST_SIZE));
        spawn_task(async move {
            loop {
                cluster.send(RECEIVER, &message).await?;
            }
        });
    }
    std::future::pending().await
}

async fn count_messages(mut incoming: Incoming) -> Result<()> {
    loop {
        next_message(&mut incoming).await?;
        METER.advance();
    }
}

async fn request_majorities(cluster: Cluster, tasks: usize) -> Result<()> {
    callers::spawn(tasks, move |request| {
        let replies = cluster.request_all(&request).timeout(callers::REQUEST_TIMEOUT);
        async { Ok(replies.majority(|_, _| true).await?.pop().context("a majority has no reply")?.1) }
    });
    std::future::pending().await
}

/// Echoes requests. A follower that the majority leaves far behind misses some, which is no failure.
async fn vote(mut incoming: Incoming) -> Result<()> {
    while let Some(item) = incoming.recv().await {
        if let Received::Request(request, responder) = item {
            let _ = responder.reply(&request).await;
        }
    }
    bail!("the cluster has stopped")
}

/// Answers the first request with an endless stream.
async fn send_parts(mut incoming: Incoming, size: usize) -> Result<()> {
    let (_, responder) = next_request(&mut incoming).await?;
    let (mut reply, parts) = (responder.stream()?, Messages::new(size));
    for sequence in 0.. {
        reply.send(parts.get(sequence)).await?;
    }
    Ok(())
}

async fn receive_parts(cluster: &Cluster, size: usize) -> Result<()> {
    let mut reply =
        cluster.request(RECEIVER, &Bytes::new()).timeout(callers::REQUEST_TIMEOUT).stream().await?;
    for sequence in 0.. {
        let part = reply.next().await.context("the reply ended")??;
        METER.receive(sequence, check(&part, sequence)?, size)?;
    }
    Ok(())
}

/// Answers requests, and counts bulk messages.
async fn answer_requests(mut incoming: Incoming) -> Result<()> {
    loop {
        match incoming.recv().await {
            Some(Received::Request(_, responder)) => responder.reply(&Bytes::new()).await?,
            Some(Received::Message(_, message)) if message.len() == BULK_SIZE => METER.advance(),
            Some(Received::PeerUp(_)) => {}
            other => bail!("expected a request or a bulk message, but received {other:?}"),
        }
    }
}

async fn request_under_bulk(cluster: Cluster) -> Result<()> {
    let (request, bulk, bulk_sender) = (payload(REQUEST_SIZE), payload(BULK_SIZE), cluster.clone());
    spawn_task(async move {
        loop {
            bulk_sender.send_bulk(RECEIVER, &bulk).await?;
        }
    });
    let mut interval = tokio::time::interval(REQUEST_INTERVAL);
    loop {
        interval.tick().await;
        let (mut timer, call) = (METER.start_request(), cluster.request(RECEIVER, &request));
        spawn_task(async move {
            match call.await {
                Ok(_) => timer.finish(),
                Err(error) if matches!(error.kind(), ErrorKind::Refused | ErrorKind::QueueFull) => {
                    timer.refuse();
                }
                // The window counts it as unanswered.
                Err(error) if error.kind() == ErrorKind::Timeout => {}
                Err(error) => bail!(error),
            }
            Ok(())
        });
    }
}
