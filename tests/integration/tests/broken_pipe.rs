//! Checks that writing to a closed socket returns an error and does not raise `SIGPIPE`.
//!
//! This test has its own binary because it changes the signal's disposition for the whole process.
#![cfg(target_os = "linux")]
#![allow(unsafe_code, reason = "the standard library does not set signal handlers")]
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::assert_matches;
use std::io;

use replink_tests::frames::plain;
use replink_tests::links::{ACCEPTOR, AUTH, endpoint, open_link};
use replink_tests::watchdog::with_watchdog;
use replink_transport::blocking::SendFailure;

unsafe extern "C" {
    fn signal(number: i32, action: usize) -> usize;
}

const SIGPIPE: i32 = 13;
const DEFAULT_ACTION: usize = 0;

#[test]
fn writing_to_a_closed_peer_fails_without_sigpipe() {
    // SAFETY: this is the C library's `signal`, and the default action installs no handler.
    unsafe { signal(SIGPIPE, DEFAULT_ACTION) };
    with_watchdog(|| {
        let [(mut sender, _receiver), theirs] = open_link(&endpoint(0, AUTH), &endpoint(ACCEPTOR, AUTH));
        drop(theirs);
        let (header, body) = plain(1000, 1);
        let failed = loop {
            match sender.send(&header, body.clone()) {
                Ok(()) => {} // the kernel has not yet learned that the peer closed
                Err(SendFailure::Io(error)) => break error,
                Err(refused) => panic!("{refused}"),
            }
        };
        assert_matches!(failed.kind(), io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset);
    });
}
