//! Tests of the two halves of `blocking::keep_alive`. `tests/guarantees` covers what it shares with other
//! links.

use std::assert_matches;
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
        // `is_arriving` would not show that, because it is also true of a ping that has been read ahead.
        let mut last_ping_end = 0;
        while peer_receiver.received_bytes() < last_ping_end + (1 << 20) {
            if peer_receiver.receive().unwrap().is_some() {
                last_ping_end = peer_receiver.received_bytes();
            }
        }
        for fill in 0..200 {
            peer_sender.ping().unwrap();
            peer_sender.send(&plain(1, fill).0, plain(1, fill).1).unwrap();
            assert_eq!(receiver.receive().unwrap().body(), [fill]);
        }
        assert!(!sending.is_finished());
        drop(receiver);
        assert_matches!(sending.join().unwrap(), Err(SendFailure::Io(_)));
    });
}

/// Returns how often the calling thread has gone to sleep.
#[cfg(target_os = "linux")]
fn sleeps() -> Option<usize> {
    let status = std::fs::read_to_string("/proc/thread-self/status").ok()?;
    status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"))?.trim().parse().ok()
}

#[test]
#[cfg(target_os = "linux")]
fn a_finished_send_wakes_only_the_next_of_the_waiting_threads() {
    const THREADS: usize = 48;
    const FRAMES: usize = 20;
    if sleeps().is_none() {
        return replink_tests::skip::skipped("/proc does not count a thread's context switches");
    }
    with_watchdog(|| {
        let (sender, _receiver, _peer_sender, mut peer_receiver) = open("heartbeat_interval = \"0s\"");
        let started = std::sync::Barrier::new(THREADS + 1);
        // Together these frames fill the socket, so the threads must wait for each other.
        let (header, body) = plain(32 << 10, 5);
        let send_and_count_sleeps = || {
            started.wait();
            for _ in 0..FRAMES {
                sender.send(&header, body.clone()).unwrap();
            }
            sleeps().unwrap()
        };
        let total: usize = thread::scope(|scope| {
            let threads: Vec<_> = (0..THREADS).map(|_| scope.spawn(send_and_count_sleeps)).collect();
            started.wait();
            for _ in 0..THREADS * FRAMES {
                replink_tests::links::receive(&mut peer_receiver).unwrap();
            }
            threads.into_iter().map(|thread| thread.join().unwrap()).sum()
        });
        // A send waits once for its turn, and sometimes for a lock or the socket.
        let for_each_frame = total / (THREADS * FRAMES);
        assert!(for_each_frame < 6, "{for_each_frame} sleeps for each frame");
    });
}
