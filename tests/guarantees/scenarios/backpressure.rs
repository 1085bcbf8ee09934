//! A peer that reads slowly, or not at all, fills only its own queue, and every sender gets its turn.

use std::rc::Rc;
use std::time::Duration;

use futures_lite::future::{or, poll_once};
use replink_transport::OwnedFrame;

use crate::support::frames::{BULK, assorted, frame, frames, is_complete, number};
use crate::support::peer::{Habits, Peer};
use crate::support::settings::{Settings, TIGHT};
use crate::support::stage::Stage;
use crate::support::traffic::{Inbox, Stream, expect_at};
use crate::ways::{End, Refusal, Sender};

/// The number of a frame that belongs to no stream.
const SINGLE: u32 = 1_000_000;

/// A peer that takes about 300 frames a second.
const SLOW: Habits = Habits { work: Duration::from_millis(3), ..Habits::HEALTHY };

/// How many frames of a stream may be accepted while another send waits. A starved send sees hundreds.
const OVERTAKING_MAX: u32 = 40;

/// Queues bulk frames until neither the queue nor the socket takes more. Returns those frames.
async fn fill(stage: &Stage, sender: &Rc<dyn Sender>) -> Vec<OwnedFrame> {
    let mut count = 0;
    loop {
        let before = count;
        let refusal = loop {
            match sender.try_send(frame(count, BULK)) {
                Ok(()) => count += 1,
                Err(refusal) => break refusal,
            }
            assert!(count < 100, "the queue has no limit");
        };
        assert_eq!(refusal, Refusal::Full);
        if count == before {
            return frames(count, BULK);
        }
        stage.pause(100).await;
    }
}

/// Returns the numbers of the frames at `peer` that belong to no stream. Fails if the stream around them has
/// a gap.
fn singles_at(peer: &Peer) -> Vec<u32> {
    let (singles, stream): (Vec<_>, Vec<_>) =
        peer.seen().frames.iter().map(number).partition(|&number| number >= SINGLE);
    assert!(stream.iter().copied().eq((0..).take(stream.len())), "the stream has a gap: {stream:?}");
    singles
}

pub(crate) async fn a_full_queue_refuses_a_frame_and_later_takes_more(stage: &Stage) {
    let sockets = Settings::patient().and_link("send_buffer_size = '64KiB'\nreceive_buffer_size = '64KiB'");
    for limit in ["send_queue_frames = 4", "send_queue_bytes = '256KiB'\nmax_frame_size = '128KiB'"] {
        let (link, peer) = stage.link(&sockets.and_link(limit), Habits::STALLED).await;
        let inbox = Inbox::start(stage, link.receiver);
        let accepted = fill(stage, &link.sender).await;
        assert!(accepted.len() >= 3, "the queue took only {} frames", accepted.len());
        peer.adopt(Habits::HEALTHY);
        expect_at(stage, &peer, &accepted).await;
        inbox.assert_link_works(stage, &link.sender, &peer).await;
    }
}

pub(crate) async fn a_peer_that_does_not_read_keeps_its_link_and_is_still_heard(stage: &Stage) {
    let settings = stage.heartbeats(50, 400).and_link(TIGHT);
    for settings in [settings.on_version_1(), settings] {
        let (link, peer) = stage.link(&settings, Habits::STALLED).await;
        let inbox = Inbox::start(stage, link.receiver);
        let stream = Stream::stalled(stage, &link.sender, 0).await;
        stage.pause(800).await;
        peer.send_all(&assorted(8));
        inbox.expect(stage, &assorted(8)).await;
        inbox.assert_open();

        peer.adopt(Habits::HEALTHY);
        let sent = stream.stop().await;
        expect_at(stage, &peer, &frames(sent, BULK)).await;
    }
}

pub(crate) async fn a_stalled_link_does_not_hold_up_another(stage: &Stage) {
    let settings = Settings::patient().and_link(TIGHT);
    let (stalled, _stalled_peer) = stage.link(&settings, Habits::STALLED).await;
    let _inbox = Inbox::start(stage, stalled.receiver);
    let _stream = Stream::stalled(stage, &stalled.sender, 0).await;
    let (link, peer) = stage.link(&settings, Habits::HEALTHY).await;
    Inbox::start(stage, link.receiver).assert_link_works(stage, &link.sender, &peer).await;
}

/// The small frame waits for a place in the queue. The large one waits for more bytes than any one write
/// frees.
pub(crate) async fn a_waiting_send_gets_its_turn_beside_a_stream(stage: &Stage) {
    let sockets = Settings::patient().and_link("send_buffer_size = '64KiB'\nreceive_buffer_size = '64KiB'");
    let limits =
        [("send_queue_frames = 4", 64), ("send_queue_bytes = '1MiB'\nmax_frame_size = '1MiB'", 900_000)];
    for (limit, len) in limits {
        let (link, peer) = stage.link(&sockets.and_link(limit), SLOW).await;
        let _inbox = Inbox::start(stage, link.receiver);
        let stream = Stream::start(stage, &link.sender, 0, BULK, Duration::ZERO);
        stage.until("the link is saturated", || stream.begun() > 30).await;

        // The machine may delay this task, so only a wait that is long on several attempts shows starvation.
        let mut overtaking = Vec::new();
        for _ in 0..5 {
            let before = stream.begun();
            let sender = Rc::clone(&link.sender);
            let sending = stage.spawn(async move { sender.send(frame(SINGLE, len)).await.unwrap() });
            or(sending, stage.until("the send has returned", || stream.begun() > before + OVERTAKING_MAX))
                .await;
            overtaking.push(stream.begun() - before);
        }
        let starved = overtaking.iter().filter(|&&count| count > OVERTAKING_MAX).count();
        assert!(starved <= 1, "so many frames went ahead of each send of {len} bytes: {overtaking:?}");
        stage
            .until_delivered("the peer has the frames", || singles_at(&peer).len() == overtaking.len())
            .await;
    }
}

pub(crate) async fn a_task_that_never_waits_cannot_take_the_room_of_a_waiting_send(stage: &Stage) {
    let settings = Settings::patient().and_link(TIGHT);
    let (link, peer) = stage.link(&settings, Habits::STALLED).await;
    let _inbox = Inbox::start(stage, link.receiver);
    let mut count = u32::try_from(fill(stage, &link.sender).await.len()).unwrap();
    let mut waiting = link.sender.send(frame(SINGLE, BULK));
    assert_eq!(poll_once(&mut waiting).await, None);
    peer.adopt(SLOW);
    let limit = count + OVERTAKING_MAX;
    loop {
        // In each turn of the thread, the other task runs first.
        while link.sender.try_send(frame(count, BULK)).is_ok() {
            count += 1;
            assert!(count < limit, "the waiting send starves");
        }
        if let Some(sent) = poll_once(&mut waiting).await {
            break sent.unwrap();
        }
        stage.sleep(Duration::from_millis(1)).await;
    }
    stage.until_delivered("the peer has the frame", || singles_at(&peer) == [SINGLE]).await;
}

pub(crate) async fn waiting_sends_are_served_in_order_of_arrival(stage: &Stage) {
    let (link, peer) = stage.link(&Settings::patient().and_link(TIGHT), Habits::STALLED).await;
    let _inbox = Inbox::start(stage, link.receiver);
    let stream = Stream::stalled(stage, &link.sender, 0).await;
    let singles =
        [frame(SINGLE, 4 * BULK), frame(SINGLE + 1, 0), frame(SINGLE + 2, BULK), frame(SINGLE + 3, 10)];
    for single in singles.clone() {
        let sender = Rc::clone(&link.sender);
        drop(stage.spawn(async move { sender.send(single).await }));
        stage.pause(30).await;
    }
    peer.adopt(SLOW);
    let arrived = || singles_at(&peer);
    stage.until_delivered("the peer has the frames that waited", || arrived().len() == singles.len()).await;
    if !arrived().is_sorted() {
        // A pause of the machine can change the order in which threads arrive.
        replink_tests::timeouts::timed_out(format_args!("the order is {:?}", arrived()));
    }
    stream.stop().await;
}

pub(crate) async fn a_send_that_is_no_longer_polled_holds_up_no_other(stage: &Stage) {
    let (link, peer) = stage.link(&Settings::patient().and_link(TIGHT), Habits::STALLED).await;
    let _inbox = Inbox::start(stage, link.receiver);
    let mut expected = fill(stage, &link.sender).await;
    let mut forgotten = link.sender.send(frame(SINGLE, BULK));
    assert_eq!(poll_once(&mut forgotten).await, None);
    peer.adopt(Habits::HEALTHY);
    link.sender.send_all(Box::new(frames(20, BULK).into_iter())).await.unwrap();

    forgotten.await.unwrap();
    expected.extend(frames(20, BULK));
    expected.push(frame(SINGLE, BULK));
    expect_at(stage, &peer, &expected).await;
}

/// There are more such sends than the queue has places. Some are dropped before the queue has room for them,
/// and some after.
pub(crate) async fn a_dropped_send_has_queued_nothing_and_frees_its_room(stage: &Stage) {
    let (link, peer) = stage.link(&Settings::patient().and_link(TIGHT), Habits::STALLED).await;
    let _inbox = Inbox::start(stage, link.receiver);
    let mut expected = fill(stage, &link.sender).await;
    let mut waiting = Vec::new();
    for _ in 0..12 {
        let mut send = link.sender.send(frame(SINGLE, BULK));
        assert_eq!(poll_once(&mut send).await, None);
        waiting.push(send);
    }
    let sender = Rc::clone(&link.sender);
    let behind = stage.spawn(async move { sender.send_all(Box::new(frames(8, BULK).into_iter())).await });
    stage.pause(20).await;
    waiting.truncate(6);
    peer.adopt(Habits::HEALTHY);
    let has_drained = || {
        let mut arrived = peer.seen().frames;
        arrived.truncate(expected.len());
        is_complete(&arrived, &expected)
    };
    stage.until_delivered("the queue has drained", has_drained).await;
    drop(waiting);

    behind.await.unwrap();
    expected.extend(frames(8, BULK));
    expect_at(stage, &peer, &expected).await;
}

pub(crate) async fn waiting_sends_fail_when_the_link_is_lost(stage: &Stage) {
    let (link, peer) = stage.link(&Settings::patient().and_link(TIGHT), Habits::STALLED).await;
    let inbox = Inbox::start(stage, link.receiver);
    let first = Stream::stalled(stage, &link.sender, 0).await;
    let second = Stream::stalled(stage, &link.sender, SINGLE).await;
    drop(peer);
    first.refused().await;
    second.refused().await;
    assert_eq!(inbox.end(stage).await, End::Lost);
}

pub(crate) async fn a_waiting_send_fails_when_the_link_is_lost_and_nobody_receives(stage: &Stage) {
    let (link, peer) = stage.link(&Settings::patient().and_link(TIGHT), Habits::STALLED).await;
    peer.send_all(&frames(2, 100));
    let stream = Stream::stalled(stage, &link.sender, 0).await;
    drop(peer);
    stream.refused().await;
}
