//! Runs the example, and checks what `docs/own-links.md` says about duplicates of a socket.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::assert_matches;
use std::io::Write;
use std::net::Shutdown;
use std::process::Command;
use std::sync::Mutex;
use std::thread;

use own_socket::duplicates::{receive_all, write_frame};
use own_socket::serve;
use replink_tests::children::Guard;
use replink_tests::links::{AUTH, endpoint_with, open_link, receive};
use replink_tests::nodes::{ClusterFixture, Replica, poll_until, prepare};
use replink_tests::watchdog::{test_deadline, with_watchdog};
use replink_transport::blocking::LinkEnd;
use replink_transport::codec::Received;
use replink_transport::config::SECRET_VARIABLE;
use replink_transport::frame::GoodbyeReason;
use replink_transport::handshake::ControlMessage;
use replink_transport::{NodeOptions, OwnedFrame, ReplicaId};

#[test]
fn the_program_rejects_an_impostor_and_acknowledges_three_entries() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_own-socket"));
    let output = command.env_remove(SECRET_VARIABLE).output_guarded().unwrap();
    assert!(output.status.success(), "{output:?}");
    let printed = String::from_utf8(output.stdout).unwrap();
    assert!(printed.contains("unknown_key"), "{printed}");
    assert_eq!(printed.matches("client: received PrepareOk").count(), 3, "{printed}");
}

#[test]
fn the_server_answers_the_frames_pings_and_goodbye_of_a_node() {
    with_watchdog(|| {
        let fixture = ClusterFixture::new(2, "");
        let listener = fixture.listener(1);
        let endpoint = fixture.endpoint(1, 7);
        let server = thread::spawn(move || serve(listener.accept().unwrap().0, &endpoint, test_deadline()));
        let mut node =
            [Replica::start(&fixture, fixture.config(AUTH, ""), NodeOptions::new(ReplicaId(0)), 1)];
        let handle = node[0].handle();
        poll_until(&mut node, "a ping is answered", |_| {
            handle.stats().links.iter().any(|link| link.round_trip.is_some())
        });
        for view in 0..500 {
            handle.queue(ReplicaId(1), &prepare(view, 5), "entry").unwrap();
        }
        handle.shutdown();
        poll_until(&mut node, "the node has stopped", |node| node[0].shards[0].is_stopped());
        assert_eq!(node[0].frames().count(), 500);
        assert_matches!(server.join().unwrap(), Ok(LinkEnd::Left(_)));
    });
}

#[test]
fn the_server_sends_pings_while_a_frame_is_incomplete() {
    with_watchdog(|| {
        let fixture = ClusterFixture::new(2, "");
        let listener = fixture.listener(1);
        let endpoint = fixture.endpoint(1, 7);
        let server = thread::spawn(move || serve(listener.accept().unwrap().0, &endpoint, test_deadline()));
        let (sender, mut receiver) = fixture.dial(&fixture.endpoint(0, 8), 1, 1).unwrap();
        sender.link().stream().write_all(&[1]).unwrap();
        assert_matches!(receive(&mut receiver).unwrap().control(), ControlMessage::Ping { .. });
        sender.link().stream().shutdown(Shutdown::Write).unwrap();
        assert_matches!(server.join().unwrap(), Ok(LinkEnd::Truncated));
    });
}

/// Writes a frame to a duplicate of a link's socket, and returns what the peer receives.
fn write_to_a_duplicate(link: &str) -> Result<OwnedFrame, LinkEnd> {
    let [(sender, _), (_, mut receiver)] =
        open_link(&endpoint_with(0, AUTH, link), &endpoint_with(1, AUTH, link));
    let mut duplicate = sender.link().stream().try_clone().unwrap();
    duplicate.write_all(&[prepare(1, 5).bytes(), &b"entry"[..]].concat()).unwrap();
    Ok(receive(&mut receiver)?.frame())
}

#[test]
fn a_duplicate_may_write_only_to_a_plaintext_link() {
    with_watchdog(|| {
        assert_eq!(
            write_to_a_duplicate("sealed = 'off'").unwrap(),
            OwnedFrame::new(prepare(1, 5), "entry".into())
        );
        assert_matches!(write_to_a_duplicate(""), Err(LinkEnd::Violation(_)));
    });
}

#[test]
fn pongs_never_land_inside_the_frames_of_duplicates() {
    const WRITERS: u32 = 2;
    const FRAMES: u32 = 8;
    // More than a socket takes in one write.
    const LEN: usize = 6 << 20;
    with_watchdog(|| {
        let endpoint = |replica| endpoint_with(replica, AUTH, "sealed = 'off'");
        let [(sender, mut receiver), (mut peer_sender, mut peer_receiver)] =
            open_link(&endpoint(0), &endpoint(1));
        let duplicates = (0..WRITERS).map(|_| sender.link().stream().try_clone().unwrap());
        let duplicates: Vec<_> = duplicates.collect();
        let sender = Mutex::new(sender);
        let frame = [prepare(1, LEN).bytes(), &vec![7; LEN][..]].concat();
        thread::scope(|scope| {
            let answering = scope.spawn(|| receive_all(&mut receiver, &sender, |_| ()));
            for duplicate in &duplicates {
                scope.spawn(|| (0..FRAMES).for_each(|_| write_frame(&sender, duplicate, &frame).unwrap()));
            }
            let mut frames = 0;
            let mut pongs = 0;
            while frames < WRITERS * FRAMES || pongs == 0 {
                match peer_receiver.receive().unwrap() {
                    Some(Received::Frame(arrived)) => {
                        assert!(arrived.body() == &frame[256..], "frame {frames} has changed");
                        frames += 1;
                    }
                    Some(Received::Control(ControlMessage::Pong { .. })) => pongs += 1,
                    Some(Received::Control(_)) | None => drop(peer_sender.ping().unwrap()),
                }
            }
            peer_sender.goodbye(GoodbyeReason::SHUTDOWN).unwrap();
            assert_eq!(answering.join().unwrap().unwrap(), GoodbyeReason::SHUTDOWN);
        });
    });
}
