//! Embedders that are at work for longer than a heartbeat, and shards that are gone.

use std::net::TcpStream;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use replink_frame::ReplicaId;
use replink_tests::drivers;
use replink_tests::links::AUTH;
use replink_tests::nodes::{Ground, QUICK, Replica, Seen, connected, poll_until, poll_while, prepare};
use replink_tests::watchdog::watched;
use replink_transport::mesh::{DownReason, Loss};
use replink_transport::node::{Event, Node, NodeOptions, Placement};

const HEARTBEATS: &str = "heartbeat_interval = \"50ms\"\nheartbeat_timeout = \"800ms\"\n";

/// An embedder that works for two seconds on the first frame that comes. What its peer sees of it until the second one, and it
/// of its peer.
fn work_on_a_frame(busy_max: Duration) -> [Vec<DownReason>; 2] {
    let ground = Ground::new(2, "");
    let link = format!("{QUICK}{HEARTBEATS}lanes = 4\n");
    let options = NodeOptions::new(ReplicaId(1)).busy_max(busy_max);
    let node = Node::with_listener(ground.config(AUTH, &link), options, ground.listener(1)).unwrap();
    let mut shards = drivers::shards(node, 1);
    let works = thread::spawn(move || {
        let (mut frames, mut downs) = (0, Vec::new());
        while frames < 2 {
            let mut events = shards[0].poll(Some(Duration::from_millis(5))).unwrap();
            while let Some(event) = events.next() {
                match event {
                    Event::Frame { .. } => {
                        frames += 1;
                        thread::sleep(Duration::from_secs(2)); // this is the work
                    }
                    Event::Down(down) => downs.push(down.reason),
                    _ => {}
                }
            }
        }
        downs
    });
    let mut peer = [Replica::start(&ground, ground.config(AUTH, &link), NodeOptions::new(ReplicaId(0)), 1)];
    poll_until(&mut peer, "it is connected", |peer| peer[0].links() == 4);
    let began = Instant::now();
    let mut last = None;
    poll_until(&mut peer, "the work is done", |peer| {
        // One at the beginning, and one after the other to whoever is there after that.
        if last.is_none_or(|last: Instant| {
            began.elapsed() > Duration::from_millis(2300) && last.elapsed() > Duration::from_millis(50)
        }) {
            let _ = peer[0].handle().send(ReplicaId(1), &prepare(1, 0), Bytes::new());
            last = Some(Instant::now());
        }
        works.is_finished()
    });
    let seen = works.join().unwrap();
    [peer[0].downs().map(|down| down.reason).collect(), seen]
}

#[test]
fn work_for_longer_than_the_timeout_ends_no_link() {
    watched(|| {
        let silent = |reason: &DownReason| matches!(reason, DownReason::Lost(Loss::Silent(_)));
        // On a machine that is busy itself one of them may have had no time to speak: not each time.
        let mut seen = Vec::new();
        while seen.last().is_none_or(|downs: &[Vec<DownReason>; 2]| downs.iter().flatten().any(silent)) {
            assert!(seen.len() < 4, "{seen:?}");
            seen.push(work_on_a_frame(Duration::from_secs(30)));
        }
    });
}

#[test]
fn work_for_longer_than_it_may_take_ends_the_link() {
    watched(|| {
        let [downs, _] = work_on_a_frame(Duration::from_millis(200));
        assert!(matches!(downs[..], [DownReason::Lost(Loss::Silent(_)), ..]), "{downs:?}");
    });
}

/// The link's shard sees the peer's time go by, and then all shards are at work. The peer may have spoken meanwhile.
#[test]
fn a_silence_is_told_as_long_as_somebody_looked() {
    watched(|| {
        let ground = Ground::new(2, "");
        let options = NodeOptions::new(ReplicaId(1)).placement(Placement::Function(Arc::new(|_| 1)));
        let mut node = [Replica::start(&ground, ground.config(AUTH, HEARTBEATS), options, 2)];
        let began = Instant::now();
        let _silent = poll_while(&mut node, || ground.dial(&ground.endpoint(0, 6), 1, 1).unwrap());
        poll_until(&mut node, "it is up", |node| node[0].links() == 1);
        // Shard 0 gives up no link whose shard has not looked.
        let up = Instant::now();
        while up.elapsed() < Duration::from_secs(1) {
            node[0].poll_shard(0, Duration::from_millis(5));
        }
        node[0].poll_shard(0, Duration::ZERO);
        node[0].poll_shard(1, Duration::ZERO);
        let looked_for = began.elapsed();
        thread::sleep(Duration::from_secs(1)); // this is the work
        node[0].poll_shard(0, Duration::ZERO);
        poll_until(&mut node, "it is given up", |node| node[0].downs().count() == 1);
        let reason = node[0].downs().next().unwrap().reason;
        assert!(matches!(reason, DownReason::Lost(Loss::Silent(told)) if told <= looked_for), "{reason:?}");
    });
}

/// Another process with the id of a peer comes while the embedder works most of the time. The peer has answered whoever asked
/// it meanwhile (C-1), so it stays.
#[test]
fn who_answers_while_the_embedder_works_is_not_replaced() {
    watched(|| {
        let ground = Ground::new(2, "");
        // Whoever comes gets as far as he can: each step takes this embedder as long as its work.
        let auth = format!("{AUTH}\nhandshake_timeout = \"30s\"");
        let config = || ground.config(&auth, "heartbeat_interval = \"500ms\"\n");
        let elsewhere = Placement::Function(Arc::new(|_| 1));
        let options = NodeOptions::new(ReplicaId(1)).placement(elsewhere);
        let node = Node::with_listener(config(), options, ground.listener(1)).unwrap();
        let [mut first, mut second] = <[_; 2]>::try_from(drivers::shards(node, 2)).unwrap();
        let mut peer = Replica::start(&ground, config(), NodeOptions::new(ReplicaId(0)), 1);
        let another = ground.endpoint(0, 6);
        let (done, handle) = (AtomicBool::new(false), first.handle());
        thread::scope(|scope| {
            scope.spawn(|| {
                while !done.load(Ordering::Relaxed) {
                    while second.poll(Some(Duration::from_millis(5))).unwrap().next().is_some() {}
                    peer.poll(Duration::from_millis(5));
                }
            });
            let mut refused = false;
            let mut work = |time| {
                let mut events = first.poll(Some(Duration::ZERO)).unwrap();
                while let Some(event) = events.next() {
                    refused |= matches!(event, Event::Rejected(_));
                }
                thread::sleep(time);
                refused
            };
            while handle.stats().links.is_empty() {
                work(Duration::from_millis(1));
            }
            work(Duration::from_millis(1500));
            let dialing = scope.spawn(|| ground.dial(&another, 1, 1));
            while !work(Duration::from_millis(1500)) && handle.stats().links[0].peer.incarnation != 6 {}
            done.store(true, Ordering::Relaxed);
            drop(dialing.join().unwrap());
        });
        assert_eq!((peer.links(), peer.downs().count()), (1, 0));
    });
}

/// A thread that panics takes its shard along. The node says goodbye to its peers, stops, and says so.
#[test]
fn a_shard_that_is_gone_ends_its_node() {
    watched(|| {
        for gone in [0, 1] {
            let (mut ground, mut nodes) = connected(2, "");
            let handle = nodes[0].handle();
            assert_eq!(handle.lost_shard(), None);
            let shard = nodes[0].shards.remove(gone);
            let panicked = catch_unwind(AssertUnwindSafe(move || {
                let _shard = shard;
                std::panic::resume_unwind(Box::new("the embedder's mistake"));
            }));
            assert!(panicked.is_err());
            assert_eq!(handle.lost_shard(), Some(gone));
            poll_until(&mut nodes, "its peers see it go, and it stops", |nodes| {
                let left = nodes[1..].iter().all(|node| node.links() == 1);
                left && nodes[0].count(|seen| matches!(seen, Seen::Stopped)) == 1
            });
            assert!(handle.is_stopped());
            assert!(handle.send(ReplicaId(1), &prepare(1, 0), Bytes::new()).unwrap_err().is_gone());
            // The test holds its port as well; without that nobody listens there any more.
            let address = ground.address(0);
            ground.close(0);
            poll_until(&mut nodes, "nobody accepts", |_| TcpStream::connect(address).is_err());
        }
    });
}

#[test]
fn a_node_that_was_shut_down_has_lost_no_shard() {
    watched(|| {
        let (_ground, mut nodes) = connected(2, "");
        let handle = nodes[0].handle();
        handle.shutdown();
        poll_until(&mut nodes, "it stops", |nodes| nodes[0].count(|seen| matches!(seen, Seen::Stopped)) == 2);
        drop(nodes.remove(0));
        assert_eq!(handle.lost_shard(), None);
    });
}
