//! Tests that a plaintext link gives the sender's bodies back, whatever its peer does.
//!
//! The link does not use a loopback address, so the driver treats it as it would a link to another host.

use std::net::{Ipv4Addr, SocketAddr};
use std::process::Command;
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use replink_frame::{GoodbyeReason, ReplicaId};
use replink_handshake::{DialTarget, Secret};
use replink_tests::alone::in_own_network;
use replink_tests::children::Guard;
use replink_tests::fixtures::SECRET;
use replink_tests::nodes::{Replica, poll_until, poll_while, prepare};
use replink_tests::watchdog::test_deadline;
use replink_transport::blocking::{self, LinkEnd, Receiver, Sender};
use replink_transport::codec::Received;
use replink_transport::config::Policy;
use replink_transport::{Config, Node, NodeOptions};

const HOST: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);
const BODY_LEN: usize = 256 * 1024;

/// Enough frames to overflow the socket buffers.
const FRAMES: u32 = 200;

/// A node that has queued [`FRAMES`] references to `body`, for a peer that has not read any.
struct Backlog {
    node: [Replica; 1],
    body: Bytes,
    peer: (Sender, Receiver),
}

impl Backlog {
    fn new(heartbeat_timeout: Duration) -> Self {
        let mut add_address = Command::new("ip");
        add_address.args(["address", "add", &HOST.to_string(), "dev", "lo"]);
        assert!(add_address.status_guarded().unwrap().success());
        let address = SocketAddr::from((HOST, 7401));
        let mut config = Config::builder("orders")
            .node(ReplicaId(0), SocketAddr::from((HOST, 7400)))
            .node(ReplicaId(1), address)
            .shared_secret(Secret::new(SECRET.to_vec()).unwrap())
            .sealed(Policy::Off)
            .build()
            .unwrap();
        config.link.heartbeat_timeout = heartbeat_timeout;
        let dialer = config.endpoint(ReplicaId(0), None, 7).unwrap();
        let shards = Node::bind(config, NodeOptions::new(ReplicaId(1))).unwrap().into_shards(1).unwrap();
        let mut node = [Replica::of(ReplicaId(1), shards)];
        let link = poll_while(&mut node, || {
            blocking::connect(&dialer, DialTarget::new(ReplicaId(1)), &[address], test_deadline()).unwrap()
        });
        poll_until(&mut node, "the link is up", |node| node[0].ups().count() == 1);

        let body = Bytes::from(vec![7; BODY_LEN]);
        for view in 0..FRAMES {
            node[0].handle().queue(ReplicaId(0), &prepare(view, BODY_LEN), body.clone()).unwrap();
        }
        // A poll writes several frames, so this fills the socket.
        for _ in 0..FRAMES {
            node[0].poll(Duration::from_millis(1));
        }
        Self { node, body, peer: blocking::open(link, dialer.outbound_limits()).unwrap() }
    }
}

const SHORT_TIMEOUT: Duration = Duration::from_secs(5);
const LONG_TIMEOUT: Duration = Duration::from_secs(3600);

#[test]
fn bodies_return_when_the_link_to_a_hung_peer_goes_down() {
    in_own_network(|| {
        let Backlog { mut node, body, peer: _hung } = Backlog::new(SHORT_TIMEOUT);
        poll_until(&mut node, "the link is down", |node| node[0].downs().count() == 1);
        assert!(body.is_unique());
    });
}

#[test]
fn bodies_return_after_a_shutdown_that_a_hung_peer_ignores() {
    in_own_network(|| {
        let Backlog { mut node, body, peer: _hung } = Backlog::new(SHORT_TIMEOUT);
        node[0].handle().shutdown();
        poll_until(&mut node, "the node has stopped", |node| node[0].shards[0].is_stopped());
        assert!(body.is_unique());
    });
}

#[test]
fn bodies_return_when_another_thread_drops_the_shard() {
    in_own_network(|| {
        let Backlog { node, body, peer: _hung } = Backlog::new(LONG_TIMEOUT);
        thread::spawn(move || drop(node)).join().unwrap();
        assert!(body.is_unique());
    });
}

/// The peer has already closed its side, so the node stops as soon as the kernel has taken the last frame.
#[test]
fn a_graceful_close_delivers_the_frames_that_outlast_the_node() {
    in_own_network(|| {
        let Backlog { mut node, body, peer: (sender, mut receiver) } = Backlog::new(LONG_TIMEOUT);
        node[0].handle().shutdown();
        sender.goodbye(GoodbyeReason::SHUTDOWN).unwrap();
        let mut views = Vec::new();
        receiver.set_timeout(Some(Duration::from_millis(1))).unwrap();
        let mut read = || match receiver.receive() {
            Ok(Some(Received::Frame(frame))) => {
                assert!(frame.body() == &body[..]);
                views.push(frame.header().view.get());
                true
            }
            Ok(_) => true,
            Err(LinkEnd::Left(_)) => false,
            Err(end) => panic!("{end}"),
        };
        poll_until(&mut node, "the node has stopped", |node| {
            read();
            node[0].shards[0].is_stopped()
        });
        drop(node);
        assert!(body.is_unique());
        poll_until(&mut [], "the stream has ended", |_| !read());
        assert!(views.into_iter().eq(0..FRAMES));
    });
}
