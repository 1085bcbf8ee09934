//! Tests that a bound link works over a direct TLS session and fails through a relay that terminates TLS.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::process::Command;
use std::sync::Arc;
use std::thread::{self, JoinHandle};

use channel_binding::link::{self, Link};
use channel_binding::tls::{self, Identity};
use channel_binding::{Failure, TlsStream};
use replink_tests::watchdog::{test_deadline, with_watchdog};
use replink_transport::exchange::{AcceptFailure, DialFailure, StreamError};
use replink_transport::frame::{ReplicaId, Status};
use replink_transport::handshake::{ChannelBinding, DialError};
use rustls::ClientConfig;

const SECRET: &[u8] = b"a-secret-for-tests-32-bytes-or-more";

type Outcome = Result<Link<TlsStream>, Failure>;

fn listen() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let address = listener.local_addr().unwrap();
    (listener, address)
}

/// Starts replica 2, which accepts one connection. With `bound`, it uses the channel binding.
fn acceptor(identity: &Identity, bound: bool) -> (SocketAddr, JoinHandle<Outcome>) {
    let ((listener, address), server) = (listen(), identity.server());
    let accepting = thread::spawn(move || {
        let stream = TlsStream::accept(listener.accept().unwrap().0, server, test_deadline())?;
        let binding = if bound { stream.binding()? } else { ChannelBinding::None };
        link::accept(stream, &link::replica(2, SECRET)?, binding)
    });
    (address, accepting)
}

/// Dials as replica 0. With `bound`, it uses the channel binding.
fn dial(address: SocketAddr, client: &Arc<ClientConfig>, bound: bool) -> Outcome {
    let stream = TlsStream::connect(TcpStream::connect(address)?, Arc::clone(client), test_deadline())?;
    let binding = if bound { stream.binding()? } else { ChannelBinding::None };
    link::initiate(stream, &link::replica(0, SECRET)?, ReplicaId(2), binding)
}

/// Starts a relay that terminates TLS towards both ends and forwards handshake frames in alternating
/// directions until one end closes. Its thread returns the number of frames forwarded.
fn relay(identity: &Identity, to: SocketAddr, client: Arc<ClientConfig>) -> (SocketAddr, JoinHandle<usize>) {
    let ((listener, address), server) = (listen(), identity.server());
    let relaying = thread::spawn(move || {
        let dialer = TlsStream::accept(listener.accept().unwrap().0, server, test_deadline()).unwrap();
        let acceptor = TlsStream::connect(TcpStream::connect(to).unwrap(), client, test_deadline()).unwrap();
        assert_ne!(dialer.binding().unwrap(), acceptor.binding().unwrap(), "the sessions share a binding");
        let (mut from, mut to, mut passed) = (dialer, acceptor, 0);
        let mut frame = [0; 256];
        while from.read_exact(&mut frame).is_ok() && to.write_all(&frame).is_ok() {
            passed += 1;
            std::mem::swap(&mut from, &mut to);
        }
        from.close();
        to.close();
        passed
    });
    (address, relaying)
}

fn assert_exchange(dialed: Outcome, accepted: Outcome) {
    let (mut dialed, mut accepted) = (dialed.unwrap(), accepted.unwrap());
    assert_eq!((dialed.peer().replica, accepted.peer().replica), (ReplicaId(2), ReplicaId(0)));
    assert_eq!(dialed.exported().bytes(), accepted.exported().bytes());
    dialed.send(&b"there"[..]).unwrap();
    assert_eq!(accepted.receive().unwrap().body, b"there"[..]);
    accepted.send(vec![7; 50_000]).unwrap();
    assert_eq!(dialed.receive().unwrap().body, vec![7; 50_000]);
}

/// Asserts that the dialer detected the wrong MAC and that the acceptor never received a Finish.
fn assert_dialer_refuses(dialed: Outcome, accepted: Outcome) {
    let dialed = dialed.unwrap_err();
    let failure = dialed.downcast_ref::<DialFailure>();
    assert!(matches!(failure, Some(DialFailure::Handshake(DialError::Mac))), "{dialed}");
    assert_eq!(DialError::Mac.status(), Some(Status::MAC_MISMATCH));
    let accepted = accepted.unwrap_err();
    let failure = accepted.downcast_ref::<AcceptFailure>();
    assert!(
        matches!(failure, Some(AcceptFailure::Stream(StreamError::Closed { .. } | StreamError::Io { .. }))),
        "{accepted}"
    );
}

#[test]
fn direct_session_links_and_both_ends_export_the_same_key() {
    with_watchdog(|| {
        let identity = Identity::generate().unwrap();
        let (address, accepting) = acceptor(&identity, true);
        let dialed = dial(address, &tls::client(&[&identity]).unwrap(), true);
        assert_exchange(dialed, accepting.join().unwrap());
    });
}

#[test]
fn relay_that_terminates_tls_is_detected() {
    with_watchdog(|| {
        let (identity, relay_identity) = (Identity::generate().unwrap(), Identity::generate().unwrap());
        let (address, accepting) = acceptor(&identity, true);
        let (address, relaying) = relay(&relay_identity, address, tls::client(&[&identity]).unwrap());
        // The worst case: the dialer also trusts the relay's certificate.
        let dialed = dial(address, &tls::client(&[&identity, &relay_identity]).unwrap(), true);
        assert_eq!(relaying.join().unwrap(), 2, "only Hello and Challenge were relayed");
        assert_dialer_refuses(dialed, accepting.join().unwrap());
    });
}

/// The control for the test above: it is the binding that detects the relay.
#[test]
fn relay_goes_undetected_without_a_binding() {
    with_watchdog(|| {
        let (identity, relay_identity) = (Identity::generate().unwrap(), Identity::generate().unwrap());
        let (address, accepting) = acceptor(&identity, false);
        let (address, relaying) = relay(&relay_identity, address, tls::client(&[&identity]).unwrap());
        let dialed = dial(address, &tls::client(&[&relay_identity]).unwrap(), false).unwrap();
        let accepted = accepting.join().unwrap().unwrap();
        assert_eq!(dialed.exported().bytes(), accepted.exported().bytes());
        dialed.into_stream().close();
        accepted.into_stream().close();
        assert_eq!(relaying.join().unwrap(), 3);
    });
}

#[test]
fn binding_on_one_side_only_is_refused() {
    for dialer_is_bound in [true, false] {
        with_watchdog(move || {
            let identity = Identity::generate().unwrap();
            let (address, accepting) = acceptor(&identity, !dialer_is_bound);
            let dialed = dial(address, &tls::client(&[&identity]).unwrap(), dialer_is_bound);
            assert_dialer_refuses(dialed, accepting.join().unwrap());
        });
    }
}

/// TLS itself stops a relay whose certificate the dialer does not trust.
#[test]
fn untrusted_certificate_fails_the_tls_handshake() {
    with_watchdog(|| {
        let (identity, relay_identity) = (Identity::generate().unwrap(), Identity::generate().unwrap());
        let (address, accepting) = acceptor(&identity, true);
        assert!(dial(address, &tls::client(&[&relay_identity]).unwrap(), true).is_err());
        assert!(accepting.join().unwrap().is_err());
    });
}

#[test]
fn the_example_runs() {
    let output = Command::new(env!("CARGO_BIN_EXE_channel-binding")).output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(output.status.success() && text.contains("exported keys are equal: true"), "{text}");
}
