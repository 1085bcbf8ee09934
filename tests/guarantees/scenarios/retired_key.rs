//! Without a replacement, a close for a key lasts while it makes progress, for at most a minute (D-14).

use std::time::{Duration, Instant};

use futures_lite::future::zip;
use futures_util::future::join_all;
use replink_transport::frame::GoodbyeReason;

use super::closing::goodbye_at;
use crate::support::frames::{BULK, assert_same, frame, frames};
use crate::support::peer::{Act, Habits};
use crate::support::settings::{Settings, TIGHT};
use crate::support::stage::{Role, Stage};
use crate::support::traffic::{Inbox, Stream};
use crate::ways::End;

const KEY_RETIRED: GoodbyeReason = GoodbyeReason::KEY_RETIRED;

const TIMEOUT: u32 = 3000;

/// A peer that needs about two timeouts for a queue of [`TIGHT`].
const SLOW: Habits = Habits { work: Duration::from_millis(1200), ..Habits::HEALTHY };

/// A peer that keeps sending after the server's goodbye.
const LINGERING: Habits = Habits { answers_goodbye: false, ..Habits::HEALTHY };

fn settings(stage: &Stage) -> Settings {
    stage.heartbeats(200, TIMEOUT).and_link(TIGHT)
}

async fn in_both_roles(check: impl AsyncFn(Role)) {
    zip(check(Role::Accepts), check(Role::Dials)).await;
}

pub(crate) async fn a_close_for_a_key_lasts_while_the_peers_frames_arrive(stage: &Stage) {
    let settings = settings(stage);
    let check = async |role| {
        let site = stage.site_in(role, &settings);
        let (link, peer) = site.link(&settings, LINGERING).await;
        let inbox = Inbox::start(stage, link.receiver);
        site.reload(&settings.with_next_key()).await;
        assert_eq!(goodbye_at(stage, &peer).await, Some(KEY_RETIRED));
        for frame in frames(15, 100) {
            stage.pause(TIMEOUT / 10).await;
            peer.act(Act::Send(frame));
        }
        peer.act(Act::Leave(KEY_RETIRED));
        assert_eq!(inbox.end(stage).await, End::Left(KEY_RETIRED));
        assert_same(&inbox.frames(), &frames(15, 100));
    };
    in_both_roles(check).await;
}

pub(crate) async fn a_close_for_a_key_lasts_while_the_server_takes_its_backlog(stage: &Stage) {
    let settings = settings(stage);
    let check = async |role| {
        let site = stage.site_in(role, &settings);
        let (mut link, peer) = site.link(&settings, Habits::HEALTHY).await;
        peer.send_all(&frames(20, BULK / 4));
        site.reload(&settings.with_next_key()).await;
        for expected in frames(20, BULK / 4) {
            assert_same(&[link.receiver.receive().await.unwrap()], &[expected]);
            stage.pause(TIMEOUT / 10).await;
        }
        assert_eq!(link.receiver.receive().await.err(), Some(End::Left(KEY_RETIRED)));
    };
    in_both_roles(check).await;
}

/// The server begins the close, or the peer does with either goodbye.
pub(crate) async fn a_close_for_a_key_lasts_while_the_peer_takes_the_queue(stage: &Stage) {
    let settings = settings(stage);
    let check = async |role, goodbye| {
        let site = stage.site_in(role, &settings);
        let (link, peer) = site.link(&settings, Habits::STALLED).await;
        let _inbox = Inbox::start(stage, link.receiver);
        let stream = Stream::stalled(stage, &link.sender, 0).await;
        peer.adopt(SLOW);
        match goodbye {
            Some(reason) => peer.act(Act::Leave(reason)),
            None => site.reload(&settings.with_next_key()).await,
        }
        let accepted = stream.refused().await;
        let answer = goodbye_at(stage, &peer).await;
        assert!(answer.is_some(), "the close was cut short: {role:?}, the peer's goodbye: {goodbye:?}");
        assert_same(&peer.seen().frames, &frames(accepted, BULK));
    };
    let goodbyes = [None, Some(KEY_RETIRED), Some(GoodbyeReason::SUPERSEDED)];
    in_both_roles(async |role| drop(join_all(goodbyes.map(|goodbye| check(role, goodbye))).await)).await;
}

pub(crate) async fn a_close_for_a_key_does_not_wait_a_minute_for_a_silent_peer(stage: &Stage) {
    let settings = settings(stage);
    let check = async |role| {
        let site = stage.site_in(role, &settings);
        let (link, peer) = site.link(&settings, LINGERING).await;
        let inbox = Inbox::start(stage, link.receiver);
        site.reload(&settings.with_next_key()).await;
        goodbye_at(stage, &peer).await;
        peer.adopt(Habits::HUNG);
        let began = Instant::now();
        inbox.end(stage).await;
        assert!(began.elapsed() < Duration::from_secs(30), "the link ended after {:?}", began.elapsed());
    };
    in_both_roles(check).await;
}

/// The peer may be an impostor with the old key. It never stops sending, so the close drops frames.
pub(crate) async fn a_close_for_a_key_fails_a_minute_after_the_reload(stage: &Stage) {
    let settings = settings(stage);
    let check = async |role| {
        let site = stage.site_in(role, &settings);
        let (link, peer) = site.link(&settings, LINGERING).await;
        let inbox = Inbox::start(stage, link.receiver);
        let began = Instant::now();
        site.reload(&settings.with_next_key()).await;
        while !inbox.has_ended() {
            assert!(began.elapsed() < Duration::from_secs(65), "the link has outlasted the minute");
            peer.act(Act::Send(frame(0, 100)));
            stage.pause(TIMEOUT / 10).await;
        }
        assert!(began.elapsed() >= Duration::from_secs(59), "the link ended after {:?}", began.elapsed());
        let end = inbox.end(stage).await;
        assert!(!matches!(end, End::Left(_)), "{end:?}");
    };
    in_both_roles(check).await;
}
