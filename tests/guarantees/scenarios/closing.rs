//! A graceful close loses no frame, and ends in time (C-3).

use std::time::Instant;

use futures_lite::future::zip;
use replink_tests::timeouts::timed_out;
use replink_transport::frame::GoodbyeReason;

use crate::support::frames::{BULK, assert_same, assorted, frame, frames, number};
use crate::support::peer::{Act, Habits, Peer};
use crate::support::settings::{Settings, TIGHT};
use crate::support::stage::Stage;
use crate::support::traffic::{Inbox, Stream};
use crate::ways::{End, Refusal};

const SHUTDOWN: GoodbyeReason = GoodbyeReason::SHUTDOWN;

/// Waits for the end of the server's stream, and returns the reason of its goodbye.
pub(super) async fn goodbye_at(stage: &Stage, peer: &Peer) -> Option<GoodbyeReason> {
    stage.until("the peer has seen the end of the stream", || peer.seen().has_ended).await;
    peer.seen().goodbye
}

pub(crate) async fn a_close_sends_the_queue_and_delivers_the_peers_last_frames(stage: &Stage) {
    let (link, peer) = stage.link(&Settings::patient(), Habits::MUTE).await;
    let inbox = Inbox::start(stage, link.receiver);
    link.sender.send_all(Box::new(assorted(16).into_iter())).await.unwrap();
    link.sender.close();
    assert_eq!(goodbye_at(stage, &peer).await, Some(SHUTDOWN));
    assert_same(&peer.seen().frames, &assorted(16));
    assert_eq!(link.sender.send(frame(0, 0)).await, Err(Refusal::Gone));

    peer.send_all(&assorted(16));
    peer.act(Act::Leave(SHUTDOWN));
    assert_eq!(inbox.end(stage).await, End::Left(SHUTDOWN));
    assert_same(&inbox.frames(), &assorted(16));
}

/// H-13: version 1 has no goodbye.
pub(crate) async fn a_close_on_version_1_sends_the_queue_and_ends_the_stream(stage: &Stage) {
    check_close_without_goodbye(stage, &Settings::patient().on_version_1()).await;
}

pub(crate) async fn a_close_without_a_key_sends_the_queue_and_ends_the_stream(stage: &Stage) {
    check_close_without_goodbye(stage, &Settings::patient().without_authentication()).await;
}

async fn check_close_without_goodbye(stage: &Stage, settings: &Settings) {
    let (link, peer) = stage.link(&settings.and_link(TIGHT), Habits::STALLED).await;
    let inbox = Inbox::start(stage, link.receiver);
    let stream = Stream::stalled(stage, &link.sender, 0).await;
    link.sender.close();
    peer.adopt(Habits::HEALTHY);
    let accepted = stream.refused().await;
    assert_eq!(goodbye_at(stage, &peer).await, None);
    assert_same(&peer.seen().frames, &frames(accepted, BULK));
    inbox.end(stage).await;
}

pub(crate) async fn a_goodbye_is_answered_after_the_queued_frames(stage: &Stage) {
    let (link, peer) = stage.link(&Settings::patient().and_link(TIGHT), Habits::STALLED).await;
    let inbox = Inbox::start(stage, link.receiver);
    let stream = Stream::stalled(stage, &link.sender, 0).await;
    peer.send_all(&assorted(8));
    peer.act(Act::Leave(GoodbyeReason::OPERATOR));
    inbox.expect(stage, &assorted(8)).await;
    stage.pause(100).await;

    peer.adopt(Habits::HEALTHY);
    let accepted = stream.refused().await;
    assert!(goodbye_at(stage, &peer).await.is_some());
    assert_same(&peer.seen().frames, &frames(accepted, BULK));
    assert_eq!(inbox.end(stage).await, End::Left(GoodbyeReason::OPERATOR));
}

pub(crate) async fn both_ends_may_close_at_once(stage: &Stage) {
    let (link, peer) = stage.link(&Settings::patient().and_link(TIGHT), Habits::STALLED).await;
    let stream = Stream::stalled(stage, &link.sender, 0).await;
    peer.send_all(&assorted(16));
    peer.act(Act::Leave(SHUTDOWN));
    link.sender.close();
    peer.adopt(Habits::HEALTHY);
    let inbox = Inbox::start(stage, link.receiver);
    let accepted = stream.refused().await;
    assert_eq!(inbox.end(stage).await, End::Left(SHUTDOWN));
    assert_same(&inbox.frames(), &assorted(16));
    assert_eq!(goodbye_at(stage, &peer).await, Some(SHUTDOWN));
    assert_same(&peer.seen().frames, &frames(accepted, BULK));
}

pub(crate) async fn a_close_while_senders_wait_sends_exactly_the_accepted_frames(stage: &Stage) {
    const SECOND: u32 = 1_000_000;
    let (link, peer) = stage.link(&Settings::patient().and_link(TIGHT), Habits::STALLED).await;
    let inbox = Inbox::start(stage, link.receiver);
    let first = Stream::stalled(stage, &link.sender, 0).await;
    let second = Stream::stalled(stage, &link.sender, SECOND).await;
    link.sender.close();
    peer.adopt(Habits::HEALTHY);
    let mut accepted = frames(first.refused().await, BULK);
    accepted.extend((0..second.refused().await).map(|index| frame(SECOND + index, BULK)));
    assert_eq!(goodbye_at(stage, &peer).await, Some(SHUTDOWN));
    let mut arrived = peer.seen().frames;
    arrived.sort_by_key(number);
    assert_same(&arrived, &accepted);
    assert_eq!(inbox.end(stage).await, End::Left(SHUTDOWN));
}

/// Waits for a close that the peer keeps alive. A pause of the machine can make that peer seem hung.
async fn expect_answer(stage: &Stage, inbox: &Inbox) {
    match inbox.end(stage).await {
        End::Left(SHUTDOWN) => {}
        end => timed_out(format_args!("the close has ended with {end:?}")),
    }
}

/// The frames are all in the sockets, so only the peer's pings show that it is still there.
pub(crate) async fn a_close_lasts_while_a_late_peer_pings(stage: &Stage) {
    let (link, peer) = stage.link(&stage.heartbeats(50, 400), Habits::STALLED).await;
    let inbox = Inbox::start(stage, link.receiver);
    link.sender.send_all(Box::new(frames(8, 100).into_iter())).await.unwrap();
    link.sender.close();
    stage.pause(600).await;
    link.sender.close(); // A second call must not cut the close short.
    stage.pause(600).await;
    peer.adopt(Habits::HEALTHY);
    expect_answer(stage, &inbox).await;
    assert_same(&peer.seen().frames, &frames(8, 100));
}

/// The server begins the close, or the peer does.
pub(crate) async fn a_close_lasts_while_the_peer_takes_the_queue(stage: &Stage) {
    let check = async |peer_begins| {
        let long_queue = TIGHT.replace("send_queue_frames = 4", "send_queue_frames = 24");
        let (link, peer) =
            stage.link(&stage.heartbeats(50, 1000).and_link(&long_queue), Habits::STALLED).await;
        let inbox = Inbox::start(stage, link.receiver);
        let stream = Stream::stalled(stage, &link.sender, 0).await;
        peer.adopt(Habits { work: stage.time(100), ..Habits::HEALTHY });
        if peer_begins {
            peer.act(Act::Leave(SHUTDOWN));
        } else {
            link.sender.close();
        }
        let accepted = stream.refused().await;
        expect_answer(stage, &inbox).await;
        if goodbye_at(stage, &peer).await.is_none() {
            timed_out("the close was cut short");
        }
        assert_same(&peer.seen().frames, &frames(accepted, BULK));
    };
    zip(check(false), check(true)).await;
}

/// With the system's buffers, the socket takes no further write for longer than `heartbeat_timeout`.
pub(crate) async fn a_close_lasts_while_a_peer_that_has_left_empties_the_socket(stage: &Stage) {
    let (link, peer) = stage.link(&stage.heartbeats(50, 3000), Habits::STALLED).await;
    let inbox = Inbox::start(stage, link.receiver);
    let stream = Stream::stalled(stage, &link.sender, 0).await;
    peer.act(Act::Leave(SHUTDOWN));
    peer.adopt(Habits { work: stage.time(300), ..Habits::HEALTHY });
    stage.pause(4500).await;
    peer.adopt(Habits::HEALTHY);
    let accepted = stream.refused().await;
    expect_answer(stage, &inbox).await;
    goodbye_at(stage, &peer).await;
    assert_same(&peer.seen().frames, &frames(accepted, BULK));
}

pub(crate) async fn a_close_lasts_while_the_server_takes_its_backlog(stage: &Stage) {
    let (mut link, peer) = stage.link(&stage.heartbeats(50, 400), Habits::HEALTHY).await;
    peer.send_all(&frames(12, 100));
    link.sender.close();
    for expected in frames(12, 100) {
        match link.receiver.receive().await {
            Ok(frame) => assert_same(&[frame], &[expected]),
            Err(end) => timed_out(format_args!("the close has ended with {end:?}")),
        }
        stage.pause(100).await;
    }
    expect_answer(stage, &Inbox::start(stage, link.receiver)).await;
}

/// Calls `close`, and checks that the link ends as unanswered, but not before its `heartbeat_timeout` of
/// 400 ms. A run has less time than the minute for which progress can extend a close.
async fn expect_no_answer(stage: &Stage, inbox: &Inbox, close: impl AsyncFnOnce()) {
    inbox.assert_open();
    let began = Instant::now();
    close().await;
    let end = inbox.end(stage).await;
    if end == End::Silent || began.elapsed() < stage.time(400) {
        timed_out(format_args!("the link ended after {:?} with {end:?}", began.elapsed()));
    }
    assert_eq!(end, End::Unanswered);
}

pub(crate) async fn a_close_with_a_hung_peer_ends_at_the_timeout_and_is_not_graceful(stage: &Stage) {
    let (link, peer) = stage.link(&stage.heartbeats(50, 400), Habits::STALLED).await;
    let inbox = Inbox::start(stage, link.receiver);
    link.sender.send_all(Box::new(frames(8, 100).into_iter())).await.unwrap();
    expect_no_answer(stage, &inbox, async || {
        link.sender.close();
        peer.adopt(Habits::HUNG);
    })
    .await;
}

/// The peer is alive, and its pings must not prolong the close.
pub(crate) async fn a_close_that_the_peer_ignores_ends_at_the_timeout(stage: &Stage) {
    let (link, _peer) = stage.link(&stage.heartbeats(50, 400), Habits::STALLED).await;
    let inbox = Inbox::start(stage, link.receiver);
    expect_no_answer(stage, &inbox, async || link.sender.close()).await;
}

pub(crate) async fn a_removed_peer_cannot_prolong_its_close(stage: &Stage) {
    let settings = stage.heartbeats(50, 400);
    let site = stage.site(&settings);
    let (link, _peer) = site.link(&settings, Habits::STALLED).await;
    let inbox = Inbox::start(stage, link.receiver);
    expect_no_answer(stage, &inbox, async || site.reload(&settings.without_the_peer()).await).await;
}

/// No task receives, so a frame waits in the link.
pub(crate) async fn a_close_ends_a_waiting_send_although_the_peer_does_not_read(stage: &Stage) {
    let (link, peer) = stage.link(&stage.heartbeats(50, 400).and_link(TIGHT), Habits::STALLED).await;
    peer.send_all(&frames(2, 100));
    let stream = Stream::stalled(stage, &link.sender, 0).await;
    link.sender.close();
    peer.adopt(Habits::HUNG);
    stream.refused().await;
    Inbox::start(stage, link.receiver).end(stage).await;
}

pub(crate) async fn a_peer_that_leaves_and_does_not_read_ends_the_link_and_a_waiting_send(stage: &Stage) {
    let (link, peer) = stage.link(&stage.heartbeats(50, 400).and_link(TIGHT), Habits::STALLED).await;
    let inbox = Inbox::start(stage, link.receiver);
    let stream = Stream::stalled(stage, &link.sender, 0).await;
    inbox.assert_open();
    peer.act(Act::Leave(SHUTDOWN));
    stream.refused().await;
    inbox.end(stage).await;
}

pub(crate) async fn an_answer_that_leaves_frames_unsent_is_no_clean_end(stage: &Stage) {
    // The sockets hold far less, so the link has unsent bytes from the moment that it accepts this frame.
    let large = frame(0, 2 << 20);
    let (link, peer) = stage.link(&stage.heartbeats(50, 400).and_link(TIGHT), Habits::STALLED).await;
    let inbox = Inbox::start(stage, link.receiver);
    let accepted = link.sender.try_send(large);
    inbox.assert_open();
    assert_eq!(accepted, Ok(()));
    peer.act(Act::Leave(SHUTDOWN));
    assert_eq!(inbox.end(stage).await, End::TimedOut);
}

pub(crate) async fn frames_that_arrived_in_time_outlast_the_deadline_of_a_close(stage: &Stage) {
    let (link, peer) = stage.link(&stage.heartbeats(50, 400), Habits::HEALTHY).await;
    peer.send_all(&frames(3, 10));
    stage.pause(50).await;
    link.sender.close();
    stage.pause(50).await;
    peer.act(Act::Leave(SHUTDOWN));
    stage.pause(1100).await;
    let inbox = Inbox::start(stage, link.receiver);
    inbox.expect(stage, &frames(3, 10)).await;
    assert_eq!(inbox.end(stage).await, End::Left(SHUTDOWN));
}

/// The server's pings and sends fail by then, which must not hide what it has already been sent.
pub(crate) async fn the_frames_and_the_goodbye_of_a_peer_that_has_gone_are_delivered(stage: &Stage) {
    let (link, peer) = stage.link(&Settings::patient(), Habits::MUTE).await;
    peer.send_all(&frames(3, 1000));
    peer.act(Act::Leave(GoodbyeReason::OPERATOR));
    stage.until("the peer has written everything", || peer.seen().has_left).await;
    drop(peer);
    while link.sender.send(frame(0, 10)).await.is_ok() {
        stage.pause(20).await;
    }
    stage.pause(700).await;
    let inbox = Inbox::start(stage, link.receiver);
    assert_eq!(inbox.end(stage).await, End::Left(GoodbyeReason::OPERATOR));
    assert_same(&inbox.frames(), &frames(3, 1000));
}

pub(crate) async fn a_link_that_has_ended_closes_its_connection_while_the_server_still_holds_it(
    stage: &Stage,
) {
    let (link, peer) = stage.link(&stage.heartbeats(20, 200), Habits::MUTE).await;
    let inbox = Inbox::start(stage, link.receiver);
    assert_eq!(inbox.end(stage).await, End::Silent);
    assert_eq!(goodbye_at(stage, &peer).await, None);
}
