//! Throughput over many lanes between two nodes.

use std::time::Duration;

use replink_transport::frame::{ClusterId, ReplicaId};
use replink_transport::node::Shard;

use super::sender::queue;
use super::{POLL_TIMEOUT, next_frame};
use crate::link::{Cluster, ReplicaLink, Replicas};
use crate::{Counted, Counter, Failure, Flow, Frames, Order, Run, Task, Window, on_threads};

/// Bytes queued on each lane before a poll writes them. Raw TCP writes about as much to one connection before
/// it moves to the next.
const BURST_EACH_BYTES: usize = 256 << 10;

/// Measures the total throughput of `size`-byte frames sent round-robin on `lanes` lanes, with one shard per
/// replica.
///
/// # Errors
///
/// Fails if the nodes cannot start, or a link goes down.
pub fn throughput_on_lanes(
    link: &ReplicaLink,
    size: usize,
    lanes: u16,
    window: Window,
) -> Result<Flow, Failure> {
    let cluster = Cluster::new(2, link, lanes, |config| config)?;
    let id = cluster.config().cluster;
    let mut replicas = Replicas::start(&cluster, 1)?;
    let [ours, theirs] = &mut replicas.shards[..] else { return Err("expected exactly two replicas".into()) };
    let (ours, theirs) = (ours.first_mut().ok_or("no shard")?, theirs.first_mut().ok_or("no shard")?);
    let tasks: Vec<Task<'_>> = vec![
        Task::sending(move |run| send(ours, id, size, lanes, run)),
        Task::receiving(move |run| receive(theirs, lanes, run)),
    ];
    Ok(Flow::of(&[], &on_threads(window, tasks)?))
}

fn send(
    shard: &mut Shard,
    cluster: ClusterId,
    size: usize,
    lanes: u16,
    run: &Run,
) -> Result<Counted, Failure> {
    let mut counter = Counter::of_time(run);
    let handle = shard.handle();
    // Each lane has its own sequence numbers.
    let mut frames: Vec<_> = (0..lanes).map(|_| Frames::new(cluster, size)).collect();
    while (0..lanes).any(|lane| handle.link(ReplicaId(1), lane).is_none()) && !run.is_over() {
        next_frame(shard, run, |_, _, _| Ok(()))?;
    }
    let senders: Vec<_> = (0..lanes).filter_map(|lane| handle.sender(ReplicaId(1), lane)).collect();
    while counter.is_running() {
        let mut is_full = false;
        for (sender, frames) in senders.iter().zip(&mut frames) {
            is_full |= queue(sender, frames, BURST_EACH_BYTES, run)?.is_full;
        }
        let mut events = shard.poll(Some(if is_full { POLL_TIMEOUT } else { Duration::ZERO }))?;
        while events.next().is_some() {}
    }
    Ok(counter.finish())
}

fn receive(shard: &mut Shard, lanes: u16, run: &Run) -> Result<Counted, Failure> {
    let mut counter = Counter::new(run);
    let mut orders = vec![Order::default(); lanes.into()];
    while counter.is_running() {
        next_frame(shard, run, |header, _, lane| {
            let order = orders.get_mut(usize::from(lane)).ok_or("received a frame on an unexpected lane")?;
            counter.add(order.check(header)?);
            Ok(())
        })?;
    }
    Ok(counter.finish())
}
