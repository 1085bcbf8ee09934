//! A reload closes the links that the new settings would not accept, and no others (C-4).

use std::time::{Duration, Instant};

use futures_lite::future::zip;
use replink_tests::raw_peer::{RawLink, RawPeer, command};
use replink_tests::timeouts::timed_out;
use replink_transport::frame::{GoodbyeReason, Version};

use super::closing::goodbye_at;
use crate::support::frames::{BULK, assert_same, assorted, frames};
use crate::support::peer::{Act, Habits};
use crate::support::settings::{SECRET, Settings, TIGHT};
use crate::support::stage::{Role, Stage};
use crate::support::threads::on_thread;
use crate::support::traffic::{Inbox, Stream};
use crate::ways::End;

fn settings(stage: &Stage) -> Settings {
    stage.heartbeats(100, 5000).and_link(TIGHT)
}

/// Reloads while a send waits, and checks that the link closes with `reason` and loses no frame in either
/// direction.
///
/// A node first waits for a replacement of a retired link, for up to seven seconds.
async fn check_close(stage: &Stage, old: &Settings, new: &Settings, reason: GoodbyeReason) {
    let check = |role| check_close_in(role, stage, old, new, reason);
    zip(check(Role::Accepts), check(Role::Dials)).await;
}

async fn check_close_in(role: Role, stage: &Stage, old: &Settings, new: &Settings, reason: GoodbyeReason) {
    let site = stage.site_in(role, old);
    let (link, peer) = site.link(old, Habits::STALLED).await;
    let inbox = Inbox::start(stage, link.receiver);
    let stream = Stream::stalled(stage, &link.sender, 0).await;
    site.reload(new).await;
    peer.adopt(Habits { work: stage.time(50), answers_goodbye: false, ..Habits::HEALTHY });
    let accepted = stream.refused().await;
    let has_goodbye = link.peer.version == Version::V2;
    assert_eq!(goodbye_at(stage, &peer).await, has_goodbye.then_some(reason));
    assert_same(&peer.seen().frames, &frames(accepted, BULK));

    peer.send_all(&assorted(8));
    peer.act(Act::Leave(reason));
    let end = inbox.end(stage).await;
    assert!(end == End::Left(reason) || !has_goodbye, "{end:?}");
    assert_same(&inbox.frames(), &assorted(8));
}

pub(crate) async fn a_retired_key_closes_the_link_without_loss(stage: &Stage) {
    let old = settings(stage);
    check_close(stage, &old, &old.with_next_key(), GoodbyeReason::KEY_RETIRED).await;
}

pub(crate) async fn a_removed_peer_loses_its_link_and_no_frame(stage: &Stage) {
    let old = settings(stage);
    check_close(stage, &old, &old.without_the_peer(), GoodbyeReason::OPERATOR).await;
}

pub(crate) async fn a_narrower_allow_list_closes_an_accepted_link(stage: &Stage) {
    let old = settings(stage).with_the_dialer_behind_a_proxy();
    check_close_in(Role::Accepts, stage, &old, &old.with_a_narrow_allow_list(), GoodbyeReason::OPERATOR)
        .await;
}

pub(crate) async fn a_narrower_allow_list_leaves_a_dialed_link(stage: &Stage) {
    let old = settings(stage);
    let site = stage.site_in(Role::Dials, &old);
    let (link, peer) = site.link(&old, Habits::HEALTHY).await;
    site.reload(&old.with_a_narrow_allow_list()).await;
    Inbox::start(stage, link.receiver).assert_link_works(stage, &link.sender, &peer).await;
}

pub(crate) async fn requiring_encryption_closes_an_unsealed_link(stage: &Stage) {
    let [old, new] = ["sealed = 'off'", "sealed = 'required'"].map(|line| settings(stage).and_link(line));
    check_close(stage, &old, &new, GoodbyeReason::KEY_RETIRED).await;
}

pub(crate) async fn a_return_to_the_defaults_closes_an_unsealed_link(stage: &Stage) {
    let new = settings(stage);
    check_close(stage, &new.and_link("sealed = 'off'"), &new, GoodbyeReason::KEY_RETIRED).await;
}

pub(crate) async fn requiring_version_2_closes_a_link_of_version_1(stage: &Stage) {
    let new = settings(stage);
    check_close(stage, &new.on_version_1(), &new, GoodbyeReason::KEY_RETIRED).await;
}

pub(crate) async fn a_link_whose_key_is_still_accepted_outlasts_a_reload(stage: &Stage) {
    let old = settings(stage);
    let site = stage.site(&old);
    let (link, peer) = site.link(&old, Habits::HEALTHY).await;
    let inbox = Inbox::start(stage, link.receiver);
    site.reload(&old.with_both_keys()).await;
    stage.sleep(Duration::from_millis(1200)).await; // compio looks at the settings once a second.
    inbox.assert_link_works(stage, &link.sender, &peer).await;
}

pub(crate) async fn a_reload_gives_a_link_the_new_heartbeat(stage: &Stage) {
    let old = Settings::link("heartbeat_interval = '0s'");
    let site = stage.site(&old);
    let (link, peer) = site.link(&old, Habits::MUTE).await;
    let inbox = Inbox::start(stage, link.receiver);
    // The peer has been silent for longer than the new timeout, but it has had no ping to answer.
    stage.pause(500).await;
    peer.adopt(Habits { pings: false, ..Habits::HEALTHY });
    site.reload(&stage.heartbeats(50, 400)).await;
    stage.until("the server pings", || peer.seen().pings >= 5 || inbox.has_ended()).await;
    inbox.assert_open();
    peer.adopt(Habits::MUTE);
    assert_eq!(inbox.end(stage).await, End::Silent);
}

pub(crate) async fn repeated_reloads_do_not_keep_a_silent_peer(stage: &Stage) {
    let settings = stage.heartbeats(50, 400);
    let site = stage.site(&settings);
    let (link, _peer) = site.link(&settings, Habits::MUTE).await;
    let inbox = Inbox::start(stage, link.receiver);
    let began = Instant::now();
    while !inbox.has_ended() {
        if began.elapsed() > stage.time(2000) {
            timed_out("the link has outlasted five timeouts");
        }
        site.reload(&settings).await;
        stage.pause(30).await;
    }
    assert_eq!(inbox.end(stage).await, End::Silent);
}

pub(crate) async fn the_next_link_after_a_reload_needs_the_new_key(stage: &Stage) {
    let old = Settings::patient();
    let site = stage.site(&old);
    site.reload(&old.with_next_key()).await;
    let outdated = site.peer(&old, Habits::HEALTHY);
    stage.until("the old key is refused", || outdated.seen().failure.is_some()).await;
    assert!(site.untaken_link().is_none());
    let (link, peer) = site.link(&old.with_next_key(), Habits::HEALTHY).await;
    Inbox::start(stage, link.receiver).assert_link_works(stage, &link.sender, &peer).await;
}

/// The connection is open before the reload, and the peer shakes hands after it.
pub(crate) async fn a_handshake_that_overlaps_a_reload_delivers_nothing_on_the_old_terms(stage: &Stage) {
    let old = Settings::patient();
    for new in [old.with_next_key(), old.without_the_peer()] {
        let site = stage.site(&old);
        let peer = site.peer(&old, Habits { shakes_hands: false, ..Habits::HEALTHY });
        peer.send_all(&frames(3, 10));
        stage.until("the peer is connected", || peer.seen().connection.is_some()).await;
        stage.pause(100).await;
        site.reload(&new).await;
        peer.adopt(Habits::HEALTHY);
        let is_over = || peer.seen().failure.is_some() || peer.seen().has_ended;
        stage.until("the server has turned the peer away", is_over).await;
        stage.pause(50).await;
        assert!(site.untaken_link().is_none(), "the server got a link under {new:?}");
    }
}

/// The server has checked the peer's Hello against the old settings.
pub(crate) async fn a_reload_before_the_last_frame_of_a_handshake_stops_the_link(stage: &Stage) {
    let old = Settings::patient().and_auth("handshake_timeout = '1h'").and_link("sealed = 'optional'");
    let old = old.with_the_dialer_behind_a_proxy();
    for new in [old.with_next_key(), old.without_the_peer(), old.with_a_narrow_allow_list()] {
        let site = stage.site(&old);
        let peer = RawPeer::new(0, SECRET.as_bytes());
        let mut connection = RawLink(site.connect());
        connection.send(&peer.hello());
        let (challenge, mut connection) = on_thread(move || (connection.read(), connection)).await;
        site.reload(&new).await;
        connection.send(&peer.finish(&peer.hello(), &challenge));
        connection.send(&peer.frame(command::PREPARE));
        on_thread(move || while connection.try_read().is_ok() {}).await;
        stage.pause(50).await;
        assert!(site.untaken_link().is_none(), "the server got a link under {new:?}");
    }
}

pub(crate) async fn a_handshake_that_overlaps_a_harmless_reload_gives_a_link(stage: &Stage) {
    let old = Settings::patient();
    let site = stage.site(&old);
    let peer = site.peer(&old, Habits { shakes_hands: false, ..Habits::HEALTHY });
    stage.until("the peer is connected", || peer.seen().connection.is_some()).await;
    stage.pause(100).await;
    site.reload(&old.with_both_keys()).await;
    peer.adopt(Habits::HEALTHY);
    let link = site.next_link().await;
    Inbox::start(stage, link.receiver).assert_link_works(stage, &link.sender, &peer).await;
}
