//! Tests that a follower which needs a snapshot catches up while the writes go on.

use super::{Cluster, TIMEOUT, shared, wait_for};

/// More entries than the leader keeps for a follower without a link.
const ENTRIES_MISSED: usize = 320;

#[test]
fn a_follower_gets_one_snapshot_however_much_is_written_during_its_transfer() {
    let _slot = shared();
    let mut cluster = Cluster::start_with(3, "bulk_rate = \"256KiB/s\"");
    let follower = cluster.follower();
    let other = (follower + 1) % 3;
    cluster.stop(follower);
    let put = |cluster: &Cluster, key: &str, value: &[u8]| {
        wait_for("a write", TIMEOUT, || (cluster.send(other, "PUT", key, value).status == 204).then_some(()));
    };
    for n in 0..4 {
        put(&cluster, &format!("/kv/large-{n}"), &vec![n; 512 << 10]);
    }
    for _ in 0..ENTRIES_MISSED {
        put(&cluster, "/kv/small", b"before");
    }

    cluster.launch(follower);
    let applied = |id: u8| cluster.status(id)?["replicas"][usize::from(id)]["applied"].as_u64();
    wait_for("the follower to catch up", TIMEOUT, || {
        let target = applied(other)?;
        for _ in 0..50 {
            put(&cluster, "/kv/small", b"during");
        }
        (applied(follower)? >= target).then_some(())
    });
    assert!((0..3).all(|id| !cluster.log(id).contains("needs another")));
}
