//! Runs the example replicas against each other: each in turn sends, while the others answer.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::fmt::Write as _;
use std::fs::{self, Permissions};
use std::io::Read;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use embedders::protocol::answer_to;
use replink_tests::children::Guard;
use replink_tests::free_addresses::free_addresses;
use replink_tests::shard_threads::{ShardThreads, wait_until};
use replink_transport::config::Config;
use replink_transport::frame::ReplicaId;
use replink_transport::node::{Event, Handle, Node, NodeOptions, To};

/// The name and executable of each example.
const EMBEDDERS: [(&str, &str); 3] = [
    ("tokio-codecs", env!("CARGO_BIN_EXE_tokio-codecs")),
    ("threads", env!("CARGO_BIN_EXE_threads")),
    ("epoll", env!("CARGO_BIN_EXE_epoll")),
];

const PREPARES: usize = 3000;

/// A deadline that only a broken build misses.
const TIMEOUT: Duration = Duration::from_secs(120);

#[test]
fn every_embedder_replicates_to_all_others() {
    replicate("required", false);
}

/// Unsealed links take a different path: bodies are received and sent in place.
#[test]
fn every_embedder_replicates_over_unsealed_links() {
    replicate("off", false);
}

/// The restarted replica has lost the Prepares that it had not answered, so the sender must resend them.
#[test]
fn every_embedder_resends_after_a_peer_restarts() {
    replicate("required", true);
}

/// Has each example replicate to all others. With `one_restarts`, one peer first receives a frame and dies.
fn replicate(sealed: &str, one_restarts: bool) {
    for (sender, (name, _)) in EMBEDDERS.iter().enumerate() {
        let directory = tempfile::tempdir().unwrap();
        let config = configuration(directory.path(), sealed);
        let start = |id: usize, more: &[&str]| {
            let mut command = Command::new(EMBEDDERS[id].1);
            command.arg(&config).arg(id.to_string()).args(more).stdin(Stdio::null()).stdout(Stdio::piped());
            command.spawn_guarded().unwrap()
        };
        let restarted = (sender + 1) % EMBEDDERS.len();
        let before = one_restarts.then(|| run_silent(&config, restarted));
        let others = (0..EMBEDDERS.len()).filter(|&id| id != sender && (id != restarted || before.is_none()));
        let mut others: Vec<_> = others.map(|id| start(id, &[])).collect();
        let mut sender_process = start(sender, &[&PREPARES.to_string()]);
        if let Some((before, taken)) = before {
            taken.recv_timeout(TIMEOUT).unwrap();
            drop(before);
            // The kernel may hold the port briefly. A `Node` retries its bind, but the other examples do not.
            let address = Config::load(&config).unwrap().nodes[restarted].address.to_string();
            wait_until("its port is free", || TcpListener::bind(&address).is_ok());
            others.push(start(restarted, &[]));
        }
        let deadline = Instant::now() + TIMEOUT;
        let status = loop {
            if let Some(status) = sender_process.try_wait().unwrap() {
                break status;
            }
            assert!(Instant::now() < deadline, "{name} did not finish");
            thread::sleep(Duration::from_millis(10));
        };
        let mut output = String::new();
        sender_process.stdout.take().unwrap().read_to_string(&mut output).unwrap();
        assert!(status.success(), "{name}: {status}");
        assert_eq!(output, format!("{} answers\n", PREPARES * others.len()), "{name}");
    }
}

/// Runs a replica in this process.
fn run(
    config: &Path,
    replica: usize,
    listener: impl Fn(&Handle, &Event<'_>) + Clone + Send + 'static,
) -> ShardThreads {
    let options = NodeOptions::new(ReplicaId(replica.try_into().unwrap()));
    let shards = Node::bind(Config::load(config).unwrap(), options).unwrap().into_shards(1).unwrap();
    let handle = shards[0].handle();
    ShardThreads::start(shards, move |_, event| listener(&handle, event))
}

/// Runs a replica that never answers, and signals when it receives a frame.
fn run_silent(config: &Path, replica: usize) -> (ShardThreads, Receiver<()>) {
    let (taken, one) = channel();
    let running = run(config, replica, move |_, event| {
        if matches!(event, Event::Frame { .. }) {
            let _ = taken.send(());
        }
    });
    (running, one)
}

#[test]
fn slow_peer_does_not_delay_the_others() {
    // More than the queues and socket buffers hold for a peer that does not read.
    const MANY: usize = 10_000;
    for (sender, (name, program)) in EMBEDDERS.iter().enumerate() {
        let directory = tempfile::tempdir().unwrap();
        let config = configuration(directory.path(), "required");
        let work = Arc::new(Mutex::new(()));
        let ((taken, one), (done, all)) = (channel(), channel());
        let _slow = run(&config, (sender + 1) % EMBEDDERS.len(), {
            let work = Arc::clone(&work);
            move |_, event| {
                if matches!(event, Event::Frame { .. }) {
                    let _ = taken.send(());
                    drop(work.lock());
                }
            }
        });
        let _blocked = work.lock().unwrap();
        let mut command = Command::new(program);
        command.arg(&config).args([sender.to_string(), MANY.to_string()]).stdin(Stdio::null());
        let _sender_process = command.spawn_guarded().unwrap();
        one.recv_timeout(TIMEOUT).unwrap();
        let _fast = run(&config, (sender + 2) % EMBEDDERS.len(), move |handle, event| {
            let Event::Frame { link, peer, lane, frame } = event else { return };
            if let Some(answer) = answer_to(frame.header(), frame.body()) {
                let _ = handle.queue(To::back(*link, *peer, *lane), &answer.header, answer.body);
                let _ = done.send(());
            }
        });
        for count in 0..MANY {
            // Shorter than the time after which the link to the blocked peer would be dropped.
            all.recv_timeout(TIMEOUT / 4).unwrap_or_else(|_| panic!("{name} stalled after {count}"));
        }
    }
}

/// Writes a configuration with one replica per example, on free ports.
fn configuration(directory: &Path, sealed: &str) -> std::path::PathBuf {
    let mut text =
        String::from("[cluster]\nname = \"embedders\"\n[cluster.auth]\nshared_secret_file = \"key\"\n");
    writeln!(text, "[cluster.link]\nsealed = \"{sealed}\"\nreconnect_max = \"100ms\"").unwrap();
    for (id, address) in free_addresses(EMBEDDERS.len()).iter().enumerate() {
        writeln!(text, "[[cluster.nodes]]\nid = {id}\naddress = \"{address}\"").unwrap();
    }
    let key = directory.join("key");
    fs::write(&key, "a-secret-for-tests-32-bytes-or-more").unwrap();
    fs::set_permissions(&key, Permissions::from_mode(0o600)).unwrap();
    let config = directory.join("cluster.toml");
    fs::write(&config, text).unwrap();
    config
}
