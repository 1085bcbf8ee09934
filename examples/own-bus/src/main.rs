//! A thread-per-core server that keeps its own listener, configuration file, header and buffers.
//!
//! This process runs two replicas. The backup authenticates each connection on one thread, and serves the link on
//! another. The primary sends it three entries.
//!
//! ```sh
//! cargo run -p own-bus
//! ```
#![expect(clippy::print_stdout, reason = "this is the program's output")]

mod bus;
mod message;
mod settings;

use std::error::Error;
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::net::{SocketAddr, TcpListener};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use compio::runtime::{Runtime, spawn};
use compio::time::sleep;
use replink_compio::DetachedLink;
use replink_compio::transport::{ReplicaId, secret_bytes};

use bus::Bus;
use message::{Message, PREPARE, PREPARE_OK};

type Failure = Box<dyn Error + Send + Sync>;

const PRIMARY: ReplicaId = ReplicaId(0);
const BACKUP: ReplicaId = ReplicaId(1);
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

fn main() -> Result<(), Failure> {
    // Without a subscriber, the warnings about an insecure configuration would be lost.
    tracing_subscriber::fmt().with_writer(io::stderr).init();
    let directory = tempfile::tempdir()?;
    let config = settings::load(&configure(directory.path())?)?;

    // A real server listens at its address in the file. This one takes any free port.
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?;
    let (to_worker, links) = flume::bounded(16);
    let backup = Bus::new(&config, BACKUP)?;
    let bus = backup.clone();
    run_on_thread("acceptor", move || accept_loop(listener, bus, to_worker))?;
    run_on_thread("worker", move || work(links, backup))?;

    Runtime::new()?.block_on(replicate(&Bus::new(&config, PRIMARY)?, address))
}

/// Writes the server's file and a new random key, as `replink keygen` would. Returns the path of that file.
fn configure(directory: &Path) -> Result<PathBuf, Failure> {
    let mut key =
        OpenOptions::new().write(true).create_new(true).mode(0o600).open(directory.join("cluster.key"))?;
    for byte in secret_bytes()?.iter() {
        write!(key, "{byte:02x}")?;
    }
    let path = directory.join("server.toml");
    fs::write(&path, include_str!("server.toml"))?;
    Ok(path)
}

/// Starts a thread with a runtime of its own.
fn run_on_thread<F>(name: &str, task: impl FnOnce() -> F + Send + 'static) -> io::Result<()>
where
    F: Future<Output = Result<(), Failure>>,
{
    let run = || Runtime::new()?.block_on(task());
    thread::Builder::new().name(name.to_owned()).spawn(|| report(run())).map(drop)
}

/// Authenticates each connection in a task of its own, so that a silent client delays no other.
async fn accept_loop(
    listener: TcpListener,
    bus: Bus,
    worker: flume::Sender<DetachedLink>,
) -> Result<(), Failure> {
    let listener = compio::net::TcpListener::from_std(listener)?;
    loop {
        let Ok((socket, _from)) = listener.accept().await else {
            // The process is probably out of descriptors, so an immediate retry would fail too.
            sleep(ACCEPT_RETRY_DELAY).await;
            continue;
        };
        let bus = bus.clone();
        let worker = worker.clone();
        spawn(async move { report(hand_over(socket, &bus, &worker).await) }).detach();
    }
}

async fn hand_over(
    socket: compio::net::TcpStream,
    bus: &Bus,
    worker: &flume::Sender<DetachedLink>,
) -> Result<(), Failure> {
    if let Some(link) = bus.accept(socket).await? {
        say(format_args!("authenticated replica {}", link.peer().replica));
        worker.send_async(link).await.map_err(|_| "the worker has stopped")?;
    }
    Ok(())
}

async fn work(links: flume::Receiver<DetachedLink>, bus: Bus) -> Result<(), Failure> {
    while let Ok(link) = links.recv_async().await {
        let bus = bus.clone();
        spawn(async move { report(acknowledge(link, &bus).await) }).detach();
    }
    Ok(())
}

/// Acknowledges each entry, until the link ends.
async fn acknowledge(link: DetachedLink, bus: &Bus) -> Result<(), Failure> {
    let mut link = link.attach()?;
    while let Some(entry) = bus.receive(&mut link).await? {
        let op = entry.header().op.get();
        let offset = entry.as_ref().as_ptr().addr() % 4096;
        say(format_args!("op {op} has {} bytes, at offset {offset} of a page", entry.as_ref().len()));
        bus::send(&link, Message::new(entry.header().cluster, PREPARE_OK, op, 0)).await?;
    }
    Ok(())
}

/// Sends three entries to the backup, and waits for each acknowledgement.
async fn replicate(bus: &Bus, address: SocketAddr) -> Result<(), Failure> {
    let mut link = bus.dial(BACKUP, address).await?;
    for (op, body_len) in [(1, 100), (2, 64 << 10), (3, 1 << 20)] {
        bus::send(&link, Message::new(link.cluster().0, PREPARE, op, body_len)).await?;
        let answer = bus.receive(&mut link).await?.ok_or("the backup has left")?;
        if answer.header().command == PREPARE_OK {
            say(format_args!("op {} is acknowledged", answer.header().op));
        }
    }
    Ok(link.close().await?)
}

fn report(result: Result<(), Failure>) {
    if let Err(failure) = result {
        say(format_args!("{failure}"));
    }
}

fn say(text: std::fmt::Arguments<'_>) {
    println!("{}: {text}", thread::current().name().unwrap_or_default());
}
