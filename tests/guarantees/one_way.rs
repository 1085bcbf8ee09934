//! The promises about calls that only one way has.

use std::io::{ErrorKind, Write};
use std::thread;
use std::time::Duration;

use compio::driver::{DriverType, ProactorBuilder};
use futures_lite::future::zip;
use replink_compio::LinkEndpoint;
use replink_tests::descriptors::with_descriptors;
use replink_tests::links::{AUTH, endpoint_with, shake_hands};
use replink_tests::nodes::ClusterFixture;
use replink_tests::timeouts::{timed_out, with_growing_times};
use replink_tests::watchdog::with_watchdog;
use replink_transport::{ReplicaId, blocking};

use crate::support::frames::{BULK, assert_same, frames};
use crate::support::settings::{PATIENT, TIGHT};
use crate::ways::compio::runtime;

/// Such a link has no thread that writes by itself, so the server can make the sender and the duplicate take
/// turns.
#[test]
fn a_duplicate_writes_between_the_frames_of_an_unsealed_link_from_open() {
    with_watchdog(|| {
        let settings = format!("{PATIENT}\n{TIGHT}\nsealed = 'off'");
        let [own, other] = [1, 0].map(|replica| endpoint_with(replica, AUTH, &settings));
        let (dialed, accepted) = shake_hands(&other, &own);
        let (mut sender, _receiver) = blocking::open(accepted.unwrap(), own.outbound_limits()).unwrap();
        let mut duplicate = sender.link().stream().try_clone().unwrap();
        let (_peer_sender, mut peer) = blocking::keep_alive(dialed.unwrap(), &other).unwrap();
        let expected = frames(20, 4 * BULK);
        let written = expected.clone();
        let writing = thread::spawn(move || {
            for pair in written.chunks(2) {
                sender.send(&pair[0].header, pair[0].body.clone()).unwrap();
                sender.ping().unwrap();
                let bytes = [&pair[1].header.bytes()[..], &pair[1].body].concat();
                let mut rest = &bytes[..];
                while !rest.is_empty() {
                    match duplicate.write(rest) {
                        Ok(count) => rest = &rest[count..],
                        Err(error)
                            if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {}
                        Err(error) => panic!("{error}"),
                    }
                }
            }
        });
        let receive = |_| {
            thread::sleep(Duration::from_millis(10)); // The writes wait meanwhile, in the middle of a frame.
            peer.receive().unwrap().into_owned()
        };
        let arrived: Vec<_> = (0..expected.len()).map(receive).collect();
        assert_same(&arrived, &expected);
        writing.join().unwrap();
    });
}

/// Each `detach` cancels a read, and there are more of those than the submission queue of `io_uring` holds.
#[test]
fn many_compio_links_detach_at_once() {
    const LINKS: usize = 48;
    with_descriptors(5 * LINKS, || {
        with_growing_times(|scale| {
            for driver in [DriverType::IoUring, DriverType::Poll] {
                let mut proactor = ProactorBuilder::new();
                proactor.capacity(16);
                let Some(runtime) = runtime(driver, proactor) else { continue };
                runtime.block_on(async {
                    let fixture = ClusterFixture::new(2, "");
                    let config = fixture.config(AUTH, "heartbeat_interval = '0s'");
                    let [zero, one] = [0, 1].map(|id| LinkEndpoint::new(&config, ReplicaId(id), 7).unwrap());
                    let listener = compio::net::TcpListener::from_std(fixture.listener(1)).unwrap();
                    let mut near = Vec::new();
                    let mut far = Vec::new();
                    for _ in 0..LINKS {
                        let accepting = async { one.accept(listener.accept().await.unwrap().0).await };
                        let (dialed, accepted) =
                            zip(zero.dial(ReplicaId(1), [fixture.address(1)]), accepting).await;
                        near.push(dialed.unwrap());
                        far.push(accepted.unwrap());
                    }
                    compio::time::sleep(Duration::from_millis(100)).await;
                    let tasks: Vec<_> =
                        near.into_iter().map(|link| compio::runtime::spawn(link.detach())).collect();
                    let detaching = async {
                        let mut detached = Vec::new();
                        for task in tasks {
                            detached.push(task.await.unwrap().unwrap());
                        }
                    };
                    if compio::time::timeout(Duration::from_secs(3) * scale, detaching).await.is_err() {
                        timed_out("a call of `detach` has not returned");
                    }
                });
            }
        });
    });
}
