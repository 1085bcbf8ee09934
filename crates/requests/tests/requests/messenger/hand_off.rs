//! Hot upgrades of a replica with messengers.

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

/// Waits until `worker` has drained and paused. Sending to itself fails either way, so the probe queues nothing.
fn wait_until_paused(worker: &Worker) {
    let own = worker.handle.replica();
    wait_until("the messenger pauses", || {
        worker.send(own, Class::Ordered, "").unwrap_err().kind() == ErrorKind::Stopped
    });
}

#[test]
fn hand_off_drains_every_shard_and_the_peer_notices_nothing() {
    let [[a0, a1], [b0, b1]] = pair_with_two_lanes(&ClusterFixture::new(2, ""));
    let open = b1.request(A, Class::Ordered, "open", LONG);
    let (_, request) = a1.next_request();
    b1.set_stalled(true);
    a1.send_urgent(B, 64);
    a1.wait_for_credit_to_run_out();
    let (giver, stream) = hand_over(&a0.handle, LONG);
    let taker = take_over(&a0.handle, stream);

    // Shard 0 pauses while shard 1 still drains, so these go to the successor.
    wait_until_paused(&a0);
    b0.send(A, Class::Ordered, "during the pause").unwrap();
    let late = b0.request(A, Class::Ordered, "late", LONG);
    b1.set_stalled(false);
    b1.expect_numbered(64);
    a1.reply(request, "done").unwrap();
    assert_eq!(b1.next_reply(open), Ok("done".into()));

    let handed = giver.join().unwrap().unwrap();
    assert_eq!((handed.links, handed.lost.len(), handed.undelivered), (2, 0, 0));
    [a0, a1].iter().for_each(Worker::wait_until_stopped);
    let [new0, new1] = start_workers(taker.join().unwrap().unwrap());
    new0.expect_up(B);
    new1.expect_up(B);
    assert_eq!(new0.next_message(), (B, "during the pause".into()));
    new0.reply(new0.next_request().1, "from the successor").unwrap();
    assert_eq!(b0.next_reply(late), Ok("from the successor".into()));
    new0.exchange_with(&b0);
    new1.exchange_with(&b1);
}

/// Shard 1 then flushes after shard 0 has begun the export, and before it has given up its own link.
#[test]
fn shards_that_take_turns_hand_off_unnoticed() {
    let fixture = ClusterFixture::new(2, "");
    let node =
        Node::with_listener(config(&fixture, TWO_LANES), NodeOptions::new(A), fixture.listener(0)).unwrap();
    let mut old: Vec<_> =
        drivers::shards(node, 2).into_iter().map(|mut shard| (Messenger::new(&mut shard), shard)).collect();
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
}

#[test]
fn items_for_a_stalled_peer_are_counted_and_that_peer_sees_a_reconnect() {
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
}

#[test]
fn messengers_continue_if_the_successor_fails_during_the_drain() {
    let [[a0, a1], [b0, b1]] = pair_with_two_lanes(&ClusterFixture::new(2, ""));
    let open = b1.request(A, Class::Ordered, "open", LONG);
    let (_, request) = a1.next_request();
    let (giver, stream) = hand_over(&a0.handle, LONG);
    let taker = take_over(&a0.handle, stream.try_clone().unwrap());
    wait_until_paused(&a0);
    b0.send(A, Class::Ordered, "during the pause").unwrap();
    stream.shutdown(Shutdown::Both).unwrap();
    assert!(taker.join().unwrap().is_err());
    a1.reply(request, "done").unwrap();
    assert_eq!(b1.next_reply(open), Ok("done".into()));

    assert!(matches!(giver.join().unwrap(), Err(HandOverError::NotBegun(_))));
    assert_eq!(a0.next_message(), (B, "during the pause".into()));
    a1.run(|_| ()); // The next job runs after a flush, which ends the pause.
    a0.exchange_with(&b0);
    a1.exchange_with(&b1);
}

#[test]
fn shutdown_during_the_drain_cancels_the_hand_off() {
    let [[a0, a1], [b0, b1]] = pair_with_two_lanes(&ClusterFixture::new(2, ""));
    b1.set_stalled(true);
    a1.send_urgent(B, 64);
    let (giver, stream) = hand_over(&a0.handle, LONG);
    let taker = take_over(&a0.handle, stream);
    wait_until_paused(&a0);
    a0.run(|local| local.messenger.shutdown(LONG));
    let handed = giver.join().unwrap();
    assert!(matches!(handed, Err(HandOverError::Stopping)), "{handed:?}");
    assert!(taker.join().unwrap().is_err());

    b1.set_stalled(false);
    b1.expect_numbered(64);
    b0.expect_down(A);
    [a0, a1].iter().for_each(Worker::wait_until_stopped);
}
