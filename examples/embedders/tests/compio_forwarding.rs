//! Runs the `compio-forwarding` example, with far more frames than its inboxes and its send queues hold.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::fmt::Write as _;
use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;
use std::thread;
use std::time::Duration;

use replink_tests::children::{Guard, Guarded};
use replink_tests::free_addresses::free_addresses;
use replink_tests::nodes::{self, poll_until, prepare};
use replink_tests::shard_threads::wait_until;
use replink_transport::config::SECRET_VARIABLE;
use replink_transport::{Config, Node, NodeOptions, ReplicaId};
use tempfile::TempDir;

const PREPARES: u32 = 600;

/// Writes a key and a configuration for four replicas.
fn configure() -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    let key = directory.path().join("cluster.key");
    fs::write(&key, replink_tests::fixtures::SECRET).unwrap();
    fs::set_permissions(&key, Permissions::from_mode(0o600)).unwrap();
    let mut text = String::from(
        "[cluster]\nname = \"orders\"\n[cluster.auth]\nshared_secret_file = \"cluster.key\"\nhandshake_timeout = \"1h\"\n\
         [cluster.link]\nsend_queue_frames = 16\nheartbeat_timeout = \"1h\"\nreconnect_max = \"200ms\"\n",
    );
    for (id, address) in free_addresses(4).iter().enumerate() {
        writeln!(text, "[[cluster.nodes]]\nid = {id}\naddress = \"{address}\"").unwrap();
    }
    fs::write(directory.path().join("cluster.toml"), text).unwrap();
    directory
}

struct Replica {
    process: Guarded,
    output: PathBuf,
}

impl Replica {
    /// `stall` has the seconds, and optionally the thread.
    fn start(directory: &TempDir, id: u32, stall: &[u32]) -> Self {
        let output = directory.path().join(format!("{id}.out"));
        let mut command = Command::new(env!("CARGO_BIN_EXE_compio-forwarding"));
        command.arg("cluster.toml").args([id, PREPARES].iter().chain(stall).map(u32::to_string));
        command.current_dir(directory).env_remove(SECRET_VARIABLE).stdout(File::create(&output).unwrap());
        Self { process: command.spawn_guarded().unwrap(), output }
    }

    fn stored(&self, thread: u32, peer: u32) -> Vec<u32> {
        let prefix = format!("thread {thread} stores from replica {peer}: ");
        let output = fs::read_to_string(&self.output).unwrap();
        let views = output.split_inclusive('\n').filter_map(|line| line.strip_circumfix(&prefix, '\n'));
        views.map(|view| view.parse().unwrap()).collect()
    }

    /// Checks that each thread gets exactly its own Prepares from `peer`, in order.
    fn expect_all_from(&mut self, peer: u32) {
        for thread in 0..2 {
            let expected: Vec<_> = (thread..PREPARES).step_by(2).collect();
            wait_until("a thread has stored all of its Prepares", || {
                thread::sleep(Duration::from_millis(20));
                assert_eq!(self.process.try_wait().unwrap(), None);
                let stored = self.stored(thread, peer);
                assert!(expected.starts_with(&stored), "{stored:?}");
                stored == expected
            });
        }
    }
}

#[test]
fn every_frame_reaches_its_thread_in_order_after_a_stall() {
    let directory = configure();
    let mut dialer = Replica::start(&directory, 0, &[1]);
    let mut acceptor = Replica::start(&directory, 1, &[1]);
    dialer.expect_all_from(1);
    acceptor.expect_all_from(0);
}

/// The first link belongs to shard 0, so the shard with a paused lane is the one that must dial replica 2.
#[test]
fn a_replica_with_full_inboxes_still_dials_and_sends() {
    let directory = configure();
    let stalled = Replica::start(&directory, 0, &[3600]);
    let mut first = Replica::start(&directory, 1, &[0]);
    first.expect_all_from(0);
    Replica::start(&directory, 2, &[0]).expect_all_from(0);
    assert!(stalled.stored(0, 1).is_empty());
}

/// The first two peers get a shard each, and flood thread 0. So the third shares its shard with a paused
/// lane.
#[test]
fn a_stalled_inbox_holds_back_only_the_peers_that_feed_it() {
    const SERVER: ReplicaId = ReplicaId(3);
    let directory = configure();
    let server = Replica::start(&directory, SERVER.0.into(), &[3600, 0]);
    let mut peers = Vec::new();
    for (id, thread) in [(0, 0), (1, 0), (2, 1)] {
        let config = Config::load(directory.path().join("cluster.toml")).unwrap();
        let node = Node::bind(config, NodeOptions::new(ReplicaId(id))).unwrap();
        let peer = nodes::Replica::of(ReplicaId(id), node.into_shards(1).unwrap());
        let handle = peer.handle();
        peers.push(peer);
        let mut views = (thread..PREPARES).step_by(2).peekable();
        poll_until(&mut peers, "the peer has queued its Prepares", |_| {
            while views.next_if(|&view| handle.queue(SERVER, &prepare(view, 0), "").is_ok()).is_some() {}
            views.peek().is_none()
        });
    }
    poll_until(&mut peers, "thread 1 has stored the Prepares of replica 2", |_| {
        server.stored(1, 2).into_iter().eq((1..PREPARES).step_by(2))
    });
    assert!(server.stored(0, 0).is_empty() && server.stored(0, 1).is_empty());
}
