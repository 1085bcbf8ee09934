//! End-to-end operations: a frame from `Handle::queue` to its peer's `Event::Frame`, over loopback.
//!
//! The count covers both nodes. They share one thread and never wait, so they always form the same batches.
//! They use the `poll` driver, which every machine has. The link is not encrypted, because the cipher has
//! budgets of its own, and would hide half of any change in the node.

use std::hint::black_box;
use std::net::{Ipv4Addr, TcpListener};
use std::time::Duration;

use bytes::Bytes;
use replink_transport::config::{Config, DriverChoice, Policy};
use replink_transport::frame::{Command, GenericHeader, HEADER_SIZE, ReplicaId};
use replink_transport::handshake::Secret;
use replink_transport::node::{Event, Handle, Node, NodeOptions, Shard};

use super::counted;

pub(super) const SENDER: ReplicaId = ReplicaId(0);
pub(super) const RECEIVER: ReplicaId = ReplicaId(1);

pub(super) const SECRET: &str = "this-key-protects-only-benchmark-traffic";

/// The most bytes that are queued between two polls. They fit a new socket's buffer, so the count does not
/// depend on how fast the kernel grows that buffer.
const BURST_BYTES_MAX: usize = 32 * 1024;

/// Returns how many frames are queued between two polls. It is a power of two, so it divides the iterations.
pub(super) fn burst(body_len: usize) -> usize {
    1 << (BURST_BYTES_MAX / (HEADER_SIZE + body_len)).ilog2()
}

/// Queues, writes, reads and delivers one header of a stream.
pub(crate) fn queue(times: usize) {
    count::<0>(times, |handle, header| handle.queue(black_box(RECEIVER), header, Bytes::new()).unwrap());
}

/// Like [`queue`], with a body of `LEN` bytes. The sender copies it and names the lane, as `replink_queue`
/// does.
pub(crate) fn queue_copy<const LEN: usize>(times: usize) {
    let body = [7; LEN];
    count::<LEN>(times, |handle, header| {
        let body = Bytes::copy_from_slice(black_box(&body));
        handle.queue(black_box((RECEIVER, 0)), header, body).unwrap();
    });
}

fn count<const LEN: usize>(times: usize, queue: impl Fn(&Handle, &GenericHeader)) {
    let [mut sender, mut receiver] = connect();
    stream::<LEN>(&mut sender, &mut receiver, times / 4, &queue); // To warm up.
    counted(|| stream::<LEN>(&mut sender, &mut receiver, times, &queue));
}

fn stream<const LEN: usize>(
    sender: &mut Shard,
    receiver: &mut Shard,
    times: usize,
    queue: impl Fn(&Handle, &GenericHeader),
) {
    let (handle, burst) = (sender.handle(), burst(LEN));
    for _ in 0..times / burst {
        for _ in 0..burst {
            let header = GenericHeader::new(handle.cluster(), Command::PREPARE, LEN);
            queue(&handle, &header);
        }
        let mut frames = 0;
        while frames < burst {
            poll(sender);
            frames += poll(receiver);
        }
    }
}

/// Polls without waiting, and returns the number of frames.
fn poll(shard: &mut Shard) -> usize {
    let mut events = shard.poll(Some(Duration::ZERO)).unwrap();
    let mut frames = 0;
    while let Some(event) = events.next() {
        match black_box(event) {
            Event::Frame { .. } => frames += 1,
            Event::Down(down) => panic!("the link went down: {}", down.reason),
            _ => {}
        }
    }
    frames
}

/// Returns the shards of the sender and the receiver, once their link is up.
fn connect() -> [Shard; 2] {
    let listeners = [SENDER, RECEIVER].map(|id| (id, TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap()));
    let secret = Secret::new(SECRET.as_bytes().to_vec()).unwrap();
    let mut builder =
        Config::builder("instructions").shared_secret(secret).sealed(Policy::Off).driver(DriverChoice::Poll);
    for (id, listener) in &listeners {
        builder = builder.node(*id, listener.local_addr().unwrap());
    }
    let config = builder.build().unwrap();
    let [mut sender, mut receiver] = listeners.map(|(id, listener)| {
        Node::with_listener(config.clone(), NodeOptions::new(id), listener)
            .unwrap()
            .into_shards(1)
            .unwrap()
            .remove(0)
    });
    while !(sender.handle().is_connected(RECEIVER, 0) && receiver.handle().is_connected(SENDER, 0)) {
        poll(&mut sender);
        poll(&mut receiver);
    }
    [sender, receiver]
}
