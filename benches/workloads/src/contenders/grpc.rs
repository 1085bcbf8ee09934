//! The workloads on tonic, with a unary call per request or with one bidirectional stream per peer.

use anyhow::{Context, Result};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tonic::{Status, Streaming};

use super::callers::{self, REQUEST_TIMEOUT};
use super::grpc_service::{Client, Responses, Server};
use super::messages::{Messages, check};
use super::unsupported;
use crate::job::Workload;
use crate::meter::METER;
use crate::quorum::Quorum;
use crate::testbed::{End, Testbed, spawn_task};

pub(super) fn start_unary(testbed: &Testbed, workload: Workload) -> Result<()> {
    let Workload::Request { in_flight } = workload else { return unsupported(workload) };
    let server = Server::start(testbed, echo)?;
    testbed.spawn_async(End::Sender, async move {
        let client = server.connect().await?;
        callers::spawn(in_flight, move |request| {
            let call = timeout(REQUEST_TIMEOUT, client.clone().echo(request));
            async { call.await? }
        });
        std::future::pending().await
    });
    Ok(())
}

pub(super) fn start_streaming(testbed: &Testbed, workload: Workload) -> Result<()> {
    match workload {
        Workload::Stream { size } => {
            let server = Server::start(testbed, move |messages| {
                spawn_task(receive_stream(messages, size));
                stream::pending().boxed()
            })?;
            testbed.spawn_async(End::Sender, async move { send_stream(server.connect().await?, size).await });
        }
        Workload::Quorum { size, in_flight, .. } => {
            let servers = [Server::start(testbed, follow)?, Server::start(testbed, follow)?];
            testbed.spawn_async(End::Sender, async move {
                lead([servers[0].connect().await?, servers[1].connect().await?], size, in_flight).await
            });
        }
        Workload::Request { in_flight } => {
            let server = Server::start(testbed, echo)?;
            testbed
                .spawn_async(End::Sender, async move { request(server.connect().await?, in_flight).await });
        }
        _ => return unsupported(workload),
    }
    Ok(())
}

async fn next_message(messages: &mut Streaming<Bytes>) -> Result<Bytes> {
    messages.message().await?.context("the peer closed the stream")
}

async fn send_stream(client: Client, size: usize) -> Result<()> {
    let messages = Messages::new(size);
    let messages = stream::iter(0..).map(move |sequence| messages.get(sequence).clone());
    let mut responses = client.exchange(messages).await?;
    // The receiver sends nothing, so this returns only if the stream fails.
    next_message(&mut responses).await.map(drop)
}

async fn receive_stream(mut messages: Streaming<Bytes>, size: usize) -> Result<()> {
    for sequence in 0.. {
        let message = next_message(&mut messages).await?;
        METER.receive(sequence, check(&message, sequence)?, size)?;
    }
    Ok(())
}

async fn lead(followers: [Client; 2], size: usize, in_flight: usize) -> Result<()> {
    let (mut queues, mut responses) = (Vec::new(), Vec::new());
    for client in followers {
        // `Quorum` limits the length of the queue.
        let (queue, mut entries) = mpsc::unbounded_channel();
        responses.push(client.exchange(stream::poll_fn(move |context| entries.poll_recv(context))).await?);
        queues.push(queue);
    }
    let mut numbered = |follower| responses.remove(0).map(move |message| (follower, message));
    let mut acknowledgements = stream::select(numbered(0), numbered(1));

    let (entries, mut quorum) = (Messages::new(size), Quorum::new(in_flight));
    loop {
        while let Some(sequence) = quorum.propose() {
            for queue in &queues {
                queue.send(entries.get(sequence).clone())?;
            }
        }
        let (follower, message) =
            acknowledgements.next().await.context("the followers closed their streams")?;
        let sequence = quorum.acknowledged(follower);
        check(&message?, sequence)?;
        quorum.acknowledge(follower, sequence)?;
    }
}

fn follow(entries: Streaming<Bytes>) -> Responses {
    let acknowledgements = Messages::new(0);
    let acknowledge = move |(entry, sequence): (Result<Bytes, Status>, u64)| {
        check(&entry?, sequence).map_err(|error| Status::data_loss(error.to_string()))?;
        Ok(acknowledgements.get(sequence).clone())
    };
    entries.zip(stream::iter(0..)).map(acknowledge).boxed()
}

async fn request(client: Client, in_flight: usize) -> Result<()> {
    let (requests, mut waiting) = callers::spawn_multiplexed(in_flight);
    let mut replies = client.exchange(requests).await?;
    loop {
        waiting.answer(next_message(&mut replies).await?)?;
    }
}

fn echo(requests: Streaming<Bytes>) -> Responses {
    requests.boxed()
}
