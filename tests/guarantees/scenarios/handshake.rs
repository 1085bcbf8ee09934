//! The settings decide who gets a link, and what kind.

use std::io::Read;
use std::net::TcpStream;
use std::time::Instant;

use replink_transport::frame::Flags;
use replink_transport::handshake::{self, Authentication};
use replink_transport::mesh::PROBE_LANE;

use crate::support::peer::Habits;
use crate::support::process::Log;
use crate::support::settings::Settings;
use crate::support::stage::Stage;
use crate::support::threads::on_thread;
use crate::support::traffic::Inbox;

/// Checks that a server with the settings `own` and a peer with `other` get a working link. Returns the
/// server's view of it.
async fn linked(stage: &Stage, own: &Settings, other: &Settings) -> handshake::Peer {
    let (link, peer) = stage.site(own).link(other, Habits::HEALTHY).await;
    Inbox::start(stage, link.receiver).assert_link_works(stage, &link.sender, &peer).await;
    link.peer
}

/// Checks that they get no link, and returns the peer's error.
async fn refused(stage: &Stage, own: &Settings, other: &Settings) -> String {
    let site = stage.site(own);
    let peer = site.peer(other, Habits::HEALTHY);
    let has_failed = || {
        assert!(site.untaken_link().is_none(), "{own:?} has linked with {other:?}");
        peer.seen().failure.is_some() || peer.seen().has_ended
    };
    stage.until("the peer's handshake has failed", has_failed).await;
    stage.pause(50).await;
    assert!(site.untaken_link().is_none(), "{own:?} has linked with {other:?}");
    peer.seen().failure.unwrap_or_default()
}

/// Waits until the server closes `client`, and checks that it has sent nothing.
async fn closed(mut client: TcpStream) {
    assert!(on_thread(move || client.read_exact(&mut [0])).await.is_err(), "the server has answered");
}

pub(crate) async fn another_key_or_another_app_gets_no_link(stage: &Stage) {
    let settings = Settings::patient();
    for own in [settings.with_next_key(), settings.and_auth("app = 'another'")] {
        let failure = refused(stage, &own, &settings).await;
        assert!(failure.contains("unknown_key"), "{failure}");
    }
}

/// K-2: a dialer tries each of its keys, and an acceptor takes any.
pub(crate) async fn every_accepted_key_gives_a_link(stage: &Stage) {
    let first = Settings::patient();
    let files = first.with_keys("shared_secret_file = '/next.key'\naccept_secret_files = ['/first.key']");
    for own in [first.with_both_keys(), files] {
        let on_first = linked(stage, &own, &first).await;
        let on_next = linked(stage, &own, &first.with_next_key()).await;
        assert_ne!(on_first.authentication, on_next.authentication);
    }
}

pub(crate) async fn pair_secrets_replace_the_shared_key(stage: &Stage) {
    let shared = Settings::patient();
    let pairs = shared.with_keys("pairwise = '/pairs.keys'");
    linked(stage, &pairs, &pairs).await;
    refused(stage, &pairs, &shared).await;
}

pub(crate) async fn a_peer_of_version_1_links_only_if_that_version_is_accepted(stage: &Stage) {
    let settings = Settings::patient();
    refused(stage, &settings, &settings.on_version_1()).await;
    linked(stage, &settings.and_auth("min_version = 1"), &settings.on_version_1()).await;
}

/// H-12.
pub(crate) async fn a_peer_without_a_key_links_only_during_a_migration(stage: &Stage) {
    let settings = Settings::patient();
    let keyless = settings.without_authentication();
    refused(stage, &settings, &keyless).await;
    let peer = linked(stage, &settings.and_auth("migrating = true"), &keyless).await;
    assert_eq!(peer.authentication, Authentication::Disabled);
}

pub(crate) async fn a_link_has_the_protection_that_the_policies_agree_on(stage: &Stage) {
    for (key, flag) in [
        ("sealed", Flags::SEALED),
        ("forward_secrecy", Flags::EPHEMERAL),
        ("post_quantum", Flags::POST_QUANTUM),
    ] {
        let [off, optional, required] = ["off", "optional", "required"]
            .map(|policy| Settings::patient().and_link(&format!("{key} = '{policy}'")));
        assert!(linked(stage, &required, &optional).await.flags.contains(flag));
        assert!(!linked(stage, &off, &optional).await.flags.contains(flag));
        let failure = refused(stage, &required, &off).await;
        assert!(failure.contains("policy_mismatch"), "{failure}");
    }
}

pub(crate) async fn a_peer_cannot_make_the_defaults_give_up_a_protection(stage: &Stage) {
    for line in ["sealed = 'off'", "forward_secrecy = 'off'"] {
        let failure = refused(stage, &Settings::patient(), &Settings::patient().and_link(line)).await;
        assert!(failure.contains("policy_mismatch"), "{failure}");
    }
}

pub(crate) async fn a_link_with_less_protection_than_offered_causes_a_warning(stage: &Stage) {
    let log = Log::start();
    linked(stage, &Settings::patient(), &Settings::patient()).await;
    assert_eq!(log.count("sealed"), 0);
    let [optional, off] =
        ["sealed = 'optional'", "sealed = 'off'"].map(|line| Settings::patient().and_link(line));
    linked(stage, &optional, &off).await;
    stage.until("the server has warned", || log.count("sealed") > 0).await;
}

pub(crate) async fn an_address_outside_allow_is_closed_unread(stage: &Stage) {
    let settings = Settings::patient().and_auth("handshake_timeout = '1h'");
    let elsewhere = settings.and_auth("allow = ['192.0.2.0/24']");
    closed(stage.site(&elsewhere).connect()).await;
    refused(stage, &elsewhere, &settings).await;
    linked(stage, &settings.and_auth("allow = ['127.0.0.1']"), &settings).await;
}

pub(crate) async fn a_silent_client_is_closed_at_the_handshake_timeout(stage: &Stage) {
    let site = stage.site(&Settings::patient().and_auth("handshake_timeout = '200ms'"));
    let began = Instant::now();
    closed(site.connect()).await;
    assert!(began.elapsed().as_millis() >= 200, "closed after {:?}", began.elapsed());
    if began.elapsed() > stage.time(3000) {
        replink_tests::timeouts::timed_out(format_args!("closed after {:?}", began.elapsed()));
    }
}

pub(crate) async fn connections_beyond_the_limits_are_closed_until_a_slot_is_free(stage: &Stage) {
    for limit in ["max_pending = 1", "max_pending_per_address = 1"] {
        let settings = Settings::patient().and_auth("handshake_timeout = '1h'");
        let site = stage.site(&settings.and_auth(limit));
        let clients = [site.connect(), site.connect()];
        let [first, second] = clients.each_ref().map(|client| closed(client.try_clone().unwrap()));
        futures_lite::future::or(first, second).await;

        for client in clients {
            let _ = client.shutdown(std::net::Shutdown::Both);
        }
        // The server frees the slot once it has seen that.
        let mut peer = site.peer(&settings, Habits::HEALTHY);
        let has_link = || {
            if peer.seen().failure.is_some() {
                peer = site.peer(&settings, Habits::HEALTHY);
            }
            site.untaken_link().is_some()
        };
        stage.until("the server accepts a peer again", has_link).await;
    }
}

pub(crate) async fn a_silent_client_does_not_delay_a_peer(stage: &Stage) {
    let settings = Settings::patient().and_auth("handshake_timeout = '1h'");
    let site = stage.site(&settings);
    let _silent = site.connect();
    let (link, peer) = site.link(&settings, Habits::HEALTHY).await;
    Inbox::start(stage, link.receiver).assert_link_works(stage, &link.sender, &peer).await;
}

pub(crate) async fn a_probe_is_answered_and_replaces_no_link(stage: &Stage) {
    let settings = Settings::patient();
    let site = stage.site(&settings);
    let (link, peer) = site.link(&settings, Habits::HEALTHY).await;
    let inbox = Inbox::start(stage, link.receiver);
    let probe = site.peer(&settings, Habits { lane: PROBE_LANE, ..Habits::HEALTHY });
    stage.until("the server has answered the probe", || probe.seen().pongs > 0).await;
    drop(probe);
    inbox.assert_link_works(stage, &link.sender, &peer).await;
    assert!(site.untaken_link().is_none());
}

pub(crate) async fn a_lane_beyond_lanes_is_refused(stage: &Stage) {
    let settings = Settings::patient().and_link("lanes = 2");
    let site = stage.site(&settings);
    let (link, _peer) = site.link(&settings, Habits { lane: 1, ..Habits::HEALTHY }).await;
    assert_eq!(link.peer.lane, 1);
    let beyond = site.peer(&settings, Habits { lane: 2, ..Habits::HEALTHY });
    stage.until("the lane is refused", || beyond.seen().failure.is_some() || beyond.seen().has_ended).await;
    assert!(site.untaken_link().is_none());
}

pub(crate) async fn a_lane_beyond_lanes_links_and_causes_one_warning(stage: &Stage) {
    let log = Log::start();
    let settings = Settings::patient().and_link("lanes = 2");
    let site = stage.site(&settings);
    for (lane, warnings) in [(1, 0), (2, 1), (3, 1)] {
        // The peer has enough lanes, so a warning can only be the server's.
        let other = Settings::patient().and_link("lanes = 4");
        let (link, peer) = site.link(&other, Habits { lane, ..Habits::HEALTHY }).await;
        Inbox::start(stage, link.receiver).assert_link_works(stage, &link.sender, &peer).await;
        assert_eq!(log.count("lanes"), warnings, "after a link on lane {lane}");
    }
}

pub(crate) async fn a_link_that_reaches_its_age_stays_up_and_causes_one_warning(stage: &Stage) {
    let log = Log::start();
    let began = Instant::now();
    let age = stage.time(400);
    let own = Settings::patient()
        .and_link(&format!("reconnect_max = '50ms'\nlink_max_age = '{}ms'", age.as_millis()));
    let (link, peer) = stage.site(&own).link(&Settings::patient(), Habits::HEALTHY).await;
    let inbox = Inbox::start(stage, link.receiver);
    stage.until("the server has warned", || log.count("link_max_age") > 0).await;
    assert!(began.elapsed() >= age, "the warning came after {:?}", began.elapsed());
    stage.pause(500).await;
    inbox.assert_link_works(stage, &link.sender, &peer).await;
    assert_eq!(log.count("link_max_age"), 1);
}
