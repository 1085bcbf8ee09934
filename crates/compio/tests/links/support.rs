//! Runtimes, links and frames for the tests.

use std::os::fd::AsFd;
use std::thread;
use std::time::Duration;

use compio::driver::{DriverType, ProactorBuilder};
use compio::net::TcpListener;
use compio::runtime::Runtime;
use compio::time::sleep;
use futures_lite::future::zip;
use replink_compio::{AsyncLink, LinkEndpoint};
use replink_tests::links::AUTH;
use replink_tests::nodes::{ClusterFixture, prepare};
use replink_tests::skip::skipped;
use replink_tests::watchdog::with_watchdog;
use replink_transport::{Bytes, Config, OwnedFrame, ReplicaId, blocking};

/// `[cluster.link]` settings with frequent pings, and a timeout that no test reaches.
pub(crate) const PATIENT: &str = "heartbeat_interval = \"10ms\"\nheartbeat_timeout = \"1h\"\n";

/// Body lengths around the codecs' thresholds.
pub(crate) const LENGTHS: [usize; 8] = [0, 1, 1024, 1025, 16 * 1024, 65_536, 300_000, 100];

pub(crate) fn runtime(driver: DriverType) -> std::io::Result<Runtime> {
    let mut proactor = ProactorBuilder::new();
    proactor.driver_type(driver);
    Runtime::builder().with_proactor(proactor).build()
}

/// Runs `test` on each of compio's drivers.
pub(crate) fn on_each_driver(test: impl AsyncFn(DriverType) + Copy + Send + 'static) {
    for driver in [DriverType::IoUring, DriverType::Poll] {
        with_watchdog(move || match runtime(driver) {
            Ok(runtime) if runtime.driver_type() == driver => runtime.block_on(test(driver)),
            _ if driver == DriverType::IoUring => skipped("compio on io_uring: io_uring is not available"),
            other => panic!("compio has no polling driver: {other:?}"),
        });
    }
}

pub(crate) async fn wait_until(mut done: impl FnMut() -> bool) {
    while !done() {
        sleep(Duration::from_millis(1)).await;
    }
}

/// Waits for a thread without blocking the runtime.
pub(crate) async fn join<T>(thread: thread::JoinHandle<T>) -> T {
    wait_until(|| thread.is_finished()).await;
    thread.join().unwrap()
}

pub(crate) fn endpoint(config: &Config, replica: u8) -> LinkEndpoint {
    LinkEndpoint::new(config, ReplicaId(replica), 7 + u64::from(replica)).unwrap()
}

/// Accepts the next connection to replica 1.
pub(crate) async fn accept(fixture: &ClusterFixture, endpoint: &LinkEndpoint) -> AsyncLink {
    endpoint.accept(next_socket(fixture).await).await.unwrap().unwrap()
}

/// Makes a socket non-blocking for the polling driver, as `from_std` does from compio 0.19.2 on.
pub(crate) fn fit_to_driver<S: AsFd>(socket: S) -> S {
    let is_polling = Runtime::with_current(|runtime| runtime.driver_type().is_polling());
    socket2::SockRef::from(&socket).set_nonblocking(is_polling).unwrap();
    socket
}

pub(crate) async fn next_socket(fixture: &ClusterFixture) -> compio::net::TcpStream {
    TcpListener::from_std(fit_to_driver(fixture.listener(1))).unwrap().accept().await.unwrap().0
}

/// Links two endpoints, and returns the dialer's end first.
pub(crate) async fn link(
    fixture: &ClusterFixture,
    zero: &LinkEndpoint,
    one: &LinkEndpoint,
) -> (AsyncLink, AsyncLink) {
    let (dialed, accepted) = zip(zero.dial(ReplicaId(1), [fixture.address(1)]), accept(fixture, one)).await;
    (dialed.unwrap(), accepted)
}

/// Returns both ends of a link with these `[cluster.link]` settings.
pub(crate) async fn pair(settings: &str) -> (AsyncLink, AsyncLink) {
    let fixture = ClusterFixture::new(2, "");
    let config = fixture.config(AUTH, settings);
    link(&fixture, &endpoint(&config, 0), &endpoint(&config, 1)).await
}

/// Links `endpoint` with a peer that does only what the test tells it to.
pub(crate) async fn link_by_hand(
    fixture: &ClusterFixture,
    config: &Config,
    endpoint: &LinkEndpoint,
) -> (AsyncLink, blocking::Sender, blocking::Receiver) {
    let peer = config.endpoint(ReplicaId(0), None, 7).unwrap();
    let address = fixture.address(1);
    let dialer = thread::spawn(move || {
        let deadline = replink_tests::watchdog::test_deadline();
        let link = blocking::connect(&peer, ReplicaId(1).into(), &[address], deadline).unwrap();
        blocking::open(link, peer.outbound_limits()).unwrap()
    });
    let link = accept(fixture, endpoint).await;
    let (sender, receiver) = join(dialer).await;
    (link, sender, receiver)
}

/// Like [`link_by_hand`], with these `[cluster.link]` settings.
pub(crate) async fn pair_by_hand(settings: &str) -> (AsyncLink, blocking::Sender, blocking::Receiver) {
    let fixture = ClusterFixture::new(2, "");
    let config = fixture.config(AUTH, settings);
    link_by_hand(&fixture, &config, &endpoint(&config, 1)).await
}

/// Returns frame `number` of a stream that has every length of [`LENGTHS`] in turn.
pub(crate) fn numbered(number: u32) -> OwnedFrame {
    sized(number, LENGTHS[number as usize % LENGTHS.len()])
}

/// Returns a frame whose body depends on `number` and on the position.
pub(crate) fn sized(number: u32, len: usize) -> OwnedFrame {
    let pattern: Vec<u8> = (1..=251).map(|byte: u8| byte.wrapping_add(number.to_le_bytes()[0])).collect();
    let body = Bytes::from(pattern.repeat(len.div_ceil(pattern.len())));
    OwnedFrame::new(prepare(number, len), body.slice(..len))
}

pub(crate) async fn send(link: &replink_compio::AsyncSender, frame: OwnedFrame) {
    link.send(&frame.header, frame.body).await.unwrap();
}

/// Sends one frame of each length, checks that the peer echoes them, and closes the link.
pub(crate) async fn check_echo(mut link: AsyncLink) {
    let sender = link.sender();
    for number in 0..8 {
        send(&sender, numbered(number)).await;
    }
    for number in 0..8 {
        assert!(link.receive().await.unwrap() == numbered(number), "frame {number}");
    }
    link.close().await.unwrap();
}
