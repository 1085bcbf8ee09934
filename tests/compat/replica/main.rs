//! One of two replicas on a `Cluster`, driven by `test_cluster.py`. It may use only the API of commit 268c8e3b.
//!
//! ```text
//! compat-replica CONFIG REPLICA_ID [SOCKET]
//! ```
//!
//! With `SOCKET`, it takes over from the process that connects there. Each line of its input is an ID and a command
//! (see [`Replica::execute`]). Commands run concurrently, and each ends with the output `done ID RESULT`. The other
//! lines of output report what was sent and received. The program exits when its input ends.
#![allow(
    clippy::print_stdout,
    clippy::print_stderr,
    clippy::unwrap_used,
    reason = "the test reads the output, and notices a panic"
)]

use std::collections::BTreeSet;
use std::os::unix::net::{UnixListener, UnixStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;
use std::{env, io, panic, process, thread};

use replink_tokio::transport::Event;
use replink_tokio::{
    Bytes, Cluster, ClusterOptions, Codec, CodecError, Config, Incoming, PeerError, Received, ReplicaId,
    Responder,
};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

/// Every timeout and grace period. It outlasts the test's deadline, so a wait that only a timer ends fails the test.
const FOREVER: Duration = Duration::from_secs(3600);

/// Small windows, so that little traffic uses up the credit many times.
const RECEIVE_WINDOW: u64 = 256 << 10;
const BULK_IN_FLIGHT: u64 = 128 << 10;

/// Passes bytes through, but cannot decode the request `undecodable`.
struct TestCodec;

impl Codec for TestCodec {
    type Message = Bytes;
    type Request = Bytes;
    type Reply = Bytes;

    fn encode_message(message: &Bytes) -> Result<Bytes, CodecError> {
        Ok(message.clone())
    }

    fn decode_message(payload: Bytes) -> Result<Bytes, CodecError> {
        Ok(payload)
    }

    fn encode_request(request: &Bytes) -> Result<Bytes, CodecError> {
        Ok(request.clone())
    }

    fn decode_request(payload: Bytes) -> Result<Bytes, CodecError> {
        if payload == "undecodable" {
            Err(CodecError::new("the test asked for an error"))
        } else {
            Ok(payload)
        }
    }

    fn encode_reply(reply: &Bytes) -> Result<Bytes, CodecError> {
        Ok(reply.clone())
    }

    fn decode_reply(payload: Bytes) -> Result<Bytes, CodecError> {
        Ok(payload)
    }
}

/// Returns a new payload of `size` bytes: the process ID, a serial number, and noise that depends on both.
fn numbered_payload(size: &str) -> Bytes {
    static SERIAL: AtomicU32 = AtomicU32::new(0);
    let number = [process::id(), SERIAL.fetch_add(1, Ordering::Relaxed)].map(u32::to_be_bytes).concat();
    let mut payload = vec![0; size.parse().unwrap()];
    blake3::Hasher::new().update(&number).finalize_xof().fill(&mut payload);
    payload.iter_mut().zip(number).for_each(|(byte, digit)| *byte = digit);
    payload.into()
}

/// Returns `PROCESS/SERIAL/SIZE/HASH`, by which the test matches what was received with what was sent.
fn label(payload: &[u8]) -> String {
    let word =
        |at| payload.get(at..at + 4).map_or(0, |bytes: &[u8]| u32::from_be_bytes(bytes.try_into().unwrap()));
    format!("{}/{}/{}/{}", word(0), word(4), payload.len(), &blake3::hash(payload).to_hex()[..12])
}

fn outcome(result: Result<(), PeerError>) -> String {
    result.map_or_else(|error| format!("{:?}", error.kind()), |()| "ok".to_owned())
}

struct Replica {
    cluster: Cluster<TestCodec>,
    peer: ReplicaId,
    is_repeating: AtomicBool,
    /// While this is true, the replica does not call `recv`.
    is_stalled: watch::Sender<bool>,
    /// While this is true, the replica does not answer the request `hold`.
    is_holding: watch::Sender<bool>,
}

impl Replica {
    async fn execute(self: &Arc<Self>, command: &str, arguments: &[&str]) -> Result<(), PeerError> {
        match command {
            "send" => self.send_in_order(arguments).await?,
            "send-concurrently" => self.send_concurrently(arguments).await?,
            "repeat" => {
                while self.is_repeating.load(Ordering::Relaxed) {
                    self.send_in_order(arguments).await?;
                    tokio::time::sleep(Duration::from_millis(1)).await;
                }
            }
            "stop-repeating" => self.is_repeating.store(false, Ordering::Relaxed),
            "ask" => drop(self.cluster.request(self.peer, &arguments.join(" ").into()).await?),
            "read-stream" => self.read_stream(arguments[0].parse().unwrap(), &arguments[1..]).await?,
            "stall" => drop(self.is_stalled.send_replace(true)),
            "unstall" => drop(self.is_stalled.send_replace(false)),
            "release" => drop(self.is_holding.send_replace(false)),
            "pause" => self.cluster.pause(FOREVER).await,
            "resume" => self.cluster.resume(),
            "hand-over" => {
                let successor = UnixStream::connect(arguments[0]).unwrap();
                self.cluster.hand_over(successor, FOREVER).await.unwrap();
            }
            "shutdown" => {
                let stopped = self.cluster.shutdown(FOREVER);
                println!("draining");
                stopped.await;
            }
            _ => panic!("unknown command {command}"),
        }
        Ok(())
    }

    /// Sends an item given as `KIND:SIZE`, and returns its label. For a request, waits for the peer to echo it.
    async fn send(&self, item: &str) -> Result<String, PeerError> {
        let (kind, size) = item.split_once(':').unwrap();
        let (cluster, peer, payload) = (&self.cluster, self.peer, numbered_payload(size));
        match kind {
            "message" => cluster.send(peer, &payload).await?,
            "bulk-message" => cluster.send_bulk(peer, &payload).await?,
            // This never yields, so consecutive items wait together and are packed.
            "broadcast" => cluster.broadcast(&payload).pop().map_or(Ok(()), Err)?,
            "request" => assert_eq!(label(&cluster.request(peer, &payload).await?), label(&payload)),
            "bulk-request" => {
                assert_eq!(label(&cluster.request(peer, &payload).bulk().await?), label(&payload));
            }
            _ => panic!("unknown kind {kind}"),
        }
        Ok(label(&payload))
    }

    async fn send_in_order(&self, items: &[&str]) -> Result<(), PeerError> {
        for item in items {
            let label = self.send(item).await?;
            println!("{} {label}", if item.starts_with("bulk") { "sent-unordered" } else { "sent-ordered" });
        }
        Ok(())
    }

    async fn send_concurrently(self: &Arc<Self>, items: &[&str]) -> Result<(), PeerError> {
        let mut sends = JoinSet::new();
        for &item in items {
            let (replica, item) = (Arc::clone(self), item.to_owned());
            sends.spawn(async move { replica.send(&item).await });
        }
        for label in sends.join_all().await {
            println!("sent-unordered {}", label?);
        }
        Ok(())
    }

    /// Sends `request`, and drops its stream of replies after at most `parts_max` parts.
    async fn read_stream(&self, parts_max: usize, request: &[&str]) -> Result<(), PeerError> {
        let mut parts = self.cluster.request(self.peer, &request.join(" ").into()).stream().await?;
        for _ in 0..parts_max {
            let Some(part) = parts.next().await else { break };
            println!("received-part {}", label(&part?));
        }
        Ok(())
    }

    async fn receive(self: Arc<Self>, mut incoming: Incoming<TestCodec>) {
        let mut is_stalled = self.is_stalled.subscribe();
        while let Some(received) = incoming.recv().await {
            match received {
                Received::PeerUp(_) => println!("peer up"),
                Received::PeerDown(_) => println!("peer down"),
                Received::Message(_, message) => println!("received {}", label(&message)),
                Received::Request(request, responder) => self.handle_request(request, responder),
                Received::Undecodable(_) => println!("undecodable"),
                _ => {}
            }
            is_stalled.wait_for(|is_stalled| !is_stalled).await.unwrap();
        }
        println!("stopped");
    }

    /// Echoes a numbered payload. Any other request is text that says how to answer it.
    fn handle_request(self: &Arc<Self>, request: Bytes, responder: Responder<TestCodec>) {
        // A process ID is below 2^24, so a numbered payload starts with 0.
        if request.first().is_none_or(|&byte| byte == 0) {
            println!("received {}", label(&request));
            tokio::spawn(responder.reply(&request));
        } else {
            let replica = Arc::clone(self);
            tokio::spawn(async move {
                let words: Vec<_> = str::from_utf8(&request).unwrap().split(' ').collect();
                println!("asked {}", words[0]);
                let result = replica.answer(words[0], &words[1..], responder).await;
                println!("answered {}", outcome(result));
            });
        }
    }

    async fn answer(
        &self,
        how: &str,
        sizes: &[&str],
        responder: Responder<TestCodec>,
    ) -> Result<(), PeerError> {
        match how {
            "drop" => Ok(()),
            "reply" => responder.reply(&numbered_payload(sizes[0])).await,
            "hold" => {
                self.is_holding.subscribe().wait_for(|is_holding| !is_holding).await.unwrap();
                responder.reply(&Bytes::new()).await
            }
            "stream" | "stream-and-drop" | "stream-forever" => {
                let mut sender = responder.stream()?;
                let count = if how == "stream-forever" { usize::MAX } else { sizes.len() };
                for size in sizes.iter().cycle().take(count) {
                    let part = numbered_payload(size);
                    sender.send(&part).await?;
                    println!("sent-part {}", label(&part));
                }
                if how == "stream" { sender.finish().await } else { Ok(()) }
            }
            _ => panic!("unknown request {how}"),
        }
    }
}

/// Returns a hook that reports new links, and the first frame of each type in the table of protocol section 8.
fn report_links_and_frames() -> impl FnMut(&Event<'_>) + Send {
    let mut seen = BTreeSet::new();
    move |event| match event {
        Event::Up(up) => println!("link {}", up.peer.lane),
        Event::Renewed { .. } => println!("renewed"),
        Event::Frame { lane, frame, .. } => {
            let name = match (frame.header().command.0, frame.header().reserved_command[0]) {
                (247, 2) => "pack",
                (247, 3) => "message",
                (247, 4) => "piece",
                _ => return,
            };
            if seen.insert((name, *lane)) {
                println!("frame {name} on lane {lane}");
            }
        }
        _ => {}
    }
}

fn input_lines() -> mpsc::UnboundedReceiver<String> {
    let (sender, lines) = mpsc::unbounded_channel();
    thread::spawn(move || {
        io::stdin().lines().map_while(Result::ok).for_each(|line| sender.send(line).unwrap());
        process::exit(0);
    });
    lines
}

#[tokio::main(flavor = "current_thread")]
async fn main() {
    // Tokio would contain a task's panic, and the test would wait for that task until its deadline.
    panic::set_hook(Box::new(|panic| {
        eprintln!("{panic}");
        process::exit(101);
    }));
    tracing_subscriber::fmt().with_writer(io::stderr).init();
    let mut lines = input_lines();
    let arguments: Vec<String> = env::args().skip(1).collect();
    let (config, id) = (Config::load(&arguments[0]).unwrap(), arguments[1].parse().unwrap());
    let mut options = ClusterOptions::new(ReplicaId(id))
        .request_timeout(FOREVER)
        .receive_window(RECEIVE_WINDOW)
        .bulk_in_flight(BULK_IN_FLIGHT)
        .on_event(report_links_and_frames());
    if let Some(socket) = arguments.get(2) {
        let listener = UnixListener::bind(socket).unwrap();
        println!("waiting");
        options = options.take_over(listener.accept().unwrap().0, FOREVER);
    }
    let (cluster, incoming) = Cluster::start(config, options).await.unwrap();
    let replica = Arc::new(Replica {
        cluster,
        peer: ReplicaId(1 - id),
        is_repeating: AtomicBool::new(true),
        is_stalled: watch::Sender::new(false),
        is_holding: watch::Sender::new(true),
    });
    tokio::spawn(Arc::clone(&replica).receive(incoming));
    while let Some(line) = lines.recv().await {
        let replica = Arc::clone(&replica);
        tokio::spawn(async move {
            let words: Vec<_> = line.split(' ').collect();
            let result = replica.execute(words[1], &words[2..]).await;
            println!("done {} {}", words[0], outcome(result));
        });
    }
}
