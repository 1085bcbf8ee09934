//! Smoke tests for the `side_by_side` benchmark. They check the report's structure, not the measured values.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

#[allow(dead_code, reason = "only the benchmark uses the entry point that reads the environment")]
#[path = "../src/side_by_side.rs"]
mod side_by_side;

use std::fs;
use std::path::Path;
use std::time::Duration;

use replink_bench::{Placement, Window};
use side_by_side::{Arguments, Plan, run};

/// Runs the benchmark with the arguments `words`. Returns the report and its directory.
fn written(folder: &str, words: &[&str]) -> (String, std::path::PathBuf) {
    let out = Path::new(env!("CARGO_TARGET_TMPDIR")).join(folder);
    let _ = fs::remove_dir_all(&out);
    let words = [words, &["--bench", "--out", out.to_str().unwrap()]].concat();
    let arguments = Arguments::parse(words.into_iter().map(str::to_owned)).unwrap();
    let window = Window {
        warm_up: Duration::from_millis(1),
        length: Duration::from_millis(5),
        placement: Placement::Floating,
    };
    run(&arguments, Plan { rounds: 1, window }).unwrap();
    (fs::read_to_string(out.join("results.md")).unwrap(), out)
}

/// The row name of the fastest TLS configuration in this build.
const BEST_TLS: &str =
    if cfg!(feature = "aws-lc") { "rustls, aws-lc-rs, AES-128" } else { "rustls, ring, AES-128" };

fn assert_has(results: &str, names: &[&str]) {
    for name in names {
        assert!(results.contains(&format!("\n| {name}")), "{name} is missing in {results}");
    }
}

/// Uses a quick section that includes every contender.
#[test]
fn a_section_is_measured_and_written() {
    let (results, out) = written("side_by_side", &["roundtrip"]);
    assert_has(&results, &["raw TCP", "replink blocking", "replink poll, sealed", "tarpc", "snow"]);
    assert_has(&results, &["tokio, length-delimited", "tokio, 128 KiB", "rustls, TLS 1.3", BEST_TLS]);
    assert!(results.contains("\n| compio, io_uring") || results.contains("Not measured, the plain loop"));
    assert!(results.contains("## Round trips, not pinned\n"), "{results}");
    if Placement::available().0 == Placement::Pinned {
        assert!(
            results.contains("## Round trips\n") && results.contains("(round-trip-256.svg)"),
            "{results}"
        );
        let chart = fs::read_to_string(out.join("round-trip-256.svg")).unwrap();
        assert!(chart.starts_with("<svg") && chart.contains("prefers-color-scheme: dark"), "{chart}");
    } else {
        assert!(results.contains("Nothing is pinned: "), "{results}");
    }
    // Only the tables listed in `CHARTED` get a chart.
    assert!(!results.contains("round-trip-4096.svg") && !out.join("round-trip-4096.svg").exists());
}

#[test]
fn report_lists_the_calibrated_raw_tcp_sizes() {
    let (results, _) = written("shards", &["shards", "unpinned"]);
    assert_has(&results, &["raw TCP, 2 connections | raw TCP |", "replink poll, 2 shards | replink poll |"]);
    for pieces in
        ["- raw TCP, frames of 256 bytes: writes of ", "- raw TCP, 2 connections, frames of 256 bytes"]
    {
        assert!(results.contains(pieces), "{results}");
    }
}

#[test]
fn parallel_links_are_compared_with_as_many_tcp_connections() {
    let (results, _) = written("links", &["links", "unpinned"]);
    for links in [16, 128] {
        let row = format!("replink poll, {links} links | raw TCP, {links} connections |");
        assert_has(&results, &[&row]);
    }
}

#[test]
fn busy_polling_nodes_are_compared_with_spinning_tcp() {
    let (results, _) = written("busy", &["busypoll"]);
    assert_has(&results, &["raw TCP, spinning |", "replink poll, busy poll | raw TCP, spinning |"]);
}

#[test]
fn sealed_links_are_compared_with_unsealed_links_and_tls() {
    let (results, _) = written("sealed", &["sealed", "unpinned"]);
    for size in ["256 B", "4 KiB", "64 KiB", "1 MiB"] {
        for title in ["Sealing, throughput", "Sealed links and TLS, throughput"] {
            assert!(results.contains(&format!("### {title}, frames of {size}, not pinned\n")), "{results}");
        }
    }
    for title in ["Sealing, round trips, frames of 256 B", "Sealing, round trips, frames of 4 KiB"] {
        assert!(results.contains(&format!("### {title}, not pinned\n")), "{results}");
    }
    assert!(results.contains(" | sealing, CPU s/GB |\n"), "{results}");
    let names = ["replink blocking, sealed | replink blocking |"];
    assert_has(&results, &names);
    for name in ["replink blocking, sealed", "replink blocking, sealed, forward secrecy", "rustls, TLS 1.3"] {
        assert_has(&results, &[&format!("{name} | {BEST_TLS} |")]);
    }
}

/// A sealed broadcast encrypts once per peer, so the unsealed broadcast is its baseline.
#[test]
fn sealed_broadcast_is_compared_with_unsealed_broadcast() {
    let (results, _) = written("broadcast", &["broadcast", "unpinned"]);
    for peers in [2, 4, 8] {
        assert!(results.contains(&format!("### Broadcast to {peers} peers, frames of 64 KiB")), "{results}");
    }
    assert_has(&results, &["replink poll | raw TCP |", "replink poll, sealed | replink poll |"]);
}

#[test]
fn link_handshakes_are_compared_with_raw_tcp() {
    let (results, _) = written("handshakes", &["handshakes", "unpinned"]);
    assert_has(&results, &["replink poll | raw TCP |", "replink poll, sealed, forward secrecy | raw TCP |"]);
}

#[test]
fn arguments_select_sections_and_placements() {
    let parsed = |word: &str| Arguments::parse([word.to_owned()].into_iter());
    assert!(parsed("strangers").is_ok());
    assert_eq!(parsed("pinned").unwrap().placements, [Placement::Pinned]);
    assert_eq!(parsed("busypoll").unwrap().placements.len(), 2);
    assert!(parsed("throughputs").unwrap_err().to_string().contains("throughput, roundtrip"));
    assert!(parsed("--out").is_err());
}
