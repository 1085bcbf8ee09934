//! Frames arrive whole, unchanged, in order and at most once.

use std::assert_matches;
use std::rc::Rc;
use std::time::Duration;

use futures_lite::future::poll_once;
use replink_transport::frame::{Flags, GoodbyeReason, Version};
use replink_transport::handshake::Authentication;
use replink_transport::{Bytes, Command, OwnedFrame};

use crate::support::frames::{BULK, assert_same, assorted, frame, frames, is_complete, number};
use crate::support::peer::{Act, Habits};
use crate::support::settings::{Settings, TIGHT};
use crate::support::stage::Stage;
use crate::support::traffic::{Inbox, expect_at};
use crate::ways::{End, Refusal};

pub(crate) async fn frames_of_every_size_cross_on_every_kind_of_link(stage: &Stage) {
    let patient = Settings::patient();
    let kinds = [
        (patient.clone(), Version::V2, true, true),
        (patient.and_link("sealed = 'off'"), Version::V2, false, true),
        (patient.on_version_1(), Version::V1, false, true),
        (patient.without_authentication(), Version::V1, false, false),
    ];
    for (settings, version, is_sealed, has_key) in kinds {
        let (link, peer) = stage.link(&settings, Habits::HEALTHY).await;
        assert_eq!(link.peer.version, version);
        assert_eq!(link.peer.flags.contains(Flags::SEALED), is_sealed);
        assert_eq!(link.peer.authentication != Authentication::Disabled, has_key);
        let inbox = Inbox::start(stage, link.receiver);
        let frames = assorted(16);
        peer.send_all(&frames);
        link.sender.send_all(Box::new(frames.clone().into_iter())).await.unwrap();
        inbox.expect(stage, &frames).await;
        expect_at(stage, &peer, &frames).await;
    }
}

/// The frames are written in many parts, and pings and pongs are due all the time.
pub(crate) async fn several_senders_and_the_pings_never_mix_their_bytes(stage: &Stage) {
    const SENDERS: u32 = 3;
    const FRAMES: u32 = 12;
    let frames_of = |sender: u32| (0..FRAMES).map(move |index| frame(index * SENDERS + sender, 3 * BULK));
    let settings = Settings::link("heartbeat_interval = '2ms'\nheartbeat_timeout = '1h'\nsealed = 'off'")
        .and_link(TIGHT);
    let (link, peer) =
        stage.link(&settings, Habits { work: Duration::from_millis(2), ..Habits::HEALTHY }).await;
    let _inbox = Inbox::start(stage, link.receiver);
    let start = |index| {
        let sender = Rc::clone(&link.sender);
        stage.spawn(async move { sender.send_all(Box::new(frames_of(index))).await })
    };
    for task in (0..SENDERS).map(start).collect::<Vec<_>>() {
        task.await.unwrap();
    }
    let has_all_of = |sender| {
        let mut arrived = peer.seen().frames;
        arrived.retain(|frame| number(frame) % SENDERS == sender);
        is_complete(&arrived, &frames_of(sender).collect::<Vec<_>>())
    };
    stage.until_delivered("the peer has all frames", || (0..SENDERS).all(has_all_of)).await;
}

pub(crate) async fn an_invalid_frame_is_refused_and_the_link_stays_up(stage: &Stage) {
    let settings = Settings::patient().and_link("max_frame_size = '4KiB'");
    let (link, peer) = stage.link(&settings, Habits::HEALTHY).await;
    let inbox = Inbox::start(stage, link.receiver);
    let too_large = frame(0, 4096 - 255);
    let too_short = OwnedFrame::new(frame(1, 10).header, Bytes::new());
    let mut reserved = frame(2, 0);
    reserved.header.command = Command(250);
    for (invalid, hint) in
        [(too_large, "cluster.link.max_frame_size"), (too_short, "announces"), (reserved, "header")]
    {
        let result = link.sender.send(invalid).await;
        assert_matches!(result, Err(Refusal::Invalid(cause)) if cause.to_string().contains(hint));
    }
    let largest = [frame(3, 4096 - 256)];
    link.sender.send(largest[0].clone()).await.unwrap();
    expect_at(stage, &peer, &largest).await;
    inbox.assert_link_works(stage, &link.sender, &peer).await;
}

/// C-3: the peer learns the reason, although it is still sending the frame.
pub(crate) async fn an_oversized_frame_ends_the_link_and_the_peer_learns_why(stage: &Stage) {
    for sealed in ["sealed = 'required'", "sealed = 'off'"] {
        let settings = Settings::patient().and_link(sealed);
        let site = stage.site(&settings.and_link("max_frame_size = '4KiB'"));
        let (link, peer) = site.link(&settings, Habits::HEALTHY).await;
        let inbox = Inbox::start(stage, link.receiver);
        peer.send_all(&[frame(0, 100), frame(1, 900_000), frame(2, 100)]);
        assert_eq!(inbox.end(stage).await, End::Violation);
        assert_same(&inbox.frames(), &[frame(0, 100)]);
        stage.until("the peer has seen the end", || peer.seen().has_ended).await;
        assert_eq!(peer.seen().goodbye, Some(GoodbyeReason::FRAME_TOO_LARGE));
    }
}

pub(crate) async fn a_damaged_record_delivers_nothing_and_the_peer_learns_why(stage: &Stage) {
    let (link, peer) = stage.link(&Settings::patient(), Habits::HEALTHY).await;
    let inbox = Inbox::start(stage, link.receiver);
    peer.act(Act::Send(frame(0, 100)));
    peer.act(Act::SendDamaged(frame(1, 1000)));
    peer.act(Act::Send(frame(2, 100)));
    assert_eq!(inbox.end(stage).await, End::Violation);
    assert_same(&inbox.frames(), &[frame(0, 100)]);
    stage.until("the peer has seen the end", || peer.seen().has_ended).await;
    assert_eq!(peer.seen().goodbye, Some(GoodbyeReason::PROTOCOL_VIOLATION));
}

pub(crate) async fn a_lost_link_delivers_its_whole_frames_and_no_part_of_the_next(stage: &Stage) {
    for sealed in ["sealed = 'required'", "sealed = 'off'"] {
        let (link, peer) = stage.link(&Settings::patient().and_link(sealed), Habits::MUTE).await;
        let inbox = Inbox::start(stage, link.receiver);
        peer.send_all(&assorted(8));
        peer.act(Act::SendHalf(frame(8, 3 * BULK)));
        peer.act(Act::EndStream);
        assert_eq!(inbox.end(stage).await, End::Lost);
        assert_same(&inbox.frames(), &assorted(8));
        assert_eq!(link.sender.send(frame(0, 0)).await, Err(Refusal::Gone));
    }
}

pub(crate) async fn a_dropped_receive_loses_nothing(stage: &Stage) {
    for sealed in ["sealed = 'required'", "sealed = 'off'"] {
        let (mut link, peer) = stage.link(&Settings::patient().and_link(sealed), Habits::HEALTHY).await;
        let expected = assorted(16);
        for frame in expected.iter().cloned() {
            peer.act(Act::Drip { frame, len: 20_000, pause: Duration::from_millis(1) });
        }
        let mut arrived = Vec::new();
        let receiving = async {
            while !is_complete(&arrived, &expected) {
                match poll_once(link.receiver.receive()).await {
                    Some(frame) => arrived.push(frame.unwrap()),
                    None => stage.sleep(Duration::from_millis(1)).await,
                }
            }
        };
        stage.delivery(receiving).await;
    }
}

pub(crate) async fn a_dropped_send_leaves_a_whole_frame_or_none(stage: &Stage) {
    let (link, peer) = stage.link(&Settings::patient().and_link(TIGHT), Habits::STALLED).await;
    let inbox = Inbox::start(stage, link.receiver);
    let offered = frames(60, BULK);
    let mut accepted = Vec::new();
    for frame in &offered {
        if number(frame) == 30 {
            peer.adopt(Habits::HEALTHY);
        }
        if poll_once(link.sender.send(frame.clone())).await == Some(Ok(())) {
            accepted.push(number(frame));
        }
        stage.sleep(Duration::from_millis(1)).await;
    }
    assert!(accepted.len() < offered.len(), "no send has waited");
    inbox.assert_link_works(stage, &link.sender, &peer).await;

    let mut arrived = peer.seen().frames;
    arrived.pop();
    let numbers: Vec<_> = arrived.iter().map(number).collect();
    let mut expected = offered;
    expected.retain(|frame| accepted.contains(&number(frame)) || numbers.contains(&number(frame)));
    assert_same(&arrived, &expected);
}
