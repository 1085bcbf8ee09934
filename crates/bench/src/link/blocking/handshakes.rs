//! Handshake rate of blocking links.

use std::net::{SocketAddr, TcpListener};
use std::time::Instant;

use replink_transport::blocking;
use replink_transport::frame::ReplicaId;
use replink_transport::handshake::{Availability, DialTarget};
use replink_transport::{Endpoint, Link};

use crate::link::Cluster;
use crate::loopback::{STALL_MAX, wake_acceptor_on_drop};
use crate::{Counted, Counter, Failure, Handshakes, Run, Task, Window, on_threads};

pub(crate) fn measure(cluster: &Cluster, window: Window) -> Result<Handshakes, Failure> {
    let (dialer, acceptor) = (cluster.endpoint(0)?, cluster.endpoint(1)?);
    let listener = cluster.listener(1)?;
    let address = listener.local_addr()?;
    let tasks: Vec<Task<'_>> = vec![
        Task::sending(move |run| {
            let _wake_acceptor = wake_acceptor_on_drop(address);
            dial(&dialer, address, run)
        }),
        Task::receiving(move |run| accept(&acceptor, &listener, run)),
    ];
    let counted = on_threads(window, tasks)?;
    Ok(Handshakes::of(&counted[0], &counted[1]))
}

/// Repeatedly connects, completes a handshake, derives the link's keys and closes.
pub(crate) fn dial(dialer: &Endpoint, address: SocketAddr, run: &Run) -> Result<Counted, Failure> {
    let target = DialTarget::new(ReplicaId(1));
    let mut counter = Counter::new(run);
    while counter.is_running() {
        let link = blocking::connect(dialer, target, &[address], Instant::now() + STALL_MAX)?;
        drop(link.into_parts());
        counter.add(0);
    }
    Ok(counter.finish())
}

/// Accepts handshakes until one fails after the window has ended. The dialer's [`wake_acceptor_on_drop`]
/// causes that failure.
fn accept(acceptor: &Endpoint, listener: &TcpListener, run: &Run) -> Result<Counted, Failure> {
    let mut counter = Counter::of_time(run);
    loop {
        // This call advances the counter to the run's phase, which starts and stops its measurement. The
        // result is ignored, because the dialer may still need an answer after the window has ended.
        counter.is_running();
        let (stream, _) = listener.accept()?;
        let link = Link::new(stream)?;
        match blocking::accept(link, acceptor, Availability::Open, Instant::now() + STALL_MAX) {
            Err(failure) if counter.is_running() => return Err(failure.into()),
            Err(_) => return Ok(counter.finish()),
            Ok(link) => drop(link.into_parts()),
        }
    }
}
