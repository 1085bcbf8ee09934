//! Tests the output format and arguments of `replink bench`. No test asserts on speed.

use crate::support::process::{finish, replink};
use serde_json::Value;

const NAMES: [&str; 14] = [
    "throughput_256B",
    "throughput_4KiB",
    "throughput_64KiB",
    "throughput_1MiB",
    "roundtrip_p50",
    "roundtrip_p99",
    "handshakes",
    "throughput_256B_sealed",
    "throughput_4KiB_sealed",
    "throughput_64KiB_sealed",
    "throughput_1MiB_sealed",
    "roundtrip_p50_sealed",
    "roundtrip_p99_sealed",
    "handshakes_sealed",
];

#[test]
#[ignore = "slow: .ci/run full runs it"]
fn json_reports_every_result_for_link_and_raw_tcp() {
    for (driver, more) in [("blocking", &[][..]), ("poll", &[]), ("auto", &["--shards", "2", "--unpinned"])] {
        let bench =
            finish(replink().args(["bench", "--driver", driver, "--json", "--seconds", "0.1"]).args(more));
        assert!(bench.status.success(), "{driver}: {}", bench.stderr);
        assert!(!bench.stderr.contains("ERROR"), "the benchmark logged an error: {}", bench.stderr);
        let found: Value = serde_json::from_str(&bench.stdout).unwrap();
        assert_eq!(found["driver"], driver);
        // A single-core machine does not pin threads.
        assert!(
            found["pinned"].is_boolean() && !(more.contains(&"--unpinned") && found["pinned"] == true),
            "{found}"
        );
        let results = found["results"].as_array().unwrap();
        let names: Vec<_> = results.iter().map(|result| result["name"].as_str().unwrap()).collect();
        assert_eq!(names, NAMES);
        for result in results {
            let [link, raw, ratio] = ["link", "raw", "ratio"].map(|key| result[key].as_f64().unwrap());
            assert!(link > 0.0 && raw > 0.0, "{result}");
            assert!((ratio - link / raw).abs() < 1e-9 * ratio, "{result}");
            let [lowest, highest] = [0, 1].map(|end| result["spread"][end].as_f64().unwrap());
            assert!(lowest <= ratio && ratio <= highest, "{result}");
            let name = result["name"].as_str().unwrap();
            let to_unsealed = result["to_unsealed"]["ratio"].as_f64();
            assert_eq!(to_unsealed.is_some_and(|ratio| ratio > 0.0), name.ends_with("_sealed"), "{result}");
            let unit = match name {
                name if name.starts_with("handshakes") => "/s",
                name if name.starts_with("roundtrip") => "us",
                _ => "GB/s",
            };
            assert_eq!(result["unit"], unit);
            // A run may be shorter than the CPU clock's resolution, so check only that the fields exist.
            let cpu = &result["cpu_seconds_per_gb"];
            assert_eq!(unit == "GB/s", cpu.get("link").is_some() && cpu.get("raw").is_some(), "{result}");
        }
    }
}

#[test]
#[ignore = "slow: .ci/run full runs it"]
fn table_shows_every_result_and_a_legend() {
    let bench = finish(replink().args(["bench", "--driver", "blocking", "--seconds", "0.1"]));
    assert!(bench.status.success(), "{}", bench.stderr);
    for expected in NAMES.iter().chain(&[
        "driver blocking",
        "raw TCP",
        "ratio",
        "spread",
        "median of 5 rounds",
        "to unsealed",
    ]) {
        assert!(bench.stdout.contains(expected), "{expected} not in {}", bench.stdout);
    }
}

#[test]
fn invalid_arguments_are_refused() {
    for (arguments, expected) in [
        (["--driver", "tcp"], "--driver"),
        (["--seconds", "0"], "--seconds"),
        (["--seconds", "NaN"], "--seconds"),
        (["--busy-poll", "1h"], "--busy-poll"),
        (["--shards", "0"], "--shards"),
    ] {
        let bench = finish(replink().arg("bench").args(arguments));
        assert_eq!(bench.status.code(), Some(1), "{arguments:?}");
        assert!(bench.stderr.contains(expected), "{}", bench.stderr);
    }
    let bench = finish(replink().args(["bench", "--driver", "blocking", "--busy-poll", "50us"]));
    assert_eq!(bench.status.code(), Some(1));
    assert!(bench.stderr.contains("busy_poll"), "{}", bench.stderr);
}

/// Whether `io_uring` is available depends on the machine, so both outcomes are valid.
#[test]
#[ignore = "slow: .ci/run full runs it"]
fn io_uring_is_measured_or_reported_as_unavailable() {
    let bench = finish(replink().args(["bench", "--driver", "io_uring", "--json", "--seconds", "0.1"]));
    if bench.status.success() {
        assert_eq!(serde_json::from_str::<Value>(&bench.stdout).unwrap()["driver"], "io_uring");
    } else {
        assert!(bench.stderr.contains("bench with driver io_uring: "), "{}", bench.stderr);
    }
}

#[test]
fn the_blocking_driver_is_measured_and_a_debug_build_warns() {
    let bench = finish(replink().args(["bench", "--driver", "blocking", "--json", "--seconds", "0.1"]));
    assert!(bench.status.success(), "{}", bench.stderr);
    let found: Value = serde_json::from_str(&bench.stdout).unwrap();
    let has_warned = bench.stderr.contains("cargo run --release -- bench");
    assert_eq!(has_warned, cfg!(debug_assertions), "{}", bench.stderr);
    let results = found["results"].as_array().unwrap();
    assert_eq!(results.iter().map(|result| result["name"].as_str().unwrap()).collect::<Vec<_>>(), NAMES);
}
