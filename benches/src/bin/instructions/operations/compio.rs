//! End-to-end operations: sealed frames between two links of `replink-compio` with default settings, over
//! loopback.
//!
//! A count covers both ends, and compio. The ends share one thread, so their tasks always run in the same
//! order and form the same batches. The runtime uses compio's polling driver, which every machine has.

use std::hint::black_box;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use bytes::Bytes;
use compio::driver::{DriverType, ProactorBuilder};
use compio::net::TcpListener;
use compio::runtime::{Runtime, spawn};
use replink_compio::{AsyncLink, AsyncSender, LinkEndpoint};
use replink_transport::config::Config;
use replink_transport::frame::{Command, GenericHeader, ReplicaId};
use replink_transport::handshake::Secret;
use replink_transport::memory::OwnMemory;

use super::counted;

/// The bytes that a stream sends before it waits for the receiver. They fit a new socket's buffer, so the
/// count does not depend on how fast the kernel grows that buffer.
const BURST_SIZE: usize = 32 << 10;

/// Sends a frame with 128 B, and waits for an answer of the same size.
pub(crate) fn round_trip(times: usize) {
    run(times, Traffic { body_len: 128, answer_len: 128, burst: 1 });
}

/// Sends and receives one header of a stream.
pub(crate) fn stream_headers(times: usize) {
    run(times, Traffic { body_len: 0, answer_len: 0, burst: BURST_SIZE / 256 });
}

/// Sends and receives one frame with 4 KiB of a stream.
pub(crate) fn stream_4_kib(times: usize) {
    run(times, Traffic { body_len: 4096, answer_len: 0, burst: BURST_SIZE / 4096 });
}

/// One end sends `burst` frames, and then waits for the other's answer.
#[derive(Clone, Copy)]
struct Traffic {
    body_len: usize,
    answer_len: usize,
    burst: usize,
}

/// One end of the link. It receives each frame into a `Vec` of its own.
struct End {
    link: AsyncLink,
    sender: AsyncSender,
    memory: Arc<OwnMemory<Vec<u8>>>,
    body: Bytes,
}

impl End {
    fn new(link: AsyncLink, body_len: usize) -> Self {
        let memory = Arc::new(OwnMemory::new(|len| vec![0; len]));
        Self { sender: link.sender(), link, memory, body: vec![1; body_len].into() }
    }

    async fn send(&self) {
        let header = GenericHeader::new(self.link.cluster(), Command::PREPARE, self.body.len());
        self.sender.send(&header, self.body.clone()).await.unwrap();
    }

    /// Returns whether a frame has arrived.
    async fn receive(&mut self) -> bool {
        black_box(self.link.receive_with(|frame| frame.into_own(&self.memory)).await).is_ok()
    }

    async fn lead(&mut self, times: usize, burst: usize) {
        for _ in 0..times / burst {
            for _ in 0..burst {
                self.send().await;
            }
            assert!(self.receive().await);
        }
    }

    async fn follow(mut self, burst: usize) {
        let mut received = 0;
        while self.receive().await {
            received += 1;
            if received % burst == 0 {
                self.send().await;
            }
        }
    }
}

/// Makes `times` frames flow, after a quarter as many to warm up.
fn run(times: usize, Traffic { body_len, answer_len, burst }: Traffic) {
    let mut proactor = ProactorBuilder::new();
    proactor.driver_type(DriverType::Poll);
    let runtime = Runtime::builder().with_proactor(proactor).build().unwrap();
    let (dialed, accepted) = runtime.block_on(connect());
    let mut leader = End::new(dialed, body_len);
    runtime.spawn(End::new(accepted, answer_len).follow(burst)).detach();
    runtime.block_on(leader.lead(times / 4, burst));
    counted(|| runtime.block_on(leader.lead(times, burst)));
    runtime.block_on(leader.link.close()).unwrap();
}

/// Returns the dialer's link and the acceptor's.
async fn connect() -> (AsyncLink, AsyncLink) {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let address = listener.local_addr().unwrap();
    let secret = Secret::new(b"this-key-protects-only-benchmark-traffic".to_vec()).unwrap();
    // The dialer has the lower id, so its own address is never dialed.
    let unused = SocketAddr::from((Ipv4Addr::LOCALHOST, 1));
    let builder = Config::builder("instructions").node(ReplicaId(0), unused).node(ReplicaId(1), address);
    let config = builder.shared_secret(secret).build().unwrap();
    let [zero, one] = [0, 1].map(|id| LinkEndpoint::new(&config, ReplicaId(id), 1).unwrap());
    let accepted = spawn(async move { one.accept(listener.accept().await.unwrap().0).await });
    let dialed = zero.dial(ReplicaId(1), [address]).await.unwrap();
    (dialed, accepted.await.unwrap().unwrap().unwrap())
}
