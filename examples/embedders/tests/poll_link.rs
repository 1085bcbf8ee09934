//! Runs the link for other runtimes against a node and against a `FramedLink`.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::assert_matches;
use std::net::TcpStream;
use std::sync::mpsc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use embedders::poll_link::{Link, accept, initiate};
use replink_tests::links::{ACCEPTOR, AUTH, config_with, endpoint_with, sockets};
use replink_tests::nodes::{ClusterFixture, Replica, poll_until, poll_while, prepare};
use replink_tests::watchdog::{test_deadline, with_watchdog};
use replink_tokio::{FramedLink, LinkEnd, StreamEndpoint};
use replink_transport::frame::GoodbyeReason;
use replink_transport::mesh::Loss;
use replink_transport::{Bytes, DownReason, NodeOptions, OwnedFrame, ReplicaId};

/// No pause of a busy machine reaches this timeout.
const PATIENT: &str = "heartbeat_interval = '10ms'\nheartbeat_timeout = '1h'";

/// The largest body overflows the sockets.
const BODY_LENS: [usize; 4] = [0, 100, 8 << 20, 100];

/// Returns our end of a link with a node that has the id `node_id`, and that node.
fn with_node(node_id: u8) -> (Link, Vec<Replica>) {
    let fixture = ClusterFixture::new(2, "");
    let config = fixture.config(&format!("{AUTH}\nhandshake_timeout = '1h'"), PATIENT);
    let endpoint = config.endpoint(ReplicaId(1 - node_id), None, 7).unwrap();
    let (listener, address) = (fixture.listener(1 - node_id), fixture.address(node_id));
    let mut node = vec![Replica::start(&fixture, config, NodeOptions::new(ReplicaId(node_id)), 1)];
    let link = poll_while(&mut node, || match node_id {
        0 => accept(listener.accept().unwrap().0, &endpoint, test_deadline()),
        _ => initiate(TcpStream::connect(address).unwrap(), &endpoint, ReplicaId(1), test_deadline()),
    });
    poll_until(&mut node, "the link is up", |node| node[0].links() == 1);
    (link.unwrap(), node)
}

/// Returns our end of a link whose other end runs `work` on a thread.
fn with_framed_link<T: Send + 'static>(
    work: impl AsyncFnOnce(FramedLink<tokio::net::TcpStream>) -> T + Send + 'static,
) -> (Link, JoinHandle<T>) {
    let (near, far) = sockets();
    let peer = thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let config = config_with(&format!("{AUTH}\nhandshake_timeout = '1h'"), PATIENT);
            let endpoint = StreamEndpoint::of(&config, ReplicaId(ACCEPTOR), 7, 8).unwrap();
            far.set_nonblocking(true).unwrap();
            let far = tokio::net::TcpStream::from_std(far).unwrap();
            work(replink_tokio::accept(&endpoint, far).await.unwrap()).await
        })
    });
    (initiate(near, &endpoint_with(0, AUTH, PATIENT), ReplicaId(ACCEPTOR), test_deadline()).unwrap(), peer)
}

fn next_frame(link: &mut Link) -> Result<OwnedFrame, LinkEnd> {
    loop {
        if let Some(frame) = link.receive(test_deadline())? {
            return Ok(frame);
        }
    }
}

#[test]
fn a_receive_returns_once_the_backlog_is_written() {
    const LEN: usize = 32 << 20; // The sockets hold far less.
    with_watchdog(|| {
        let (reads, may_read) = tokio::sync::oneshot::channel();
        let (mut link, peer) = with_framed_link(async |mut link| {
            may_read.await.unwrap();
            link.next().await.unwrap().unwrap();
            link.next().await.unwrap().unwrap_err()
        });
        link.send(&prepare(0, LEN), &Bytes::from(vec![7; LEN])).unwrap();
        reads.send(()).unwrap();
        assert_matches!(link.receive(Instant::now() + Duration::from_hours(1)), Ok(None));
        link.close().unwrap();
        assert!(peer.join().unwrap().is_graceful());
    });
}

#[test]
fn a_node_gets_every_frame_of_a_close_and_a_pong_for_its_pings() {
    with_watchdog(|| {
        for node_id in [0, 1] {
            let (mut link, mut node) = with_node(node_id);
            assert_eq!(link.peer().replica, ReplicaId(node_id));
            poll_until(&mut node, "the node has measured a round trip", |node| {
                assert_matches!(link.receive(Instant::now()), Ok(None));
                node[0].handle().stats().links[0].round_trip.is_some()
            });
            for len in BODY_LENS {
                let header = prepare(0, len);
                while link
                    .send(&header, &Bytes::from(vec![7; len]))
                    .is_err_and(|cause| cause.is_backpressure())
                {
                    node[0].poll(Duration::ZERO);
                    assert_matches!(link.receive(Instant::now()), Ok(None));
                }
            }
            poll_while(&mut node, || link.close()).unwrap();
            poll_until(&mut node, "the link is down", |node| node[0].downs().count() == 1);
            assert!(node[0].frames().map(|(_, _, frame)| frame.body.len()).eq(BODY_LENS));
            assert_eq!(node[0].downs().next().unwrap().reason, DownReason::Left(GoodbyeReason::SHUTDOWN));
        }
    });
}

#[test]
fn a_node_learns_whether_a_close_has_discarded_its_frame() {
    with_watchdog(|| {
        for is_taken in [true, false] {
            let (mut link, mut node) = with_node(1);
            node[0].handle().send(ReplicaId(0), &prepare(1, 0), Bytes::new()).unwrap();
            if is_taken {
                poll_while(&mut node, || next_frame(&mut link)).unwrap();
            }
            node[0].handle().shutdown();
            poll_until(&mut node, "the node has said goodbye", |node| {
                node[0].handle().stats().links.is_empty()
            });
            poll_while(&mut node, || link.close()).unwrap();
            poll_until(&mut node, "the link is down", |node| node[0].downs().count() == 1);
            let expected = if is_taken {
                DownReason::Ended(GoodbyeReason::SHUTDOWN)
            } else {
                DownReason::Lost(Loss::Unanswered)
            };
            assert_eq!(node[0].downs().next().unwrap().reason, expected);
        }
    });
}

#[test]
fn a_framed_link_delivers_its_frames_and_gets_an_answer_to_its_goodbye() {
    with_watchdog(|| {
        let (mut link, peer) = with_framed_link(async |mut link| {
            for len in BODY_LENS {
                link.send(&prepare(0, len), vec![7; len]).await.unwrap();
            }
            link.close().await
        });
        for len in BODY_LENS {
            assert_eq!(next_frame(&mut link).unwrap().body, vec![7; len]);
        }
        assert_matches!(next_frame(&mut link), Err(LinkEnd::Left(GoodbyeReason::SHUTDOWN)));
        assert_matches!(link.send(&prepare(0, 0), &Bytes::new()), Err(cause) if cause.is_gone());
        link.close().unwrap();
        peer.join().unwrap().unwrap();
    });
}

#[test]
fn closes_that_discard_each_others_frames_both_fail() {
    with_watchdog(|| {
        let (sent, has_sent) = mpsc::channel();
        let (mut link, peer) = with_framed_link(async move |mut link| {
            link.send(&prepare(0, 0), "").await.unwrap();
            sent.send(()).unwrap();
            link.close().await
        });
        link.send(&prepare(0, 0), &Bytes::new()).unwrap();
        has_sent.recv().unwrap();
        assert_matches!(link.close(), Err(LinkEnd::Unanswered(_)));
        assert_matches!(peer.join().unwrap(), Err(LinkEnd::Unanswered(_)));
    });
}
