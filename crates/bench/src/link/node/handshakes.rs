//! The rate at which a node accepts handshakes.

use std::sync::atomic::{AtomicBool, Ordering};

use replink_transport::node::Shard;

use super::POLL_TIMEOUT;
use crate::link::{Cluster, Replicas, blocking};
use crate::{Counted, Counter, Failure, Handshakes, Run, Task, Window, on_threads};

/// Measures a node as the acceptor. The dialer is a blocking one, because it redials without delay. Each
/// connection becomes a link, which goes down when the dialer closes it.
pub(crate) fn measure(cluster: &Cluster, shards: u16, window: Window) -> Result<Handshakes, Failure> {
    let dialer = cluster.endpoint(0)?;
    let address = cluster.listener(1)?.local_addr()?;
    // The blocking dialer acts as replica 0, so drop that replica's node.
    let mut replicas = Replicas::start(cluster, shards)?;
    let mut acceptor = Replicas { shards: replicas.shards.split_off(1) };
    drop(replicas);
    let finished = &AtomicBool::new(false);
    let mut tasks: Vec<Task<'_>> = vec![Task::sending(move |run| {
        let counted = blocking::dial(&dialer, address, run);
        finished.store(true, Ordering::Relaxed);
        counted
    })];
    for shard in acceptor.shards.iter_mut().flatten() {
        tasks.push(Task::receiving(move |run| accept(shard, finished, run)));
    }
    let counted = on_threads(window, tasks)?;
    let mut all = counted[1];
    for shard in &counted[2..] {
        all.cpu += shard.cpu;
    }
    Ok(Handshakes::of(&counted[0], &all))
}

/// Polls until the window has ended and the dialer has finished its last handshake.
fn accept(shard: &mut Shard, finished: &AtomicBool, run: &Run) -> Result<Counted, Failure> {
    let mut counter = Counter::of_time(run);
    while counter.is_running() || !finished.load(Ordering::Relaxed) {
        let mut events = shard.poll(Some(POLL_TIMEOUT))?;
        while events.next().is_some() {}
    }
    Ok(counter.finish())
}
