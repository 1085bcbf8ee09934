//! An end-to-end operation: a frame from `Handle::queue` to its peer's `Event::Frame`, over loopback.
//!
//! The count covers both nodes. They share one thread and never wait, so they always form the same batches.
//! They use the `poll` driver, which every machine has. The link is not encrypted, because the cipher has
//! budgets of its own, and would hide half of any change in the node.

use std::hint::black_box;
use std::net::{Ipv4Addr, TcpListener};
use std::time::Duration;

use bytes::Bytes;
use replink_transport::config::{Config, DriverChoice, Policy};
use replink_transport::frame::{Command, GenericHeader, ReplicaId};
use replink_transport::handshake::Secret;
use replink_transport::node::{Event, Node, NodeOptions, Shard};

use super::counted;

const SENDER: ReplicaId = ReplicaId(0);
const RECEIVER: ReplicaId = ReplicaId(1);

/// The headers that are queued between two polls. They fit a new socket's buffer, so the count does not
/// depend on how fast the kernel grows that buffer.
const BURST: usize = 128;

/// Queues, writes, reads and delivers one header of a stream.
pub(crate) fn queue(times: usize) {
    let [mut sender, mut receiver] = connect();
    stream(&mut sender, &mut receiver, times / 4); // To warm up.
    counted(|| stream(&mut sender, &mut receiver, times));
}

fn stream(sender: &mut Shard, receiver: &mut Shard, times: usize) {
    let handle = sender.handle();
    for _ in 0..times / BURST {
        for _ in 0..BURST {
            let header = GenericHeader::new(handle.cluster(), Command::PREPARE, 0);
            handle.queue(black_box(RECEIVER), &header, Bytes::new()).unwrap();
        }
        let mut frames = 0;
        while frames < BURST {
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
    let secret = Secret::new(b"this-key-protects-only-benchmark-traffic".to_vec()).unwrap();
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
