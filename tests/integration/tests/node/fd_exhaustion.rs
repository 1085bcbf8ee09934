//! Tests that a node survives running out of file descriptors.

use std::fs::File;

use replink_frame::ReplicaId;
use replink_tests::alone::alone;
use replink_tests::links::AUTH;
use replink_tests::nodes::{ClusterFixture, FAST_RECONNECT, Replica, connect_from, poll_until, poll_while};
use replink_tests::watchdog::with_watchdog;
use replink_transport::node::{NodeOptions, Warning};

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs a failed accept to leave its connection queued")]
fn a_node_without_file_descriptors_waits_and_recovers() {
    alone(Some(128), || {
        with_watchdog(|| {
            let fixture = ClusterFixture::new(2, "");
            let options = NodeOptions::new(ReplicaId(1));
            let mut node = [Replica::start(&fixture, fixture.config(AUTH, FAST_RECONNECT), options, 1)];
            let endpoint = fixture.endpoint(0, 3);
            let _link = poll_while(&mut node, || fixture.dial(&endpoint, 1, 1).unwrap());
            poll_until(&mut node, "the link is up", |node| node[0].links() == 1);
            // Use up all descriptors except one for the client.
            let mut filling: Vec<File> = std::iter::from_fn(|| File::open("/dev/null").ok()).collect();
            assert!(!filling.is_empty());
            filling.pop();
            let _waiting = connect_from(1, fixture.address(1));

            let errors = |node: &Replica| node.handle().stats().accept_errors;
            let mut polls = 0;
            let started = std::time::Instant::now();
            poll_until(&mut node, "accept has failed five times", |node| {
                polls += 1;
                errors(&node[0]) >= 5
            });
            let waited = started.elapsed();
            // The node backs off instead of spinning: 10 + 20 + 40 + 80 ms.
            assert!(waited.as_millis() >= 150, "{waited:?}");
            assert_eq!(errors(&node[0]), 5);
            // Each cause is reported once. The fault-injecting driver adds causes of its own.
            let warnings: Vec<_> = node[0].warnings().collect();
            assert!(warnings.iter().all(|warning| matches!(warning, Warning::Accept { .. })), "{warnings:?}");
            let advises = |warning: &&&Warning| warning.to_string().contains("raise the limit of open files");
            assert_eq!(warnings.iter().filter(advises).count(), 1, "{warnings:?}");
            assert_eq!(node[0].links(), 1, "the existing link must stay up");
            // The next poll submits the cancellation of the pending accepts, and a ping may be due just now.
            poll_until(&mut node, "the shard is idle", |node| {
                node[0].shards[0].timeout().is_some_and(|due| !due.is_zero())
            });

            // Once descriptors are free again, the node recovers by itself.
            drop(filling);
            poll_until(&mut node, "the waiting client is accepted", |node| {
                node[0].handle().stats().pending == 1
            });
            let endpoint = fixture.endpoint(0, 3);
            let _newer = poll_while(&mut node, || fixture.dial(&endpoint, 1, 1).unwrap());
            poll_until(&mut node, "a replica is served", |node| node[0].ups().count() == 2);
            assert!(errors(&node[0]) <= 7 && polls > 0);
        });
    });
}
