//! Tests that a follower which needs a snapshot catches up while the writes go on.

use std::fs;

use replink_tests::skip::has_programs;

use super::{Cluster, TIMEOUT, shared, wait_for};

/// More entries than the leader keeps for a follower without a link.
const ENTRIES_MISSED: usize = 320;

fn put(cluster: &Cluster, id: u8, key: &str, value: &[u8]) {
    wait_for("a write", TIMEOUT, || (cluster.send(id, "PUT", key, value).status == 204).then_some(()));
}

#[test]
fn a_follower_gets_one_snapshot_however_much_is_written_during_its_transfer() {
    let _slot = shared();
    let mut cluster = Cluster::start_with(3, "bulk_rate = \"256KiB/s\"");
    let follower = cluster.follower();
    let other = (follower + 1) % 3;
    cluster.stop(follower);
    // The transfer takes longer than the leader waits for a follower that acknowledges nothing.
    for n in 0..8 {
        put(&cluster, other, &format!("/kv/large-{n}"), &vec![n; 512 << 10]);
    }
    for _ in 0..ENTRIES_MISSED {
        put(&cluster, other, "/kv/small", b"before");
    }

    cluster.launch(follower);
    let applied = |id: u8| cluster.status(id)?["replicas"][usize::from(id)]["applied"].as_u64();
    wait_for("the follower to catch up", TIMEOUT, || {
        let target = applied(other)?;
        for _ in 0..50 {
            put(&cluster, other, "/kv/small", b"during");
        }
        (applied(follower)? >= target).then_some(())
    });
    assert!((0..3).all(|id| !cluster.log(id).contains("needs another")));
}

#[test]
fn the_leader_stops_keeping_entries_for_a_follower_whose_disk_is_stalled() {
    if !has_programs(&["cc"]) {
        return;
    }
    let _slot = shared();
    let mut cluster = Cluster::start(3);
    let follower = cluster.follower();
    let other = (follower + 1) % 3;
    cluster.stop(follower);
    let flag = cluster.launch_with_stallable_disk(follower, &[]);
    cluster.wait_until_healthy(&[0, 1, 2]);
    fs::write(&flag, "").unwrap();
    for _ in 0..ENTRIES_MISSED {
        put(&cluster, other, "/kv/small", b"stalled");
    }
    let warning = format!("replica {follower} has stored nothing");
    wait_for(&warning, TIMEOUT, || (0..3).any(|id| cluster.log(id).contains(&warning)).then_some(()));

    fs::remove_file(flag).unwrap();
    wait_for("a read", TIMEOUT, || {
        (cluster.send(follower, "GET", "/kv/small", b"").status == 200).then_some(())
    });
}
