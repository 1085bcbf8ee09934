//! Tests of the configured source address, from which a replica dials.

use std::net::IpAddr;
use std::time::Duration;

use replink_frame::ReplicaId;
use replink_handshake::DialTarget;
use replink_tests::links::AUTH;
use replink_tests::nodes::{ClusterFixture, FAST_RECONNECT, Replica, poll_until, poll_while};
use replink_tests::skip::has_other_loopback_addresses;
use replink_tests::watchdog::{test_deadline, with_watchdog};
use replink_transport::blocking;
use replink_transport::config::Config;
use replink_transport::node::NodeOptions;

const SOURCE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(127, 0, 0, 2));

fn config(fixture: &ClusterFixture, source: Option<IpAddr>) -> Config {
    // Allow only `SOURCE`, so that a link proves which address was used.
    let auth = format!("{AUTH}\nallow = [\"{SOURCE}\"]");
    let mut config = fixture.config(&auth, FAST_RECONNECT);
    config.source = source;
    config
}

#[test]
fn node_dials_from_the_source_address_set_by_a_reload() {
    if !has_other_loopback_addresses() {
        return;
    }
    with_watchdog(|| {
        let fixture = ClusterFixture::new(2, "");
        let start = |id, source| {
            Replica::start(&fixture, config(&fixture, source), NodeOptions::new(ReplicaId(id)), 1)
        };
        let mut replicas = [start(0, None), start(1, None)];
        for _ in 0..10 {
            for replica in &mut replicas {
                replica.poll(Duration::from_millis(1));
            }
        }
        assert_eq!(replicas[1].ups().count(), 0, "only 127.0.0.2 is allowed");
        replicas[0].handle().reload(config(&fixture, Some(SOURCE))).unwrap();
        poll_until(&mut replicas, "the nodes are linked", |all| all.iter().all(|one| one.links() == 1));
        assert_eq!(replicas[1].ups().next().unwrap().address.ip(), SOURCE);
    });
}

#[test]
fn blocking_driver_dials_from_the_source_address() {
    if !has_other_loopback_addresses() {
        return;
    }
    with_watchdog(|| {
        let fixture = ClusterFixture::new(2, "");
        let options = NodeOptions::new(ReplicaId(1));
        let mut replicas = [Replica::start(&fixture, config(&fixture, None), options, 1)];
        let endpoint = config(&fixture, Some(SOURCE)).endpoint(ReplicaId(0), None, 5).unwrap();
        let address = fixture.address(1);
        let dialed = poll_while(&mut replicas, || {
            blocking::connect(&endpoint, DialTarget::new(ReplicaId(1)), &[address], test_deadline()).unwrap()
        });
        assert_eq!(dialed.link().stream().local_addr().unwrap().ip(), SOURCE);
        poll_until(&mut replicas, "the link is up", |all| all[0].links() == 1);
        assert_eq!(replicas[0].ups().next().unwrap().address.ip(), SOURCE);
    });
}
