//! Tests of moving links between shards under full load.

use std::assert_matches;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;

use replink_frame::ReplicaId;
use replink_tests::links::AUTH;
use replink_tests::nodes::{ClusterFixture, FAST_RECONNECT, poll_until, prepare, start_all};
use replink_tests::shard_threads::{ShardThreads, wait_until};
use replink_tests::streams::{Sink, Source};
use replink_tests::watchdog::with_watchdog;
use replink_transport::SendCause;
use replink_transport::mesh::LinkId;
use replink_transport::node::{Event, Handle};

const MOVES: u64 = 1000;
const SENDERS: u32 = 2;
const BODY_MAX: usize = 1000;

/// Counts and checks the events of one node.
#[derive(Default)]
struct Observer {
    sink: Sink,
    up: AtomicUsize,
    adopted: AtomicU64,
    released: AtomicU64,
    drained: AtomicU64,
    /// Set when the test is done, after which links may go down.
    over: AtomicBool,
    /// Which shard owns which link, according to the events.
    held: Mutex<BTreeSet<(usize, LinkId)>>,
}

impl Observer {
    fn record(&self, shard: usize, event: &Event<'_>) {
        match event {
            Event::Up(up) => {
                assert!(self.held.lock().unwrap().insert((shard, up.link)));
                self.up.fetch_add(1, Ordering::SeqCst);
            }
            Event::Adopted { link, from, .. } => {
                assert_ne!(shard, *from);
                assert!(self.held.lock().unwrap().insert((shard, *link)), "adopted twice");
                self.adopted.fetch_add(1, Ordering::SeqCst);
            }
            Event::Released { link, to, .. } => {
                assert_ne!(shard, *to);
                assert!(self.held.lock().unwrap().remove(&(shard, *link)), "released but not owned");
                self.released.fetch_add(1, Ordering::SeqCst);
            }
            Event::Frame { link, frame, .. } => {
                assert!(self.held.lock().unwrap().contains(&(shard, *link)), "frame on the wrong shard");
                self.sink.take(frame.header(), frame.body());
            }
            Event::Drained { .. } => {
                self.drained.fetch_add(1, Ordering::SeqCst);
            }
            Event::Down(down) => assert!(self.over.load(Ordering::SeqCst), "{down:?}"),
            _ => {}
        }
    }
}

/// Sends until `done` is set, and returns the source for comparison with the sink.
fn send(handle: &Handle, to: ReplicaId, stream: u32, observer: &Observer, done: &AtomicBool) -> Source {
    let mut source = Source::new(stream, stream.into());
    while !done.load(Ordering::SeqCst) {
        let (mut header, body) = source.next(BODY_MAX);
        let mut body = body;
        loop {
            let drained = observer.drained.load(Ordering::SeqCst);
            let Err(error) = handle.send(to, &header, body) else { break };
            assert_matches!(error.cause(), SendCause::Backpressure { .. }, "{error}");
            (header, body) = error.into_frame();
            // Retry only after a `Drained` event, so that a missing event fails the test.
            wait_until("Drained is emitted", || observer.drained.load(Ordering::SeqCst) > drained);
        }
    }
    source
}

#[test]
#[ignore = "slow: .ci/run full runs it"]
fn a_thousand_moves_under_full_load_lose_nothing() {
    with_watchdog(|| {
        let fixture = ClusterFixture::new(2, "");
        // Without heartbeats, only frames and moves wake a shard.
        let link = format!("{FAST_RECONNECT}heartbeat_interval = \"0s\"\nsend_queue_frames = 64\n");
        let replicas = start_all(&fixture, AUTH, &link, 2);
        let handles: Vec<_> = replicas.iter().map(replink_tests::nodes::Replica::handle).collect();
        let observers = [0, 1].map(|_| Arc::new(Observer::default()));
        let running: Vec<_> = replicas
            .into_iter()
            .zip(&observers)
            .map(|(replica, observer)| {
                let observer = Arc::clone(observer);
                ShardThreads::start(replica.shards, move |shard, event| observer.record(shard, event))
            })
            .collect();
        wait_until("the nodes are linked", || {
            observers.iter().all(|observer| observer.up.load(Ordering::SeqCst) == 1)
        });

        let done = AtomicBool::new(false);
        let sources: Vec<Vec<Source>> = thread::scope(|scope| {
            let ends = [0usize, 1].map(|end| {
                let (handle, observer, done) = (&handles[end], &observers[end], &done);
                let to = ReplicaId(u8::try_from(1 - end).unwrap());
                (0..SENDERS)
                    .map(|stream| scope.spawn(move || send(handle, to, stream, observer, done)))
                    .collect::<Vec<_>>()
            });
            for number in 1..=MOVES {
                // Move both ends at once.
                for handle in &handles {
                    let link = handle.stats().links[0];
                    handle.move_link(link.link, 1 - link.shard);
                }
                wait_until("both ends have moved", || {
                    running.iter().any(ShardThreads::is_over)
                        || observers.iter().all(|observer| observer.adopted.load(Ordering::SeqCst) == number)
                });
            }
            done.store(true, Ordering::SeqCst);
            ends.map(|threads| threads.into_iter().map(|thread| thread.join().unwrap()).collect()).into()
        });

        for (end, sources) in sources.iter().enumerate() {
            for (stream, source) in (0..SENDERS).zip(sources) {
                let sink = &observers[1 - end].sink;
                wait_until("all frames have arrived", || sink.sum(stream).0 >= source.sum().0);
                assert_eq!(sink.sum(stream), source.sum(), "stream {stream} of replica {end}");
                assert!(source.sum().0 > 100, "too few frames were sent");
            }
        }
        let bytes = |end: usize| {
            let link = handles[end].stats().links[0];
            (link.received.bytes, link.sent.written_bytes)
        };
        wait_until("every byte is counted, across all shards", || {
            let [(received, written), (peer_received, peer_written)] = [bytes(0), bytes(1)];
            received == peer_written && written == peer_received
        });
        for observer in &observers {
            let count = |of: &AtomicU64| of.load(Ordering::SeqCst);
            wait_until("the last release is reported", || count(&observer.released) == MOVES);
            assert_eq!(count(&observer.adopted), MOVES);
            assert_eq!(observer.held.lock().unwrap().len(), 1);
            observer.over.store(true, Ordering::SeqCst);
        }
        drop(running);
    });
}

/// Two moves are requested before the node has carried out either.
#[test]
fn last_of_several_pending_moves_wins() {
    with_watchdog(|| {
        let fixture = ClusterFixture::new(2, "");
        let mut replicas = start_all(&fixture, AUTH, FAST_RECONNECT, 2);
        poll_until(&mut replicas, "the nodes are linked", |all| all.iter().all(|one| one.links() == 1));
        let handle = replicas[0].handle();
        let link = handle.stats().links[0];
        handle.move_link(link.link, 1 - link.shard);
        handle.move_link(link.link, link.shard);
        let before = replicas[0].frames().count();
        replicas[1].handle().send(ReplicaId(0), &prepare(1, 0), "").unwrap();
        poll_until(&mut replicas, "a frame has arrived", |all| all[0].frames().count() > before);
        assert_eq!(handle.stats().links[0].shard, link.shard);
    });
}
