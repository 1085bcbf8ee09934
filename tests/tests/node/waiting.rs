//! Threads and tasks that wait until something can be sent.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use replink_frame::ReplicaId;
use replink_tests::links::AUTH;
use replink_tests::nodes::{Ground, QUICK, Replica, Seen, connected, poll_until, poll_while, prepare};
use replink_tests::watchdog::{TEST_TIME_MAX, watched};
use replink_transport::SendCause;
use replink_transport::node::{Handle, NodeOptions, WaitError};

const PATIENCE: Duration = TEST_TIME_MAX;

#[derive(Default)]
struct Counted(AtomicUsize);

impl Wake for Counted {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::SeqCst);
    }
}

fn replica(ground: &Ground, id: u8) -> Replica {
    Replica::start(ground, ground.config(AUTH, QUICK), NodeOptions::new(ReplicaId(id)), 1)
}

#[test]
fn a_thread_waits_for_a_peer_that_is_not_there_yet() {
    watched(|| {
        let ground = Ground::new(2, "");
        let mut nodes = vec![replica(&ground, 0)];
        let handle = nodes[0].handle();
        let early =
            poll_while(&mut nodes, || handle.wait_until_up(ReplicaId(1), 0, Duration::from_millis(50)));
        assert_eq!(early.map(|_| ()), Err(WaitError::TimedOut));
        let waits = thread::spawn({
            let handle = nodes[0].handle();
            move || handle.wait_until_up(ReplicaId(1), 0, PATIENCE).map(|sender| sender.peer())
        });
        nodes.push(replica(&ground, 1));
        poll_until(&mut nodes, "the thread has its link", |_| waits.is_finished());
        assert_eq!(waits.join().unwrap(), Ok(ReplicaId(1)));
        // And one that comes later does not wait at all.
        assert!(nodes[0].handle().wait_until_up(ReplicaId(1), 0, Duration::ZERO).is_ok());
    });
}

#[test]
fn who_waits_for_a_peer_learns_that_the_node_has_stopped() {
    watched(|| {
        let ground = Ground::new(2, "");
        let mut nodes = [replica(&ground, 0)];
        let handle = nodes[0].handle();
        let waited = poll_while(&mut nodes, || {
            let waits = thread::spawn({
                let handle = handle.clone();
                move || handle.wait_until_up(ReplicaId(1), 0, PATIENCE).map(|_| ())
            });
            handle.shutdown();
            waits.join().unwrap()
        });
        assert_eq!(waited, Err(WaitError::Stopped));
    });
}

/// Two threads that send as fast as they can, to a peer that reads when the test has it do so: each frame arrives,
/// and nobody waits for ever.
#[test]
fn threads_wait_for_room_and_lose_no_wake_up() {
    watched(|| {
        let (_ground, mut nodes) = connected(1, "send_queue_frames = 2\n");
        let handle = nodes[0].handle();
        poll_while(&mut nodes, || {
            thread::scope(|scope| {
                for _ in 0..2 {
                    scope.spawn(|| {
                        let sender = handle.wait_until_up(ReplicaId(1), 0, PATIENCE).unwrap();
                        for _ in 0..300 {
                            let mut frame = (prepare(1, 1 << 16), Bytes::from(vec![1; 1 << 16]));
                            while let Err(error) = sender.queue(&frame.0, frame.1) {
                                assert!(error.is_backpressure(), "{error}");
                                frame = error.into_frame();
                                sender.wait_for_room(PATIENCE).unwrap();
                            }
                        }
                    });
                }
            });
        });
        poll_until(&mut nodes, "all have come", |nodes| nodes[1].frames().count() == 600);
    });
}

/// What is taken back makes room, and whoever waits hears of it.
#[test]
fn who_waits_for_room_is_woken_by_what_is_withdrawn() {
    watched(|| {
        let (_ground, mut nodes) = connected(1, "send_queue_frames = 2\n");
        let sender = nodes[0].handle().sender(ReplicaId(1), 0).unwrap();
        let queue = || sender.queue_withdrawable(&prepare(1, 3), "abc");
        let frames = [queue().unwrap(), queue().unwrap()];
        assert!(queue().unwrap_err().is_backpressure());
        let woken = Arc::new(Counted::default());
        let waker = Waker::from(Arc::clone(&woken));
        let mut room = Box::pin(sender.when_room());
        assert_eq!(room.as_mut().poll(&mut Context::from_waker(&waker)), Poll::Pending);
        assert!(frames.into_iter().all(|frame| sender.withdraw(frame)));
        poll_until(&mut nodes, "the task is woken", |_| woken.0.load(Ordering::SeqCst) > 0);
        assert_eq!(room.as_mut().poll(&mut Context::from_waker(&waker)), Poll::Ready(Ok(())));
        assert_eq!(nodes[1].frames().count(), 0);
    });
}

#[test]
fn who_waits_for_room_learns_that_the_link_has_gone() {
    watched(|| {
        let (_ground, mut nodes) = connected(1, "send_queue_frames = 2\n");
        let sender = nodes[0].handle().sender(ReplicaId(1), 0).unwrap();
        let body = Bytes::from(vec![1; 1 << 20]);
        while sender.send(&prepare(1, 1 << 20), body.clone()).is_ok() {}
        let woken = Arc::new(Counted::default());
        let waker = Waker::from(Arc::clone(&woken));
        let mut room = Box::pin(sender.when_room());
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

/// A future that is dropped leaves nothing behind that would be woken.
#[test]
fn a_wait_that_is_given_up_wakes_nobody() {
    watched(|| {
        let ground = Ground::new(2, "");
        let mut nodes = vec![replica(&ground, 0)];
        let woken = Arc::new(Counted::default());
        let waker = Waker::from(Arc::clone(&woken));
        let mut up = Box::pin(nodes[0].handle().when_up(ReplicaId(1), 0));
        assert!(up.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
        drop(up);
        assert_eq!(Arc::strong_count(&woken), 2, "the test and its waker");
        nodes.push(replica(&ground, 1));
        poll_until(&mut nodes, "they are connected", |nodes| nodes.iter().all(|node| node.links() == 1));
        assert_eq!(woken.0.load(Ordering::SeqCst), 0);
    });
}

/// Nobody waits for ever for a replica that was taken out.
#[test]
fn who_waits_for_a_replica_that_is_taken_out_is_told() {
    watched(|| {
        let ground = Ground::new(3, "");
        let mut nodes = vec![replica(&ground, 0)];
        let handle = nodes[0].handle();
        let mut waits = [1, 2, 7].map(|peer| Box::pin(handle.when_up(ReplicaId(peer), 0)));
        let mut look = || {
            waits
                .each_mut()
                .map(|wait| wait.as_mut().poll(&mut Context::from_waker(Waker::noop())).map_ok(drop))
        };
        assert_eq!(look(), [Poll::Pending; 3]);
        let mut config = ground.config(AUTH, QUICK);
        config.nodes.retain(|node| node.id != ReplicaId(2));
        handle.reload(config).unwrap();
        poll_until(&mut nodes, "it is reloaded", |nodes| {
            nodes[0].count(|seen| matches!(seen, Seen::Reloaded)) == 1
        });
        assert_eq!(look(), [Poll::Pending, Poll::Ready(Err(WaitError::Removed)), Poll::Pending]);
        assert_eq!(handle.wait_until_up(ReplicaId(2), 0, PATIENCE).map(drop), Err(WaitError::Removed));
    });
}

/// Looks at the counters whenever it is woken.
struct Scraping(Handle, Mutex<Vec<u64>>);

impl Wake for Scraping {
    fn wake(self: Arc<Self>) {
        self.1.lock().unwrap().push(self.0.stats().sent().written_frames);
    }
}

/// Who waits for some peer is woken by each link that comes up: at the very moment at which it has the place of another one. To
/// whoever keeps metrics a counter that goes back is a restart, behind which all of it is new traffic.
#[test]
fn counters_do_not_go_back_when_a_link_is_made_anew() {
    watched(|| {
        let ground = Ground::new(3, "");
        let unsealed = ground.config(AUTH, &format!("{QUICK}sealed = \"off\"\n"));
        let mut nodes =
            [Replica::start(&ground, unsealed, NodeOptions::new(ReplicaId(0)), 1), replica(&ground, 1)];
        poll_until(&mut nodes, "they are linked", |nodes| nodes[0].links() == 1);
        let handle = nodes[0].handle();
        handle.send(ReplicaId(1), &prepare(1, 0), Bytes::new()).unwrap();
        poll_until(&mut nodes, "the frame is out", |_| handle.stats().sent().written_frames > 0);
        let before = handle.stats().sent().written_frames;

        let scraping = Arc::new(Scraping(nodes[0].handle(), Mutex::default()));
        let mut waits = Box::pin(handle.when_up(ReplicaId(2), 0));
        let waker = Waker::from(Arc::clone(&scraping));
        handle.reload(ground.config(AUTH, QUICK)).unwrap(); // so the link can be sealed
        poll_until(&mut nodes, "there is another link", |nodes| {
            assert!(waits.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
            nodes[0].ups().count() == 2
        });
        let scraped = scraping.1.lock().unwrap().clone();
        assert!(!scraped.is_empty() && scraped.iter().all(|&frames| frames >= before), "{scraped:?}");
    });
}
