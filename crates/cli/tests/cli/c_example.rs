//! Runs the CLI's commands against the examples of the C API.

use std::fs::{self, File};
use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::process::{ChildStdin, ChildStdout, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use replink_tests::c_programs::{Language, Linked};
use replink_tests::children::{Guard, Guarded};
use replink_tests::fixtures::OTHER_SECRET;
use replink_tests::free_addresses::free_addresses;
use replink_tests::nodes::{FAST_RECONNECT, Replica, poll_until};
use replink_tests::shard_threads::wait_until;
use replink_transport::config::Config;
use replink_transport::frame::{self, GenericHeader, ReplicaId};
use replink_transport::node::{Node, NodeOptions};

use crate::support::cluster::Cluster;
use crate::support::process::{Running, TEST_TIMEOUT, assert_code, finish, replink, rotation, send_signal};
use crate::support::scrape::Samples;

/// No test is about a silent peer, so a busy machine must not end a link.
const PATIENT: &str = "heartbeat_timeout = \"1h\"\n";

/// The size of the example's largest entry.
const BLOCK: usize = 64 * 1024;

/// The number of entries that the example sends without an acknowledgement.
const WINDOW: u32 = 1024;

/// Compiles `examples/replica.c`. Returns `None` if there is no C compiler.
fn compile_example(cluster: &Cluster) -> Option<PathBuf> {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("../c/examples/replica.c");
    let program = cluster.path("replica");
    Language::C.compile(&source, Linked::Dynamically, &program).then_some(program)
}

/// A running replica of the example.
struct Example {
    process: Guarded,
    metrics: SocketAddr,
    log: PathBuf,
    systemd: UnixDatagram,
}

impl Example {
    /// Starts a replica, and waits until it reports to systemd that it is ready.
    fn start(program: &Path, cluster: &Cluster, id: u8, followers: &[&str]) -> Self {
        let (metrics, log) = (free_addresses(1)[0], cluster.path(&format!("{id}.log")));
        let socket = cluster.path(&format!("{}.notify", metrics.port()));
        let systemd = UnixDatagram::bind(&socket).unwrap();
        systemd.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
        let mut command = Command::new(program);
        command.arg(cluster.config()).args([id.to_string(), metrics.to_string()]).args(followers);
        command.env("NOTIFY_SOCKET", socket).stdin(Stdio::piped()).stdout(Stdio::piped());
        let process = command.stderr(File::create(&log).unwrap()).spawn_guarded().unwrap();
        let example = Self { process, metrics, log, systemd };
        assert_eq!(example.notification(), "READY=1");
        example
    }

    fn notification(&self) -> String {
        let mut message = [0; 64];
        loop {
            match self.systemd.recv(&mut message) {
                Ok(len) => return String::from_utf8(message[..len].to_vec()).unwrap(),
                Err(error) if error.kind() == ErrorKind::Interrupted => {} // This thread may have a node.
                Err(error) => panic!("{error}: {}", self.log()),
            }
        }
    }

    fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap()
    }

    fn input(&mut self) -> ChildStdin {
        self.process.stdin.take().unwrap()
    }

    fn assert_exits_successfully(&mut self) {
        wait_until("the replica has exited", || self.process.try_wait().unwrap().is_some());
        assert!(self.process.try_wait().unwrap().unwrap().success(), "{}", self.log());
    }

    /// Returns the most memory that the process has had, in bytes.
    fn peak_memory(&self) -> u64 {
        let status = fs::read_to_string(format!("/proc/{}/status", self.process.id())).unwrap();
        // gVisor reports only the current size.
        let field = |name| status.lines().find_map(|line| line.strip_prefix(name));
        let size = field("VmHWM:").or_else(|| field("VmRSS:")).unwrap();
        size.trim_end_matches("kB").trim().parse::<u64>().unwrap() * 1024
    }
}

/// A thread that writes or reads a stream of numbered blocks.
struct Stream {
    blocks: Arc<AtomicU64>,
    thread: JoinHandle<()>,
}

impl Stream {
    /// Calls `step` with each block until it returns false.
    fn start(mut step: impl FnMut(&[u8]) -> bool + Send + 'static) -> Self {
        let blocks = Arc::new(AtomicU64::new(0));
        let count = Arc::clone(&blocks);
        let thread = thread::spawn(move || {
            while step(&count.load(Ordering::SeqCst).to_le_bytes().repeat(BLOCK / 8)) {
                count.fetch_add(1, Ordering::SeqCst);
            }
        });
        Self { blocks, thread }
    }

    fn write(mut input: ChildStdin, is_over: Arc<AtomicBool>) -> Self {
        Self::start(move |block| !is_over.load(Ordering::SeqCst) && input.write_all(block).is_ok())
    }

    /// Checks each block of `output`, and takes `delay` for it.
    fn read(mut output: ChildStdout, delay: Duration) -> Self {
        let mut found = vec![0; BLOCK];
        Self::start(move |block| {
            thread::sleep(delay);
            let has_block = output.read_exact(&mut found).is_ok();
            assert!(!has_block || found == block, "the copy differs in block {:?}", &block[..8]);
            has_block
        })
    }

    fn blocks(&self) -> u64 {
        self.blocks.load(Ordering::SeqCst)
    }

    /// Waits for the end of the stream, and returns its number of blocks.
    fn finish(self) -> u64 {
        wait_until("the stream has ended", || self.thread.is_finished());
        self.thread.join().unwrap();
        self.blocks.load(Ordering::SeqCst)
    }
}

fn status(cluster: &Cluster, metrics: &[String], expected: &str) -> Command {
    let mut command = replink();
    command.args(["status", "--expect", expected, "--wait", "60", "--config"]).arg(cluster.config());
    command.arg("--metrics").args(metrics);
    command
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc to find a replica, and to measure its memory")]
fn three_replicas_rotate_their_key_while_a_slow_follower_pauses() {
    let cluster = Cluster::new("", &format!("{FAST_RECONNECT}{PATIENT}"));
    cluster.write_secret("new.key", OTHER_SECRET);
    let Some(program) = compile_example(&cluster) else { return };
    let [mut fast, mut slow] = [1, 2].map(|id| Example::start(&program, &cluster, id, &[]));
    let mut leader = Example::start(&program, &cluster, 0, &["1", "2"]);
    let metrics = [&leader, &fast, &slow].map(|replica| replica.metrics.to_string());
    assert_code(&finish(&mut status(&cluster, &metrics, "linked")), 0, "");
    let idle_memory = slow.peak_memory();

    // Nothing reads the slow follower's output yet, so the leader fills its window.
    let is_over = Arc::new(AtomicBool::new(false));
    let original = Stream::write(leader.input(), Arc::clone(&is_over));
    let fast_copy = Stream::read(fast.process.stdout.take().unwrap(), Duration::ZERO);
    let received =
        |replica: &Example| Samples::scrape(replica.metrics).sum("replink_link_received_frames_total");
    wait_until("the window is full", || {
        thread::sleep(Duration::from_millis(50));
        received(&fast) >= f64::from(WINDOW)
    });
    let slow_copy = Stream::read(slow.process.stdout.take().unwrap(), Duration::from_millis(2));

    let mut rotate = rotation(&cluster.config(), &cluster.path("new.key"), &metrics[0]);
    assert_code(&finish(rotate.args(&metrics[1..])), 0, "done");
    assert_code(&finish(&mut status(&cluster, &metrics, "settled")), 0, "");
    let rotated_at = original.blocks();
    wait_until("the new links carry traffic", || slow_copy.blocks() > rotated_at);
    // The example would resend a lost frame, but only after a `DOWN`.
    for replica in [&leader, &fast, &slow] {
        let samples = Samples::scrape(replica.metrics);
        assert_eq!(samples.all("replink_peer_last_down_seconds").count(), 0, "{}", replica.log());
    }
    let growth = slow.peak_memory() - idle_memory;
    assert!(growth < u64::from(WINDOW) * BLOCK as u64 / 4, "the slow follower has grown by {growth} bytes");

    is_over.store(true, Ordering::SeqCst);
    let blocks = original.finish();
    leader.assert_exits_successfully();
    for (mut follower, copy) in [(fast, fast_copy), (slow, slow_copy)] {
        send_signal(follower.process.id(), "TERM");
        follower.assert_exits_successfully();
        assert_eq!(copy.finish(), blocks);
    }
}

#[test]
fn the_example_ends_a_link_after_a_bad_frame_and_resends() {
    for (example_id, peer_id) in [(0, 1), (1, 0)] {
        let cluster = Cluster::of(free_addresses(2));
        cluster.write_config("shared_secret_file = \"cluster.key\"", &format!("{FAST_RECONNECT}{PATIENT}"));
        let Some(program) = compile_example(&cluster) else { return };
        let config = Config::load(cluster.config()).unwrap();
        let listener = TcpListener::bind(cluster.addresses[usize::from(peer_id)]).unwrap();
        let node = Node::with_listener(config, NodeOptions::new(ReplicaId(peer_id)), listener).unwrap();
        let mut peer = [Replica::of(ReplicaId(peer_id), node.into_shards(1).unwrap())];
        let handle = peer[0].handle();
        let acknowledge = |view: u32| {
            let mut header = GenericHeader::new(handle.cluster(), frame::Command::PREPARE_OK, 0);
            header.view = view.into();
            handle.queue(ReplicaId(example_id), &header, "").unwrap();
        };

        let mut example = Example::start(&program, &cluster, example_id, &[&peer_id.to_string()]);
        let mut input = example.input();
        for (count, entry) in [(1, "first"), (2, "second")] {
            input.write_all(entry.as_bytes()).unwrap();
            poll_until(&mut peer, "the entry arrives", |peer| peer[0].frames().count() == count);
        }
        acknowledge(0);
        acknowledge(99);
        poll_until(&mut peer, "the resend arrives", |peer| peer[0].frames().count() == 3);
        let bodies: Vec<_> = peer[0].frames().map(|(_, _, frame)| &frame.body[..]).collect();
        assert_eq!(bodies, [&b"first"[..], b"second", b"second"]);
        assert_eq!(Vec::from_iter(peer[0].downs().map(|down| down.reason.name())), ["violation"]);
        wait_until("the metrics have the reason", || {
            let samples = Samples::scrape(example.metrics);
            samples.all("replink_peer_last_down_seconds").any(|sample| sample.contains("violation"))
        });

        acknowledge(1);
        drop(input);
        poll_until(&mut peer, "the example has left", |peer| peer[0].downs().count() == 2);
        example.assert_exits_successfully();
    }
}

#[test]
fn a_follower_takes_no_entry_of_a_restarted_leader_for_a_duplicate() {
    let cluster = Cluster::of(free_addresses(2));
    cluster.write_config("shared_secret_file = \"cluster.key\"", &format!("{FAST_RECONNECT}{PATIENT}"));
    let Some(program) = compile_example(&cluster) else { return };
    let mut follower = Example::start(&program, &cluster, 1, &[]);
    let mut leader = Example::start(&program, &cluster, 0, &["1"]);
    leader.input().write_all(b"first").unwrap();
    leader.assert_exits_successfully();

    let _restarted = Example::start(&program, &cluster, 0, &["1"]);
    wait_until("the follower has exited", || follower.process.try_wait().unwrap().is_some());
    assert!(follower.log().contains("replica 0 has restarted"), "{}", follower.log());
}

#[test]
fn the_example_leads_serve_in_both_roles_and_reports_to_systemd() {
    for (example_id, serve_id) in [(0, 1), (1, 0)] {
        let cluster = Cluster::new("", &format!("send_queue_frames = 16\n{FAST_RECONNECT}{PATIENT}"));
        let Some(program) = compile_example(&cluster) else { return };
        let mut serve = Running::serve(&cluster.config(), serve_id, &[]);
        let mut example = Example::start(&program, &cluster, example_id, &[&serve_id.to_string()]);
        assert_eq!(example.notification(), "WATCHDOG=1");
        example.input().write_all(&vec![7; 100 * BLOCK]).unwrap();
        example.assert_exits_successfully();
        let down = serve.event("down");
        assert_eq!((&down["peer"], &down["reason"]), (&example_id.into(), &"goodbye_shutdown".into()));
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc to find a replica")]
fn reload_signals_the_example() {
    let cluster = Cluster::new("", "");
    let Some(program) = compile_example(&cluster) else { return };
    let example = Example::start(&program, &cluster, 0, &[]);
    let changed_at = || fs::metadata(cluster.config()).unwrap().ctime_nsec();
    let before = changed_at();
    assert_code(
        &finish(replink().args(["reload", "--metrics", &example.metrics.to_string()])),
        0,
        "has reloaded",
    );
    assert_eq!(changed_at(), before, "the command has touched the file");
}

/// Follows the README of the C API: its file, its program with the lines for the metrics, and its commands.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc to find a replica")]
fn the_readme_leads_to_a_rotated_key() {
    let addresses = free_addresses(4);
    let mut readme =
        fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../c/README.md")).unwrap();
    for (port, address) in [7400, 7401, 9400, 9401].iter().zip(&addresses) {
        readme = readme.replace(&format!("127.0.0.1:{port}"), &address.to_string());
    }
    let blocks = readme.split("```").skip(1).step_by(2).map(|block| block.split_once('\n').unwrap().1);
    let block = |word| blocks.clone().find(|block| block.contains(word)).unwrap();
    let directory = tempfile::tempdir().unwrap();
    let folder = directory.path();
    let shell = |script: &str| {
        let script = format!("replink() {{ \"$REPLINK\" \"$@\"; }}\n{script}");
        let mut command = Command::new("sh");
        command.args(["-ec", &script]).env("REPLINK", replink().get_program()).current_dir(folder);
        finish(command.stdin(Stdio::null()))
    };
    fs::write(folder.join("cluster.toml"), format!("{}[cluster.link]\n{PATIENT}", block("[cluster]")))
        .unwrap();
    assert_code(&shell(block("--out cluster.key")), 0, "");

    let mut replicas = Vec::new();
    for (id, metrics) in addresses[2..].iter().enumerate() {
        let ops = block("replink_ops_start").replace(&addresses[2].to_string(), &metrics.to_string());
        let source =
            block("int main").replace("    struct pollfd watched", &format!("{ops}struct pollfd watched"));
        let program = folder.join(format!("replica-{id}"));
        fs::write(program.with_extension("c"), source).unwrap();
        if !Language::C.compile(&program.with_extension("c"), Linked::Dynamically, &program) {
            return;
        }
        let mut command = Command::new(program);
        command.args(["cluster.toml", &id.to_string()]).current_dir(folder).stdout(Stdio::null());
        replicas.push(command.spawn_guarded().unwrap());
        wait_until("the replica serves its metrics", || TcpStream::connect(metrics).is_ok());
    }
    let (zero, one) = (addresses[2], addresses[3]);
    assert_code(&shell(&format!("replink status --expect linked --wait 60 --metrics {zero} {one}")), 0, "");
    assert_code(&shell(block("replink rotate")), 0, "done");
    // SIGHUP would end this replica.
    assert_code(&shell(&format!("replink reload --metrics {zero}")), 0, "has reloaded");
}
