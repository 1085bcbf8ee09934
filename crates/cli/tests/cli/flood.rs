//! Floods a replica with unauthenticated connections from many loopback addresses, and checks that it stays
//! responsive and bounded. See "Floods" in `docs/security.md`.
#![allow(clippy::float_cmp, reason = "the metrics compared are whole numbers")]

use std::fs;
use std::io::Write;
use std::mem::DropGuard;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crate::support::cluster::Cluster;
use crate::support::peer;
use crate::support::process::{Running, TEST_TIMEOUT, serve_command};
use crate::support::scrape::Samples;
use replink_tests::descriptors::with_descriptors;
use replink_tests::fixtures::OTHER_SECRET;
use replink_tests::free_addresses::free_addresses;
use replink_tests::nodes::connect_from;
use replink_tests::raw_peer::RawPeer;
use replink_tests::skip::{has_other_loopback_addresses, skipped};

/// The minimum duration of the flood.
const FLOOD: Duration = Duration::from_secs(4);

/// The most connections that each of the two flooding threads keeps open.
const OPEN_PER_FLOODER_MAX: usize = 500;

/// The limits on resource use, from `docs/security.md`.
const LOG_BYTES_MAX: usize = 32 * 1024;
const EVENT_BYTES_MAX: usize = 32 * 1024;
const DESCRIPTORS_MAX: usize = 256 + 64 + 64;
const MEMORY_MAX: usize = 64 << 20;

/// Returns a process's descriptor count and resident bytes, or `None` if `/proc` denies access.
fn resource_usage(process: u32) -> Option<(usize, usize)> {
    let descriptors = fs::read_dir(format!("/proc/{process}/fd")).ok()?.count();
    let pages = fs::read_to_string(format!("/proc/{process}/statm")).ok()?;
    let resident: usize = pages.split(' ').nth(1)?.parse().ok()?;
    Some((descriptors, resident * 4096))
}

#[test]
fn flood_does_not_disrupt_links_metrics_or_logs() {
    if !has_other_loopback_addresses() {
        return;
    }
    with_descriptors(2 * OPEN_PER_FLOODER_MAX + 32, flood_a_replica);
}

fn flood_a_replica() {
    // The flood comes from 127.0.0.10 and up, which are not in the roster.
    let cluster = Cluster::for_scripted_peers("", "heartbeat_interval = \"1s\"\nheartbeat_timeout = \"1h\"");
    let metrics = free_addresses(1)[0];
    let mut command = serve_command(&cluster.config(), 1);
    let mut serve = Running::listening(command.args(["--metrics", &metrics.to_string()]));
    let process = serve.id();
    let mut link = peer::dial(cluster.addresses[1], 0, 2);
    serve.event("up");
    let before = resource_usage(process);
    if before.is_none() {
        skipped("descriptors and memory: cannot inspect the replica's process");
    }

    let over = AtomicBool::new(false);
    let wrong_key = RawPeer::new(0, OTHER_SECRET).hello();
    let kinds: [&[u8]; 6] =
        [b"", b"GET / HTTP/1.1\r\n\r\n", &[0xa5; 600], &wrong_key[..100], &wrong_key, &[0; 256]];
    let deadline = Instant::now() + 2 * TEST_TIMEOUT;
    thread::scope(|scope| {
        let flooders = [0_u8, 1].map(|flooder| {
            let (over, to) = (&over, cluster.addresses[1]);
            scope.spawn(move || {
                let mut open = Vec::new();
                for count in 0.. {
                    if over.load(Ordering::Relaxed) || Instant::now() > deadline {
                        break;
                    }
                    let from = 10 + flooder * 120 + u8::try_from(count % 120).unwrap();
                    let mut stream = connect_from(from, to);
                    let _ = stream.write_all(kinds[count % kinds.len()]);
                    // Keep a quarter of the connections open, and close the rest at once.
                    if count % 4 == 0 {
                        open.push(stream);
                    }
                    if open.len() > OPEN_PER_FLOODER_MAX {
                        open.clear();
                    }
                }
            })
        });
        let is_flooding = || flooders.iter().all(|flooder| !flooder.is_finished());
        // A failed assertion must not leave the flood running.
        let _over = DropGuard::new(&over, |over| over.store(true, Ordering::Relaxed));
        let (started, mut scrapes, mut accepted) = (Instant::now(), 0, 0.0);
        while started.elapsed() < FLOOD || scrapes <= 10 || accepted <= 500.0 {
            let samples = Samples::scrape(metrics);
            assert!(is_flooding(), "the flood ended after {accepted} connections and {scrapes} scrapes");
            accepted = samples.get("replink_accepted_total");
            assert_eq!(samples.find("replink_links"), Some(1.0));
            scrapes += 1;
            link.exchange_prepare(scrapes, b"during the flood");
            if let (Some((descriptors, memory)), Some((_, at_first))) = (resource_usage(process), before) {
                assert!(descriptors <= DESCRIPTORS_MAX, "{descriptors} descriptors");
                assert!(memory <= at_first + MEMORY_MAX, "memory grew from {at_first} to {memory} bytes");
            }
        }
        // A real replica can still connect from its roster address. Close its old link first, or the new one
        // would wait for it to drain. This can take seconds: while the flood fills the accept queue, the
        // kernel drops every SYN, whatever its source, and the sender repeats it after a second.
        drop(link);
        let mut newer = peer::dial(cluster.addresses[1], 0, 2);
        newer.exchange_prepare(1, b"here again");
        assert!(is_flooding(), "the replica connected only after the flood had ended");
    });
    let samples = Samples::scrape(metrics);
    let accepted = samples.get("replink_accepted_total");
    assert_eq!(samples.get("replink_events_dropped_total"), 0.0);
    serve.signal("TERM");
    let finished = serve.finish();
    assert!(finished.status.success());
    let (log, events) = (finished.stderr.len(), finished.stdout.len());
    assert!(log <= LOG_BYTES_MAX, "{log} bytes of log for {accepted} connections:\n{}", finished.stderr);
    assert!(events <= EVENT_BYTES_MAX, "{events} bytes of events for {accepted} connections");
}
