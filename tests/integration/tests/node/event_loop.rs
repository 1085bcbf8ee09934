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
use replink_tests::nodes::{
    ClusterFixture, FAST_RECONNECT, Replica, Seen, connected, poll_until, prepare, start_all,
};
use replink_tests::skip::skipped;
use replink_tests::timeouts::{timed_out, with_growing_times};
use replink_tests::watchdog::with_watchdog;
use replink_transport::node::{Event, Node, NodeOptions, Shard};

/// Link settings under which no heartbeat or idle poll hides a lost wake-up.
const NO_TIMERS: &str = "heartbeat_interval = \"0s\"\nheartbeat_timeout = \"24h\"\n";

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
        let link = format!("{FAST_RECONNECT}{NO_TIMERS}");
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

/// Otherwise each answer to such a frame would take a write of its own.
#[test]
fn one_poll_delivers_several_large_frames_of_a_backlog() {
    const LEN: usize = 50_000;
    const FRAMES: usize = 8;
    with_watchdog(|| {
        let fixture = ClusterFixture::new(2, "");
        let mut replicas = start_all(&fixture, AUTH, &format!("{FAST_RECONNECT}{NO_TIMERS}"), 1);
        let _outer = OuterLoop::new(&replicas);
        poll_until(&mut replicas, "the nodes are linked", |all| all.iter().all(|one| one.links() == 1));
        // The first frames of a link are read together in any case, because it does not expect large ones
        // yet.
        let mut most_in_a_poll = 0;
        for round in 1..=5 {
            most_in_a_poll = 0;
            for _ in 0..FRAMES {
                replicas[0].handle().queue(ReplicaId(1), &prepare(0, LEN), vec![1; LEN]).unwrap();
            }
            while replicas[1].frames().count() < round * FRAMES {
                replicas[0].poll(Duration::from_millis(1));
                let before = replicas[1].frames().count();
                replicas[1].poll(Duration::ZERO);
                most_in_a_poll = most_in_a_poll.max(replicas[1].frames().count() - before);
            }
        }
        assert!(most_in_a_poll > 1);
    });
}

#[test]
fn shard_descriptor_is_readable_only_when_there_is_work() {
    with_watchdog(|| {
        let fixture = ClusterFixture::new(2, "");
        let link = format!("{FAST_RECONNECT}{NO_TIMERS}");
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
            let mut poll = outer_poll(&replicas[0].shards[0]);
            wait_for(&mut poll.0, &mut poll.1, Some(Duration::from_secs(120)));
            assert!(readable(&replicas[0]), "after {what}");
            poll_until(&mut replicas[..1], "the shard is idle again", |one| !readable(&one[0]));
        }
        assert_eq!(replicas[0].frames().count(), 1);
        assert_eq!(replicas[0].count(|seen| matches!(seen, Seen::Reloaded)), 1);
    });
}

/// A call that an outer event loop makes between a poll and its wait.
#[derive(Clone, Copy, Debug)]
enum Call {
    BorrowDescriptor,
    ReadTimeout,
    WriteQueued,
    QueueFrame,
}

/// Returns every order of `calls`.
fn orders(calls: &[Call]) -> Vec<Vec<Call>> {
    let Some((&first, rest)) = calls.split_first() else { return vec![Vec::new()] };
    let mut all = Vec::new();
    for order in orders(rest) {
        all.extend((0..=order.len()).map(|at| [&order[..at], &[first], &order[at..]].concat()));
    }
    all
}

/// Shard 1 owns the link, and has no timer of its own.
#[test]
fn frames_leave_and_arrive_in_any_order_of_calls() {
    with_watchdog(|| {
        for order in orders(&[Call::BorrowDescriptor, Call::ReadTimeout, Call::WriteQueued, Call::QueueFrame])
        {
            let fixture = ClusterFixture::new(2, "");
            let mut replicas =
                start_all(&fixture, AUTH, &format!("{FAST_RECONNECT}{NO_TIMERS}lanes = 2\n"), 2);
            poll_until(&mut replicas, "the nodes are linked", |all| {
                all.iter().all(|one| one.ups().count() == 2)
            });
            let (own, peer) = replicas.split_at_mut(1);
            let own = &mut own[0];
            // The descriptor is new in the first round, and in use in the second.
            let mut outer = None;
            for round in 1..=2 {
                while own.shards[1].timeout() == Some(Duration::ZERO) {
                    own.poll_shard(1, Duration::ZERO);
                }
                own.poll_shard(1, Duration::ZERO);
                let mut timeout = None;
                for call in &order {
                    let shard = &mut own.shards[1];
                    match call {
                        Call::BorrowDescriptor => outer = outer.or_else(|| Some(outer_poll(shard))),
                        Call::ReadTimeout => timeout = shard.timeout(),
                        Call::WriteQueued => shard.write_queued(),
                        Call::QueueFrame => shard.queue(ReplicaId(1), &prepare(0, 0), Bytes::new()).unwrap(),
                    }
                }
                let (poll, events) = outer.as_mut().unwrap();
                let mut run_once = |own: &mut Replica| {
                    wait_for(poll, events, timeout);
                    own.poll_shard(1, Duration::ZERO);
                    timeout = own.shards[1].timeout();
                };
                while own.handle().stats().links.iter().any(|link| link.sent.queued_frames > 0) {
                    run_once(own);
                }
                poll_until(peer, "the frame has left", |peer| peer[0].frames().count() == round);
                peer[0].shards[1].send(ReplicaId(0), &prepare(1, 0), Bytes::new()).unwrap();
                while own.frames().count() < round {
                    run_once(own);
                }
            }
        }
    });
}

#[test]
fn an_idle_shard_is_polled_before_it_counts_as_stalled() {
    with_watchdog(|| {
        let fixture = ClusterFixture::new(1, "");
        let stall_limit = Duration::from_millis(200);
        let mut replicas = start_all(&fixture, AUTH, "heartbeat_timeout = \"200ms\"\n", 2);
        for shard in &mut replicas[0].shards {
            while shard.poll(Some(Duration::ZERO)).unwrap().next().is_some() {}
            assert!(shard.timeout().is_some_and(|timeout| timeout <= stall_limit / 4));
            // A loop that wakes for other work reads the timeout again, which must not postpone the poll.
            thread::sleep(stall_limit / 4);
            assert_eq!(shard.timeout(), Some(Duration::ZERO));
        }
    });
}

#[test]
fn a_shorter_stall_limit_wakes_an_idle_shard() {
    with_watchdog(|| {
        let fixture = ClusterFixture::new(1, "");
        let mut replica = start_all(&fixture, AUTH, NO_TIMERS, 2).remove(0);
        let (mut poll, mut events) = outer_poll(&replica.shards[1]);
        while is_readable(&replica.shards[1]) || replica.shards[1].timeout() == Some(Duration::ZERO) {
            replica.poll_shard(1, Duration::ZERO);
        }
        let timeout = replica.shards[1].timeout();
        replica.handle().reload(fixture.config(AUTH, "")).unwrap();
        replica.poll_shard(0, Duration::ZERO);
        wait_for(&mut poll, &mut events, timeout);
        assert!(!events.is_empty());
    });
}

/// Polls, and retries on `EINTR`, which `io_uring` task work can cause.
fn wait_for(poll: &mut Poll, events: &mut Events, timeout: Option<Duration>) {
    while let Err(error) = poll.poll(events, timeout) {
        assert_eq!(error.kind(), ErrorKind::Interrupted);
    }
}

fn outer_poll(shard: &Shard) -> (Poll, Events) {
    let poll = Poll::new().unwrap();
    let fd = shard.as_raw_fd();
    poll.registry().register(&mut SourceFd(&fd), Token(0), Interest::READABLE).unwrap();
    (poll, Events::with_capacity(1))
}

fn readable(replica: &Replica) -> bool {
    is_readable(&replica.shards[0])
}

fn is_readable(shard: &Shard) -> bool {
    let (mut poll, mut events) = outer_poll(shard);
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

/// A poll that catches up waits in its driver between frames, which consumes the wake-up.
#[test]
fn a_wake_up_during_a_long_poll_keeps_the_next_poll_from_sleeping() {
    with_growing_times(|_| {
        let (_fixture, mut replicas) = connected(1, NO_TIMERS);
        let sender = replicas[0].handle().wait_until_up(ReplicaId(1), 0, Duration::ZERO).unwrap();
        sender.queue_all((0..5).map(|view| (prepare(view, 0), Bytes::new()))).unwrap();
        poll_until(&mut replicas[..1], "the frames are written", |sending| {
            sending[0].handle().stats().sent().written_frames >= 5
        });
        let wake = replicas[1].shards[0].waker();
        let mut left = 5;
        while left > 0 {
            // Each of the first three frames outlasts its poll, which doubles the time of the next. The last
            // two then fit into one poll, even on a slow machine.
            let work = Duration::from_millis(if left > 2 { 100 } else { 25 });
            // Staying away from the waiting frames earns the long poll.
            thread::sleep(Duration::from_millis(100));
            let shard = &mut replicas[1].shards[0];
            let mut events = shard.poll(Some(Duration::ZERO)).unwrap();
            wake();
            let mut frames = 0;
            while let Some(event) = events.next() {
                frames += u32::from(matches!(event, Event::Frame { .. }));
                thread::sleep(work);
            }
            if frames > 1 {
                return assert_eq!(shard.timeout(), Some(Duration::ZERO));
            }
            left -= frames;
        }
        timed_out("no poll had time for a second frame");
    });
}
