//! Tests of threads and tasks that wait for a link to come up or for space in its send queue.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use replink_frame::ReplicaId;
use replink_tests::links::{AUTH, PLAIN_PEERS};
use replink_tests::nodes::{
    ClusterFixture, FAST_RECONNECT, Replica, Seen, connected, poll_until, poll_while, prepare,
};
use replink_tests::watchdog::{TEST_TIME_MAX, with_watchdog};
use replink_transport::SendCause;
use replink_transport::node::{Handle, NodeOptions, WaitError};

const WAIT_TIMEOUT: Duration = TEST_TIME_MAX;

#[derive(Default)]
struct WakeCounter(AtomicUsize);

impl Wake for WakeCounter {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::SeqCst);
    }
}

fn replica(fixture: &ClusterFixture, id: u8) -> Replica {
    Replica::start(fixture, fixture.config(AUTH, FAST_RECONNECT), NodeOptions::new(ReplicaId(id)), 1)
}

#[test]
fn a_thread_waits_for_a_peer_that_is_not_there_yet() {
    with_watchdog(|| {
        let fixture = ClusterFixture::new(2, "");
        let mut nodes = vec![replica(&fixture, 0)];
        let handle = nodes[0].handle();
        let early =
            poll_while(&mut nodes, || handle.wait_until_up(ReplicaId(1), 0, Duration::from_millis(50)));
        assert_eq!(early.map(|_| ()), Err(WaitError::TimedOut));
        let waits = thread::spawn({
            let handle = nodes[0].handle();
            move || handle.wait_until_up(ReplicaId(1), 0, WAIT_TIMEOUT).map(|sender| sender.peer())
        });
        nodes.push(replica(&fixture, 1));
        poll_until(&mut nodes, "the thread has its link", |_| waits.is_finished());
        assert_eq!(waits.join().unwrap(), Ok(ReplicaId(1)));
        // Once the link is up, the call returns at once.
        assert!(nodes[0].handle().wait_until_up(ReplicaId(1), 0, Duration::ZERO).is_ok());
    });
}

#[test]
fn waiting_for_a_peer_ends_when_the_node_stops() {
    with_watchdog(|| {
        let fixture = ClusterFixture::new(2, "");
        let mut nodes = [replica(&fixture, 0)];
        let handle = nodes[0].handle();
        let waited = poll_while(&mut nodes, || {
            let waits = thread::spawn({
                let handle = handle.clone();
                move || handle.wait_until_up(ReplicaId(1), 0, WAIT_TIMEOUT).map(|_| ())
            });
            handle.shutdown();
            waits.join().unwrap()
        });
        assert_eq!(waited, Err(WaitError::Stopped));
    });
}

/// Two threads send at full speed into a queue of two frames. Every frame must arrive, and neither thread may
/// hang.
#[test]
fn threads_waiting_for_queue_space_lose_no_wake_up() {
    with_watchdog(|| {
        let (_fixture, mut nodes) = connected(1, "send_queue_frames = 2\n");
        let handle = nodes[0].handle();
        poll_while(&mut nodes, || {
            thread::scope(|scope| {
                for _ in 0..2 {
                    scope.spawn(|| {
                        let sender = handle.wait_until_up(ReplicaId(1), 0, WAIT_TIMEOUT).unwrap();
                        for _ in 0..300 {
                            let mut frame = (prepare(1, 1 << 16), Bytes::from(vec![1; 1 << 16]));
                            while let Err(error) = sender.queue(&frame.0, frame.1) {
                                assert!(error.is_backpressure(), "{error}");
                                frame = error.into_frame();
                                sender.wait_for_drain(WAIT_TIMEOUT).unwrap();
                            }
                        }
                    });
                }
            });
        });
        poll_until(&mut nodes, "all frames have arrived", |nodes| nodes[1].frames().count() == 600);
    });
}

/// Withdrawing frames frees queue space, which must wake the waiters.
#[test]
fn withdrawal_wakes_a_task_waiting_for_queue_space() {
    with_watchdog(|| {
        let (_fixture, mut nodes) = connected(1, "send_queue_frames = 2\n");
        let sender = nodes[0].handle().sender(ReplicaId(1), 0).unwrap();
        let queue = || sender.queue_withdrawable(&prepare(1, 3), "abc");
        let frames = [queue().unwrap(), queue().unwrap()];
        assert!(queue().unwrap_err().is_backpressure());
        let woken = Arc::new(WakeCounter::default());
        let waker = Waker::from(Arc::clone(&woken));
        let mut room = Box::pin(sender.when_drained());
        assert_eq!(room.as_mut().poll(&mut Context::from_waker(&waker)), Poll::Pending);
        assert!(frames.into_iter().all(|frame| sender.withdraw(frame)));
        poll_until(&mut nodes, "the task is woken", |_| woken.0.load(Ordering::SeqCst) > 0);
        assert_eq!(room.as_mut().poll(&mut Context::from_waker(&waker)), Poll::Ready(Ok(())));
        assert_eq!(nodes[1].frames().count(), 0);
    });
}

#[test]
fn waiting_for_queue_space_ends_when_the_link_is_lost() {
    with_watchdog(|| {
        let (_fixture, mut nodes) = connected(1, "send_queue_frames = 2\n");
        let sender = nodes[0].handle().sender(ReplicaId(1), 0).unwrap();
        let body = Bytes::from(vec![1; 1 << 20]);
        while sender.send(&prepare(1, 1 << 20), body.clone()).is_ok() {}
        let woken = Arc::new(WakeCounter::default());
        let waker = Waker::from(Arc::clone(&woken));
        let mut room = Box::pin(sender.when_drained());
        assert_eq!(room.as_mut().poll(&mut Context::from_waker(&waker)), Poll::Pending);
        drop(nodes.remove(1));
        poll_until(&mut nodes, "the task is woken", |_| woken.0.load(Ordering::SeqCst) > 0);
        let mut waits = || room.as_mut().poll(&mut Context::from_waker(&waker));
        poll_until(
            &mut nodes,
            "the link has ended",
            |_| matches!(waits(), Poll::Ready(Err(WaitError::Gone(cause))) if SendCause::is_gone(&cause)),
        );
    });
}

/// Dropping the future deregisters its waker.
#[test]
fn dropped_future_is_not_woken() {
    with_watchdog(|| {
        let fixture = ClusterFixture::new(2, "");
        let mut nodes = vec![replica(&fixture, 0)];
        let woken = Arc::new(WakeCounter::default());
        let waker = Waker::from(Arc::clone(&woken));
        let mut up = Box::pin(nodes[0].handle().when_up(ReplicaId(1), 0));
        assert!(up.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
        drop(up);
        assert_eq!(Arc::strong_count(&woken), 2, "the node still holds the waker");
        nodes.push(replica(&fixture, 1));
        poll_until(&mut nodes, "the nodes are linked", |nodes| nodes.iter().all(|node| node.links() == 1));
        assert_eq!(woken.0.load(Ordering::SeqCst), 0);
    });
}

/// Otherwise the waiter would hang forever.
#[test]
fn waiting_for_a_peer_ends_when_it_is_removed_from_the_roster() {
    with_watchdog(|| {
        let fixture = ClusterFixture::new(3, "");
        let mut nodes = vec![replica(&fixture, 0)];
        let handle = nodes[0].handle();
        let mut waits = [1, 2, 7].map(|peer| Box::pin(handle.when_up(ReplicaId(peer), 0)));
        let mut poll_all = || {
            waits
                .each_mut()
                .map(|wait| wait.as_mut().poll(&mut Context::from_waker(Waker::noop())).map_ok(drop))
        };
        assert_eq!(poll_all(), [Poll::Pending; 3]);
        let mut config = fixture.config(AUTH, FAST_RECONNECT);
        config.nodes.retain(|node| node.id != ReplicaId(2));
        handle.reload(config).unwrap();
        poll_until(&mut nodes, "the reload is applied", |nodes| {
            nodes[0].count(|seen| matches!(seen, Seen::Reloaded)) == 1
        });
        assert_eq!(poll_all(), [Poll::Pending, Poll::Ready(Err(WaitError::Removed)), Poll::Pending]);
        assert_eq!(handle.wait_until_up(ReplicaId(2), 0, WAIT_TIMEOUT).map(drop), Err(WaitError::Removed));
    });
}

/// A waker that records the number of written frames each time it is woken.
struct StatsWaker(Handle, Mutex<Vec<u64>>);

impl Wake for StatsWaker {
    fn wake(self: Arc<Self>) {
        self.1.lock().unwrap().push(self.0.stats().sent().written_frames);
    }
}

/// A metrics system takes a decreasing counter for a restart, and counts its whole value as new traffic.
///
/// Each new link wakes every waiter, which lets this test read the counters at the moment of the replacement.
#[test]
fn counters_do_not_decrease_when_a_link_is_renewed() {
    with_watchdog(|| {
        let fixture = ClusterFixture::new(3, "");
        let unsealed = fixture.config(AUTH, &format!("{FAST_RECONNECT}sealed = \"off\"\n"));
        let start = |id, config| Replica::start(&fixture, config, NodeOptions::new(ReplicaId(id)), 1);
        let mut nodes = [start(0, unsealed), start(1, fixture.config(AUTH, PLAIN_PEERS))];
        poll_until(&mut nodes, "the nodes are linked", |nodes| nodes[0].links() == 1);
        let handle = nodes[0].handle();
        handle.send(ReplicaId(1), &prepare(1, 0), Bytes::new()).unwrap();
        poll_until(&mut nodes, "the frame is out", |_| handle.stats().sent().written_frames > 0);
        let before = handle.stats().sent().written_frames;

        let stats_waker = Arc::new(StatsWaker(nodes[0].handle(), Mutex::default()));
        let mut waits = Box::pin(handle.when_up(ReplicaId(2), 0));
        let waker = Waker::from(Arc::clone(&stats_waker));
        handle.reload(fixture.config(AUTH, FAST_RECONNECT)).unwrap(); // renews the link to seal it
        poll_until(&mut nodes, "there is another link", |nodes| {
            assert!(waits.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
            nodes[0].ups().count() == 2
        });
        let scraped = stats_waker.1.lock().unwrap().clone();
        assert!(!scraped.is_empty() && scraped.iter().all(|&frames| frames >= before), "{scraped:?}");
    });
}
