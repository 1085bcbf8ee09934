//! `replink rotate` against three replicas that stream numbered entries as fast as their peers take them.
#![cfg(target_os = "linux")] // Elsewhere, the command cannot find a replica's process.

use std::process::Output;
use std::time::Duration;

use replink_tests::timeouts::{timed_out, with_growing_times};
use replink_tests::watchdog::with_watchdog;

use crate::cluster::{Cluster, OLD_KEY, REPLICAS, Server, Tuning, wait_until};
use crate::node::RunningNode;

fn run_rotate(cluster: &Cluster, more: &[&str]) -> Output {
    let files = REPLICAS.map(|replica| format!("--config={replica}.toml"));
    let metrics = cluster.metrics.iter().map(|address| format!("--metrics={address}"));
    let options: Vec<_> = files.into_iter().chain(metrics).collect();
    let mut arguments = vec!["rotate", "--own-key=cluster.nodes", "--new-key=new.key"];
    arguments.extend(options.iter().map(String::as_str));
    arguments.extend(more);
    cluster.replink(&arguments)
}

/// Rotates the key, with a node in place of replica `node`. Fails if an entry or a link is lost.
fn rotate(tuning: Tuning<'_>, node: Option<u8>) {
    rotate_cluster(&Cluster::new(tuning, [OLD_KEY; 3]), tuning, node);
}

fn rotate_cluster(cluster: &Cluster, tuning: Tuning<'_>, node: Option<u8>) {
    let others = REPLICAS.into_iter().filter(|&replica| Some(replica) != node);
    let servers: Vec<_> = others.map(|replica| cluster.start(replica)).collect();
    let store_time = Duration::from_millis(tuning.store_millis);
    let node = node.map(|replica| RunningNode::start(cluster, replica, store_time));
    cluster.wait_for_links();
    for replica in REPLICAS {
        wait_until("a replica has a backlog", || cluster.sum(replica, "replink_link_queue_frames{") > 0);
    }

    let rotated = run_rotate(cluster, &[]);
    expect_no_silence(cluster);
    assert!(rotated.status.success(), "{rotated:?}");
    let ended = |replica| cluster.sum(replica, "replink_links_ended_total{");
    for replica in REPLICAS {
        let closed = || cluster.sum(replica, "replink_links_renewed_total{") + ended(replica);
        wait_until("both older links of a replica have closed", || closed() >= 2);
    }
    let ended = REPLICAS.map(ended);
    expect_no_silence(cluster);

    servers.iter().for_each(Server::stop);
    node.iter().for_each(RunningNode::stop);
    let printed: Vec<_> =
        servers.into_iter().map(Server::finish).chain(node.map(RunningNode::finish)).collect();
    let printed = printed.join("\n");
    assert_eq!(ended, [0; 3], "links have ended without a renewal\n{printed}");
    assert_eq!(printed.matches(", with 0 gaps").count(), 6, "{printed}");
}

/// Calls [`timed_out`] if a replica has found its peer silent, as happens when the machine pauses that peer.
fn expect_no_silence(cluster: &Cluster) {
    for page in REPLICAS.map(|replica| cluster.page(replica)) {
        let mut ends = page.lines().filter(|line| line.starts_with("replink_links_ended_total{"));
        if let Some(line) = ends.find(|line| line.contains("reason=\"silent\"") && !line.ends_with(" 0")) {
            timed_out(line);
        }
    }
}

/// Each queue takes one and a half times `heartbeat_timeout` to drain, and so does each older link.
fn rotate_with_a_long_backlog(scale: u32, polling: bool, node: Option<u8>) {
    with_watchdog(move || {
        let timeout = 2 * scale;
        let link = format!("send_queue_frames = 300\nheartbeat_timeout = \"{timeout}s\"");
        let tuning = Tuning { polling, store_millis: 10 * u64::from(scale), link: &link };
        rotate(tuning, node);
    });
}

#[test]
fn servers_that_stop_on_sighup_keep_running_and_lose_nothing() {
    with_watchdog(|| {
        let mut cluster = Cluster::new(Tuning::default(), [OLD_KEY; 3]);
        cluster.program = env!("CARGO_BIN_EXE_own-bus-stops-on-sighup");
        rotate_cluster(&cluster, Tuning::default(), None);
    });
}

/// The backlog takes over ten minutes to drain.
#[test]
fn a_rotation_is_not_done_while_old_links_drain() {
    with_watchdog(|| {
        let link = "send_queue_frames = 4000\nheartbeat_timeout = \"1h\"";
        let cluster = Cluster::new(Tuning { store_millis: 200, link, ..Tuning::default() }, [OLD_KEY; 3]);
        let _servers = REPLICAS.map(|replica| cluster.start(replica));
        cluster.wait_for_links();
        wait_until("the queues are full", || cluster.sum(0, "replink_link_queue_frames{") > 7000);
        // On a slow machine, an earlier wait can run out first. The command then resumes.
        wait_until("only the drain remains", || {
            let stopped = run_rotate(&cluster, &["--wait=1"]);
            assert_eq!(stopped.status.code(), Some(4), "{stopped:?}");
            String::from_utf8_lossy(&stopped.stderr).contains("frames are still draining")
        });
        let status = String::from_utf8(cluster.status(0, &[]).stdout).unwrap();
        assert!(
            status.contains("closing links to replica 1") && status.contains("retired_key_in_use"),
            "{status}"
        );
    });
}

macro_rules! rotations {
    ($($name:ident: $polling:expr, $node:expr;)+) => {$(
        mod $name {
            use super::*;

            #[test]
            fn a_rotation_loses_and_reorders_nothing() {
                let tuning = Tuning { polling: $polling, ..Tuning::default() };
                with_watchdog(move || rotate(tuning, $node));
            }

            #[test]
            fn a_backlog_may_outlast_the_heartbeat_timeout() {
                with_growing_times(|scale| rotate_with_a_long_backlog(scale, $polling, $node));
            }
        }
    )+};
}

// Replica 1 accepts one of its links, and dials the other. Without `polling`, compio takes io_uring if it is
// available.
rotations! {
    three_servers: false, None;
    three_servers_on_polling: true, None;
    beside_a_node: false, Some(1);
    beside_a_node_on_polling: true, Some(1);
}
