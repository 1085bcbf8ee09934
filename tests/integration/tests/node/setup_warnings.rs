//! Warnings about setups that load but cannot work, and listening on both address families.

use std::assert_matches;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream};
use std::time::Duration;

use replink_frame::ReplicaId;
use replink_tests::alone::{alone, in_own_network};
use replink_tests::links::AUTH;
use replink_tests::nodes::{ClusterFixture, FAST_RECONNECT, Replica};
use replink_transport::config::Config;
use replink_transport::node::{Node, NodeOptions, Warning, check_own_address};

/// Polls a replica until it has handled its pending commands, and returns its warnings of one kind.
fn warnings(replica: &mut Replica, kind: &str) -> Vec<Warning> {
    for _ in 0..3 {
        replica.poll(Duration::ZERO);
    }
    replica.warnings().filter(|warning| warning.kind() == kind).cloned().collect()
}

/// Returns the configuration of a lone replica 0 with the given addresses.
fn lone_replica(listen: &str, advertised: &str) -> Config {
    let mut config = ClusterFixture::new(1, "").config(AUTH, FAST_RECONNECT);
    config.listen = Some(listen.parse().unwrap());
    config.nodes[0].address = advertised.parse().unwrap();
    config
}

#[test]
fn a_listener_that_peers_cannot_reach_is_detected() {
    for (listen, advertised, is_mismatch) in [
        ("0.0.0.0:7400", "[2001:db8::1]:7400", true),
        ("0.0.0.0:7400", "v6.example:7400", true),
        ("[2001:db8::1]:7400", "192.0.2.1:7400", true),
        ("127.0.0.1:7400", "192.0.2.1:7400", true),
        ("[::]:7400", "192.0.2.1:7400", false),
        ("[::]:7400", "v6.example:7400", false),
        ("0.0.0.0:7400", "192.0.2.1:7400", false),
        // A NAT, and a local proxy.
        ("198.51.100.1:7400", "192.0.2.1:17400", false),
        ("127.0.0.1:7400", "127.0.0.1:17400", false),
    ] {
        let resolve = |_: &_| Some(vec!["[2001:db8::1]:7400".parse().unwrap()]);
        let mismatch = check_own_address(&lone_replica(listen, advertised), ReplicaId(0), &resolve);
        assert_eq!(mismatch.is_some(), is_mismatch, "{listen} for {advertised}: {mismatch:?}");
    }
}

#[test]
fn a_node_that_listens_on_the_wrong_family_warns_at_start() {
    let fixture = ClusterFixture::new(1, "");
    let config = lone_replica("127.0.0.1:7400", "[::1]:7400");
    let mut replica = Replica::start(&fixture, config, NodeOptions::new(ReplicaId(0)), 1);
    let warnings = warnings(&mut replica, "own_address");
    assert_matches!(&warnings[..], [warning] if warning.to_string().contains("cluster.listen"), "{warnings:?}");
}

#[test]
fn the_ipv6_wildcard_accepts_ipv4_despite_bindv6only() {
    in_own_network(|| {
        // The setting belongs to this network namespace. A kernel without IPv6 does not have it.
        let has_ipv6 = std::fs::write("/proc/sys/net/ipv6/bindv6only", "1").is_ok();
        let node =
            Node::bind(lone_replica("[::]:7400", "127.0.0.1:7400"), NodeOptions::new(ReplicaId(0))).unwrap();
        let port = node.local_address().port();
        TcpStream::connect(SocketAddr::from((Ipv4Addr::LOCALHOST, port))).unwrap();
        if has_ipv6 {
            TcpStream::connect(SocketAddr::from((Ipv6Addr::LOCALHOST, port))).unwrap();
        }
    });
}

#[test]
fn links_that_exceed_the_descriptor_limit_cause_a_warning_at_start() {
    alone(Some(128), || {
        for (lanes, fits) in [(8, true), (64, false)] {
            let fixture = ClusterFixture::new(3, "");
            let config = fixture.config(AUTH, &format!("lanes = {lanes}"));
            let mut replica = Replica::start(&fixture, config, NodeOptions::new(ReplicaId(2)), 1);
            match &warnings(&mut replica, "resource_limit")[..] {
                [] if fits => {}
                [Warning::DescriptorLimit { needed: 129.., limit: 128 }] if !fits => {}
                warnings => panic!("{lanes} lanes: {warnings:?}"),
            }
        }
    });
}
