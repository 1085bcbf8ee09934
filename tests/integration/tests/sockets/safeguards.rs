//! Tests that the safeguards of `[cluster.auth]` apply to links without a node, or cause a warning.

use std::assert_matches;
use std::io::Read;
use std::net::TcpStream;
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Instant;

use replink_frame::ReplicaId;
use replink_handshake::{Availability, ChannelBinding};
use replink_tests::links::{self, AUTH, shake_hands, sockets};
use replink_tests::nodes::{ClusterFixture, Replica};
use replink_tests::warnings::Warnings;
use replink_tests::watchdog::{test_deadline, with_watchdog};
use replink_transport::exchange::{AcceptFailure, Accepting, StreamError};
use replink_transport::{Endpoint, Link, NodeOptions, blocking};

const ODD_SECRET: &str = "shared_secret = 'a-secret-for-tests-32-bytes-or-more '";

fn endpoint(replica: u8, auth: &str) -> Endpoint {
    links::endpoint(replica, &format!("{AUTH}\n{auth}"))
}

/// Returns the client's end and the server's end of a connection.
fn connection() -> (TcpStream, Link) {
    let (client, server) = sockets();
    (client, Link::new(server).unwrap())
}

/// Lets a holder of the key dial `acceptor`.
fn handshake(acceptor: &Endpoint) -> Result<(), AcceptFailure> {
    let (_dialed, accepted) = shake_hands(&endpoint(0, ""), acceptor);
    accepted.map(drop)
}

fn count(warnings: &[String], text: &str) -> usize {
    warnings.iter().filter(|warning| warning.contains(text)).count()
}

#[test]
fn only_an_allowed_address_is_accepted() {
    with_watchdog(|| {
        let acceptor = endpoint(1, "allow = ['127.0.0.1']");
        handshake(&acceptor).unwrap();

        let acceptor = endpoint(1, "allow = ['192.0.2.0/24']");
        let failure = handshake(&acceptor).unwrap_err();
        assert!(failure.to_string().contains("cluster.auth.allow"), "{failure}");

        let (mut client, server) = connection();
        let keys = Arc::default();
        let failure =
            blocking::accept_trying_keys(server, &acceptor, Availability::Open, &keys, test_deadline());
        assert!(failure.unwrap_err().to_string().contains("cluster.auth.allow"));
        assert_eq!(client.read_to_end(&mut Vec::new()).unwrap(), 0);
    });
}

#[test]
fn the_handshake_timeout_shortens_a_later_deadline() {
    with_watchdog(|| {
        let acceptor = endpoint(1, "handshake_timeout = '50ms'");
        let (_silent, server) = connection();
        let deadline = test_deadline();
        let failure = blocking::accept(server, &acceptor, Availability::Open, deadline).unwrap_err();
        assert_matches!(failure, AcceptFailure::Stream(StreamError::TimedOut { .. }));
        assert!(Instant::now() < deadline);
    });
}

#[test]
fn clones_of_an_endpoint_share_the_limit_on_pending_connections() {
    with_watchdog(|| {
        let acceptor = endpoint(1, "max_pending = 1\nhandshake_timeout = '1h'");
        let (failed, failures) = mpsc::channel();
        let silent_clients = [(); 2].map(|()| {
            let (client, server) = connection();
            let acceptor = acceptor.clone();
            let failed = failed.clone();
            thread::spawn(move || {
                let result = blocking::accept(server, &acceptor, Availability::Open, test_deadline());
                failed.send(result.unwrap_err()).unwrap();
            });
            client
        });
        let refusal = failures.recv().unwrap();
        assert!(refusal.to_string().contains("max_pending"), "{refusal}");

        // Both a failure and a success free the slot.
        drop(silent_clients);
        assert_matches!(failures.recv().unwrap(), AcceptFailure::Stream(_));
        handshake(&acceptor).unwrap();
        handshake(&acceptor).unwrap();
    });
}

#[test]
fn an_exchange_without_a_gate_warns_once_of_each_configured_limit() {
    let warnings_with = |auth| {
        let acceptor = endpoint(1, auth);
        Warnings::of(|| {
            for _ in 0..3 {
                drop(Accepting::new((), &acceptor, ChannelBinding::None, test_deadline()));
            }
        })
    };
    assert_eq!(warnings_with(""), [""; 0]);
    assert_eq!(count(&warnings_with("allow = ['127.0.0.1']"), "cluster.auth.allow"), 1);
    assert_eq!(count(&warnings_with("max_pending = 99"), "cluster.auth.max_pending"), 1);
    assert_eq!(count(&warnings_with("max_pending_per_address = 2"), "max_pending_per_address"), 1);
}

#[test]
fn an_endpoint_logs_the_same_warnings_as_a_node() {
    let fixture = ClusterFixture::new(2, "");
    for auth in [ODD_SECRET, "enabled = false", &format!("{AUTH}\nmigrating = true\nmin_version = 1")] {
        let config = fixture.config(auth, "");
        let of_endpoint = Warnings::of(|| drop(config.endpoint(ReplicaId(1), None, 7)));
        let of_node =
            Warnings::of(|| drop(Replica::start(&fixture, config, NodeOptions::new(ReplicaId(1)), 1)));
        assert!(!of_endpoint.is_empty(), "{auth}");
        for warning in of_endpoint {
            assert_eq!(count(&of_node, &warning), 1, "{warning}");
        }
    }
}
