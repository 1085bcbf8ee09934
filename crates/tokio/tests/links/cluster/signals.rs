//! A server may block a signal after it has started its cluster, to read it from a `signalfd`.
#![cfg(target_os = "linux")]

use std::fs;

use super::*;

fn threads_that_take_sigterm() -> usize {
    const SIGTERM_BIT: u64 = 1 << 14;

    let threads = fs::read_dir("/proc/self/task").unwrap().flatten();
    let statuses = threads.filter_map(|thread| fs::read_to_string(thread.path().join("status")).ok());
    let takes_sigterm = |status: &String| {
        let mask = status.lines().find_map(|line| line.strip_prefix("SigBlk:\t")).unwrap();
        // A thread that has just exited shows zeros for its mask and for the number of threads.
        u64::from_str_radix(mask, 16).unwrap() & SIGTERM_BIT == 0 && !status.contains("Threads:\t0\n")
    };
    statuses.filter(takes_sigterm).count()
}

#[test]
fn starting_a_cluster_leaves_no_thread_that_takes_signals() {
    replink_tests::alone::alone(None, || {
        Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
            let fixture = ClusterFixture::new(1, "");
            let before = fs::read_dir("/proc/self/task").unwrap().count();
            let _cluster =
                Cluster::<Raw>::start(config(&fixture, ""), options(&fixture, A).own_thread()).await.unwrap();
            assert!(threads_that_take_sigterm() <= before);
        });
    });
}
