//! Tests of TCP self-connection. When a process dials a closed local port, the kernel may choose that same
//! port as the source, which connects the socket to itself.
//!
//! The tests force this in a network namespace that has only one ephemeral port. They are skipped where
//! namespaces are not available.

use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use replink_frame::ReplicaId;
use replink_handshake::DialTarget;
use replink_tests::alone::{dial_only_from, in_own_network, is_free};
use replink_tests::links::AUTH;
use replink_tests::nodes::{ClusterFixture, Replica, Seen, poll_until};
use replink_tests::watchdog::{test_deadline, with_watchdog};
use replink_transport::blocking;
use replink_transport::config::DriverChoice;
use replink_transport::driver::{Driver, SystemDriver, Token};
use replink_transport::exchange::UnreachableReason;
use replink_transport::node::NodeOptions;
use socket2::SockRef;

#[test]
fn self_connection_is_reported_as_refused() {
    in_own_network(|| with_watchdog(dial_own_port));
}

fn dial_own_port() {
    let mut fixture = ClusterFixture::new(2, "");
    let address = fixture.address(1);
    fixture.close(1);
    dial_only_from(address);
    // Confirm that a plain `connect` does connect to itself here.
    let itself = TcpStream::connect(address).unwrap();
    assert_eq!(itself.local_addr().unwrap(), itself.peer_addr().unwrap());
    SockRef::from(&itself).set_linger(Some(Duration::ZERO)).unwrap();
    drop(itself);

    let target = DialTarget::new(ReplicaId(1));
    let failed = blocking::connect(&fixture.endpoint(0, 1), target, &[address], test_deadline()).unwrap_err();
    assert_eq!(failed.reason(), UnreachableReason::Refused, "{failed}");

    for driver in ["auto", "poll"] {
        let link = format!("driver = \"{driver}\"\nreconnect_min = \"1ms\"\nreconnect_max = \"2ms\"\n");
        let options = NodeOptions::new(ReplicaId(0));
        let mut node = [Replica::start(&fixture, fixture.config(AUTH, &link), options, 1)];
        let failures = |one: &Replica| one.handle().stats().dial_failures;
        poll_until(&mut node, "20 dials have failed", |node| {
            failures(&node[0]).iter().map(|(.., count)| count).sum::<u64>() >= 20
        });
        for (_, reason, count) in failures(&node[0]) {
            assert!(count == 0 || reason == UnreachableReason::Refused, "{driver}: {reason:?}");
        }
        assert_eq!(node[0].count(|seen| matches!(seen, Seen::Rejected(_) | Seen::Up(_))), 0, "{driver}");
        assert_eq!(node[0].handle().stats().accepted, 0);
        drop(node);
        assert!(is_free(address), "{driver}");
    }
}

/// A connect can be cancelled before the driver checks for self-connection, at shutdown or when a reload
/// changes the address.
#[test]
fn cancelled_self_connection_leaves_the_port_free() {
    in_own_network(|| {
        let mut taken = Vec::new();
        for (choice, port) in [(DriverChoice::Auto, 7101), (DriverChoice::Poll, 7102)] {
            let address = SocketAddr::from(([127, 0, 0, 1], port));
            dial_only_from(address);
            let mut driver = SystemDriver::choose(choice, Duration::ZERO, 1).unwrap().remove(0);
            drop(driver.connect(Token(1), address, None).unwrap());
            // `io_uring` submits the connect only now, followed by its cancellation.
            driver.wait(Some(Duration::ZERO), &mut Vec::new()).unwrap();
            let name = driver.name();
            drop(driver);
            taken.extend((!is_free(address)).then_some(name));
        }
        assert!(taken.is_empty(), "the port is still taken with {taken:?}");
    });
}
