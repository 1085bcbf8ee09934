//! Tests a network so slow that one frame takes longer than the heartbeat timeout, in both directions at
//! once.
//!
//! Skipped if a network namespace or traffic shaping (`tc`) is unavailable.

use std::process::Command;
use std::time::{Duration, Instant};

use replink_frame::ReplicaId;
use replink_tests::alone::in_own_network;
use replink_tests::links::AUTH;
use replink_tests::nodes::{ClusterFixture, Replica, poll_until, prepare, start_all};
use replink_tests::skip::skipped;

/// The number of frames sent in each direction.
const FRAMES: u32 = 4;
const BODY: usize = 1 << 20;

#[test]
fn large_frames_in_both_directions_do_not_time_out_the_link() {
    in_own_network(exchange);
}

fn exchange() {
    let fixture = ClusterFixture::new(2, "");
    let link = "heartbeat_interval = \"200ms\"\nheartbeat_timeout = \"800ms\"\n";
    let mut nodes = start_all(&fixture, AUTH, link, 1);
    poll_until(&mut nodes, "both nodes are connected", |all| all.iter().all(|one| one.links() == 1));
    // At this rate, one frame in each direction takes two seconds. Lower the MTU first, because `tbf` drops
    // packets larger than its burst size.
    assert!(Command::new("ip").args(["link", "set", "lo", "mtu", "1500"]).status().unwrap().success());
    let slow =
        ["qdisc", "add", "dev", "lo", "root", "tbf", "rate", "8mbit", "burst", "64kb", "latency", "1s"];
    if !Command::new("tc").args(slow).status().is_ok_and(|status| status.success()) {
        return skipped("traffic shaping is unavailable (tc, tbf)");
    }
    let began = Instant::now();
    for (from, to) in [(0, 1), (1, 0)] {
        for view in 0..FRAMES {
            nodes[from].handle().send(ReplicaId(to), &prepare(view, BODY), vec![1; BODY]).unwrap();
        }
    }
    let has_all = |one: &Replica| one.frames().count() == FRAMES as usize;
    poll_until(&mut nodes, "all frames have arrived", |all| all.iter().all(has_all));
    assert!(began.elapsed() > Duration::from_secs(4), "the network was not slow");
    assert!(nodes.iter().all(|one| one.downs().count() == 0), "{nodes:?}");
}
