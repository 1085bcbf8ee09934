//! Nobody gets less protection than his file says without an error or a warning, by whatever way links are made: here
//! the blocking driver, whole nodes, and codecs by hand. The crate for tokio has the same test of its
//! own, and that for C one of what its node logs.
#![allow(clippy::similar_names, reason = "who dials is the dialer, and what comes of it is dialed")]

use std::net::{Ipv4Addr, TcpListener};

use replink_frame::{Flags, ReplicaId};
use replink_handshake::Peer;
use replink_tests::links::{ACCEPTOR, AUTH, endpoint_with, shake_hands};
use replink_tests::nodes::{Ground, QUICK, Replica, poll_until};
use replink_tests::warnings::Warnings;
use replink_tests::watchdog::watched;
use replink_transport::Endpoint;
use replink_transport::mesh::MeshWarning;
use replink_transport::node::{Node, NodeOptions, Warning};

const OFF: &str = "sealed = \"off\"\n";
const REQUIRED: &str = "sealed = \"required\"\n";
const NO_SECRECY: &str = "forward_secrecy = \"off\"\n";

/// What two ends say in `[cluster.link]`; whether there is a link, and whether each of them is to be warned of it.
const CASES: [(&str, &str, Option<[bool; 2]>); 7] = [
    ("", "", Some([false, false])),
    (REQUIRED, "", Some([false, false])),
    ("", OFF, Some([true, false])),
    (OFF, "", Some([false, true])),
    (OFF, OFF, Some([false, false])),
    (REQUIRED, OFF, None),
    ("", NO_SECRECY, Some([true, false])),
];

#[test]
fn the_blocking_driver_says_what_a_link_lacks() {
    for (ours, theirs, expected) in CASES {
        let (dialer, acceptor) = (endpoint_with(0, AUTH, ours), endpoint_with(ACCEPTOR, AUTH, theirs));
        let mut up = false;
        // The other end is another thread, whose log nobody listens to here.
        let told = Warnings::of(|| up = shake_hands(&dialer, &acceptor).0.is_ok());
        assert_eq!(
            (up, told.len()),
            (expected.is_some(), usize::from(expected.is_some_and(|[near, _]| near))),
            "{told:?}"
        );
        assert!(told.iter().all(|text| text.contains("weaker than configured")), "{told:?}");
    }
    // With authentication off on both ends there is no key, no seal, and a warning of who lets in.
    let (open, open_too) =
        (endpoint_with(0, "enabled = false", ""), endpoint_with(ACCEPTOR, "enabled = false", ""));
    let (dialed, accepted) = shake_hands(&open, &open_too);
    let told = |endpoint: &Endpoint, peer: &Peer| endpoint.warnings(peer, false).collect::<Vec<_>>();
    assert!(told(&open, dialed.as_ref().unwrap().peer()).is_empty());
    let told = told(&open_too, accepted.as_ref().unwrap().peer());
    assert!(matches!(&told[..], [only] if only.contains("without authentication")), "{told:?}");
    assert!(dialed.unwrap().peer().flags == Flags::NONE && accepted.unwrap().peer().flags == Flags::NONE);
}

#[test]
fn who_drives_codecs_can_ask_what_a_link_lacks() {
    for (ours, theirs, expected) in CASES {
        let (dialer, acceptor) = (endpoint_with(0, AUTH, ours), endpoint_with(ACCEPTOR, AUTH, theirs));
        let (dialed, accepted) = shake_hands(&dialer, &acceptor);
        let lacks = |endpoint: &Endpoint, peer: &Peer| endpoint.lack(peer, false).is_some();
        match expected {
            Some(expected) => {
                let (dialed, accepted) = (dialed.unwrap(), accepted.unwrap());
                assert_eq!(
                    [lacks(&dialer, dialed.peer()), lacks(&acceptor, accepted.peer())],
                    expected,
                    "{ours:?}, {theirs:?}"
                );
            }
            None => assert!(dialed.is_err() && accepted.is_err()),
        }
    }
}

#[test]
fn a_node_logs_what_its_configuration_leaves_open() {
    let ground = Ground::new(2, "");
    for (auth, is_open) in [(AUTH, false), ("enabled = false", true)] {
        let config = || ground.config(auth, "");
        let check = |told: &[String]| {
            let is_told = told.iter().any(|text| text.contains("authentication is disabled"));
            assert_eq!(is_told, is_open, "{told:?}");
        };
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let mut shards = Vec::new();
        check(&Warnings::of(|| {
            let node = Node::with_listener(config(), NodeOptions::new(ReplicaId(0)), listener).unwrap();
            shards = node.into_shards(1).unwrap();
        }));
        check(&Warnings::of(|| shards[0].handle().reload(config()).unwrap()));
    }
}

#[test]
fn nodes_say_what_a_link_lacks() {
    watched(|| {
        for (ours, theirs, expected) in CASES {
            let ground = Ground::new(2, "");
            let start = |id: u8, link: &str| {
                let config = ground.config(AUTH, &format!("{QUICK}{link}"));
                Replica::start(&ground, config, NodeOptions::new(ReplicaId(id)), 1)
            };
            let mut nodes = [start(0, ours), start(1, theirs)];
            let Some(expected) = expected else {
                poll_until(&mut nodes, "it is refused", |nodes| {
                    nodes.iter().all(|node| node.refusals().count() > 0)
                });
                assert!(nodes.iter().all(|node| node.ups().count() == 0));
                continue;
            };
            poll_until(&mut nodes, "they are connected", |nodes| {
                nodes.iter().all(|node| node.ups().count() == 1)
            });
            let weaker = |node: &Replica| {
                node.warnings().any(|warning| matches!(warning, Warning::Mesh(MeshWarning::Weaker { .. })))
            };
            assert_eq!([weaker(&nodes[0]), weaker(&nodes[1])], expected, "{ours:?}, {theirs:?}");
        }
    });
}
