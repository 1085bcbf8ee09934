//! Tests of pauses, of sends that wait in a line, and of the turns of waiting tasks and of links.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use replink_frame::ReplicaId;
use replink_tests::links::AUTH;
use replink_tests::nodes::{ClusterFixture, FAST_RECONNECT, Replica, Seen, connected, poll_until, prepare};
use replink_tests::waiting_call::Call;
use replink_tests::watchdog::with_watchdog;
use replink_transport::node::{Handle, NodeOptions};
use replink_transport::{Event, SendCause, To};

const PATIENT: &str = "heartbeat_interval = \"50ms\"\nheartbeat_timeout = \"1h\"\n";

/// Without pings, a queue holds only the test's frames.
const SMALL_QUEUES: &str = "heartbeat_interval = \"0s\"\nheartbeat_timeout = \"1h\"\nsend_queue_frames = 4\n";

const ZERO: ReplicaId = ReplicaId(0);
const ONE: ReplicaId = ReplicaId(1);

/// A future that is polled only after a wake-up.
struct Task<T> {
    future: Pin<Box<dyn Future<Output = T>>>,
    is_woken: Arc<Flag>,
}

struct Flag(AtomicBool);

impl Wake for Flag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::SeqCst);
    }
}

impl<T> Task<T> {
    fn new(future: impl Future<Output = T> + 'static) -> Self {
        Self { future: Box::pin(future), is_woken: Arc::new(Flag(AtomicBool::new(true))) }
    }

    fn is_woken(&self) -> bool {
        self.is_woken.0.load(Ordering::SeqCst)
    }

    /// Polls a new task, and does so again if it has only yielded, as `queue_async` may.
    fn start(&mut self) -> Poll<T> {
        let first = self.poll();
        if first.is_pending() { self.poll() } else { first }
    }

    fn poll(&mut self) -> Poll<T> {
        if !self.is_woken.0.swap(false, Ordering::SeqCst) {
            return Poll::Pending;
        }
        self.future.as_mut().poll(&mut Context::from_waker(&Waker::from(Arc::clone(&self.is_woken))))
    }
}

fn with_each_call(test: fn(Call)) {
    for call in Call::ALL {
        with_watchdog(move || test(call));
    }
}

fn send(call: Call, handle: &Handle, to: impl Into<To>, view: u32) -> Task<Result<(), SendCause>> {
    let (handle, to) = (handle.clone(), to.into());
    Task::new(
        async move { call.send(&handle, to, &prepare(view, 0), "").await.map_err(|error| error.cause()) },
    )
}

/// Starts a send that must wait.
fn waiting_send(call: Call, handle: &Handle, to: impl Into<To>, view: u32) -> Task<Result<(), SendCause>> {
    let mut task = send(call, handle, to, view);
    assert_eq!(task.start(), Poll::Pending);
    task
}

/// Polls only `node`, until it has written all of its frames. A write may be short.
fn write_queued(node: &mut Replica) {
    poll_until(std::slice::from_mut(node), "the frames are written", |nodes| {
        nodes[0].handle().stats().links.iter().all(|link| link.sent.queued_frames == 0)
    });
}

/// Fills the queue to replica 1 with frames of view 0. It stays full until its shard is polled.
fn fill_queue(handle: &Handle) {
    while handle.queue(ONE, &prepare(0, 0), "").is_ok() {}
}

fn views_from(node: &Replica, peer: ReplicaId) -> Vec<u32> {
    node.frames().filter(|&(from, ..)| from == peer).map(|(.., frame)| frame.header.view.get()).collect()
}

/// Replaces a replica by a new process.
fn restart(fixture: &ClusterFixture, nodes: &mut Vec<Replica>, id: u8) {
    let config = nodes.remove(id.into()).handle().config();
    nodes.insert(id.into(), Replica::start(fixture, config, NodeOptions::new(ReplicaId(id)), 1));
}

/// The queues and the socket buffers have their default sizes.
#[test]
fn a_paused_lane_fills_up_while_another_peer_is_served_and_then_loses_nothing() {
    with_watchdog(|| {
        let (_fixture, mut nodes) = connected(1, PATIENT);
        let [flooder, server, voter] = [0, 1, 2].map(|id| nodes[id].handle());
        let [first, second] = [server.pause(ZERO, 0), server.pause(ZERO, 0)];
        let body = Bytes::from(vec![1; 16 << 10]);
        let mut sent = 0;
        poll_until(&mut nodes, "the sockets and the queue are full", |_| {
            let before = sent;
            while flooder.queue(ONE, &prepare(sent, body.len()), body.clone()).is_ok() {
                sent += 1;
            }
            sent == before
        });
        drop(first);
        voter.queue(ONE, &prepare(7, 0), "").unwrap();
        server.queue(ZERO, &prepare(8, 0), "").unwrap();
        poll_until(&mut nodes, "the other frames have arrived", |nodes| {
            views_from(&nodes[1], ReplicaId(2)) == [7] && views_from(&nodes[0], ONE) == [8]
        });
        assert!(views_from(&nodes[1], ZERO).is_empty());
        poll_until(&mut nodes, "the shard may sleep", |nodes| {
            nodes[1].shards[0].timeout() > Some(Duration::ZERO)
        });

        thread::spawn(move || drop(second)).join().unwrap();
        poll_until(&mut nodes, "the last frame has arrived", |nodes| {
            views_from(&nodes[1], ZERO).contains(&(sent - 1))
        });
        assert!(views_from(&nodes[1], ZERO).into_iter().eq(0..sent));
        assert!(nodes.iter().all(|node| node.downs().count() == 0));
    });
}

#[test]
fn a_pause_from_the_handler_stops_the_next_frame_and_holds_after_a_move() {
    with_watchdog(|| {
        let (_fixture, mut nodes) = connected(2, PATIENT);
        let [sender, server] = [0, 1].map(|id| nodes[id].handle());
        for view in 0..3 {
            sender.queue(ONE, &prepare(view, 0), "").unwrap();
        }
        write_queued(&mut nodes[0]);
        let link = *server.stats().links.iter().find(|link| link.peer.replica == ZERO).unwrap();
        let mut pauses = Vec::new();
        while pauses.is_empty() {
            let mut events = nodes[1].shards[link.shard].poll(None).unwrap();
            while let Some(event) = events.next() {
                if let Event::Frame { peer, lane, .. } = event {
                    pauses.push(server.pause(peer, lane));
                }
            }
        }
        assert_eq!(pauses.len(), 1);

        server.move_link(link.link, 1 - link.shard);
        poll_until(&mut nodes, "the link has moved", |nodes| {
            nodes[1].count(|seen| matches!(seen, Seen::Moved(_))) == 1
        });
        nodes[1].poll(Duration::ZERO);
        assert!(views_from(&nodes[1], ZERO).is_empty());
        drop(pauses);
        poll_until(&mut nodes, "the rest has arrived", |nodes| views_from(&nodes[1], ZERO) == [1, 2]);
    });
}

#[test]
fn a_lost_link_is_not_connected_although_a_pause_delays_its_down() {
    with_watchdog(|| {
        let (_fixture, mut nodes) = connected(1, PATIENT);
        let server = nodes[1].handle();
        assert!(server.is_connected(ZERO, 0));
        assert!(!server.is_connected(ZERO, 1) && !server.is_connected(ONE, 0));
        let pause = server.pause(ZERO, 0);
        let sender = nodes[0].handle();
        sender.queue(ONE, &prepare(7, 0), "").unwrap();
        poll_until(&mut nodes[..1], "the frame is written", |_| {
            sender.stats().links[0].sent.queued_frames == 0
        });
        // The other peer's frame follows, so the shard has seen the first one by then.
        nodes[2].handle().queue(ONE, &prepare(8, 0), "").unwrap();
        poll_until(&mut nodes, "that frame has arrived", |nodes| nodes[1].frames().count() == 1);
        drop(nodes.remove(0));
        poll_until(&mut nodes, "the lane is not connected", |_| !server.is_connected(ZERO, 0));
        assert_eq!(nodes[0].downs().count(), 0);
        drop(pause);
        poll_until(&mut nodes, "the link is down", |nodes| nodes[0].downs().count() == 1);
        assert_eq!(views_from(&nodes[0], ZERO), [7]);

        assert!(server.is_connected(ReplicaId(2), 0));
        drop(nodes.remove(0));
        assert!(!server.is_connected(ReplicaId(2), 0));
    });
}

#[test]
fn two_tasks_share_a_full_lane_in_the_order_of_their_arrival() {
    with_watchdog(|| {
        let (_fixture, mut nodes) = connected(1, SMALL_QUEUES);
        let handle = nodes[0].handle();
        let mut tasks = [1, 2].map(|view| {
            let handle = handle.clone();
            Task::new(async move {
                loop {
                    handle.queue_when_ready(ONE, &prepare(view, 0), "").await.unwrap();
                }
            })
        });
        poll_until(&mut nodes, "100 frames have arrived", |nodes| {
            for task in &mut tasks {
                assert!(task.poll().is_pending());
            }
            nodes[1].frames().count() >= 100
        });
        // The first task fills the queue, and waits before the second does.
        let expected = [1; 4].into_iter().chain([1, 2].into_iter().cycle());
        assert_eq!(views_from(&nodes[1], ZERO)[..100], expected.take(100).collect::<Vec<_>>());
    });
}

#[test]
fn room_wakes_only_the_first_send_and_a_cancelled_one_lets_the_next_go_on() {
    with_each_call(|call| {
        let (_fixture, mut nodes) = connected(1, SMALL_QUEUES);
        let handle = nodes[0].handle();
        fill_queue(&handle);
        let [first, mut second, mut third] = [1, 2, 3].map(|view| waiting_send(call, &handle, ONE, view));
        poll_until(&mut nodes, "there is room", |_| first.is_woken());
        assert!(!second.is_woken() && !third.is_woken());
        write_queued(&mut nodes[0]);
        let mut newcomer = send(call, &handle, ONE, 4);
        let passes_line = call == Call::QueueAsync;
        assert_eq!(newcomer.start(), if passes_line { Poll::Ready(Ok(())) } else { Poll::Pending });
        handle.queue(ONE, &prepare(9, 0), "").unwrap(); // It ignores the line.

        drop(first);
        for task in [&mut second, &mut third] {
            assert_eq!(task.poll(), Poll::Ready(Ok(())));
        }
        if !passes_line {
            assert_eq!(newcomer.poll(), Poll::Ready(Ok(())));
        }
        let expected = if passes_line { [0, 0, 0, 0, 4, 9, 2, 3] } else { [0, 0, 0, 0, 9, 2, 3, 4] };
        poll_until(&mut nodes, "the last frame has arrived", |nodes| {
            views_from(&nodes[1], ZERO).contains(&expected[7])
        });
        assert_eq!(views_from(&nodes[1], ZERO), expected);
    });
}

#[test]
fn misuse_waits_neither_for_its_turn_nor_for_a_link() {
    with_each_call(|call| {
        let (_fixture, nodes) = connected(1, SMALL_QUEUES);
        let handle = nodes[0].handle();
        fill_queue(&handle);
        let _first = waiting_send(call, &handle, ONE, 1);
        for (to, body) in
            [(ONE.into(), "long"), (ReplicaId(7).into(), "long"), (ZERO.into(), ""), (To::from((ONE, 9)), "")]
        {
            let handle = handle.clone();
            let result = Task::new(async move { call.send(&handle, to, &prepare(1, 0), body).await }).start();
            let Poll::Ready(Err(error)) = result else { panic!("{to:?}: {result:?}") };
            assert!(error.is_misuse(), "{error}");
            assert_eq!(error.into_frame().1, body);
        }
    });
}

#[test]
fn a_reply_to_a_restarted_peer_is_stale_and_does_not_wait_for_its_turn() {
    with_each_call(|call| {
        let (fixture, mut nodes) = connected(1, SMALL_QUEUES);
        let handle = nodes[0].handle();
        let back = To::back(handle.link(ONE, 0).unwrap(), ONE, 0);
        restart(&fixture, &mut nodes, 1);
        // The new process is not polled yet.
        poll_until(&mut nodes[..1], "the link is down", |nodes| nodes[0].downs().count() == 1);
        assert_eq!(handle.queue(back, &prepare(0, 0), "").unwrap_err().cause(), SendCause::NotConnected);
        let mut first = waiting_send(call, &handle, ONE, 1);
        let mut reply = waiting_send(call, &handle, back, 2);

        poll_until(&mut nodes, "the reply is woken", |_| reply.is_woken());
        assert_eq!(reply.poll(), Poll::Ready(Err(SendCause::StaleReply)));
        assert_eq!(send(call, &handle, back, 3).start(), Poll::Ready(Err(SendCause::StaleReply)));
        assert_eq!(handle.queue(back, &prepare(4, 0), "").unwrap_err().cause(), SendCause::StaleReply);
        assert_eq!(first.poll(), Poll::Ready(Ok(())));
        poll_until(&mut nodes, "the other frame has arrived", |nodes| views_from(&nodes[1], ZERO) == [1]);
    });
}

#[test]
fn a_removal_and_a_stop_end_every_waiting_send() {
    with_each_call(|call| {
        let fixture = ClusterFixture::new(3, "");
        let mut config = fixture.config(AUTH, FAST_RECONNECT);
        let mut nodes = [Replica::start(&fixture, config.clone(), NodeOptions::new(ZERO), 1)];
        let handle = nodes[0].handle();
        let [removed, stopped] =
            [1, 2].map(|peer| [1, 2].map(|view| waiting_send(call, &handle, ReplicaId(peer), view)));
        let mut expect = |tasks: [Task<_>; 2], cause| {
            for mut task in tasks {
                poll_until(&mut nodes, "the send has failed", |_| {
                    task.poll().map(|result| assert_eq!(result, Err(cause))).is_ready()
                });
            }
        };
        config.nodes.retain(|node| node.id != ONE);
        handle.reload(config).unwrap();
        expect(removed, SendCause::NotConnected);
        handle.shutdown();
        expect(stopped, SendCause::Closed);
    });
}

/// The runtime always prefers the same task, whatever the order of the wake-ups is.
#[test]
fn each_task_that_waits_for_a_drained_queue_gets_its_turn() {
    with_watchdog(|| {
        let (_fixture, mut nodes) = connected(1, SMALL_QUEUES);
        let mut tasks = [1, 2, 3].map(|view| {
            let sender = nodes[0].handle().sender(ONE, 0).unwrap();
            Task::new(async move {
                loop {
                    while sender.queue(&prepare(view, 0), "").is_ok() {}
                    sender.when_drained().await.unwrap();
                }
            })
        });
        poll_until(&mut nodes, "120 frames have arrived", |nodes| {
            for task in &mut tasks {
                assert!(task.poll().is_pending());
            }
            nodes[1].frames().count() >= 120
        });
        let views = views_from(&nodes[1], ZERO);
        for view in 1..=3 {
            assert!(views.iter().filter(|&&other| other == view).count() >= 20, "{views:?}");
        }
    });
}

/// A task of another thread may run only after a faster one has begun to refill the queue.
#[test]
fn a_task_that_runs_late_after_a_drain_still_gets_its_turn() {
    with_watchdog(|| {
        let (_fixture, mut nodes) = connected(1, SMALL_QUEUES);
        let handle = nodes[0].handle();
        fill_queue(&handle);
        let mut late = Task::new(handle.sender(ONE, 0).unwrap().when_drained());
        assert!(late.poll().is_pending());
        poll_until(&mut nodes, "the queue is empty", |_| late.is_woken());
        handle.queue(ONE, &prepare(1, 0), "").unwrap();
        assert_eq!(late.poll(), Poll::Ready(Ok(())));
    });
}

/// The server takes one frame, and then leaves the events of some polls. Each of those polls reads ahead.
#[test]
fn a_server_that_holds_back_with_a_steady_rhythm_serves_each_link() {
    with_watchdog(|| {
        for polls_without_events in 1..=4 {
            let (_fixture, mut nodes) = connected(1, PATIENT);
            for id in [0, 2] {
                for view in 0..50 {
                    nodes[id].handle().queue(ONE, &prepare(view, 0), "").unwrap();
                }
                write_queued(&mut nodes[id]);
            }
            let shard = &mut nodes[1].shards[0];
            let mut peers = Vec::new();
            while peers.len() < 10 {
                for _ in 0..polls_without_events {
                    thread::sleep(Duration::from_millis(25));
                    shard.poll(Some(Duration::ZERO)).unwrap();
                }
                if let Some(Event::Frame { peer, .. }) = shard.poll(Some(Duration::ZERO)).unwrap().next() {
                    peers.push(peer);
                }
            }
            assert!(peers[4..].contains(&ZERO) && peers[4..].contains(&ReplicaId(2)), "{peers:?}");
        }
    });
}

#[test]
fn a_new_link_wakes_only_the_tasks_that_wait_for_its_peer() {
    const ABSENT: ReplicaId = ReplicaId(2);
    with_each_call(|call| {
        // The one link of version 1 also serves a shard whose default lane is 1.
        for (auth, shard) in [(AUTH.to_owned(), 0), (format!("{AUTH}\nversion = 1"), 1)] {
            let fixture = ClusterFixture::new(3, "");
            let acceptor =
                fixture.config(&format!("{AUTH}\nmin_version = 1"), "lanes = 2\nsealed = \"optional\"");
            let mut nodes = vec![Replica::start(&fixture, acceptor, NodeOptions::new(ONE), 2)];
            let handle = nodes[0].shards[shard].handle();
            let mut served = waiting_send(call, &handle, ZERO, 0);
            let other_send = waiting_send(call, &handle, ABSENT, 0);
            let mut other_wait = Task::new(handle.when_up(ABSENT, 0));
            assert!(other_wait.poll().is_pending());

            nodes.push(Replica::start(&fixture, fixture.config(&auth, ""), NodeOptions::new(ZERO), 1));
            poll_until(&mut nodes, "the frame is queued", |_| served.poll() == Poll::Ready(Ok(())));
            assert!(!other_send.is_woken() && !other_wait.is_woken());
        }
    });
}
