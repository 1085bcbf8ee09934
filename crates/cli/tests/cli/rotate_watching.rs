//! Tests `replink rotate` against replicas that it must not signal.
#![cfg(target_os = "linux")] // Elsewhere, the command cannot find a replica's process.

use std::fs;

use replink_ops::{MetricsServer, Monitor, Reloader};
use replink_tests::alone::alone;
use replink_tests::fixtures::{OTHER_SECRET, SECRET};
use replink_tests::free_addresses::free_addresses;
use replink_tests::shard_threads::{ShardThreads, wait_until};
use replink_transport::config::Config;
use replink_transport::frame::ReplicaId;
use replink_transport::node::{Node, NodeOptions};

use crate::support::cluster::Cluster;
use crate::support::process::{Finished, Running, assert_code, finish, rotation, serve_command};
use crate::support::scrape::http;

const OLD: &str = "shared_secret_file = \"cluster.key\"";

fn cluster(replicas: usize, auth: &str) -> Cluster {
    let cluster = Cluster::of(free_addresses(replicas));
    cluster.write_secret("new.key", OTHER_SECRET);
    cluster.write_config(auth, "");
    cluster
}

/// Rotates the key of a replica in this process, which SIGHUP would end.
fn rotate_embedder(reloader: Reloader, options: &[&str]) -> Finished {
    let cluster = cluster(1, OLD);
    let file = cluster.config();
    let node = Node::bind(Config::load(&file).unwrap(), NodeOptions::new(ReplicaId(0))).unwrap();
    let shards = node.into_shards(1).unwrap();
    let monitor = Monitor::new(shards[0].handle());
    let _threads = ShardThreads::start(shards, |_, _| ());
    let _reloader = reloader.start(&monitor, move |node| Ok(node.reload(Config::load(&file)?)?)).unwrap();
    let server = MetricsServer::bind("127.0.0.1:0").unwrap().start(&monitor).unwrap();
    let metrics = server.local_address().to_string();
    finish(rotation(&cluster.config(), &cluster.path("new.key"), &metrics).args(options))
}

#[test]
fn a_replica_that_watches_its_file_needs_no_signal() {
    alone(None, || {
        let rotated = rotate_embedder(Reloader::new().on_file_change(), &[]);
        assert_code(&rotated, 0, "replica 0: reloaded");
        assert!(!rotated.stdout.contains("SIGHUP"), "{}", rotated.stdout);
    });
}

#[test]
fn no_signal_is_advised_for_a_replica_that_does_not_invite_it() {
    alone(None, || {
        let stopped = rotate_embedder(Reloader::new(), &["--wait", "0.3"]);
        assert_code(
            &stopped,
            4,
            "replica 0: it gets no signal, because SIGHUP could stop it. Make it reload",
        );
        assert!(!stopped.stderr.contains("SIGHUP"), "{}", stopped.stderr);
    });
}

/// Replica 1 sees the edit that was made for replica 0, and refuses it before its own turn.
#[test]
fn a_shared_file_is_restored_if_a_replica_that_watches_it_refuses() {
    let cluster = cluster(2, OLD);
    let file = cluster.config();
    let metrics = [0, 1].map(|_| free_addresses(1)[0].to_string());
    // Replica 1 starts with a release that the file then loses, so it refuses every reload.
    let before = fs::read_to_string(&file).unwrap();
    fs::write(&file, before.replace("[cluster]\n", "[cluster]\nrelease = 5\n")).unwrap();
    let _one = Running::serve(&file, 1, &["--watch", "--metrics", &metrics[1]]);
    fs::write(&file, &before).unwrap();
    let _zero = Running::serve(&file, 0, &["--watch", "--metrics", &metrics[0]]);
    wait_for_a_failed_reload(&metrics[1]);
    let stopped = finish(rotation(&file, &cluster.path("new.key"), &metrics[0]).arg(&metrics[1]));
    assert_code(&stopped, 4, "replica 1 refused");
    assert_eq!(fs::read_to_string(&file).unwrap(), before);
}

/// Until its restart, the replica lacks the credential that the edited file names.
#[test]
fn a_replica_that_watches_its_file_may_fail_to_load_a_new_credential() {
    let cluster = cluster(1, "shared_secret_file = \"$CREDENTIALS_DIRECTORY/cluster.key\"");
    fs::create_dir(cluster.path("credentials")).unwrap();
    cluster.write_secret("credentials/cluster.key", SECRET);
    let metrics = free_addresses(1)[0].to_string();
    let start = || {
        let mut serve = serve_command(&cluster.config(), 0);
        serve.args(["--watch", "--metrics", &metrics]);
        Running::listening(serve.env("CREDENTIALS_DIRECTORY", cluster.path("credentials")))
    };
    let serve = start();
    let mut command = rotation(&cluster.config(), &cluster.path("new.key"), &metrics);
    let rotating = std::thread::spawn(move || finish(&mut command));
    wait_for_a_failed_reload(&metrics);
    // The command must see the failure, and it looks five times a second.
    std::thread::sleep(std::time::Duration::from_secs(1));
    drop(serve);
    cluster.write_secret("credentials/new.key", OTHER_SECRET);
    let _serve = start();
    let rotated = rotating.join().unwrap();
    assert_code(&rotated, 0, "done");
    assert_eq!(rotated.stdout.matches("restart it now").count(), 1, "{}", rotated.stdout);
}

fn wait_for_a_failed_reload(metrics: &str) {
    let page = || http(metrics.parse().unwrap(), "GET /metrics HTTP/1.1\r\nHost: replink\r\n\r\n");
    wait_until("a reload has failed", || page().contains("\nreplink_last_reload_successful 0"));
}
