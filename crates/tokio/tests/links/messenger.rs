//! Tests a `Cluster` against a shard with a `Messenger`.

use std::assert_matches;
use std::thread;
use std::time::{Duration, Instant};

use replink_requests::{Class, Messenger, Received as Item};
use replink_tests::drivers;
use replink_tests::links::AUTH;
use replink_tests::nodes::{ClusterFixture, FAST_RECONNECT};
use replink_tests::timeouts::{racing, timed_out, with_growing_times};
use replink_tokio::{Bytes, Cluster, ClusterOptions, ErrorKind, Raw, Received, ReplicaId};
use replink_transport::{Node, NodeOptions, Shard};

use crate::support::run;

/// A time limit that a passing test never reaches.
const LONG: Duration = Duration::from_secs(3600);

/// Sends the shard's index when a peer comes up, and for each message. Stops the node when the peer goes
/// down.
fn name_shard(mut shard: Shard) {
    let mut messenger = Messenger::new(&mut shard);
    let index = Bytes::from(shard.index().to_string());
    while !shard.is_stopped() {
        let events = shard.poll(messenger.flush()).unwrap();
        messenger.handle_events(events, |_| {});
        while let Some(item) = messenger.recv() {
            match item {
                Item::PeerUp(peer) | Item::Message(peer, _) => {
                    messenger.send(peer, Class::Ordered, index.clone()).unwrap();
                }
                Item::PeerDown(_) => messenger.shutdown(LONG),
                _ => {}
            }
        }
    }
}

/// Echoes requests, and refuses empty ones. Sends each message back as a request, and broadcasts its reply.
/// An empty message stops the node.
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
fn bulk_of_a_cluster_reaches_the_same_shard_as_its_other_items() {
    run(|| async {
        let (own, peer) = (ReplicaId(0), ReplicaId(1));
        let fixture = ClusterFixture::new(2, "");
        let config =
            || fixture.config(AUTH, &format!("{FAST_RECONNECT}heartbeat_timeout = \"60s\"\nlanes = 2\n"));
        let node = Node::with_listener(config(), NodeOptions::new(peer), fixture.listener(peer.0)).unwrap();
        let threads: Vec<_> =
            drivers::shards(node, 2).into_iter().map(|shard| thread::spawn(|| name_shard(shard))).collect();
        let options = ClusterOptions::new(own).listener(fixture.listener(own.0));
        let (cluster, mut incoming) = Cluster::<Raw>::start(config(), options).await.unwrap();
        // Each shard's greeting follows its status, which says that its lane is a main lane.
        let mut greetings = 0;
        while greetings < 2 {
            greetings += usize::from(matches!(incoming.recv().await, Some(Received::Message(..))));
        }

        cluster.send_bulk(peer, &"which shard?".into()).await.unwrap();
        let answer = loop {
            if let Received::Message(_, answer) = incoming.recv().await.unwrap() {
                break answer;
            }
        };
        assert_eq!(answer, "0");
        cluster.shutdown(LONG).await;
        for thread in threads {
            thread.join().unwrap();
        }
    });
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
            assert_matches!(incoming.recv().await, Some(Received::PeerUp(_)));

            for len in [1, 5000, 700_000] {
                let payload = Bytes::from((0..=250).cycle().take(len).collect::<Vec<u8>>());
                assert!(cluster.request(peer, &payload).await.unwrap() == payload);
                cluster.send(peer, &payload).await.unwrap();
                let Some(Received::Request(request, responder)) = incoming.recv().await else {
                    panic!("expected a request")
                };
                responder.reply(&request).await.unwrap();
                assert_matches!(incoming.recv().await, Some(Received::Message(_, found)) if found == payload);
            }
            assert_eq!(cluster.request(peer, &Bytes::new()).await.unwrap_err().kind(), ErrorKind::Dropped);

            // A messenger cannot stream, so its reply is the only part.
            let mut stream = cluster.request(peer, &"one part".into()).stream().await.unwrap();
            assert_eq!(stream.next().await.unwrap().unwrap(), "one part");
            assert!(stream.next().await.is_none());

            cluster.send(peer, &Bytes::new()).await.unwrap();
            assert_matches!(incoming.recv().await, Some(Received::PeerDown(_)));
            cluster.shutdown(LONG).await;
            mirror.join().unwrap();
        }
    });
}

/// Each poll reads only one of the two links.
#[test]
fn a_reply_that_has_arrived_counts_although_poll_bytes_ends_a_poll_before_it() {
    with_growing_times(|scale| {
        let limit = Duration::from_millis(500) * scale;
        let fixture = ClusterFixture::new(3, "");
        let [mut caller, mut responders @ ..] = [0, 1, 2].map(|id| {
            let config = fixture.config(AUTH, &format!("{FAST_RECONNECT}heartbeat_timeout = \"60s\"\n"));
            let options = NodeOptions::new(ReplicaId(id)).poll_bytes(0);
            let node = Node::with_listener(config, options, fixture.listener(id)).unwrap();
            let mut shard = drivers::shards(node, 1).remove(0);
            (Messenger::new(&mut shard), shard)
        });
        let step = |(messenger, shard): &mut (Messenger, Shard)| {
            messenger.flush();
            let mut events = shard.poll(Some(Duration::from_millis(1))).unwrap();
            while let Some(event) = events.next() {
                messenger.handle_event(event);
            }
            messenger.recv()
        };
        let mut ups = 0;
        while ups < 2 {
            ups += u8::from(matches!(step(&mut caller), Some(Item::PeerUp(_))));
            for responder in &mut responders {
                step(responder);
            }
        }
        let deadline = Instant::now() + limit;
        for peer in [1, 2] {
            caller.0.request(ReplicaId(peer), Class::Ordered, Bytes::new(), limit).unwrap();
        }
        // A poll also writes to only one link.
        for _ in 0..10 {
            step(&mut caller);
        }
        for responder in &mut responders {
            let open = loop {
                if let Some(Item::Request(_, open)) = step(responder) {
                    break open;
                }
                if Instant::now() >= deadline {
                    timed_out("a request has not arrived before its deadline");
                }
            };
            racing(deadline, "the reply", || responder.0.reply(open, Bytes::new()).unwrap());
            for _ in 0..10 {
                step(responder);
            }
        }
        if Instant::now() >= deadline {
            timed_out("a reply was not written before its deadline");
        }
        thread::sleep(limit);
        let mut replies = 0;
        while replies < 2 {
            if let Some(Item::Reply(_, reply)) = step(&mut caller) {
                reply.unwrap();
                replies += 1;
            }
        }
    });
}
