//! Tests a `Cluster` against a shard with a `Messenger`.

use std::thread;
use std::time::Duration;

use replink_requests::{Class, Messenger, Received as Item};
use replink_tests::drivers;
use replink_tests::links::AUTH;
use replink_tests::nodes::{ClusterFixture, FAST_RECONNECT};
use replink_tokio::{Bytes, Cluster, ClusterOptions, ErrorKind, Raw, Received, ReplicaId};
use replink_transport::{Node, NodeOptions, Shard};

use crate::support::run;

/// A time limit that a passing test never reaches.
const LONG: Duration = Duration::from_secs(3600);

/// Echoes requests, and refuses empty ones. Sends each message back as a request, and broadcasts its reply. An empty
/// message stops the node.
fn mirror(mut shard: Shard) {
    let mut messenger = Messenger::new(&mut shard);
    while !shard.is_stopped() {
        let mut events = shard.poll(messenger.flush()).unwrap();
        while let Some(event) = events.next() {
            messenger.handle_event(event);
        }
        while let Some(item) = messenger.recv() {
            match item {
                Item::Request(payload, request) if payload.is_empty() => messenger.refuse(request),
                Item::Request(payload, request) => messenger.reply(request, payload).unwrap(),
                Item::Message(_, message) if message.is_empty() => messenger.shutdown(LONG),
                Item::Message(peer, message) => {
                    messenger.request(peer, Class::Bulk, message, LONG).unwrap();
                }
                Item::Reply(_, reply) => {
                    assert!(messenger.broadcast(Class::Ordered, &reply.unwrap()).is_empty());
                }
                _ => {}
            }
        }
    }
}

#[test]
fn cluster_and_messenger_exchange_messages_and_requests() {
    run(|| async {
        for (own, peer) in [(0, 1), (1, 0)].map(|(own, peer)| (ReplicaId(own), ReplicaId(peer))) {
            let fixture = ClusterFixture::new(2, "");
            let config = || fixture.config(AUTH, &format!("{FAST_RECONNECT}heartbeat_timeout = \"60s\"\n"));
            let node =
                Node::with_listener(config(), NodeOptions::new(peer), fixture.listener(peer.0)).unwrap();
            let mirror = thread::spawn(|| mirror(drivers::shards(node, 1).remove(0)));
            let options = ClusterOptions::new(own).listener(fixture.listener(own.0)).request_timeout(LONG);
            let (cluster, mut incoming) = Cluster::<Raw>::start(config(), options).await.unwrap();
            assert!(matches!(incoming.recv().await, Some(Received::PeerUp(_))));

            for len in [1, 5000, 700_000] {
                let payload = Bytes::from((0..=250).cycle().take(len).collect::<Vec<u8>>());
                assert!(cluster.request(peer, &payload).await.unwrap() == payload);
                cluster.send(peer, &payload).await.unwrap();
                let Some(Received::Request(request, responder)) = incoming.recv().await else {
                    panic!("expected a request")
                };
                responder.reply(&request).await.unwrap();
                assert!(
                    matches!(incoming.recv().await, Some(Received::Message(_, found)) if found == payload)
                );
            }
            assert_eq!(cluster.request(peer, &Bytes::new()).await.unwrap_err().kind(), ErrorKind::Dropped);

            // A messenger cannot stream, so its reply is the only part.
            let mut stream = cluster.request(peer, &"one part".into()).stream().await.unwrap();
            assert_eq!(stream.next().await.unwrap().unwrap(), "one part");
            assert!(stream.next().await.is_none());

            cluster.send(peer, &Bytes::new()).await.unwrap();
            assert!(matches!(incoming.recv().await, Some(Received::PeerDown(_))));
            cluster.shutdown(LONG).await;
            mirror.join().unwrap();
        }
    });
}
