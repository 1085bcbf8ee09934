//! Without heartbeats, only TCP can tell a vanished host from a peer that is idle or does not read.
//!
//! These scenarios wait for times that no setting shortens, so each checks many links at once.

use std::process::Command;
use std::time::{Duration, Instant};

use replink_transport::OwnedFrame;

use crate::support::frames::{BULK, frames};
use crate::support::peer::{Habits, Peer};
use crate::support::settings::{Settings, TIGHT};
use crate::support::stage::{Role, Stage};
use crate::support::traffic::{Inbox, Stream, expect_at};
use crate::ways::{End, Link};

/// The manual promises 30 seconds. The kernel alone takes 15 minutes, so this can be generous.
const NOTICED_WITHIN: Duration = Duration::from_mins(1);

/// Returns a link of each kind that has no heartbeats, in each role.
async fn links(stage: &Stage, habits: Habits) -> Vec<(Link, Peer)> {
    let mut links = Vec::new();
    for settings in [Settings::link("heartbeat_interval = '0s'"), Settings::link("").on_version_1()] {
        let settings = settings.and_link(TIGHT);
        for role in [Role::Accepts, Role::Dials] {
            links.push(stage.site_in(role, &settings).link(&settings, habits).await);
        }
    }
    links
}

/// Takes down the only interface of the scenario's own network.
fn vanish() -> Instant {
    assert!(Command::new("ip").args(["link", "set", "lo", "down"]).status().unwrap().success());
    Instant::now()
}

pub(crate) async fn a_vanished_host_ends_an_idle_link(stage: &Stage) {
    check_end(stage, &[]).await;
}

/// TCP sends no keepalive probes while it waits for an acknowledgement.
pub(crate) async fn a_vanished_host_ends_a_link_that_sends(stage: &Stage) {
    check_end(stage, &frames(1, 10)).await;
}

/// Lets the peers vanish, sends `frames` on each link, and checks that all links end.
async fn check_end(stage: &Stage, frames: &[OwnedFrame]) {
    let mut running = Vec::new();
    for (link, peer) in links(stage, Habits::MUTE).await {
        running.push((Inbox::start(stage, link.receiver), link.sender, peer));
    }
    stage.pause(500).await;
    let began = vanish();
    for (_, sender, _) in &running {
        for frame in frames {
            sender.send(frame.clone()).await.unwrap();
        }
    }
    stage.sleep(Duration::from_secs(5)).await;
    assert!(!running.iter().any(|(inbox, ..)| inbox.has_ended()), "a short outage has ended a link");
    for (inbox, ..) in &running {
        assert_eq!(inbox.end(stage).await, End::TimedOut);
    }
    assert!(began.elapsed() < NOTICED_WITHIN, "noticed after {:?}", began.elapsed());
}

/// A frame waits to be taken, so the link does not read.
pub(crate) async fn a_vanished_host_ends_a_waiting_send_while_nobody_receives(stage: &Stage) {
    let links = links(stage, Habits::MUTE).await;
    for (_, peer) in &links {
        peer.send_all(&frames(2, 10));
    }
    stage.pause(500).await;
    let began = vanish();
    let start = |(link, _): &(Link, Peer)| Stream::start(stage, &link.sender, 0, BULK, Duration::ZERO);
    for stream in links.iter().map(start).collect::<Vec<_>>() {
        stream.refused().await;
    }
    assert!(began.elapsed() < NOTICED_WITHIN, "noticed after {:?}", began.elapsed());
}

/// The peer's host still acknowledges the probes of its closed window.
pub(crate) async fn a_peer_that_reads_nothing_for_long_has_not_vanished(stage: &Stage) {
    let mut running = Vec::new();
    for (link, peer) in links(stage, Habits::HUNG).await {
        let inbox = Inbox::start(stage, link.receiver);
        running.push((Stream::stalled(stage, &link.sender, 0).await, inbox, peer));
    }
    stage.sleep(Duration::from_secs(35)).await;
    for (stream, inbox, peer) in running {
        inbox.assert_open();
        peer.adopt(Habits::MUTE);
        let sent = stream.stop().await;
        expect_at(stage, &peer, &frames(sent, BULK)).await;
    }
}
