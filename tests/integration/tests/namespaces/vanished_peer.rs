//! Tests that TCP timeouts detect a vanished host on a link from `blocking::open`. `tests/guarantees` covers
//! the others.
//!
//! The test takes down the only interface of its own network namespace, and is skipped if it cannot create
//! one.

use std::assert_matches;
use std::io;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use replink_tests::alone::in_own_network;
use replink_tests::links::{ACCEPTOR, AUTH, endpoint, shake_hands};
use replink_tests::nodes::prepare;
use replink_transport::blocking::{self, LinkEnd, Receiver};

/// A generous deadline. With its default settings, the kernel would take at least 15 minutes.
const NOTICED_WITHIN: Duration = Duration::from_secs(90);

#[test]
fn vanished_host_is_detected_without_heartbeats() {
    in_own_network(vanish);
}

fn vanish() {
    let link = || {
        let (dialed, accepted) = shake_hands(&endpoint(0, AUTH), &endpoint(ACCEPTOR, AUTH));
        let limits = endpoint(0, AUTH).outbound_limits();
        let [dialed, accepted] =
            [dialed.unwrap(), accepted.unwrap()].map(|link| blocking::open(link, limits).unwrap());
        (dialed, accepted)
    };
    let ((_idle, receives_nothing), _theirs) = link();
    let ((mut sends, receives), _theirs) = link();
    ip(&["link", "set", "lo", "down"]);
    let began = Instant::now();
    sends.send(&prepare(1, 5), Bytes::from_static(b"hello")).unwrap();
    thread::scope(|scope| {
        for mut receiver in [receives_nothing, receives] {
            scope.spawn(move || {
                let end = end_of(&mut receiver, began);
                assert_matches!(&end, LinkEnd::Io(error) if error.kind() == io::ErrorKind::TimedOut);
                assert!(began.elapsed() > Duration::from_secs(15), "after {:?}", began.elapsed());
            });
        }
    });
}

fn end_of(receiver: &mut Receiver, began: Instant) -> LinkEnd {
    loop {
        match receiver.receive() {
            Ok(_) => assert!(began.elapsed() < NOTICED_WITHIN, "the dead link was not detected"),
            Err(end) => return end,
        }
    }
}

fn ip(arguments: &[&str]) {
    assert!(Command::new("ip").args(arguments).status().unwrap().success());
}
