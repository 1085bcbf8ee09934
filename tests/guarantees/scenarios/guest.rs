//! A link is a good guest in the server's process.

use std::io::Write;
use std::time::Duration;

use socket2::SockRef;

use crate::support::frames::{BULK, frame, frames};
use crate::support::peer::{Act, Habits};
use crate::support::process::{processor_time, server_socket, stop_ignoring_broken_pipes};
use crate::support::settings::{Settings, TIGHT};
use crate::support::stage::Stage;
use crate::support::traffic::{Inbox, Stream, expect_at};

/// Fails if the process uses a tenth of a core or more. A thread that spins takes all that it can get.
async fn assert_rests(stage: &Stage, situation: &str) {
    const TIME: Duration = Duration::from_millis(500);
    let before = processor_time();
    stage.sleep(TIME).await;
    let used = processor_time().saturating_sub(before);
    assert!(used < TIME / 10, "{used:?} of processor time within {TIME:?}, while {situation}");
}

pub(crate) async fn the_socket_gets_the_configured_options(stage: &Stage) {
    let options = "send_buffer_size = '70KiB'\nreceive_buffer_size = '90KiB'\ntcp_notsent_lowat = '20KiB'";
    let site = stage.site(&Settings::patient().and_link(options));
    let (_link, peer) = site.link(&Settings::patient(), Habits::HEALTHY).await;
    let socket = server_socket(&peer);
    let socket = SockRef::from(&socket);
    assert!(socket.tcp_nodelay().unwrap());
    // Linux reports twice the size.
    assert!([70 << 10, 140 << 10].contains(&socket.send_buffer_size().unwrap()));
    assert!([90 << 10, 180 << 10].contains(&socket.recv_buffer_size().unwrap()));
    #[cfg(target_os = "linux")]
    assert_eq!(socket.tcp_notsent_lowat().unwrap(), 20 << 10);
}

/// A runtime sets that flag on a duplicate that it is given, and all duplicates share it.
pub(crate) async fn a_waiting_link_rests_even_if_a_duplicate_makes_the_socket_non_blocking(stage: &Stage) {
    let (link, peer) =
        stage.link(&Settings::link("heartbeat_timeout = '1h'").and_link(TIGHT), Habits::HUNG).await;
    server_socket(&peer).set_nonblocking(true).unwrap();
    let inbox = Inbox::start(stage, link.receiver);
    assert_rests(stage, "a receive waits").await;
    let stream = Stream::stalled(stage, &link.sender, 0).await;
    assert_rests(stage, "a send waits").await;

    peer.adopt(Habits::HEALTHY);
    let sent = stream.stop().await;
    expect_at(stage, &peer, &frames(sent, BULK)).await;
    inbox.assert_link_works(stage, &link.sender, &peer).await;
}

pub(crate) async fn a_closing_link_rests_while_it_waits_for_the_peer(stage: &Stage) {
    let (link, peer) =
        stage.link(&Settings::link("heartbeat_timeout = '1h'").and_link(TIGHT), Habits::HUNG).await;
    let _inbox = Inbox::start(stage, link.receiver);
    let _stream = Stream::stalled(stage, &link.sender, 0).await;
    link.sender.close();
    assert_rests(stage, "the goodbye waits behind the queue").await;
    peer.act(Act::Leave(replink_transport::frame::GoodbyeReason::SHUTDOWN));
    assert_rests(stage, "the peer has left, and does not read").await;
}

pub(crate) async fn a_duplicates_write_to_a_sealed_link_is_never_delivered(stage: &Stage) {
    let (link, peer) = stage.link(&Settings::patient(), Habits::HEALTHY).await;
    let inbox = Inbox::start(stage, link.receiver);
    server_socket(&peer).write_all(frame(0, 0).header.bytes()).unwrap();
    inbox.end(stage).await;
    assert!(peer.seen().frames.is_empty());
}

pub(crate) async fn a_write_to_a_closed_connection_raises_no_signal(stage: &Stage) {
    stop_ignoring_broken_pipes();
    let (link, peer) = stage.link(&Settings::patient().and_link("sealed = 'off'"), Habits::MUTE).await;
    // The link does not see the end of the stream behind these frames, and goes on writing.
    peer.send_all(&frames(2, 10));
    peer.act(Act::EndStream);
    stage.until("the peer has written everything", || peer.seen().has_left).await;
    drop(peer);
    stage.pause(50).await;
    Stream::start(stage, &link.sender, 0, BULK, Duration::from_millis(5)).refused().await;
}

/// A server that blocks a signal in its own threads, to read it from a `signalfd`, would otherwise be killed
/// by it.
pub(crate) async fn the_threads_of_a_link_take_no_signals(stage: &Stage) {
    let Ok(own) = std::fs::read_to_string("/proc/thread-self/comm") else {
        return replink_tests::skip::skipped("needs /proc");
    };
    assert!(!own.starts_with("replink"), "the test's threads must have other names than the library's");
    let (_link, _peer) = stage.link(&Settings::patient(), Habits::HEALTHY).await;
    let masks = || -> Vec<u64> {
        let threads = std::fs::read_dir("/proc/self/task").unwrap().flatten();
        let statuses =
            threads.filter_map(|thread| std::fs::read_to_string(thread.path().join("status")).ok());
        let mask = |status: String| {
            let line = status.lines().find_map(|line| line.strip_prefix("SigBlk:\t")).unwrap();
            u64::from_str_radix(line, 16).unwrap()
        };
        statuses.filter(|status| status.starts_with("Name:\treplink")).map(mask).collect()
    };
    stage.until("the library has a thread", || !masks().is_empty()).await;
    for mask in masks() {
        for signal in [libc::SIGHUP, libc::SIGINT, libc::SIGTERM, libc::SIGUSR1] {
            assert!(mask >> (signal - 1) & 1 == 1, "a thread takes signal {signal}");
        }
    }
}
