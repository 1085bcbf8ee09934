//! One-way throughput between two nodes, and their system calls per frame.

use replink_transport::frame::{ClusterId, ReplicaId};
use replink_transport::node::{NodeStats, Shard};

use super::{connect, fill, next_frame};
use crate::link::{Cluster, Replicas};
use crate::{Calls, Counted, Counter, Failure, Flow, Frames, Order, Run, Task, Window, on_threads};

/// A thread's totals, and the node's statistics at the start and end of the counting phase.
type Observed = (Counted, NodeStats, NodeStats);

pub(crate) fn measure(cluster: &Cluster, shards: u16, size: usize, window: Window) -> Result<Flow, Failure> {
    between(&mut Replicas::start(cluster, shards)?, cluster.config().cluster, size, window)
}

/// Measures the throughput of `size`-byte frames from replica 0 to replica 1.
///
/// # Errors
///
/// Fails unless there are exactly two replicas, or if a link goes down.
pub fn between(replicas: &mut Replicas, id: ClusterId, size: usize, window: Window) -> Result<Flow, Failure> {
    let [ours, theirs] = &mut replicas.shards[..] else { return Err("expected exactly two replicas".into()) };
    let shards = ours.len();
    let mut tasks: Vec<Task<'_, Observed>> = Vec::new();
    for shard in ours {
        tasks.push(Task::sending(move |run| send(shard, id, size, run)));
    }
    for shard in theirs {
        tasks.push(Task::receiving(move |run| receive(shard, run)));
    }
    let observed = on_threads(window, tasks)?;
    let counted: Vec<_> = observed.iter().map(|observed| observed.0).collect();
    let (sender, receiver) = (&observed[0], &observed[shards]);
    Ok(Flow { calls: Some(calls(sender, receiver)), ..Flow::of(&[], &counted) })
}

#[allow(clippy::cast_precision_loss, reason = "averages need not be exact")]
fn calls((_, before, after): &Observed, (_, before_receiving, after_receiving): &Observed) -> Calls {
    let (sent, received) = (after.sent(), after_receiving.received());
    let (sent_before, received_before) = (before.sent(), before_receiving.received());
    let per = |calls: u64, frames: u64| calls as f64 / frames as f64;
    Calls {
        reads: per(received.reads - received_before.reads, received.frames - received_before.frames),
        writes: per(sent.writes - sent_before.writes, sent.written_frames - sent_before.written_frames),
    }
}

fn send(shard: &mut Shard, cluster: ClusterId, size: usize, run: &Run) -> Result<Observed, Failure> {
    let handle = shard.handle();
    let mut frames = Frames::new(cluster, size);
    let mut counter = Counter::of_time(run);
    let mut before = None;
    connect(shard, ReplicaId(1))?;
    while counter.is_running() {
        if counter.is_counting() && before.is_none() {
            before = Some(handle.stats());
        }
        fill(shard, ReplicaId(1), &mut frames, run)?;
    }
    Ok((counter.finish(), before.unwrap_or_default(), handle.stats()))
}

fn receive(shard: &mut Shard, run: &Run) -> Result<Observed, Failure> {
    let handle = shard.handle();
    let mut order = Order::default();
    let mut counter = Counter::new(run);
    let mut before = None;
    while counter.is_running() {
        if counter.is_counting() && before.is_none() {
            before = Some(handle.stats());
        }
        next_frame(shard, run, |header, _, _| {
            counter.add(order.check(header)?);
            Ok(())
        })?;
    }
    Ok((counter.finish(), before.unwrap_or_default(), handle.stats()))
}
