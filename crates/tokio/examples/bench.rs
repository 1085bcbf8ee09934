//! Compares three ways to exchange 64-byte frames on loopback: a node's own event loop, a shard as a tokio
//! task, and a `FramedLink` over a tokio socket. Each end runs on its own thread.
//!
//! Usage: `bench [auto|poll|io_uring]`. The argument selects the node's driver.
#![allow(clippy::print_stdout, clippy::cast_precision_loss, reason = "prints approximate figures")]

use std::error::Error;
use std::future::Future;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use replink_tokio::transport::config::{Config, DriverChoice};
use replink_tokio::transport::frame::{Command, GenericHeader, ReplicaId};
use replink_tokio::transport::handshake::Secret;
use replink_tokio::transport::node::{Event, Handle, LinkSender, Node, NodeOptions, Shard};
use replink_tokio::{AsyncShard, FramedLink, StreamEndpoint, accept, connect, into_shards};
use tokio::net::TcpStream;
use tokio::runtime::Builder;
use tokio::task::{LocalSet, spawn_local};

const ROUNDS: usize = 5;
const WINDOW: Duration = Duration::from_millis(1500);
const WARM_UP: Duration = Duration::from_millis(300);
const POLL_TIMEOUT: Duration = Duration::from_millis(5);
const BODY: usize = 64;
/// The number of frames queued between two polls.
const BURST: usize = 256;

type Failure = Box<dyn Error + Send + Sync>;

/// The quantity to measure.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Workload {
    /// One end sends as fast as it can.
    Throughput,
    /// One frame is echoed back and forth.
    RoundTrips,
}

#[derive(Clone, Copy)]
enum Mode {
    OwnLoop,
    Task,
    Codecs,
}

/// State shared by both ends and the measuring thread.
#[derive(Default)]
struct Counters {
    received: AtomicU64,
    over: AtomicBool,
}

fn main() -> Result<(), Failure> {
    let driver = match std::env::args().nth(1).as_deref() {
        Some("poll") => DriverChoice::Poll,
        Some("io_uring") => DriverChoice::IoUring,
        _ => DriverChoice::Auto,
    };
    for workload in [Workload::Throughput, Workload::RoundTrips] {
        let mut figures = [const { Vec::new() }; 3];
        for _ in 0..ROUNDS {
            for (mode, figures) in [Mode::OwnLoop, Mode::Task, Mode::Codecs].into_iter().zip(&mut figures) {
                figures.push(measure(mode, workload, driver)?);
            }
        }
        let medians = figures.each_mut().map(|figures| {
            figures.sort_by(f64::total_cmp);
            figures[figures.len() / 2]
        });
        println!(
            "{}",
            if workload == Workload::Throughput { "frames per second" } else { "round trips per second" }
        );
        for (name, (median, all)) in
            ["node's own loop", "shard as a task", "codecs"].into_iter().zip(medians.iter().zip(&figures))
        {
            let (least, most) = (all[0], all[all.len() - 1]);
            println!("  {name:16} {median:10.0}  ({least:.0} to {most:.0})  {:.2}", median / medians[0]);
        }
    }
    Ok(())
}

/// Runs one round, and returns frames or round trips per second.
fn measure(mode: Mode, workload: Workload, driver: DriverChoice) -> Result<f64, Failure> {
    let ports = [TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?, TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?];
    let addresses = [ports[0].local_addr()?, ports[1].local_addr()?];
    let config = Config::builder("bench")
        .node(ReplicaId(0), addresses[0])
        .node(ReplicaId(1), addresses[1])
        .shared_secret(Secret::new(vec![7; 32])?)
        .driver(driver)
        .build()?;
    let counters = Arc::new(Counters::default());
    let ends: Vec<_> = (0..)
        .zip(ports)
        .map(|(id, port)| {
            let (config, counters) = (config.clone(), Arc::clone(&counters));
            thread::spawn(move || {
                end(mode, workload, ReplicaId(id), &config, (port, addresses[1]), &counters)
            })
        })
        .collect();
    while counters.received.load(Ordering::Relaxed) == 0 && !ends.iter().any(thread::JoinHandle::is_finished)
    {
        thread::sleep(Duration::from_millis(1));
    }
    thread::sleep(WARM_UP);
    let (before, began) = (counters.received.load(Ordering::Relaxed), Instant::now());
    thread::sleep(WINDOW);
    let (after, elapsed) = (counters.received.load(Ordering::Relaxed), began.elapsed());
    counters.over.store(true, Ordering::Relaxed);
    for end in ends {
        end.join().map_err(|_| "an end panicked")??;
    }
    Ok((after - before) as f64 / elapsed.as_secs_f64())
}

/// Runs one replica. Replica 0 sends, and counts round trips.
fn end(
    mode: Mode,
    workload: Workload,
    replica: ReplicaId,
    config: &Config,
    (port, address): (TcpListener, SocketAddr),
    counters: &Arc<Counters>,
) -> Result<(), Failure> {
    let node = || -> Result<Node, Failure> {
        Ok(Node::with_listener(config.clone(), NodeOptions::new(replica), port.try_clone()?)?)
    };
    match mode {
        Mode::OwnLoop => own_loop(workload, replica, node()?.into_shards(1)?.remove(0), counters),
        Mode::Task => {
            on_runtime(task(workload, replica, into_shards(node()?, 1)?.remove(0), Arc::clone(counters)))
        }
        Mode::Codecs => on_runtime(async {
            let endpoint = StreamEndpoint::of(config, replica, None, u64::from(replica.0) + 1)?;
            let link = if replica == ReplicaId(0) {
                connect(&endpoint, no_delay(TcpStream::connect(address).await?)?, ReplicaId(1)).await?
            } else {
                port.set_nonblocking(true)?;
                let port = tokio::net::TcpListener::from_std(port)?;
                accept(&endpoint, no_delay(port.accept().await?.0)?).await?
            };
            codecs(workload, replica, link, counters).await
        }),
    }
}

fn on_runtime(end: impl Future<Output = Result<(), Failure>>) -> Result<(), Failure> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    LocalSet::new().block_on(&runtime, end)
}

fn no_delay(stream: TcpStream) -> std::io::Result<TcpStream> {
    stream.set_nodelay(true)?;
    Ok(stream)
}

fn header(handle: &Handle) -> GenericHeader {
    GenericHeader::new(handle.cluster(), Command::PREPARE, BODY)
}

/// Queues up to [`BURST`] frames. Returns whether all of them fit.
fn burst(sender: &LinkSender, header: &GenericHeader, body: &Bytes) -> bool {
    sender.queue_all((0..BURST).map(|_| (header, body.clone()))).is_ok()
}

/// Handles an event on either end.
fn handle_event(
    workload: Workload,
    replica: ReplicaId,
    event: &Event<'_>,
    handle: &Handle,
    counters: &Counters,
) {
    let Event::Frame { peer, frame, .. } = event else {
        if let (Event::Up(up), Workload::RoundTrips, ReplicaId(0)) = (event, workload, replica) {
            let _ = handle.queue(up.peer.replica, &header(handle), vec![0; BODY]);
        }
        return;
    };
    if workload == Workload::RoundTrips {
        let _ = handle.queue(*peer, frame.header(), Bytes::copy_from_slice(frame.body()));
    }
    if (workload == Workload::Throughput) == (replica == ReplicaId(1)) {
        // Only one thread writes the counter, so it needs no atomic add.
        counters.received.store(counters.received.load(Ordering::Relaxed) + 1, Ordering::Relaxed);
    }
}

fn own_loop(
    workload: Workload,
    replica: ReplicaId,
    mut shard: Shard,
    counters: &Counters,
) -> Result<(), Failure> {
    let (handle, body) = (shard.handle(), Bytes::from(vec![0; BODY]));
    let header = header(&handle);
    let sends = workload == Workload::Throughput && replica == ReplicaId(0);
    while !counters.over.load(Ordering::Relaxed) {
        let sender = handle.sender(ReplicaId(1), 0).filter(|_| sends);
        let has_capacity = sender.is_some_and(|sender| burst(&sender, &header, &body));
        let mut events = shard.poll(Some(if has_capacity { Duration::ZERO } else { POLL_TIMEOUT }))?;
        while let Some(event) = events.next() {
            handle_event(workload, replica, &event, &handle, counters);
        }
    }
    Ok(())
}

async fn task(
    workload: Workload,
    replica: ReplicaId,
    mut shard: AsyncShard,
    counters: Arc<Counters>,
) -> Result<(), Failure> {
    let handle = shard.handle();
    if workload == Workload::Throughput && replica == ReplicaId(0) {
        let handle = handle.clone();
        spawn_local(async move {
            let (header, body) = (header(&handle), Bytes::from(vec![0; BODY]));
            let Ok(sender) = handle.when_up(ReplicaId(1), 0).await else { return };
            loop {
                if burst(&sender, &header, &body) {
                    tokio::task::yield_now().await;
                } else if sender.when_drained().await.is_err() {
                    return;
                }
            }
        });
    }
    let mut polling = Box::pin(run_shard(workload, replica, &mut shard, &handle, &counters));
    loop {
        tokio::select! {
            result = &mut polling => return result,
            () = tokio::time::sleep(POLL_TIMEOUT) => {
                if counters.over.load(Ordering::Relaxed) {
                    return Ok(());
                }
            }
        }
    }
}

async fn run_shard(
    workload: Workload,
    replica: ReplicaId,
    shard: &mut AsyncShard,
    handle: &Handle,
    counters: &Counters,
) -> Result<(), Failure> {
    shard.run(|event| handle_event(workload, replica, &event, handle, counters)).await?;
    Ok(())
}

async fn codecs(
    workload: Workload,
    replica: ReplicaId,
    mut link: FramedLink<TcpStream>,
    counters: &Counters,
) -> Result<(), Failure> {
    let header = GenericHeader::new(link.cluster(), Command::PREPARE, BODY);
    let body = Bytes::from(vec![0; BODY]);
    if workload == Workload::Throughput && replica == ReplicaId(0) {
        while !counters.over.load(Ordering::Relaxed) {
            while link.queue(&header, body.clone()).is_ok() {}
            if let Err(failure) = link.flush().await {
                // The peer may have seen the stop flag first and closed.
                return if counters.over.load(Ordering::Relaxed) { Ok(()) } else { Err(failure.into()) };
            }
        }
        return Ok(());
    }
    if replica == ReplicaId(0) {
        link.queue(&header, body.clone())?;
    }
    let counts = (workload == Workload::Throughput) == (replica == ReplicaId(1));
    while !counters.over.load(Ordering::Relaxed) {
        let Ok(frame) = link.receive().await else { return Ok(()) };
        if workload == Workload::RoundTrips {
            let (header, body) = (*frame.header(), Bytes::copy_from_slice(frame.body()));
            link.queue(&header, body)?;
        }
        if counts {
            counters.received.store(counters.received.load(Ordering::Relaxed) + 1, Ordering::Relaxed);
        }
    }
    Ok(())
}
