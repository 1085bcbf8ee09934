//! Tests of `blocking::keep_alive`, against a peer that does only what the test tells it to.

use std::io::Write;
use std::thread;

use replink_frame::GoodbyeReason;
use replink_handshake::ControlMessage;
use replink_tests::frames::plain;
use replink_tests::links::{AUTH, Got, endpoint, endpoint_with, receive, shake_hands};
use replink_tests::nodes::heartbeats;
use replink_tests::watchdog::with_watchdog;
use replink_transport::blocking::{self, LinkEnd, LiveReceiver, LiveSender, SendFailure};

const PATIENT: &str = "heartbeat_interval = \"10ms\"\nheartbeat_timeout = \"1h\"";

fn open(settings: &str) -> (LiveSender, LiveReceiver, blocking::Sender, blocking::Receiver) {
    let own = endpoint_with(1, AUTH, settings);
    let (dialed, accepted) = shake_hands(&endpoint(0, AUTH), &own);
    let (sender, receiver) = blocking::keep_alive(accepted.unwrap(), &own).unwrap();
    let (peer_sender, peer_receiver) = blocking::open(dialed.unwrap(), own.outbound_limits()).unwrap();
    (sender, receiver, peer_sender, peer_receiver)
}

/// Receives until a control frame matches `is_wanted`. Returns the number of application frames before it.
fn await_control(receiver: &mut blocking::Receiver, is_wanted: impl Fn(ControlMessage) -> bool) -> usize {
    let mut frames = 0;
    loop {
        match receive(receiver).unwrap() {
            Got::Control(control) if is_wanted(control) => return frames,
            Got::Control(_) => {}
            Got::Frame(_) => frames += 1,
        }
    }
}

#[test]
fn a_link_pings_while_nobody_receives_and_answers_once_somebody_does() {
    with_watchdog(|| {
        let (_sender, mut receiver, mut peer_sender, mut peer_receiver) = open(PATIENT);
        for _ in 0..3 {
            await_control(&mut peer_receiver, |control| matches!(control, ControlMessage::Ping { .. }));
        }
        let receiving = thread::spawn(move || receiver.receive().map(drop));
        let counter = peer_sender.ping().unwrap().unwrap();
        await_control(&mut peer_receiver, |control| control == ControlMessage::Pong { echo: counter });

        peer_sender.goodbye(GoodbyeReason::OPERATOR).unwrap();
        await_control(&mut peer_receiver, |control| {
            control == ControlMessage::Goodbye(GoodbyeReason::OPERATOR)
        });
        assert!(matches!(receiving.join().unwrap(), Err(LinkEnd::Left(GoodbyeReason::OPERATOR))));
    });
}

#[test]
fn receiving_does_not_wait_for_a_write_that_is_stuck() {
    with_watchdog(|| {
        let (sender, mut receiver, mut peer_sender, mut peer_receiver) = open(PATIENT);
        let (header, body) = plain(48 << 20, 5);
        let sending = thread::spawn(move || sender.send(&header, body));
        // Once part of the frame has arrived, the sender holds the write side until the peer reads on.
        while !peer_receiver.is_arriving() {
            peer_receiver.receive().unwrap();
        }
        for fill in 0..200 {
            peer_sender.ping().unwrap();
            peer_sender.send(&plain(1, fill).0, plain(1, fill).1).unwrap();
            assert_eq!(receiver.receive().unwrap().body(), [fill]);
        }
        assert!(!sending.is_finished());
        drop(receiver);
        assert!(matches!(sending.join().unwrap(), Err(SendFailure::Io(_))));
    });
}

#[test]
fn a_silent_peer_ends_the_link_and_a_stuck_send() {
    with_watchdog(|| {
        let (sender, mut receiver, _peer_sender, _peer_receiver) = open(&heartbeats(20, 200));
        let (header, body) = plain(48 << 20, 5);
        let sending = thread::spawn(move || sender.send(&header, body));
        assert!(matches!(receiver.receive(), Err(LinkEnd::Silent(_))));
        assert!(matches!(receiver.receive(), Err(LinkEnd::Over)));
        assert!(sending.join().unwrap().is_err());
    });
}

#[test]
fn a_retired_key_ends_the_link_with_a_goodbye_and_loses_no_frame() {
    with_watchdog(|| {
        let (sender, mut receiver, mut peer_sender, mut peer_receiver) = open(PATIENT);
        let (header, body) = plain(5, 5);
        sender.reload(&endpoint_with(1, AUTH, PATIENT));
        sender.send(&header, body.clone()).unwrap();
        sender.reload(&endpoint_with(
            1,
            "shared_secret = \"another secret, which is as long as it must be\"",
            PATIENT,
        ));
        assert!(matches!(sender.send(&header, body.clone()), Err(SendFailure::Refused(_))));

        let goodbye = ControlMessage::Goodbye(GoodbyeReason::KEY_RETIRED);
        assert_eq!(await_control(&mut peer_receiver, |control| control == goodbye), 1);
        peer_sender.send(&header, body.clone()).unwrap();
        peer_sender.goodbye(GoodbyeReason::KEY_RETIRED).unwrap();
        assert_eq!(receiver.receive().unwrap().body(), body);
        assert!(matches!(receiver.receive(), Err(LinkEnd::Left(GoodbyeReason::KEY_RETIRED))));
    });
}

#[test]
fn a_violation_is_answered_with_a_goodbye() {
    with_watchdog(|| {
        let (_sender, mut receiver, peer_sender, mut peer_receiver) = open(PATIENT);
        peer_sender.link().stream().write_all(&[0xff; 300]).unwrap();
        assert!(matches!(receiver.receive(), Err(LinkEnd::Violation(_))));
        let goodbye = ControlMessage::Goodbye(GoodbyeReason::PROTOCOL_VIOLATION);
        await_control(&mut peer_receiver, |control| control == goodbye);
    });
}
