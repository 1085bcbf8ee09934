//! Round-trip latency between two nodes.

use std::time::{Duration, Instant};

use replink_transport::frame::{ClusterId, ReplicaId};
use replink_transport::node::Shard;

use super::{connect, next_frame};
use crate::link::{Cluster, Replicas};
use crate::{Counter, Failure, Frames, Order, RoundTrips, Run, Task, Window, on_threads};

pub(crate) fn measure(
    cluster: &Cluster,
    shards: u16,
    size: usize,
    window: Window,
) -> Result<RoundTrips, Failure> {
    between(&mut Replicas::start(cluster, shards)?, cluster.config().cluster, size, window)
}

/// Times round trips of `size`-byte frames from replica 0 to replica 1 and back.
///
/// # Errors
///
/// Fails unless there are exactly two replicas, or if the link goes down.
pub fn between(
    replicas: &mut Replicas,
    id: ClusterId,
    size: usize,
    window: Window,
) -> Result<RoundTrips, Failure> {
    let [ours, theirs] = &mut replicas.shards[..] else { return Err("expected exactly two replicas".into()) };
    let mut tasks: Vec<Task<'_, _>> = Vec::new();
    for (index, shard) in ours.iter_mut().enumerate() {
        // Only the first shard sends. The others are polled to keep their links alive.
        tasks.push(match index {
            0 => Task::sending(move |run| ping(shard, id, size, run)),
            _ => Task::sending(move |run| idle(shard, run)),
        });
    }
    for shard in theirs {
        tasks.push(Task::receiving(move |run| echo(shard, id, size, run)));
    }
    Ok(RoundTrips::new(on_threads(window, tasks)?.swap_remove(0)))
}

pub(crate) fn ping(
    shard: &mut Shard,
    cluster: ClusterId,
    size: usize,
    run: &Run,
) -> Result<Vec<Duration>, Failure> {
    let mut frames = Frames::new(cluster, size);
    let mut order = Order::default();
    let mut times = Vec::new();
    let mut counter = Counter::new(run);
    connect(shard, ReplicaId(1))?;
    while counter.is_running() {
        let sent = Instant::now();
        shard.send(ReplicaId(1), &frames.header(), frames.body())?;
        frames.advance();
        let mut returned = false;
        while !returned && !run.is_over() {
            next_frame(shard, run, |header, _, _| {
                returned = true;
                order.check(header).map(drop)
            })?;
        }
        if returned && counter.is_counting() {
            times.push(sent.elapsed());
            counter.add(0);
        }
    }
    Ok(times)
}

pub(crate) fn echo(
    shard: &mut Shard,
    cluster: ClusterId,
    size: usize,
    run: &Run,
) -> Result<Vec<Duration>, Failure> {
    let handle = shard.handle();
    let mut frames = Frames::new(cluster, size);
    let mut order = Order::default();
    while !run.is_over() {
        next_frame(shard, run, |header, peer, lane| {
            order.check(header)?;
            match handle.send((peer, lane), &frames.header(), frames.body()) {
                Err(refused) if !run.is_over() => return Err(refused.into()),
                _ => frames.advance(),
            }
            Ok(())
        })?;
    }
    Ok(Vec::new())
}

fn idle(shard: &mut Shard, run: &Run) -> Result<Vec<Duration>, Failure> {
    while !run.is_over() {
        next_frame(shard, run, |_, _, _| Ok(()))?;
    }
    Ok(Vec::new())
}
