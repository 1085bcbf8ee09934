//! A healthy peer keeps its link, and a silent one loses it (C-1, C-2).

use std::time::{Duration, Instant};

use futures_lite::future::poll_once;
use replink_tests::timeouts::timed_out;

use crate::support::frames::{BULK, assert_same, frame, frames};
use crate::support::peer::{Act, Habits};
use crate::support::settings::{Settings, TIGHT};
use crate::support::stage::Stage;
use crate::support::traffic::{Inbox, Stream};
use crate::ways::End;

const NO_HEARTBEATS: &str = "heartbeat_interval = '0s'";
const RARE_HEARTBEATS: &str = "heartbeat_interval = '1h'\nheartbeat_timeout = '5h'";

/// The peer never pings, so only its pongs show that it is alive.
pub(crate) async fn an_idle_link_pings_at_its_interval_and_stays_up(stage: &Stage) {
    let began = Instant::now();
    let (link, peer) =
        stage.link(&stage.heartbeats(50, 400), Habits { pings: false, ..Habits::HEALTHY }).await;
    let inbox = Inbox::start(stage, link.receiver);
    stage
        .until("the server has pinged for two timeouts", || peer.seen().pings >= 16 || inbox.has_ended())
        .await;
    inbox.assert_link_works(stage, &link.sender, &peer).await;
    assert!(began.elapsed() >= stage.time(12 * 50), "16 pings within {:?}", began.elapsed());
}

pub(crate) async fn a_link_without_heartbeats_answers_pings_and_keeps_a_silent_peer(stage: &Stage) {
    let settings = Settings::link(NO_HEARTBEATS).and_link("heartbeat_timeout = '100ms'");
    let (link, peer) = stage.link(&settings, Habits::MUTE).await;
    let inbox = Inbox::start(stage, link.receiver);
    for count in 1..=3 {
        peer.act(Act::Ping);
        stage.until("the server has answered", || peer.seen().pongs == count).await;
    }
    stage.pause(400).await;
    inbox.assert_link_works(stage, &link.sender, &peer).await;
}

pub(crate) async fn a_link_pings_while_nobody_receives(stage: &Stage) {
    let (_link, peer) = stage.link(&Settings::patient(), Habits::HEALTHY).await;
    stage.until("the server has pinged", || peer.seen().pings >= 3).await;
    peer.send_all(&frames(2, 100));
    stage.until("the server has pinged while frames wait", || peer.seen().pings >= 8).await;
}

/// A receive that was given up must not keep the reads to itself.
pub(crate) async fn a_link_answers_pings_after_a_receive_was_given_up(stage: &Stage) {
    let (mut link, peer) = stage.link(&Settings::link(NO_HEARTBEATS), Habits::HEALTHY).await;
    assert!(poll_once(link.receiver.receive()).await.is_none());
    stage.until("the server has answered after a dropped receive", || peer.seen().pongs >= 5).await;
    let mut forgotten = link.receiver.receive();
    assert!(poll_once(&mut forgotten).await.is_none());
    stage.until("the server has answered beside a forgotten receive", || peer.seen().pongs >= 10).await;
}

pub(crate) async fn a_silent_peer_ends_the_link_and_a_waiting_send(stage: &Stage) {
    let began = Instant::now();
    let (link, _peer) = stage.link(&stage.heartbeats(50, 400).and_link(TIGHT), Habits::HUNG).await;
    let inbox = Inbox::start(stage, link.receiver);
    let stream = Stream::start(stage, &link.sender, 0, BULK, Duration::ZERO);
    assert_eq!(inbox.end(stage).await, End::Silent);
    assert!(began.elapsed() >= stage.time(400), "the link ended after {:?}", began.elapsed());
    stream.refused().await;
}

pub(crate) async fn a_silent_peer_ends_a_waiting_send_while_nobody_receives(stage: &Stage) {
    let (mut link, _peer) = stage.link(&stage.heartbeats(50, 400).and_link(TIGHT), Habits::HUNG).await;
    Stream::start(stage, &link.sender, 0, BULK, Duration::ZERO).refused().await;
    assert_eq!(link.receiver.receive().await.err(), Some(End::Silent));
}

pub(crate) async fn a_peer_that_falls_silent_within_a_frame_ends_the_link(stage: &Stage) {
    let (link, peer) = stage.link(&stage.heartbeats(50, 400), Habits::MUTE).await;
    let inbox = Inbox::start(stage, link.receiver);
    peer.act(Act::SendHalf(frame(0, 3 * BULK)));
    assert_eq!(inbox.end(stage).await, End::Silent);
    assert!(inbox.frames().is_empty());
}

/// C-1: each record counts on a sealed link, and each byte on another.
pub(crate) async fn a_frame_may_take_longer_than_the_timeout(stage: &Stage) {
    for (sealed, body_len, len) in [("sealed = 'required'", 6 * BULK, BULK), ("sealed = 'off'", 0, 40)] {
        let (link, peer) = stage.link(&stage.heartbeats(50, 400).and_link(sealed), Habits::HEALTHY).await;
        let inbox = Inbox::start(stage, link.receiver);
        peer.act(Act::Drip { frame: frame(0, body_len), len, pause: stage.time(120) });
        inbox.expect(stage, &[frame(0, body_len)]).await;
    }
}

/// C-1: anyone on the path can send such bytes.
pub(crate) async fn part_of_a_record_does_not_keep_a_sealed_link_alive(stage: &Stage) {
    let (link, peer) = stage.link(&stage.heartbeats(50, 400), Habits::MUTE).await;
    let inbox = Inbox::start(stage, link.receiver);
    peer.act(Act::Drip { frame: frame(0, 10_000), len: 1, pause: stage.time(10) });
    assert_eq!(inbox.end(stage).await, End::Silent);
}

/// C-2: the peer's pings wait behind its frame, so it gets no pongs, and may have a short timeout.
pub(crate) async fn a_link_pings_every_second_while_a_frame_arrives(stage: &Stage) {
    let mut links = Vec::new();
    for heartbeats in [NO_HEARTBEATS, RARE_HEARTBEATS] {
        for sealed in ["sealed = 'required'", "sealed = 'off'"] {
            let (link, peer) = stage.link(&Settings::link(heartbeats).and_link(sealed), Habits::MUTE).await;
            peer.act(Act::SendHalf(frame(0, 3 * BULK)));
            links.push((Inbox::start(stage, link.receiver), peer));
        }
    }
    let began = Instant::now();
    stage.until("every link has pinged twice", || links.iter().all(|(_, peer)| peer.seen().pings >= 2)).await;
    if began.elapsed() > Duration::from_secs(3) + stage.time(1000) {
        timed_out(format_args!("two pings took {:?}", began.elapsed()));
    }
}

/// C-2: the peer's pings also wait behind a frame that the server has not taken.
pub(crate) async fn a_link_pings_every_second_while_a_frame_waits_to_be_taken(stage: &Stage) {
    let mut links = Vec::new();
    for heartbeats in [NO_HEARTBEATS, RARE_HEARTBEATS] {
        let (mut link, peer) = stage.link(&Settings::link(heartbeats), Habits::MUTE).await;
        peer.send_all(&frames(2, 100));
        let first = stage.delivery(link.receiver.receive()).await.unwrap();
        assert_same(&[first], &[frame(0, 100)]);
        links.push((link, peer));
    }
    stage.until("every link has pinged twice", || links.iter().all(|(_, peer)| peer.seen().pings >= 2)).await;
}

/// The peer's first record is larger than the two sockets hold, so the first read completes none.
pub(crate) async fn a_late_first_receive_does_not_blame_the_peer(stage: &Stage) {
    let settings = stage.heartbeats(50, 1000);
    let site = stage.site(&settings.and_link("receive_buffer_size = '8KiB'"));
    let (link, peer) = site.link(&settings.and_link("send_buffer_size = '8KiB'"), Habits::MUTE).await;
    peer.act(Act::Burst(frames(100, 1000)));
    stage.pause(50).await;
    peer.adopt(Habits::HEALTHY);
    stage.pause(1200).await;
    Inbox::start(stage, link.receiver).expect(stage, &frames(100, 1000)).await;
}

pub(crate) async fn a_pause_between_two_receives_does_not_blame_the_peer(stage: &Stage) {
    let settings = stage.heartbeats(50, 400);
    let (mut link, peer) =
        stage.link(&settings.and_link("receive_buffer_size = '16KiB'"), Habits::HEALTHY).await;
    peer.act(Act::Send(frame(0, 10)));
    peer.act(Act::Burst(frames(100, 1000)));
    match stage.delivery(link.receiver.receive()).await {
        Err(End::Silent) => timed_out("the server has called a healthy peer silent"),
        first => assert_same(&[first.unwrap()], &[frame(0, 10)]),
    }
    stage.pause(800).await;
    let inbox = Inbox::start(stage, link.receiver);
    inbox.expect(stage, &frames(100, 1000)).await;
    inbox.assert_link_works(stage, &link.sender, &peer).await;
}

/// The server has sent no ping meanwhile, so a peer that only answers has had no reason to write.
pub(crate) async fn a_pause_of_the_servers_thread_does_not_blame_the_peer(stage: &Stage) {
    let (link, peer) =
        stage.link(&stage.heartbeats(50, 400), Habits { pings: false, ..Habits::HEALTHY }).await;
    let inbox = Inbox::start(stage, link.receiver);
    stage.until("the server has pinged", || peer.seen().pings > 0).await;
    stage.pause(10).await;
    std::thread::sleep(stage.time(600));
    stage.pause(100).await;
    inbox.assert_link_works(stage, &link.sender, &peer).await;
}
