//! Tests of shards that run inside the embedder's own event loop.

use std::fs;
use std::io::ErrorKind;
use std::os::fd::AsRawFd;
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token};
use replink_frame::ReplicaId;
use replink_tests::alone::alone;
use replink_tests::drivers;
use replink_tests::links::AUTH;
use replink_tests::nodes::{ClusterFixture, FAST_RECONNECT, Replica, Seen, poll_until, prepare, start_all};
use replink_tests::skip::skipped;
use replink_tests::watchdog::with_watchdog;
use replink_transport::node::{Node, NodeOptions, Shard};

/// An embedder's event loop over the shards of several nodes. It waits on their descriptors and timeouts, and
/// polls them without blocking.
struct OuterLoop {
    poll: Poll,
    events: Events,
}

impl OuterLoop {
    fn new(replicas: &[Replica]) -> Self {
        let poll = Poll::new().unwrap();
        for (token, shard) in replicas.iter().flat_map(|replica| &replica.shards).enumerate() {
            let fd = shard.as_raw_fd();
            poll.registry().register(&mut SourceFd(&fd), Token(token), Interest::READABLE).unwrap();
        }
        Self { poll, events: Events::with_capacity(64) }
    }

    /// Waits until a shard is readable or its timeout expires, and polls every such shard. Returns how many
    /// it polled.
    fn run_once(&mut self, replicas: &mut [Replica]) -> usize {
        let shards = || replicas.iter().flat_map(|replica| &replica.shards);
        let timeouts: Vec<_> = shards().map(Shard::timeout).collect();
        let wait = timeouts.iter().flatten().min().copied();
        wait_for(&mut self.poll, &mut self.events, wait);
        let ready: Vec<usize> = self.events.iter().map(|event| event.token().0).collect();
        let mut polled = 0;
        let mut token = 0;
        for replica in replicas {
            for shard in 0..replica.shards.len() {
                let due = replica.shards[shard].timeout().is_some_and(|due| due.is_zero());
                if due || ready.contains(&token) {
                    replica.poll_shard(shard, Duration::ZERO);
                    polled += 1;
                }
                token += 1;
            }
        }
        polled
    }
}

#[test]
fn shards_run_in_an_external_event_loop() {
    with_watchdog(|| {
        let fixture = ClusterFixture::new(3, "");
        // Without heartbeats, no timer wakes an idle shard and hides a lost wake-up.
        let link = format!("{FAST_RECONNECT}heartbeat_interval = \"0s\"\n");
        let mut replicas = start_all(&fixture, AUTH, &link, 2);
        let mut outer = OuterLoop::new(&replicas);
        while !replicas.iter().all(|replica| replica.ups().count() == 2) {
            outer.run_once(&mut replicas);
        }
        // The replicas pass a frame around a ring. A lost wake-up would stop it.
        let mut rounds = vec![0; replicas.len()];
        replicas[0].handle().send(ReplicaId(1), &prepare(0, 0), Bytes::new()).unwrap();
        while rounds[0] < 300 {
            outer.run_once(&mut replicas);
            for from in 0..3usize {
                if replicas[from].frames().count() > rounds[from] {
                    rounds[from] += 1;
                    let to = ReplicaId(u8::try_from((from + 1) % 3).unwrap());
                    let body = Bytes::from(vec![1; rounds[from] * 700]);
                    replicas[from].handle().send(to, &prepare(0, body.len()), body).unwrap();
                }
            }
        }
        // A command sent through the handle also wakes the node.
        let link = replicas[1].handle().link(ReplicaId(0), 0).unwrap();
        let at = |replicas: &[Replica]| {
            let links = replicas[1].handle().stats().links;
            links.iter().find(|stats| stats.link == link).unwrap().shard
        };
        let to = 1 - at(&replicas);
        replicas[1].handle().move_link(link, to);
        while replicas[1].count(|seen| matches!(seen, Seen::Moved(_))) == 0 {
            outer.run_once(&mut replicas);
        }
        assert_eq!(at(&replicas), to);
        for replica in &replicas {
            replica.handle().shutdown();
        }
        while !replicas.iter().all(|replica| replica.handle().is_stopped()) {
            outer.run_once(&mut replicas);
        }
    });
}

#[test]
fn shard_descriptor_is_readable_only_when_there_is_work() {
    with_watchdog(|| {
        let fixture = ClusterFixture::new(2, "");
        let link = format!("{FAST_RECONNECT}heartbeat_interval = \"0s\"\n");
        let mut replicas = start_all(&fixture, AUTH, &link, 1);
        poll_until(&mut replicas, "the nodes are linked", |all| all.iter().all(|one| one.links() == 1));
        // Wait until both are idle, apart from the occasional check that the peer's host is alive.
        let later = Duration::from_secs(1);
        let quiet = |one: &Replica| !readable(one) && one.shards[0].timeout().is_none_or(|due| due > later);
        poll_until(&mut replicas, "both nodes are idle", |all| all.iter().all(quiet));
        for what in ["a frame", "a wake-up", "a request"] {
            assert!(!readable(&replicas[0]), "before {what}");
            match what {
                "a frame" => {
                    let handle = replicas[1].handle();
                    handle.send(ReplicaId(0), &prepare(1, 0), Bytes::new()).unwrap();
                }
                "a wake-up" => (replicas[0].shards[0].waker())(),
                _ => replicas[0].handle().reload(fixture.config(AUTH, &link)).unwrap(),
            }
            // Loopback delivery is not always immediate.
            let mut poll = outer_poll(&replicas[0]);
            wait_for(&mut poll.0, &mut poll.1, Some(Duration::from_secs(120)));
            assert!(readable(&replicas[0]), "after {what}");
            poll_until(&mut replicas[..1], "the shard is idle again", |one| !readable(&one[0]));
        }
        assert_eq!(replicas[0].frames().count(), 1);
        assert_eq!(replicas[0].count(|seen| matches!(seen, Seen::Reloaded)), 1);
    });
}

/// Polls, and retries on `EINTR`, which `io_uring` task work can cause.
fn wait_for(poll: &mut Poll, events: &mut Events, timeout: Option<Duration>) {
    while let Err(error) = poll.poll(events, timeout) {
        assert_eq!(error.kind(), ErrorKind::Interrupted);
    }
}

fn outer_poll(replica: &Replica) -> (Poll, Events) {
    let poll = Poll::new().unwrap();
    let fd = replica.shards[0].as_raw_fd();
    poll.registry().register(&mut SourceFd(&fd), Token(0), Interest::READABLE).unwrap();
    (poll, Events::with_capacity(1))
}

fn readable(replica: &Replica) -> bool {
    let (mut poll, mut events) = outer_poll(replica);
    poll.poll(&mut events, Some(Duration::ZERO)).unwrap();
    !events.is_empty()
}

#[test]
fn a_waker_ends_a_poll_without_timeout() {
    with_watchdog(|| {
        let fixture = ClusterFixture::new(1, "");
        let mut replicas = start_all(&fixture, AUTH, FAST_RECONNECT, 2);
        let mut shards = std::mem::take(&mut replicas[0].shards);
        for shard in &mut shards {
            let _ = shard.poll(Some(Duration::ZERO)).unwrap();
            let waker = shard.waker();
            thread::scope(|scope| {
                scope.spawn(move || waker());
                // The poll must return whether the wake-up comes before or during it.
                while shard.poll(None).unwrap().next().is_some() {}
            });
        }
    });
}

#[test]
fn node_starts_no_thread_except_for_busy_keepalives() {
    alone(None, || {
        let threads = || fs::read_dir("/proc/self/task").map(Iterator::count);
        let Ok(before) = threads() else { return skipped("needs /proc") };
        let fixture = ClusterFixture::new(3, "");
        let mut replicas = start_all(&fixture, AUTH, FAST_RECONNECT, 4);
        poll_until(&mut replicas, "the nodes are linked", |all| all.iter().all(|one| one.links() == 2));
        let handle = replicas[0].handle();
        handle.send(ReplicaId(1), &prepare(1, 3), Bytes::from("abc")).unwrap();
        handle.reload(fixture.config(AUTH, FAST_RECONNECT)).unwrap();
        poll_until(&mut replicas, "a frame arrives", |all| all[1].frames().count() == 1);
        assert_eq!(threads().unwrap(), before);
        handle.shutdown();
        poll_until(&mut replicas, "the node has stopped", |all| all[0].shards.iter().all(Shard::is_stopped));
        assert_eq!(threads().unwrap(), before);

        let options = NodeOptions::new(ReplicaId(1));
        let node =
            Node::with_listener(fixture.config(AUTH, FAST_RECONNECT), options, fixture.listener(1)).unwrap();
        let _shards = drivers::shards(node, 2);
        assert_eq!(threads().unwrap(), before + 1);
    });
}
