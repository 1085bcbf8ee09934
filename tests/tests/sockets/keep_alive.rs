//! Tests of the two halves of `blocking::keep_alive`. `tests/guarantees` covers what it shares with other links.

use std::thread;

use replink_tests::frames::plain;
use replink_tests::links::{AUTH, endpoint, endpoint_with, shake_hands};
use replink_tests::watchdog::with_watchdog;
use replink_transport::blocking::{self, LiveReceiver, LiveSender, SendFailure};

const PATIENT: &str = "heartbeat_interval = \"10ms\"\nheartbeat_timeout = \"1h\"";

fn open(settings: &str) -> (LiveSender, LiveReceiver, blocking::Sender, blocking::Receiver) {
    let own = endpoint_with(1, AUTH, settings);
    let (dialed, accepted) = shake_hands(&endpoint(0, AUTH), &own);
    let (sender, receiver) = blocking::keep_alive(accepted.unwrap(), &own).unwrap();
    let (peer_sender, peer_receiver) = blocking::open(dialed.unwrap(), own.outbound_limits()).unwrap();
    (sender, receiver, peer_sender, peer_receiver)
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
