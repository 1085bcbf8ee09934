//! A node's shard as a task.

use std::time::Duration;

use compio::runtime::spawn;
use replink_compio::AsyncShard;
use replink_tests::links::AUTH;
use replink_tests::nodes::ClusterFixture;
use replink_tests::warnings::Warnings;
use replink_transport::{Event, Node, NodeOptions, ReplicaId};

use crate::support::{PATIENT, check_echo, endpoint, on_each_driver};

/// The peer is a task of the same thread, so a poll that blocked would stop it.
#[test]
fn a_shard_shares_its_thread_with_other_tasks() {
    on_each_driver(async |_| {
        for node_driver in ["auto", "poll"] {
            let fixture = ClusterFixture::new(2, "");
            let config = fixture.config(AUTH, &format!("{PATIENT}driver = \"{node_driver}\""));
            let node =
                Node::with_listener(config.clone(), NodeOptions::new(ReplicaId(1)), fixture.listener(1));
            let mut shard = AsyncShard::new(node.unwrap().into_shards(1).unwrap().remove(0)).unwrap();
            let handle = shard.shard().handle();
            // An idle shard would wait for a quarter of an hour.
            shard.poll(Some(Duration::from_millis(1))).await.unwrap();
            let echo = spawn(async move {
                let handle = shard.shard().handle();
                while !shard.shard().is_stopped() {
                    let mut events = shard.poll(None).await.unwrap();
                    while let Some(event) = events.next() {
                        if let Event::Frame { peer, frame, .. } = event {
                            handle.queue(peer, frame.header(), frame.body().to_vec()).unwrap();
                        }
                    }
                }
            });
            check_echo(endpoint(&config, 0).dial(ReplicaId(1), [fixture.address(1)]).await.unwrap()).await;
            handle.shutdown();
            echo.await.unwrap();
        }
    });
}

#[test]
fn busy_poll_causes_a_warning() {
    on_each_driver(async |_| {
        let fixture = ClusterFixture::new(2, "");
        let config = fixture.config(AUTH, "busy_poll = \"200us\"");
        let node = Node::with_listener(config, NodeOptions::new(ReplicaId(1)), fixture.listener(1));
        let shard = node.unwrap().into_shards(1).unwrap().remove(0);
        let warnings = Warnings::of(|| drop(AsyncShard::new(shard).unwrap()));
        assert!(warnings.iter().any(|warning| warning.contains("busy_poll has no effect")), "{warnings:?}");
    });
}
