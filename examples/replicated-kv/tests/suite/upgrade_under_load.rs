//! Hot upgrades of the followers while the leader always has appends in flight.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use super::{Cluster, TIMEOUT, exclusive, request, wait_for};

const WRITERS: usize = 16;

/// A machine that stops a process for a second causes an election by itself, so the test tries this often.
const ATTEMPTS: usize = 4;

/// Starts clients that write without pause until the result is dropped. It counts the acknowledged writes.
fn start_writers(leader: SocketAddr) -> Arc<AtomicU64> {
    let written = Arc::new(AtomicU64::new(0));
    for writer in 0..WRITERS {
        let written = Arc::downgrade(&written);
        thread::spawn(move || {
            loop {
                let response = request(leader, "PUT", &format!("/kv/key-{writer}"), &[b'x'; 512], TIMEOUT);
                let Some(written) = written.upgrade() else { return };
                if response.is_ok_and(|response| response.status < 300) {
                    written.fetch_add(1, Ordering::Relaxed);
                }
            }
        });
    }
    written
}

/// Upgrades each follower of a new cluster. Returns whether every replica has kept its term.
fn upgrades_keep_the_term() -> bool {
    let mut cluster = Cluster::start(3);
    cluster.wait_until_healthy(&[0, 1, 2]);
    let leader = cluster.leader();
    let terms = |cluster: &Cluster| {
        [0, 1, 2].map(|id| wait_for("a status", TIMEOUT, || cluster.status(id)?["term"].as_u64()))
    };
    let before = terms(&cluster);

    let written = start_writers(cluster.http(leader));
    let wait_for_writes = || {
        let target = written.load(Ordering::Relaxed) + 200;
        wait_for("writes", TIMEOUT, || (written.load(Ordering::Relaxed) >= target).then_some(()));
    };
    wait_for_writes();
    for follower in (0..3).filter(|&id| id != leader) {
        cluster.partitions.take_longest_silence(follower, leader);
        cluster.upgrade(follower);
        wait_for_writes();
        let silence = cluster.partitions.take_longest_silence(follower, leader);
        println!("replica {follower} sent its leader nothing for at most {silence:?}");
    }
    drop(written);
    cluster.wait_until_healthy(&[0, 1, 2]);
    terms(&cluster) == before
}

#[test]
fn upgrading_each_follower_under_pipelined_writes_causes_no_election() {
    let _exclusive = exclusive();
    assert!((0..ATTEMPTS).any(|_| upgrades_keep_the_term()), "each of {ATTEMPTS} attempts had an election");
}
