//! Hot upgrades of a replica with messengers.

use std::assert_matches;
use std::net::Shutdown;
use std::os::unix::net::UnixStream;

use replink_transport::node::{HandOverError, HandedOver, TakeOverError};

use super::*;

/// Starts to hand `old` over, with `time` until the deadline. Returns the successor's end of the socket too.
fn hand_over(old: &Handle, time: Duration) -> (JoinHandle<Result<HandedOver, HandOverError>>, UnixStream) {
    let (here, there) = UnixStream::pair().unwrap();
    let handle = old.clone();
    (thread::spawn(move || handle.hand_over(&here, Instant::now() + time)), there)
}

fn take_over(old: &Handle, stream: UnixStream) -> JoinHandle<Result<Node, TakeOverError>> {
    let config = old.config();
    let options = NodeOptions::new(old.replica());
    thread::spawn(move || Node::take_over(config, options, &stream, Instant::now() + LONG))
}

/// Waits until `worker` has begun to drain. It works as usual then, so only its debug output shows that.
fn wait_until_draining(worker: &Worker) {
    wait_until("the messenger drains", || {
        worker.run(|local| format!("{:?}", local.messenger).contains("Pausing"))
    });
}

/// Runs `last_act` on the thread of `worker`, and then blocks that thread until the result is dropped.
fn freeze(worker: &Worker, last_act: fn(&mut Messenger)) -> Sender<()> {
    let (frozen, is_frozen) = channel();
    let (thaw, is_thawed) = channel();
    let job = move |local: &mut Local| {
        last_act(&mut local.messenger);
        frozen.send(()).unwrap();
        let _ = is_thawed.recv();
    };
    worker.jobs.send(Box::new(job)).unwrap();
    (worker.wake)();
    is_frozen.recv_timeout(TEST_TIME_MAX).unwrap();
    thaw
}

#[test]
fn hand_off_drains_every_shard_and_the_peer_notices_nothing() {
    with_descriptors(DESCRIPTORS, || {
        let [[a0, a1], [b0, b1]] = pair_with_two_lanes(&ClusterFixture::new(2, ""));
        let open = b1.request(A, Class::Ordered, "open", LONG);
        let (_, request) = a1.next_request();
        b1.set_stalled(true);
        a1.send_urgent(B, 64);
        a1.wait_for_credit_to_run_out();
        let (giver, stream) = hand_over(&a0.handle, LONG);
        let taker = take_over(&a0.handle, stream);

        // Shard 0 keeps serving while shard 1 drains.
        wait_until_draining(&a0);
        a0.exchange_with(&b0);
        let during = b0.request(A, Class::Ordered, "during the drain", LONG);
        a0.reply(a0.next_request().1, "from the predecessor").unwrap();
        assert_eq!(b0.next_reply(during), Ok("from the predecessor".into()));
        b1.set_stalled(false);
        b1.expect_numbered(64);
        a1.reply(request, "done").unwrap();
        assert_eq!(b1.next_reply(open), Ok("done".into()));

        let handed = giver.join().unwrap().unwrap();
        assert_eq!((handed.links, handed.lost.len(), handed.undelivered), (2, 0, 0));
        [a0, a1].iter().for_each(Worker::wait_until_stopped);
        b0.send(A, Class::Ordered, "during the pause").unwrap();
        let late = b0.request(A, Class::Ordered, "late", LONG);
        let [new0, new1] = start_workers(taker.join().unwrap().unwrap());
        new0.expect_up(B);
        new1.expect_up(B);
        assert_eq!(new0.next_message(), (B, "during the pause".into()));
        new0.reply(new0.next_request().1, "from the successor").unwrap();
        assert_eq!(b0.next_reply(late), Ok("from the successor".into()));
        new0.exchange_with(&b0);
        new1.exchange_with(&b1);
    });
}

/// The hand-off closes a link whose key is retired, and a paused shard must still read the peer's answer to
/// that goodbye.
#[test]
fn hand_off_just_after_a_reload_loses_nothing() {
    // The link is on shard 1 of A, and on shard 0 of B.
    for (own, peer) in [(A, B), (B, A)] {
        with_descriptors(DESCRIPTORS, move || {
            let fixture = ClusterFixture::new(2, "");
            let link = "heartbeat_timeout = \"1h\"";
            let workers = start::<2>(&fixture, own, link);
            let [other] = start(&fixture, peer, link);
            let owner = &workers[usize::from(peer.0)];
            owner.expect_up(peer);
            other.expect_up(own);
            owner.exchange_with(&other);

            let node = &owner.handle;
            let mut next = node.config();
            next.auth =
                fixture.config("shared_secret = \"another-secret-for-tests-32-bytes-or-more\"", "").auth;
            node.reload(next.clone()).unwrap();
            let (giver, stream) = hand_over(node, TEST_TIME_MAX / 4);
            let _successor =
                Node::take_over(next, NodeOptions::new(own), &stream, Instant::now() + LONG).unwrap();
            let handed = giver.join().unwrap().unwrap();
            assert!(handed.lost.is_empty(), "replica {own}: {handed:?}");
        });
    }
}

/// Shard 1 then flushes after shard 0 has begun the export, and before it has given up its own link.
#[test]
fn shards_that_take_turns_hand_off_unnoticed() {
    with_descriptors(DESCRIPTORS, || {
        let fixture = ClusterFixture::new(2, "");
        let node = Node::with_listener(config(&fixture, TWO_LANES), NodeOptions::new(A), fixture.listener(0))
            .unwrap();
        let mut old: Vec<_> = drivers::shards(node, 2)
            .into_iter()
            .map(|mut shard| (Messenger::new(&mut shard), shard))
            .collect();
        let handle = old[0].1.handle();
        let mut step = || {
            for (messenger, shard) in old.iter_mut().filter(|(_, shard)| !shard.is_stopped()) {
                messenger.flush();
                messenger.handle_events(shard.poll(Some(Duration::ZERO)).unwrap(), |_| {});
            }
            old.iter().all(|(_, shard)| shard.is_stopped())
        };
        let peer = start::<2>(&fixture, B, TWO_LANES);
        wait_until("both lanes are up", || !step() && handle.stats().links.len() == 2);

        let (giver, stream) = hand_over(&handle, LONG);
        let taker = take_over(&handle, stream);
        wait_until("the shards stop", step);
        assert_eq!(giver.join().unwrap().unwrap().links, 2);
        let new = start_workers::<2>(taker.join().unwrap().unwrap());
        for (new, peer) in new.iter().zip(&peer) {
            new.expect_up(B);
            peer.expect_up(A);
            new.exchange_with(peer);
        }
    });
}

#[test]
fn items_for_a_stalled_peer_are_counted_and_that_peer_sees_a_reconnect() {
    with_descriptors(DESCRIPTORS, || {
        let ([a], b) = pair(&ClusterFixture::new(2, ""));
        b.set_stalled(true);
        a.send_urgent(B, 64);
        a.wait_for_credit_to_run_out();
        let (giver, stream) = hand_over(&a.handle, Duration::from_secs(6));
        let taker = take_over(&a.handle, stream);
        let handed = giver.join().unwrap().unwrap();
        let [_new] = start_workers(taker.join().unwrap().unwrap());

        assert!(handed.undelivered > 0);
        b.set_stalled(false);
        b.expect_numbered(64 - usize::try_from(handed.undelivered).unwrap());
        b.expect_down(A);
        b.expect_up(A);
    });
}

#[test]
fn messengers_continue_if_the_successor_fails_during_the_drain() {
    with_descriptors(DESCRIPTORS, || {
        let [[a0, a1], [b0, b1]] = pair_with_two_lanes(&ClusterFixture::new(2, ""));
        let open = b1.request(A, Class::Ordered, "open", LONG);
        let (_, request) = a1.next_request();
        let (giver, stream) = hand_over(&a0.handle, LONG);
        let taker = take_over(&a0.handle, stream.try_clone().unwrap());
        wait_until_draining(&a0);
        b0.send(A, Class::Ordered, "during the pause").unwrap();
        stream.shutdown(Shutdown::Both).unwrap();
        assert!(taker.join().unwrap().is_err());
        a1.reply(request, "done").unwrap();
        assert_eq!(b1.next_reply(open), Ok("done".into()));

        assert_matches!(giver.join().unwrap(), Err(HandOverError::NotBegun(_)));
        assert_eq!(a0.next_message(), (B, "during the pause".into()));
        for worker in [&a0, &a1] {
            wait_until("the pause ends", || {
                worker.run(|local| format!("{:?}", local.messenger).contains("Running"))
            });
        }
        a0.exchange_with(&b0);
        a1.exchange_with(&b1);
    });
}

#[test]
fn shutdown_during_the_drain_cancels_the_hand_off() {
    with_descriptors(DESCRIPTORS, || {
        let [[a0, a1], [b0, b1]] = pair_with_two_lanes(&ClusterFixture::new(2, ""));
        b1.set_stalled(true);
        a1.send_urgent(B, 64);
        let (giver, stream) = hand_over(&a0.handle, LONG);
        let taker = take_over(&a0.handle, stream);
        wait_until_draining(&a0);
        a0.run(|local| local.messenger.shutdown(LONG));
        let handed = giver.join().unwrap();
        assert_matches!(handed, Err(HandOverError::Stopping));
        assert!(taker.join().unwrap().is_err());

        b1.set_stalled(false);
        b1.expect_numbered(64);
        b0.expect_down(A);
        [a0, a1].iter().for_each(Worker::wait_until_stopped);
    });
}

#[test]
fn items_of_a_stuck_shard_are_counted() {
    with_descriptors(DESCRIPTORS, || {
        let [[a0, a1], _b] = pair_with_two_lanes(&ClusterFixture::new(2, ""));
        let _stuck = freeze(&a1, |messenger| {
            (0..100).for_each(|_| messenger.send(B, Class::Ordered, "entry".into()).unwrap());
        });
        let (giver, stream) = hand_over(&a0.handle, Duration::from_secs(12));
        let _taker = take_over(&a0.handle, stream);
        let (Ok(handed) | Err(HandOverError::BrokenOff { done: handed, .. })) = giver.join().unwrap() else {
            panic!("the hand-off has not begun")
        };
        assert!(handed.undelivered >= 100, "{handed:?}");
    });
}

#[test]
fn items_in_the_link_to_a_frozen_peer_are_counted_and_arrive_if_it_recovers() {
    with_descriptors(DESCRIPTORS, || {
        let ([a], b) = pair(&ClusterFixture::new(2, ""));
        let frozen = freeze(&b, |_| {});
        a.send_urgent(B, 8);
        let (giver, stream) = hand_over(&a.handle, Duration::from_secs(6));
        let taker = take_over(&a.handle, stream);
        let handed = giver.join().unwrap().unwrap();
        assert!(handed.undelivered >= 8, "{handed:?}");

        let [new] = start_workers(taker.join().unwrap().unwrap());
        drop(frozen);
        b.expect_numbered(8);
        new.expect_up(B);
        new.exchange_with(&b);
    });
}
