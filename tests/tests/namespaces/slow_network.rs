//! A network on which single frames take longer than a silent peer is waited for, in both directions at once: in a
//! network of the test's own. Skipped where there can be none, or none that is slow.

use std::process::Command;
use std::time::{Duration, Instant};

use replink_frame::ReplicaId;
use replink_tests::alone::in_own_network;
use replink_tests::links::AUTH;
use replink_tests::nodes::{Ground, Replica, poll_until, prepare, start_all};
use replink_tests::skipped::skipped;

/// Of either direction.
const FRAMES: u32 = 4;
const BODY: usize = 1 << 20;

#[test]
fn large_frames_both_ways_end_no_link() {
    in_own_network(exchange);
}

fn exchange() {
    let ground = Ground::new(2, "");
    let link = "heartbeat_interval = \"200ms\"\nheartbeat_timeout = \"800ms\"\n";
    let mut nodes = start_all(&ground, AUTH, link, 1);
    poll_until(&mut nodes, "they are linked", |all| all.iter().all(|one| one.links() == 1));
    // A frame each way takes two seconds.
    // Packets that are larger than what may come at once would never come.
    assert!(Command::new("ip").args(["link", "set", "lo", "mtu", "1500"]).status().unwrap().success());
    let slow =
        ["qdisc", "add", "dev", "lo", "root", "tbf", "rate", "8mbit", "burst", "64kb", "latency", "1s"];
    if !Command::new("tc").args(slow).status().is_ok_and(|status| status.success()) {
        return skipped("no traffic can be slowed down here (tc, tbf)");
    }
    let began = Instant::now();
    for (from, to) in [(0, 1), (1, 0)] {
        for view in 0..FRAMES {
            nodes[from].handle().send(ReplicaId(to), &prepare(view, BODY), vec![1; BODY]).unwrap();
        }
    }
    let has_all = |one: &Replica| one.frames().count() == FRAMES as usize;
    poll_until(&mut nodes, "all frames are there", |all| all.iter().all(has_all));
    assert!(began.elapsed() > Duration::from_secs(4), "the network was not slow");
    assert!(nodes.iter().all(|one| one.downs().count() == 0), "{nodes:?}");
}
