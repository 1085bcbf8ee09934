//! One-way throughput of blocking links.

use replink_transport::SendCause;
use replink_transport::codec::Received;
use replink_transport::frame::ClusterId;

use super::{Halves, link};
use crate::link::{Cluster, node::BURST_BYTES};
use crate::{Counted, Counter, Failure, Flow, Frames, Order, Run, Task, Window, on_threads};

pub(crate) fn measure(cluster: &Cluster, links: u16, size: usize, window: Window) -> Result<Flow, Failure> {
    let id = cluster.config().cluster;
    let mut tasks: Vec<Task<'_>> = Vec::new();
    for _ in 0..links {
        let (ours, theirs) = link(cluster)?;
        tasks.push(Task::sending(move |run| send(ours, id, size, run)));
        tasks.push(Task::receiving(move |run| receive(theirs, run)));
    }
    Ok(Flow::of(&[], &on_threads(window, tasks)?))
}

/// Sends until the window ends. Returning drops both halves, which closes the socket and unblocks the
/// receiver.
fn send(halves: Halves, cluster: ClusterId, size: usize, run: &Run) -> Result<Counted, Failure> {
    let (mut sender, _receiver) = halves;
    let mut frames = Frames::new(cluster, size);
    let mut counter = Counter::of_time(run);
    while counter.is_running() {
        let mut bytes = 0;
        let mut is_full = false;
        while bytes < BURST_BYTES && !is_full {
            let mut queued = 0;
            for (header, body) in frames.upcoming(BURST_BYTES) {
                match sender.queue(header, body) {
                    Ok(()) => queued += 1,
                    Err(full) if matches!(full.cause(), SendCause::Backpressure { .. }) => {
                        is_full = true;
                        break;
                    }
                    Err(refused) => return Err(refused.into()),
                }
            }
            frames.advance_by(queued);
            bytes += queued as usize * size;
        }
        match sender.flush() {
            Err(error) if !run.is_over() => return Err(error.into()),
            _ => {}
        }
    }
    Ok(counter.finish())
}

fn receive(halves: Halves, run: &Run) -> Result<Counted, Failure> {
    let (_sender, mut receiver) = halves;
    let mut order = Order::default();
    let mut counter = Counter::new(run);
    while counter.is_running() {
        match receiver.receive() {
            Ok(Some(Received::Frame(frame))) => counter.add(order.check(frame.header())?),
            Ok(_) => {}
            Err(_) if run.is_over() => {}
            Err(end) => return Err(end.into()),
        }
    }
    Ok(counter.finish())
}
