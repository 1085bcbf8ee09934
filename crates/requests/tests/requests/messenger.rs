//! Messengers on loopback. Each shard has a thread that waits as long as `flush` allows, so a lost wake-up
//! hangs the test.

use std::assert_matches;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use bytes::Bytes;
use replink_frame::{Command, GenericHeader, ReplicaId};
use replink_requests::internals::{COMMAND, CallOptions, Layer, Mode, Options};
use replink_requests::{Class, ErrorKind, Messenger, OpenRequest, PeerError, Received, RequestId};
use replink_tests::descriptors::{is_readable, with_descriptors};
use replink_tests::drivers;
use replink_tests::links::AUTH;
use replink_tests::nodes::{ClusterFixture, FAST_RECONNECT};
use replink_tests::shard_threads::wait_until;
use replink_tests::watchdog::TEST_TIME_MAX;
use replink_transport::config::Config;
use replink_transport::driver::Waker;
use replink_transport::internals::attach_layer;
use replink_transport::node::{Event, Handle, Node, NodeOptions, Placement, Shard};

#[cfg(target_os = "linux")]
mod hand_off;
mod streams;

/// What each test reserves. It has up to six shards, so under a limit of 256 descriptors it must run alone.
const DESCRIPTORS: usize = 192;

const A: ReplicaId = ReplicaId(0);
const B: ReplicaId = ReplicaId(1);
const C: ReplicaId = ReplicaId(2);

/// A time limit that a passing test never reaches.
const LONG: Duration = Duration::from_secs(3600);

/// The largest urgent payload. Sixteen of these fill the urgent window.
const URGENT_MAX: usize = 16 * 1024;

const TWO_LANES: &str = "lanes = 2\n";

/// The state of a shard's thread.
struct Local {
    messenger: Messenger,
    /// Whether the application takes no items.
    is_stalled: bool,
    /// The commands of the frames that the messenger has returned.
    own_frames: Vec<Command>,
    /// The most messages that one poll has made available.
    largest_batch: usize,
    is_abandoned: bool,
}

type Job = Box<dyn FnOnce(&mut Local) + Send>;

/// The thread of one shard.
struct Worker {
    handle: Handle,
    jobs: Sender<Job>,
    wake: Waker,
    received: Receiver<Received>,
    thread: JoinHandle<()>,
}

impl Worker {
    fn start(mut shard: Shard) -> Self {
        let ((jobs, next_jobs), (deliver, received)) = (channel::<Job>(), channel());
        let (handle, wake, messenger) = (shard.handle(), shard.waker(), Messenger::new(&mut shard));
        let mut local = Local {
            messenger,
            is_stalled: false,
            own_frames: Vec::new(),
            largest_batch: 0,
            is_abandoned: false,
        };
        let thread = thread::spawn(move || {
            while !shard.is_stopped() && !local.is_abandoned {
                let events = shard.poll(local.messenger.flush()).unwrap();
                local.messenger.handle_events(events, |event| {
                    if let Event::Frame { frame, .. } = event {
                        local.own_frames.push(frame.header().command);
                    }
                });
                for job in next_jobs.try_iter() {
                    job(&mut local);
                }
                let mut batch = 0;
                while let Some(item) = (!local.is_stalled).then(|| local.messenger.recv()).flatten() {
                    batch += usize::from(matches!(item, Received::Message(..)));
                    let _ = deliver.send(item);
                }
                local.largest_batch = local.largest_batch.max(batch);
            }
        });
        Self { handle, jobs, wake, received, thread }
    }

    /// Runs `job` on the shard's thread, between two polls.
    fn run<T: Send + 'static>(&self, job: impl FnOnce(&mut Local) -> T + Send + 'static) -> T {
        let (done, result) = channel();
        self.jobs.send(Box::new(move |local| drop(done.send(job(local))))).unwrap();
        (self.wake)();
        result.recv_timeout(TEST_TIME_MAX).unwrap()
    }

    fn set_stalled(&self, is_stalled: bool) {
        self.run(move |local| local.is_stalled = is_stalled);
    }

    fn send(&self, peer: ReplicaId, class: Class, message: impl Into<Bytes>) -> Result<(), PeerError> {
        let message = message.into();
        self.run(move |local| local.messenger.send(peer, class, message))
    }

    /// Queues `count` numbered urgent messages at once.
    fn send_urgent(&self, peer: ReplicaId, count: usize) {
        self.run(move |local| {
            (0..count).try_for_each(|number| local.messenger.send(peer, Class::Urgent, numbered(number)))
        })
        .unwrap();
    }

    /// Sends until the urgent queue is full, and returns the number of accepted messages.
    fn fill_queue(&self, peer: ReplicaId) -> usize {
        let (count, error) = self.run(move |local| {
            let mut send = |number| local.messenger.send(peer, Class::Urgent, numbered(number)).err();
            (0..1000).find_map(|number| Some((number, send(number)?))).unwrap()
        });
        assert_eq!((error.kind(), error.may_have_arrived()), (ErrorKind::QueueFull, false));
        count
    }

    fn request(
        &self,
        peer: ReplicaId,
        class: Class,
        request: impl Into<Bytes>,
        timeout: Duration,
    ) -> RequestId {
        let request = request.into();
        self.run(move |local| local.messenger.request(peer, class, request, timeout)).unwrap()
    }

    fn reply(&self, request: OpenRequest, reply: impl Into<Bytes>) -> Result<(), PeerError> {
        let reply = reply.into();
        self.run(move |local| local.messenger.reply(request, reply))
    }

    fn wait_for_credit_to_run_out(&self) {
        wait_until("credit runs out", || self.handle.stats().links.iter().any(|link| link.waits_for_credit));
    }

    #[track_caller]
    fn next(&self) -> Received {
        self.received.recv_timeout(TEST_TIME_MAX).unwrap()
    }

    #[track_caller]
    fn next_message(&self) -> (ReplicaId, Bytes) {
        match self.next() {
            Received::Message(peer, message) => (peer, message),
            other => panic!("expected a message, got {other:?}"),
        }
    }

    #[track_caller]
    fn next_request(&self) -> (Bytes, OpenRequest) {
        match self.next() {
            Received::Request(payload, request) => (payload, request),
            other => panic!("expected a request, got {other:?}"),
        }
    }

    #[track_caller]
    fn next_reply(&self, expected: RequestId) -> Result<Bytes, ErrorKind> {
        match self.next() {
            Received::Reply(id, result) if id == expected => result.map_err(|error| error.kind()),
            other => panic!("expected the reply to {expected:?}, got {other:?}"),
        }
    }

    #[track_caller]
    fn expect_numbered(&self, count: usize) {
        for number in 0..count {
            assert!(self.next_message().1 == numbered(number), "message {number} differs");
        }
    }

    #[track_caller]
    fn expect_up(&self, expected: ReplicaId) {
        let next = self.next();
        assert_matches!(next, Received::PeerUp(peer) if peer == expected);
    }

    #[track_caller]
    fn expect_down(&self, expected: ReplicaId) {
        let next = self.next();
        assert_matches!(next, Received::PeerDown(peer) if peer == expected);
    }

    /// Sends a message each way. Nothing else may arrive first.
    #[track_caller]
    fn exchange_with(&self, other: &Self) {
        for (from, to) in [(self, other), (other, self)] {
            from.send(to.handle.replica(), Class::Ordered, "hello").unwrap();
            assert_eq!(to.next_message(), (from.handle.replica(), "hello".into()));
        }
    }

    fn wait_until_stopped(&self) {
        wait_until("the shard stops", || self.thread.is_finished() && self.handle.is_stopped());
    }
}

impl Drop for Worker {
    /// Drops the shard without a goodbye, as a crash would.
    fn drop(&mut self) {
        let _ = self.jobs.send(Box::new(|local| local.is_abandoned = true));
        (self.wake)();
    }
}

fn numbered(number: usize) -> Bytes {
    (number as u64).to_le_bytes().repeat(URGENT_MAX / 8).into()
}

fn config(fixture: &ClusterFixture, link: &str) -> Config {
    fixture.config(AUTH, &format!("{FAST_RECONNECT}heartbeat_interval = \"0s\"\n{link}"))
}

/// Starts a replica with `N` shards. With one lane, a link goes to the shard with the peer's ID, modulo `N`.
fn start<const N: usize>(fixture: &ClusterFixture, id: ReplicaId, link: &str) -> [Worker; N] {
    start_placed(fixture, id, link, Placement::ByPeer)
}

fn start_placed<const N: usize>(
    fixture: &ClusterFixture,
    id: ReplicaId,
    link: &str,
    placement: Placement,
) -> [Worker; N] {
    let options = NodeOptions::new(id).placement(placement);
    start_workers(Node::with_listener(config(fixture, link), options, fixture.listener(id.0)).unwrap())
}

fn start_workers<const N: usize>(node: Node) -> [Worker; N] {
    <[Shard; N]>::try_from(drivers::shards(node, N)).unwrap().map(Worker::start)
}

/// Starts replicas A and B, and waits until they are connected. A's last shard has the link.
fn pair<const N: usize>(fixture: &ClusterFixture) -> ([Worker; N], Worker) {
    let (a, [b]) = (start::<N>(fixture, A, ""), start(fixture, B, ""));
    a[N - 1].expect_up(B);
    b.expect_up(A);
    a[N - 1].exchange_with(&b);
    (a, b)
}

/// Starts replicas A and B with two shards and two lanes each, and waits until they are connected.
fn pair_with_two_lanes(fixture: &ClusterFixture) -> [[Worker; 2]; 2] {
    let [a, b] = [A, B].map(|id| start::<2>(fixture, id, TWO_LANES));
    for (a, b) in a.iter().zip(&b) {
        a.expect_up(B);
        b.expect_up(A);
        a.exchange_with(b);
    }
    [a, b]
}

#[test]
fn replies_reach_their_requests_in_any_class_and_order() {
    with_descriptors(DESCRIPTORS, || {
        let ([a], b) = pair(&ClusterFixture::new(2, ""));
        for (caller, responder) in [(&a, &b), (&b, &a)] {
            let calls = [(Class::Ordered, 0), (Class::Urgent, URGENT_MAX), (Class::Bulk, 700_000)].map(
                |(class, len)| {
                    let id = caller.request(responder.handle.replica(), class, vec![1; len], LONG);
                    let (payload, request) = responder.next_request();
                    assert!(payload == vec![1; len] && request.peer() == caller.handle.replica());
                    (id, request, len)
                },
            );
            for (id, request, len) in calls.into_iter().rev() {
                responder.reply(request, vec![2; len]).unwrap();
                assert!(caller.next_reply(id).unwrap() == vec![2; len]);
            }
        }
    });
}

#[test]
fn whole_reply_passes_a_large_one_that_waits_for_the_bulk_rate() {
    with_descriptors(DESCRIPTORS, || {
        let fixture = ClusterFixture::new(2, "");
        let [[a], [b]] = [A, B].map(|id| start(&fixture, id, "bulk_rate = '1KiB/s'"));
        a.expect_up(B);
        b.expect_up(A);
        a.request(B, Class::Ordered, "snapshot", LONG);
        b.reply(b.next_request().1, vec![1; 4 << 20]).unwrap(); // At that rate, this takes an hour.
        for class in [Class::Ordered, Class::Urgent] {
            let read = a.request(B, class, "read", LONG);
            let (_, request) = b.next_request();
            b.run(|local| local.messenger.reply_whole(request, vec![2; 200_000].into())).unwrap();
            assert!(a.next_reply(read).unwrap() == vec![2; 200_000]);
        }
    });
}

#[test]
fn request_times_out_once_and_its_late_reply_is_discarded() {
    with_descriptors(DESCRIPTORS, || {
        let ([a], b) = pair(&ClusterFixture::new(2, ""));
        let id = a.request(B, Class::Ordered, "slow", Duration::from_millis(30));
        assert_eq!(a.next_reply(id), Err(ErrorKind::Timeout));
        b.reply(b.next_request().1, "late").unwrap();
        a.exchange_with(&b);
    });
}

#[test]
fn refusal_and_unsendable_reply_fail_the_request() {
    with_descriptors(DESCRIPTORS, || {
        let ([a], b) = pair(&ClusterFixture::new(2, ""));
        let id = a.request(B, Class::Ordered, "refused", LONG);
        let (_, request) = b.next_request();
        b.run(|local| local.messenger.refuse(request));
        assert_eq!(a.next_reply(id), Err(ErrorKind::Dropped));

        let id = a.request(B, Class::Ordered, "too large", LONG);
        let too_large = vec![0; b.handle.config().link.max_frame_size as usize];
        assert_eq!(b.reply(b.next_request().1, too_large).unwrap_err().kind(), ErrorKind::TooLarge);
        assert_eq!(a.next_reply(id), Err(ErrorKind::Dropped));
    });
}

#[test]
fn request_with_a_streamed_body_is_refused() {
    with_descriptors(DESCRIPTORS, || {
        let fixture = ClusterFixture::new(2, "");
        let node =
            Node::with_listener(config(&fixture, ""), NodeOptions::new(A), fixture.listener(0)).unwrap();
        let (mut shard, [b]) = (drivers::shards(node, 1).remove(0), start(&fixture, B, ""));
        let host = attach_layer(&shard.handle(), COMMAND, LONG);
        let (mut layer, mut call) = (Layer::new(host, Options::default(), 0, 2, Instant::now()), None);
        let push = CallOptions {
            class: Class::Ordered,
            mode: Mode::Push,
            timeout: LONG,
            waits: true,
            notifies: None,
        };
        wait_until("the request is refused", || {
            let mut events = shard.poll(Some(Duration::ZERO)).unwrap();
            while let Some(event) = events.next() {
                layer.handle_event(event, Instant::now());
            }
            call = call.or_else(|| layer.request(B, Bytes::new(), &push, Instant::now()).ok());
            layer.flush(Instant::now());
            layer.take_unwritten().for_each(|link| link.write());
            layer.take_deferred().run();
            let result = call.and_then(|call| layer.take_result(call));
            result.map(|result| assert_eq!(result.unwrap_err().kind(), ErrorKind::BadRequest)).is_some()
        });
        b.expect_up(A);
        assert!(b.received.try_recv().is_err());
    });
}

#[test]
fn broadcast_reaches_the_peers_that_are_up_and_names_the_others() {
    with_descriptors(DESCRIPTORS, || {
        let fixture = ClusterFixture::new(3, "");
        let ([a], b) = pair(&fixture);
        let broadcast = |message: &'static str| {
            let errors = a.run(move |local| local.messenger.broadcast(Class::Ordered, &message.into()));
            errors.iter().map(|error| (error.peer(), error.kind())).collect::<Vec<_>>()
        };
        assert_eq!(broadcast("first"), [(C, ErrorKind::PeerDown)]);
        assert_eq!(b.next_message(), (A, "first".into()));

        let [c] = start(&fixture, C, "");
        a.expect_up(C);
        b.expect_up(C);
        assert_matches!([c.next(), c.next()], [Received::PeerUp(_), Received::PeerUp(_)]);
        assert_eq!(broadcast("second"), []);
        assert_eq!([b.next_message(), c.next_message()], [(A, "second".into()), (A, "second".into())]);
        for unknown in [A, ReplicaId(9)] {
            assert_eq!(a.send(unknown, Class::Ordered, "").unwrap_err().kind(), ErrorKind::UnknownPeer);
        }
    });
}

#[test]
fn frames_with_other_commands_are_returned() {
    with_descriptors(DESCRIPTORS, || {
        let ([a], b) = pair(&ClusterFixture::new(2, ""));
        a.handle
            .queue(B, &GenericHeader::new(a.handle.cluster(), Command::PREPARE, 0), Bytes::new())
            .unwrap();
        a.exchange_with(&b);
        assert_eq!(b.run(|local| local.own_frames.clone()), [Command::PREPARE]);
    });
}

#[test]
fn one_poll_handles_a_limited_batch() {
    with_descriptors(DESCRIPTORS, || {
        let ([a], b) = pair(&ClusterFixture::new(2, ""));
        // B's thread is blocked while the messages arrive.
        let (release, released) = channel::<()>();
        b.jobs.send(Box::new(move |_| _ = released.recv())).unwrap();
        (b.wake)();
        a.send_urgent(B, 32);
        a.wait_for_credit_to_run_out();
        drop(release);
        b.expect_numbered(32);
        assert!(b.run(|local| local.largest_batch) <= 64 * 1024 / URGENT_MAX);
    });
}

#[test]
fn stalled_peer_fills_one_class_and_drained_follows() {
    with_descriptors(DESCRIPTORS, || {
        let ([a], b) = pair(&ClusterFixture::new(2, ""));
        let id = b.request(A, Class::Ordered, "before the stall", LONG);
        b.set_stalled(true);
        let count = a.fill_queue(B);
        a.wait_for_credit_to_run_out();
        let stats = a.handle.stats();
        assert!(stats.backpressure == 1 && stats.links[0].sent.queued_bytes > 7 << 20, "{stats:?}");
        a.reply(a.next_request().1, "needs no credit").unwrap();
        a.wait_for_credit_to_run_out();

        b.set_stalled(false);
        let (mut messages, mut replies) = (0, 0);
        while messages < count || replies == 0 {
            match b.next() {
                Received::Message(A, message) if message == numbered(messages) => messages += 1,
                Received::Reply(found, Ok(_)) if found == id => replies += 1,
                other => panic!("unexpected {other:?}"),
            }
        }
        assert_matches!(a.next(), Received::Drained(B));
        a.exchange_with(&b);
        wait_until("the queue is empty", || !a.handle.stats().links[0].waits_for_credit);
    });
}

#[test]
fn too_many_requests_are_refused_until_drained() {
    with_descriptors(DESCRIPTORS, || {
        let ([a], b) = pair(&ClusterFixture::new(2, ""));
        b.set_stalled(true);
        let results = a.run(|local| {
            let mut request = |_| local.messenger.request(B, Class::Ordered, Bytes::new(), Duration::ZERO);
            (0..=4096).map(|number| request(number).map_err(|error| error.kind())).collect::<Vec<_>>()
        });
        assert_eq!(results[4096], Err(ErrorKind::QueueFull));
        for id in &results[..4096] {
            assert_eq!(a.next_reply(id.unwrap()), Err(ErrorKind::Timeout));
        }
        assert_matches!(a.next(), Received::Drained(B));
    });
}

#[test]
fn crash_of_a_stalled_peer_ends_requests_and_empties_the_queue() {
    with_descriptors(DESCRIPTORS, || {
        let fixture = ClusterFixture::new(2, "");
        let ([a], b) = pair(&fixture);
        b.request(A, Class::Ordered, "from the old process", LONG);
        let (_, old_request) = a.next_request();
        b.set_stalled(true);
        let id = a.request(B, Class::Ordered, "lost", LONG);
        a.fill_queue(B);
        drop(b);
        assert_eq!(a.next_reply(id), Err(ErrorKind::PeerDown));
        a.expect_down(B);

        let [b] = start(&fixture, B, "");
        a.expect_up(B);
        b.expect_up(A);
        assert_eq!(a.reply(old_request, "stale").unwrap_err().kind(), ErrorKind::PeerDown);
        a.send_urgent(B, 1);
        b.expect_numbered(1);
        a.exchange_with(&b);
    });
}

#[test]
fn moved_link_is_reported_at_both_ends() {
    with_descriptors(DESCRIPTORS, || {
        let ([a0, a1], b) = pair(&ClusterFixture::new(2, ""));
        assert_eq!(a0.send(B, Class::Ordered, "").unwrap_err().kind(), ErrorKind::PeerDown);
        let (from_a, from_b) =
            (a1.request(B, Class::Ordered, "", LONG), b.request(A, Class::Ordered, "", LONG));
        let _unanswered = (a1.next_request(), b.next_request());

        a0.handle.move_link(a0.handle.link(B, 0).unwrap(), 0);
        assert_eq!(a1.next_reply(from_a), Err(ErrorKind::PeerDown));
        a1.expect_down(B);
        a0.expect_up(B);
        assert_eq!(b.next_reply(from_b), Err(ErrorKind::PeerDown));
        b.expect_down(A);
        b.expect_up(A);
        a0.exchange_with(&b);
        assert!(!a0.handle.stats().links[0].waits_for_credit);
    });
}

#[test]
fn moved_link_leaves_no_queue_in_the_statistics() {
    with_descriptors(DESCRIPTORS, || {
        let ([a0, a1], b) = pair(&ClusterFixture::new(2, ""));
        b.set_stalled(true);
        a1.send_urgent(B, 64);
        a1.wait_for_credit_to_run_out();
        a0.handle.move_link(a0.handle.link(B, 0).unwrap(), 0);
        a0.expect_up(B);
        wait_until("the discarded messages no longer count", || {
            a0.handle.stats().links.iter().all(|link| !link.waits_for_credit && link.sent.queued_bytes == 0)
        });
    });
}

#[test]
fn two_shards_use_a_lane_each() {
    with_descriptors(DESCRIPTORS, || {
        let [a, b] = pair_with_two_lanes(&ClusterFixture::new(2, ""));
        for (a, b) in a.iter().zip(&b) {
            let id = a.request(B, Class::Bulk, vec![1; 200_000], LONG);
            let (payload, request) = b.next_request();
            b.reply(request, payload).unwrap();
            assert_eq!(a.next_reply(id).unwrap().len(), 200_000);
        }
    });
}

#[test]
fn shard_without_a_lane_names_the_owner_and_the_setting() {
    with_descriptors(DESCRIPTORS, || {
        let fixture = ClusterFixture::new(2, "");
        let [a0, a1, a2] = start(&fixture, A, TWO_LANES);
        let error = a2.send(B, Class::Ordered, "").unwrap_err();
        assert_eq!(error.to_string(), "replica 1: the link is down");

        let [_b] = start(&fixture, B, TWO_LANES);
        a0.expect_up(B);
        a1.expect_up(B);
        let error = a2.send(B, Class::Ordered, "").unwrap_err();
        assert_eq!(error.kind(), ErrorKind::PeerDown);
        assert!(
            ["shard 0", "cluster.link.lanes"].iter().all(|part| error.to_string().contains(part)),
            "{error}"
        );
    });
}

#[test]
fn every_class_reaches_the_same_shard_of_a_peer_with_more_shards() {
    with_descriptors(DESCRIPTORS, || {
        let fixture = ClusterFixture::new(2, "");
        let [a] = start(&fixture, A, TWO_LANES);
        let [b0, b1] = start(&fixture, B, TWO_LANES);
        a.expect_up(B);
        for b in [&b0, &b1] {
            b.expect_up(A);
            b.send(A, Class::Ordered, "hello").unwrap();
            assert_eq!(a.next_message(), (B, "hello".into()));
        }
        for class in [Class::Ordered, Class::Urgent, Class::Bulk] {
            a.send(B, class, "for shard 0").unwrap();
            assert_eq!(b0.next_message(), (A, "for shard 0".into()));
        }
    });
}

#[test]
fn shards_use_the_lanes_that_they_have_swapped() {
    with_descriptors(DESCRIPTORS, || {
        let [[a0, a1], [b0, b1]] = pair_with_two_lanes(&ClusterFixture::new(2, ""));
        for (lane, to) in [(0, 1), (1, 0)] {
            a0.handle.move_link(a0.handle.link(B, lane).unwrap(), to);
        }
        for (worker, peer) in [(&a0, B), (&a1, B), (&b0, A), (&b1, A)] {
            worker.expect_down(peer);
            worker.expect_up(peer);
        }
        a0.exchange_with(&b1);
        a1.exchange_with(&b0);
    });
}

#[test]
fn shards_use_the_lanes_that_a_placement_function_gives_them() {
    with_descriptors(DESCRIPTORS, || {
        let fixture = ClusterFixture::new(2, "");
        let reversed = Placement::Function(Arc::new(|peer| usize::from(peer.lane) + 1));
        let a = start_placed::<2>(&fixture, A, TWO_LANES, reversed);
        let b = start::<2>(&fixture, B, TWO_LANES);
        for (a, b) in a.iter().zip(b.iter().rev()) {
            a.expect_up(B);
            b.expect_up(A);
            a.exchange_with(b);
        }
    });
}

#[test]
fn replies_beyond_the_queue_limit_arrive_and_hold_back_further_requests() {
    with_descriptors(DESCRIPTORS, || {
        let ([a], b) = pair(&ClusterFixture::new(2, ""));
        a.set_stalled(true);
        let ids: Vec<_> = (0..64).map(|_| b.request(A, Class::Ordered, "chunk", LONG)).collect();
        b.send(A, Class::Ordered, "behind the requests").unwrap();
        b.handle
            .queue(A, &GenericHeader::new(b.handle.cluster(), Command::PREPARE, 0), Bytes::new())
            .unwrap();
        wait_until("the requests arrive", || a.run(|local| !local.own_frames.is_empty()));

        // No flush runs during this job, so the replies only accumulate.
        let chunk = Bytes::from(vec![7; 256 * 1024]);
        let reply = chunk.clone();
        let answered = a.run(move |local| {
            let mut answered = 0;
            while let Some(received) = local.messenger.recv() {
                let Received::Request(_, request) = received else {
                    panic!("{received:?} has passed a request")
                };
                local.messenger.reply(request, reply.clone()).unwrap();
                answered += 1;
            }
            answered
        });
        assert_eq!(answered * chunk.len(), 8 << 20);

        a.set_stalled(false);
        for _ in answered..ids.len() {
            a.reply(a.next_request().1, chunk.clone()).unwrap();
        }
        assert_eq!(a.next_message(), (B, "behind the requests".into()));
        for id in ids {
            assert!(b.next_reply(id).unwrap() == chunk);
        }
    });
}

#[test]
fn requests_that_were_taken_can_all_be_answered_at_once() {
    with_descriptors(DESCRIPTORS, || {
        let ([a], b) = pair(&ClusterFixture::new(2, ""));
        let ids: Vec<_> = (0..40).map(|_| b.request(A, Class::Bulk, "chunk", LONG)).collect();
        let requests: Vec<_> = ids.iter().map(|_| a.next_request().1).collect();
        let chunk = Bytes::from(vec![7; 256 * 1024]);
        a.run(move |local| {
            requests.into_iter().try_for_each(|request| local.messenger.reply(request, chunk.clone()))
        })
        .unwrap();
        for id in ids {
            assert_eq!(b.next_reply(id).unwrap().len(), 256 * 1024);
        }
    });
}

/// Another task sends after the shard's own task has flushed. The shard must not wait for that flush's
/// timeout.
#[test]
fn call_after_the_flush_ends_the_wait() {
    with_descriptors(DESCRIPTORS, || {
        let fixture = ClusterFixture::new(2, "");
        let node =
            Node::with_listener(config(&fixture, ""), NodeOptions::new(A), fixture.listener(0)).unwrap();
        let mut shard = drivers::shards(node, 1).remove(0);
        let mut messenger = Messenger::new(&mut shard);
        let [b] = start(&fixture, B, "");
        let descriptor = shard.as_fd().try_clone_to_owned().unwrap();
        let mut requests = Vec::new();
        let mut step = |shard: &mut Shard, messenger: &mut Messenger| {
            messenger.handle_events(shard.poll(Some(Duration::ZERO)).unwrap(), |_| {});
            while let Some(received) = messenger.recv() {
                if let Received::Request(_, request) = received {
                    requests.push(request);
                }
            }
            messenger.flush();
            requests.len()
        };
        wait_until("the link is up", || {
            step(&mut shard, &mut messenger);
            b.send(A, Class::Ordered, "").is_ok()
        });
        b.request(A, Class::Ordered, "", LONG);
        b.request(A, Class::Ordered, "", LONG);
        wait_until("the requests arrive", || step(&mut shard, &mut messenger) == 2);

        let calls: [fn(&mut Messenger, &mut Vec<OpenRequest>); 5] = [
            |messenger, _| messenger.send(B, Class::Urgent, Bytes::new()).unwrap(),
            |messenger, _| assert!(messenger.broadcast(Class::Bulk, &Bytes::new()).is_empty()),
            |messenger, _| _ = messenger.request(B, Class::Ordered, Bytes::new(), LONG).unwrap(),
            |messenger, requests| messenger.reply(requests.remove(0), Bytes::new()).unwrap(),
            |messenger, requests| messenger.refuse(requests.remove(0)),
        ];
        for call in calls {
            wait_until("the shard is idle", || {
                messenger.handle_events(shard.poll(Some(Duration::ZERO)).unwrap(), |_| {});
                messenger.flush();
                shard.timeout() != Some(Duration::ZERO) && !is_readable(&descriptor)
            });
            call(&mut messenger, &mut requests);
            wait_until("the descriptor is readable", || is_readable(&descriptor));
            assert_eq!(shard.timeout(), Some(Duration::ZERO));
        }
    });
}

#[test]
fn shutdown_waits_for_a_stalled_peer_and_for_open_requests() {
    with_descriptors(DESCRIPTORS, || {
        let ([a0, a1], b) = pair(&ClusterFixture::new(2, ""));
        let id = b.request(A, Class::Ordered, "open", LONG);
        let (_, request) = a1.next_request();
        b.set_stalled(true);
        a1.send_urgent(B, 64);
        a1.run(|local| local.messenger.shutdown(LONG));
        a1.wait_for_credit_to_run_out();
        b.set_stalled(false);
        b.expect_numbered(64);

        let refused = b.request(A, Class::Ordered, "too late", LONG);
        assert_eq!(b.next_reply(refused), Err(ErrorKind::Refused));
        a1.reply(request, "done").unwrap();
        assert_eq!(b.next_reply(id), Ok("done".into()));
        b.expect_down(A);
        a1.expect_down(B);
        [a0, a1].iter().for_each(Worker::wait_until_stopped);
    });
}

#[test]
fn shutdown_on_a_shard_without_links_waits_for_the_other_shards() {
    with_descriptors(DESCRIPTORS, || {
        let ([a0, a1], b) = pair(&ClusterFixture::new(2, ""));
        b.set_stalled(true);
        a1.send_urgent(B, 64);
        a1.wait_for_credit_to_run_out();
        a0.run(|local| local.messenger.shutdown(LONG));
        a0.run(|_| ()); // Shard 0 has now flushed, and has nothing left to drain.
        b.set_stalled(false);
        b.expect_numbered(64);
        b.expect_down(A);
        [a0, a1].iter().for_each(Worker::wait_until_stopped);
    });
}

#[test]
fn shutdown_gives_up_on_a_stalled_peer_after_its_grace() {
    with_descriptors(DESCRIPTORS, || {
        let ([a], b) = pair(&ClusterFixture::new(2, ""));
        b.set_stalled(true);
        let id = a.request(B, Class::Ordered, "never taken", LONG);
        a.send_urgent(B, 64);
        a.run(|local| local.messenger.shutdown(Duration::from_millis(30)));
        assert_eq!(a.next_reply(id), Err(ErrorKind::Stopped));
        a.expect_down(B);
        a.wait_until_stopped();
        b.set_stalled(false);
        while !matches!(b.next(), Received::PeerDown(A)) {}
    });
}

#[test]
fn former_owner_of_a_link_does_not_end_the_grace_of_a_removed_member() {
    with_descriptors(DESCRIPTORS, || {
        let ([a0, a1], b) = pair(&ClusterFixture::new(2, ""));
        a0.handle.move_link(a0.handle.link(B, 0).unwrap(), 0);
        a1.expect_down(B);
        a0.expect_up(B);
        b.expect_down(A);
        b.expect_up(A);
        b.set_stalled(true);
        a0.send_urgent(B, 32);
        a0.wait_for_credit_to_run_out();
        a0.handle.set_nodes(a0.handle.config().node(A).cloned()).unwrap();
        // The former owner flushes twice, and shard 0 then handles whatever that has reported.
        for worker in [&a1, &a1, &a0, &a0] {
            worker.run(|_| ());
        }
        b.set_stalled(false);
        b.expect_numbered(32);
        b.expect_down(A);
    });
}

#[test]
fn removed_member_gets_what_a_shard_other_than_0_has_accepted() {
    with_descriptors(DESCRIPTORS, || {
        let ([a0, a1], b) = pair(&ClusterFixture::new(2, ""));
        b.set_stalled(true);
        a1.send_urgent(B, 32);
        a1.wait_for_credit_to_run_out();
        a0.handle.set_nodes(a0.handle.config().node(A).cloned()).unwrap();
        b.set_stalled(false);
        b.expect_numbered(32);
        b.expect_down(A);
        a1.expect_down(B);
        assert_eq!(a1.send(B, Class::Ordered, "").unwrap_err().kind(), ErrorKind::UnknownPeer);
    });
}

#[test]
fn link_of_a_removed_member_stays_on_its_shard() {
    with_descriptors(DESCRIPTORS, || {
        let ([_a0, a1], b) = pair(&ClusterFixture::new(2, ""));
        b.set_stalled(true);
        a1.send_urgent(B, 64);
        let link = a1.handle.stats().links[0].link;
        a1.handle.set_nodes(a1.handle.config().nodes[..1].to_vec()).unwrap();
        a1.handle.move_link(link, 0);
        a1.run(|_| ());
        b.set_stalled(false);
        b.expect_numbered(64);
    });
}

#[test]
fn debug_omits_payloads() {
    with_descriptors(DESCRIPTORS, || {
        const PAYLOAD: &str = "card=4111";
        let ([a], b) = pair(&ClusterFixture::new(2, ""));
        let queued = a.run(|local| {
            local.messenger.request(B, Class::Bulk, PAYLOAD.repeat(1000).into(), LONG).unwrap();
            format!("{:?}", local.messenger)
        });
        let request = b.next();
        let mut texts = vec![queued, format!("{request:?}")];
        let Received::Request(_, request) = request else { panic!("expected a request, got {request:?}") };
        b.reply(request, PAYLOAD).unwrap();
        texts.push(format!("{:?}", a.next()));
        a.send(B, Class::Ordered, PAYLOAD).unwrap();
        texts.push(format!("{:?}", b.next()));
        let revealing: Vec<_> = texts.iter().map(|text| text.contains("card")).collect();
        assert_eq!(revealing, [false; 4], "{texts:?}");
    });
}
