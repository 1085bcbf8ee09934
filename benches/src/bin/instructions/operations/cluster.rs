//! End-to-end operations: sealed traffic between [`Cluster`]s with default settings, over loopback.
//!
//! A count covers all replicas, and tokio. The replicas share one thread, so their tasks always run in the
//! same order and form the same batches.

use std::hint::black_box;
use std::net::{Ipv4Addr, TcpListener};

use bytes::Bytes;
use replink_tokio::{Cbor, Cluster, ClusterOptions, Codec, Incoming, Received};
use replink_transport::config::Config;
use replink_transport::frame::ReplicaId;
use replink_transport::handshake::Secret;
use tokio::runtime::Builder;

use super::counted;

const LEADER: ReplicaId = ReplicaId(0);
const FOLLOWER: ReplicaId = ReplicaId(1);

/// The messages that a stream sends before it waits for the receiver. They fit a new socket's buffer, so the
/// count does not depend on how fast the kernel grows that buffer.
const BURST: usize = 512;

/// Replicates a 128 B entry to two followers, and waits for the first acknowledgement.
pub(crate) fn commit(times: usize) {
    replicate(times, 1);
}

/// Like [`commit`], with 64 entries in flight.
pub(crate) fn commit_pipelined(times: usize) {
    replicate(times, 64);
}

/// Makes a 128 B request, and waits for its echo.
pub(crate) fn request(times: usize) {
    let request = Bytes::from(vec![1; 128]);
    run(times, 2, echo, &async |leader, times| {
        for _ in 0..times {
            assert_eq!(leader.cluster.request(FOLLOWER, &request).await.unwrap().len(), request.len());
        }
    });
}

/// Sends and receives one 64 B message of a stream.
pub(crate) fn stream(times: usize) {
    let message = Bytes::from(vec![1; 64]);
    let receive = |follower| acknowledge(follower, BURST);
    run(times, 2, receive, &async |leader, times| {
        for sent in 1..=times.next_multiple_of(BURST) {
            leader.cluster.send(FOLLOWER, &message).await.unwrap();
            if sent.is_multiple_of(BURST) {
                leader.next_sender().await;
            }
        }
    });
}

/// Like [`stream`], with 1,024 tasks that each send 100 B at a time, and so wait for the queue.
pub(crate) fn crowd(times: usize) {
    const TASKS: usize = 1024;
    let receive = |follower| acknowledge(follower, times / 4);
    run(times, 2, receive, &async |leader, messages| {
        for _ in 0..TASKS {
            let cluster = leader.cluster.clone();
            tokio::spawn(async move {
                let message = Bytes::from_static(&[1; 100]);
                for _ in 0..messages / TASKS {
                    cluster.send(FOLLOWER, &message).await.unwrap();
                }
            });
        }
        for _ in 0..messages / (times / 4) {
            leader.next_sender().await;
        }
    });
}

/// Decodes a CBOR message that is one `Bytes` of 256 KiB.
pub(crate) fn decode_large_field(times: usize) {
    let payload = Cbor::<Bytes>::encode_message(&vec![1; 256 << 10].into()).unwrap();
    counted(|| {
        for _ in 0..times {
            black_box(Cbor::<Bytes>::decode_message(payload.clone()).unwrap());
        }
    });
}

fn replicate(times: usize, in_flight: usize) {
    let entry = Bytes::from(vec![1; 128]);
    let follow = |follower| acknowledge(follower, 1);
    run(times, 3, follow, &async |leader, times| {
        let mut proposed = 0;
        let mut acknowledged = [0; 2];
        while acknowledged != [times; 2] {
            let committed = acknowledged[0].max(acknowledged[1]);
            while proposed < times.min(committed + in_flight) {
                assert!(leader.cluster.broadcast(&entry).is_empty());
                proposed += 1;
            }
            let follower = leader.next_sender().await;
            acknowledged[usize::from(follower.0 - FOLLOWER.0)] += 1;
        }
    });
}

/// Sends the leader one acknowledgement for every `interval` messages.
async fn acknowledge(mut follower: Replica, interval: usize) {
    let acknowledgement = Bytes::from(vec![1; 8]);
    loop {
        for _ in 0..interval {
            follower.next_sender().await;
        }
        follower.cluster.send(LEADER, &acknowledgement).await.unwrap();
    }
}

async fn echo(mut follower: Replica) {
    loop {
        match follower.incoming.recv().await {
            Some(Received::Request(request, responder)) => responder.reply(&request).await.unwrap(),
            Some(Received::PeerUp(_)) => {}
            other => panic!("expected a request, but received {other:?}"),
        }
    }
}

struct Replica {
    cluster: Cluster,
    incoming: Incoming,
}

impl Replica {
    /// Waits for a message, and returns its sender.
    async fn next_sender(&mut self) -> ReplicaId {
        loop {
            match self.incoming.recv().await {
                Some(Received::Message(peer, _)) => return peer,
                Some(Received::PeerUp(_)) => {}
                other => panic!("expected a message, but received {other:?}"),
            }
        }
    }
}

/// Starts `count` replicas, and runs `follow` on all but the leader. Calls `lead` with a number of
/// iterations, first to warm up and then inside [`counted`].
fn run<F: Future<Output = ()> + Send + 'static>(
    times: usize,
    count: u8,
    follow: impl Fn(Replica) -> F,
    lead: &impl AsyncFn(&mut Replica, usize),
) {
    let runtime = Builder::new_current_thread().enable_all().build().unwrap();
    let mut replicas = runtime.block_on(connect(count));
    let mut leader = replicas.remove(0);
    for follower in replicas {
        runtime.spawn(follow(follower));
    }
    runtime.block_on(lead(&mut leader, times / 4));
    counted(|| runtime.block_on(lead(&mut leader, times)));
}

/// Starts `count` replicas, and waits until each has a link to every other.
async fn connect(count: u8) -> Vec<Replica> {
    let bind = |id| (ReplicaId(id), TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap());
    let listeners: Vec<_> = (0..count).map(bind).collect();
    let secret = Secret::new(b"this-key-protects-only-benchmark-traffic".to_vec()).unwrap();
    let mut builder = Config::builder("instructions").shared_secret(secret);
    for (id, listener) in &listeners {
        builder = builder.node(*id, listener.local_addr().unwrap());
    }
    let config = builder.build().unwrap();

    let mut replicas = Vec::new();
    for (id, listener) in listeners {
        let options = ClusterOptions::new(id).listener(listener);
        let (cluster, incoming) = Cluster::start(config.clone(), options).await.unwrap();
        replicas.push(Replica { cluster, incoming });
    }
    for Replica { cluster, .. } in &replicas {
        for peer in cluster.peers() {
            cluster.wait_for_peer(peer.id).await.unwrap();
        }
    }
    replicas
}
