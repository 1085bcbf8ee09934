//! Links with a node, with `blocking` and with a `FramedLink`: in both roles, and for each kind of link.

use std::thread;

use replink_compio::{AsyncLink, LinkEnd};
use replink_tests::links::AUTH;
use replink_tests::nodes::ClusterFixture;
use replink_tests::shard_threads::ShardThreads;
use replink_tests::watchdog::test_deadline;
use replink_tokio::{FramedLink, StreamEndpoint};
use replink_transport::frame::{Flags, Version};
use replink_transport::handshake::Availability;
use replink_transport::{Config, Event, Link, Node, NodeOptions, ReplicaId, blocking};
use tokio::io::{AsyncRead, AsyncWrite};

use crate::support::{PATIENT, accept, check_echo, endpoint, join, on_each_driver};

/// One kind of link, with compio in one role.
struct Case {
    fixture: ClusterFixture,
    config: Config,
    /// The replica that compio's peer runs. Replica 0 dials.
    peer: ReplicaId,
    version: Version,
    is_sealed: bool,
}

fn cases() -> impl Iterator<Item = Case> {
    let kinds = [
        ("", "sealed = \"required\"", Version::V2, true),
        ("", "sealed = \"off\"", Version::V2, false),
        ("version = 1\nmin_version = 1", "sealed = \"off\"", Version::V1, false),
    ];
    kinds.into_iter().flat_map(|(auth, link, version, is_sealed)| {
        [0, 1].map(|peer| {
            let fixture = ClusterFixture::new(2, "");
            let config = fixture.config(&format!("{AUTH}\n{auth}"), &format!("{PATIENT}{link}"));
            Case { fixture, config, peer: ReplicaId(peer), version, is_sealed }
        })
    })
}

impl Case {
    async fn link(&self) -> AsyncLink {
        let link = match self.peer {
            ReplicaId(0) => accept(&self.fixture, &endpoint(&self.config, 1)).await,
            peer => endpoint(&self.config, 0).dial(peer, [self.fixture.address(1)]).await.unwrap(),
        };
        assert_eq!(link.peer().replica, self.peer);
        assert_eq!(link.peer().version, self.version);
        assert_eq!(link.peer().flags.contains(Flags::SEALED), self.is_sealed);
        link
    }
}

#[test]
fn a_node_echoes_frames() {
    on_each_driver(async |_| {
        for case in cases() {
            let listener = case.fixture.listener(case.peer.0);
            let node =
                Node::with_listener(case.config.clone(), NodeOptions::new(case.peer), listener).unwrap();
            let shards = node.into_shards(1).unwrap();
            let handle = shards[0].handle();
            let _running = ShardThreads::start(shards, move |_, event| {
                if let Event::Frame { peer, frame, .. } = event {
                    handle.queue(*peer, frame.header(), frame.body().to_vec()).unwrap();
                }
            });
            check_echo(case.link().await).await;
        }
    });
}

#[test]
fn a_blocking_link_echoes_frames() {
    on_each_driver(async |_| {
        for case in cases() {
            let endpoint = case.config.endpoint(case.peer, None, 9).unwrap();
            let listener = case.fixture.listener(1);
            let echo = thread::spawn(move || {
                let link = if endpoint.local().replica == ReplicaId(0) {
                    let address = listener.local_addr().unwrap();
                    blocking::connect(&endpoint, ReplicaId(1).into(), &[address], test_deadline()).unwrap()
                } else {
                    let socket = Link::new(listener.accept().unwrap().0).unwrap();
                    blocking::accept(socket, &endpoint, Availability::Open, test_deadline()).unwrap()
                };
                let (sender, mut receiver) = blocking::keep_alive(link, &endpoint).unwrap();
                loop {
                    match receiver.receive() {
                        Ok(frame) => sender.send(frame.header(), frame.body().to_vec()).unwrap(),
                        Err(end) => return end,
                    }
                }
            });
            check_echo(case.link().await).await;
            match (join(echo).await, case.version) {
                (LinkEnd::Left(_), Version::V2) | (LinkEnd::Closed, Version::V1) => {}
                other => panic!("{other:?}"),
            }
        }
    });
}

#[test]
fn a_framed_link_echoes_frames() {
    on_each_driver(async |_| {
        for case in cases() {
            let endpoint = StreamEndpoint::of(&case.config, case.peer, None, 9).unwrap();
            let listener = case.fixture.listener(1);
            let echo = on_tokio(async move {
                let link = if endpoint.endpoint().local().replica == ReplicaId(0) {
                    let socket =
                        tokio::net::TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
                    replink_tokio::initiate(&endpoint, socket, ReplicaId(1)).await.unwrap()
                } else {
                    replink_tokio::accept(&endpoint, accept_on_tokio(listener).await).await.unwrap()
                };
                echo(link).await;
            });
            check_echo(case.link().await).await;
            join(echo).await;
        }
    });
}

pub(crate) fn on_tokio(work: impl Future<Output = ()> + Send + 'static) -> thread::JoinHandle<()> {
    thread::spawn(|| {
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(work);
    })
}

pub(crate) async fn accept_on_tokio(listener: std::net::TcpListener) -> tokio::net::TcpStream {
    listener.set_nonblocking(true).unwrap();
    tokio::net::TcpListener::from_std(listener).unwrap().accept().await.unwrap().0
}

/// Sends each frame back, until the peer closes the link.
pub(crate) async fn echo(mut link: FramedLink<impl AsyncRead + AsyncWrite + Unpin>) {
    loop {
        match link.next().await.unwrap() {
            Ok(frame) => link.queue(&frame.header, frame.body).unwrap(),
            Err(replink_tokio::LinkEnd::Left(_)) => return,
            Err(replink_tokio::LinkEnd::Closed) if link.peer().version == Version::V1 => return,
            Err(end) => panic!("{end}"),
        }
    }
}
