//! Tests of `Node::bind`.

use std::path::Path;
use std::thread;
use std::time::Duration;

use replink_frame::ReplicaId;
use replink_harness::watchdog::with_watchdog;

use super::{NoSources, listen};
use crate::config::Config;
use crate::node::{Node, NodeOptions};

/// A process that was killed may hold its port for a moment.
#[test]
fn a_node_waits_for_its_port() {
    with_watchdog(|| {
        let held = listen();
        let text = format!(
            "[cluster]\nname = \"orders\"\n\
         [cluster.auth]\nshared_secret = \"a-secret-for-tests-32-bytes-or-more\"\n\
         [[cluster.nodes]]\nid = 0\naddress = \"{}\"\n",
            held.local_addr().unwrap()
        );
        let config = Config::parse(&text, Path::new("/cluster.toml"), &NoSources).unwrap();
        thread::scope(|scope| {
            let starting = scope.spawn(|| Node::bind(config, NodeOptions::new(ReplicaId(0))).map(drop));
            thread::sleep(Duration::from_millis(200));
            drop(held);
            starting.join().unwrap().unwrap();
        });
    });
}
