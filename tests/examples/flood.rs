//! `just flood`: measures the cost of connections that never authenticate.
//!
//! A node with default limits receives frames from one replica at full speed, while flooded and quiet time
//! windows alternate. The node, the sender and the flooders are separate processes on loopback.
//!
//! The flooders run at low priority (`nice`), because a flood from other hosts would not compete for this
//! machine's CPUs. The arguments are the number of connections and the nice value: `flood 10000 0` runs the
//! flooders at normal priority.
#![allow(clippy::print_stdout, clippy::unwrap_used, reason = "a measurement tool that prints its results")]
#![allow(clippy::cast_precision_loss, reason = "the results are rounded for display")]

use std::collections::VecDeque;
use std::io::{BufRead, BufReader, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::Path;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::time::{Duration, Instant};

use bytes::Bytes;
use replink_frame::ReplicaId;
use replink_handshake::DialTarget;
use replink_tests::links::{AUTH, NoSources};
use replink_tests::nodes::prepare;
use replink_tests::process;
use replink_tests::random::Random;
use replink_tests::raw_peer::RawPeer;
use replink_tests::shard_threads::ShardThreads;
use replink_transport::config::Config;
use replink_transport::node::{Event, Node, NodeOptions};
use replink_transport::{Link, blocking};
use socket2::{Domain, Socket, Type};

const WINDOWS: usize = 7;
const PENDING_MAX: u64 = 256;

/// The maximum number of connections that each flooder keeps open.
const OPEN_MAX: usize = 400;

/// The source address of replica 1.
const REPLICA_1_IP: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);

fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let number = |at: usize| arguments.get(at).and_then(|text| text.parse::<u16>().ok());
    match (arguments.first().map(String::as_str), number(1)) {
        (Some("node"), _) => node(),
        (Some("sender"), Some(port)) => sender(port),
        (Some("flooder"), Some(port)) => flooder(port),
        _ => attack(number(0).map_or(10_000, u64::from), arguments.get(1).map_or("19", |nice| nice)),
    }
}

fn config(port: u16) -> Config {
    let text = format!(
        "[cluster]\nname = \"orders\"\n[cluster.auth]\n{AUTH}\n\
         [[cluster.nodes]]\nid = 0\naddress = \"127.0.0.1:1\"\n\
         [[cluster.nodes]]\nid = 1\naddress = \"{REPLICA_1_IP}:1\"\n\
         [[cluster.nodes]]\nid = 2\naddress = \"127.0.0.1:{port}\"\n"
    );
    Config::parse(&text, Path::new("/cluster.toml"), &NoSources).unwrap()
}

/// Runs replica 2, the node under test. Prints its port, then its counters for each line on stdin.
fn node() {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let port = listener.local_addr().unwrap().port();
    let node = Node::with_listener(config(port), NodeOptions::new(ReplicaId(2)), listener).unwrap();
    let shards = node.into_shards(1).unwrap();
    let handle = shards[0].handle();
    let _running = ShardThreads::start(shards, |_, event| {
        if let Event::Frame { frame, .. } = event {
            std::hint::black_box(frame.body());
        }
    });
    println!("{port}");
    for _ in std::io::stdin().lock().lines() {
        let stats = handle.stats();
        let frames: u64 = stats.links.iter().map(|link| link.received.frames).sum();
        let rejected: u64 = stats.handshakes.iter().filter(|of| of.0.0 != 0).map(|of| of.2).sum();
        let [accepted, unread] = [stats.accepted, stats.closed_unread];
        println!("{frames} {accepted} {unread} {} {rejected} {}", stats.broken, stats.accept_errors);
    }
}

/// Runs replica 0, which sends frames to the node until it is killed.
fn sender(port: u16) {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let node = Node::with_listener(config(port), NodeOptions::new(ReplicaId(0)), listener).unwrap();
    let mut shard = node.into_shards(1).unwrap().remove(0);
    let body = Bytes::from(vec![1; 4096]);
    let header = prepare(1, body.len());
    loop {
        let full = (0..1000).any(|_| shard.send(ReplicaId(2), &header, body.clone()).is_err());
        let wait = if full { Some(Duration::from_secs(1)) } else { Some(Duration::ZERO) };
        let mut events = shard.poll(wait).unwrap();
        while events.next().is_some() {}
    }
}

/// For each count read from stdin, opens that many connections and then prints `done`. The connections send
/// nothing, garbage or half a Hello.
fn flooder(port: u16) {
    let to = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let hello = RawPeer::new(0, b"some secret that is long enough to be one").hello();
    let garbage = Random::new(1).bytes(600);
    let kinds: [&[u8]; 3] = [b"", &garbage, &hello[..128]];
    let mut open = VecDeque::new();
    let mut from = 0u8;
    for line in std::io::stdin().lock().lines() {
        let count: usize = line.unwrap().parse().unwrap();
        for number in 0..count {
            from = from % 250 + 1;
            let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
            let local = SocketAddr::from((Ipv4Addr::new(127, 0, 1, from), 0));
            if socket.bind(&local.into()).is_err() || socket.connect(&to.into()).is_err() {
                continue;
            }
            let _ = socket.send(kinds[number % kinds.len()]);
            open.push_back(socket);
            if open.len() > OPEN_MAX {
                open.pop_front();
            }
        }
        open.clear();
        println!("done");
    }
}

/// A child process running this program, controlled by lines on its stdin and stdout.
struct Worker {
    child: Child,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
}

impl Worker {
    fn start(arguments: &[&str], nice: &str) -> Self {
        let program = std::env::current_exe().unwrap();
        let mut command = Command::new("nice");
        command.args(["-n", nice]).arg(program).args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn().unwrap();
        let (input, output) = (child.stdin.take().unwrap(), BufReader::new(child.stdout.take().unwrap()));
        Self { child, input, output }
    }

    fn ask(&mut self, line: &str) {
        writeln!(self.input, "{line}").unwrap();
    }

    fn line(&mut self) -> String {
        let mut line = String::new();
        assert!(self.output.read_line(&mut line).unwrap() > 0, "a child process exited early");
        line.trim().to_owned()
    }

    fn numbers(&mut self) -> Vec<u64> {
        self.ask("");
        self.line().split(' ').map(|number| number.parse().unwrap()).collect()
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// The measurements of one time window.
#[derive(Clone, Copy)]
struct Window {
    seconds: f64,
    frames: f64,
    /// CPU seconds used by the node. `both` adds the sender, and `flooders` is the sum over the flooders.
    node: f64,
    both: f64,
    flooders: f64,
}

struct Experiment {
    node: Worker,
    sender: Worker,
    flooders: Vec<Worker>,
    port: u16,
    connects: Vec<Duration>,
    socket_memory: u64,
}

impl Experiment {
    fn window(&mut self, run: impl FnOnce(&mut Self)) -> Window {
        let sample = |experiment: &mut Self| {
            let time =
                |worker: &Worker| process::processor_time(worker.child.id()).unwrap_or(0) as f64 / 100.0;
            let (node, sender) = (time(&experiment.node), time(&experiment.sender));
            let flooders: f64 = experiment.flooders.iter().map(time).sum();
            (Instant::now(), experiment.node.numbers()[0] as f64, node, node + sender, flooders)
        };
        let before = sample(self);
        run(self);
        let after = sample(self);
        Window {
            seconds: (after.0 - before.0).as_secs_f64(),
            frames: after.1 - before.1,
            node: after.2 - before.2,
            both: after.3 - before.3,
            flooders: after.4 - before.4,
        }
    }

    /// Has the flooders open `connections` in total. Meanwhile, measures how long replica 1 takes to connect.
    fn flood(&mut self, connections: u64) {
        let each = connections / self.flooders.len() as u64;
        for flooder in &mut self.flooders {
            flooder.ask(&each.to_string());
        }
        // Each flooder prints one line when it is done.
        let outputs: Vec<_> = self.flooders.iter_mut().map(|flooder| &mut flooder.output).collect();
        let (port, connects, memory) = (self.port, &mut self.connects, &mut self.socket_memory);
        std::thread::scope(|scope| {
            let waiting: Vec<_> = outputs
                .into_iter()
                .map(|output| scope.spawn(move || output.read_line(&mut String::new()).unwrap()))
                .collect();
            while !waiting.iter().all(std::thread::ScopedJoinHandle::is_finished) {
                connects.push(connect(port));
                *memory = (*memory).max(process::socket_memory().unwrap_or(0));
                std::thread::park_timeout(Duration::from_millis(20));
            }
        });
    }
}

/// Connects as replica 1, closes the link again, and returns the time until the link was usable.
fn connect(port: u16) -> Duration {
    let endpoint = config(port).endpoint(ReplicaId(1), 0, 5).unwrap();
    let started = Instant::now();
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    socket.bind(&SocketAddr::from((REPLICA_1_IP, 0)).into()).unwrap();
    socket.connect(&SocketAddr::from((Ipv4Addr::LOCALHOST, port)).into()).unwrap();
    let link = Link::new(socket.into()).unwrap();
    let deadline = started + Duration::from_secs(10);
    let link = blocking::initiate(link, &endpoint, DialTarget::new(ReplicaId(2)), deadline).unwrap();
    let (mut sender, mut receiver) = blocking::open(link, endpoint.outbound_limits()).unwrap();
    // Only a pong shows that the node has admitted the link.
    sender.ping().unwrap();
    receiver.set_timeout(Some(Duration::from_secs(10))).unwrap();
    assert!(matches!(receiver.receive(), Ok(Some(_))));
    let took = started.elapsed();
    let _ = sender.goodbye(replink_frame::GoodbyeReason::OPERATOR);
    took
}

fn attack(all: u64, nice: &str) {
    let connections = all / WINDOWS as u64;
    let mut node = Worker::start(&["node"], "0");
    let port: u16 = node.line().parse().unwrap();
    let port_text = port.to_string();
    let sender = Worker::start(&["sender", &port_text], "0");
    let flooders = (0..2).map(|_| Worker::start(&["flooder", &port_text], nice)).collect();
    let mut experiment = Experiment { node, sender, flooders, port, connects: Vec::new(), socket_memory: 0 };
    let deadline = Instant::now() + Duration::from_secs(20);
    while experiment.node.numbers()[0] == 0 {
        assert!(Instant::now() < deadline, "the sender does not connect");
    }
    // Measure a connect without load, then let buffer sizes settle for a second.
    let quiet = connect(port);
    let mut quiets = vec![experiment.window(|_| std::thread::park_timeout(Duration::from_secs(1)))];
    quiets.clear();
    let memory_before = process::memory(experiment.node.child.id()).unwrap_or_default().0;
    let sockets_before = process::socket_memory().unwrap_or(0);
    let mut floods = Vec::new();
    for _ in 0..WINDOWS {
        let flood = experiment.window(|experiment| experiment.flood(connections));
        let wait = Duration::from_secs_f64(flood.seconds);
        floods.push(flood);
        // The flooders have closed their connections, so the quiet window is undisturbed.
        quiets.push(experiment.window(|_| {
            let until = Instant::now() + wait;
            while Instant::now() < until {
                std::thread::park_timeout(until - Instant::now());
            }
        }));
    }
    let peak = process::memory(experiment.node.child.id()).unwrap_or_default().1;
    let totals = experiment.node.numbers();
    let until = Instant::now() + Duration::from_secs(6);
    while Instant::now() < until {
        std::thread::park_timeout(until - Instant::now());
    }
    let memory_after = process::memory(experiment.node.child.id()).unwrap_or_default().0;

    let pairs = || floods.iter().zip(&quiets);
    let rate = |window: &Window| window.frames / window.seconds;
    let kib = |bytes: u64| bytes / 1024;
    println!(
        "connections            {} in {WINDOWS} windows, {:.0}/s",
        connections * WINDOWS as u64,
        connections as f64 / median(floods.iter().map(|flood| flood.seconds))
    );
    println!(
        "  accepted {}, closed unread {}, broken {}, rejected {} (unread included), accept errors {}",
        totals[1], totals[2], totals[3], totals[4], totals[5]
    );
    println!(
        "node memory, KiB       before {}, peak {}, 6 s after {}",
        kib(memory_before),
        kib(peak),
        kib(memory_after)
    );
    println!(
        "  peak above before    {} KiB, {} bytes for each of max_pending {PENDING_MAX}",
        kib(peak.saturating_sub(memory_before)),
        peak.saturating_sub(memory_before) / PENDING_MAX
    );
    println!(
        "TCP memory, machine    before {} KiB, peak {} KiB",
        kib(sockets_before),
        kib(experiment.socket_memory)
    );
    experiment.connects.sort_unstable();
    println!(
        "a replica connects     quiet {quiet:?}; flooded, {} times: median {:?}, longest {:?}",
        experiment.connects.len(),
        experiment.connects[experiment.connects.len() / 2],
        experiment.connects[experiment.connects.len() - 1]
    );
    println!(
        "established link       quiet {:.0}, flooded {:.0} frames of 4 KiB a second, medians",
        median(quiets.iter().map(rate)),
        median(floods.iter().map(rate))
    );
    println!(
        "  flooded over quiet   {:.2} (median of the pairs)",
        median(pairs().map(|(flood, quiet)| rate(flood) / rate(quiet)))
    );
    let each = |window: &Window| window.frames / window.both;
    println!(
        "  the same ratio per CPU second of node and sender: {:.2}",
        median(pairs().map(|(flood, quiet)| each(flood) / each(quiet)))
    );
    println!(
        "CPUs in use            quiet: node {:.2}, node and sender {:.2}; flooded: node {:.2}, node and sender {:.2}, flooders {:.2}",
        median(quiets.iter().map(|of| of.node / of.seconds)),
        median(quiets.iter().map(|of| of.both / of.seconds)),
        median(floods.iter().map(|of| of.node / of.seconds)),
        median(floods.iter().map(|of| of.both / of.seconds)),
        median(floods.iter().map(|of| of.flooders / of.seconds))
    );
}

fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.collect();
    values.sort_unstable_by(f64::total_cmp);
    values[values.len() / 2]
}
