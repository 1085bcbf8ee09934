//! Tests the metrics and health endpoints of `replink serve --metrics`.
#![allow(clippy::float_cmp, reason = "the metrics compared are whole numbers")]

use std::io::Write;
#[cfg(target_os = "linux")]
use std::io::{BufRead, BufReader};
#[cfg(target_os = "linux")]
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Instant;

use crate::support::cluster::Cluster;
use crate::support::peer::{self, connect, read_frame};
#[cfg(target_os = "linux")]
use crate::support::process::serve_command;
use crate::support::process::{Running, TEST_TIMEOUT};
use crate::support::scrape::{Samples, http};
#[cfg(target_os = "linux")]
use replink_tests::children::Guard;
use replink_tests::fixtures::OTHER_SECRET;
use replink_tests::free_addresses::free_addresses;
use replink_tests::raw_peer::{RawPeer, command};

/// A failed health check would make a supervisor restart a replica whose links still work.
#[test]
#[cfg(target_os = "linux")]
fn health_check_answers_when_descriptors_are_exhausted() {
    use rustix::process::{Resource, Rlimit, prlimit};

    use crate::support::process::pid;

    let cluster = Cluster::new("handshake_timeout = \"1h\"\nmax_pending_per_address = 100", "");
    let address = free_addresses(1)[0];
    // Replica 2 dials no peer, so its descriptors are stable once it has fully started.
    let mut serve = Running::serve(&cluster.config(), 2, &["--metrics", &address.to_string()]);
    serve.signal("HUP");
    serve.event("reloaded");
    let process = serve.id();
    // A replica is not dumpable, so only root may list its descriptors.
    if std::fs::read_dir(format!("/proc/{process}/fd")).is_err() {
        return replink_tests::skip::skipped("cannot inspect the replica's process");
    }
    let open = || -> Vec<usize> {
        let entries = std::fs::read_dir(format!("/proc/{process}/fd")).unwrap();
        let numbers = entries.map(|entry| entry.unwrap().file_name().to_str().unwrap().parse().unwrap());
        // Ignore high descriptors inherited from a shell.
        numbers.filter(|&number| number < 100).collect()
    };
    let limit = open().into_iter().max().unwrap() + 1;
    let lowered = Rlimit { current: Some(limit as u64), maximum: Some(limit as u64) };
    prlimit(Some(pid(process)), Resource::Nofile, lowered).unwrap();
    // Use up the remaining descriptors with handshakes that outlast the test.
    let (mut idle, begun) = (Vec::new(), Instant::now());
    for taken in open().len()..limit {
        idle.push(connect(cluster.addresses[2]));
        while open().len() <= taken {
            assert!(begun.elapsed() < TEST_TIMEOUT, "{taken} of {limit}");
            thread::yield_now();
        }
    }
    for _ in 0..3 {
        let answer = http(address, "GET /healthz HTTP/1.1\r\n\r\n");
        assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
    }
    assert!(idle.iter().all(peer::is_idle), "the health check must use the reserved descriptor");
}

/// At every descriptor limit, a replica either answers health checks or fails to start.
#[test]
#[cfg(target_os = "linux")]
fn replica_does_not_start_without_a_working_health_check() {
    let cluster = Cluster::new("", "");
    let address = free_addresses(1)[0];
    let mut started = Vec::new();
    for limit in 6..32 {
        let serve = serve_command(&cluster.config(), 2);
        let mut serve = std::process::Command::new("sh")
            .args(["-c", &format!("ulimit -n {limit} && exec \"$@\""), "sh"])
            .arg(serve.get_program())
            .args(serve.get_args())
            .args(["--metrics", &address.to_string()])
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn_guarded()
            .unwrap();
        let mut first = String::new();
        BufReader::new(serve.stdout.take().unwrap()).read_line(&mut first).unwrap();
        if first.contains("listening") {
            let answer = http(address, "GET /healthz HTTP/1.1\r\n\r\n");
            assert!(answer.starts_with("HTTP/1.1 200"), "{limit}: {answer}");
            serve.kill().unwrap();
        }
        started.push(!serve.wait().unwrap().success() && !first.is_empty());
    }
    assert!(!started[0] && started[started.len() - 1], "{started:?}");
}

#[test]
fn a_running_serve_shows_its_links_keys_and_handshakes() {
    let cluster = Cluster::for_scripted_peers("", "heartbeat_interval = \"20ms\"");
    let address = free_addresses(1)[0];
    let mut serve =
        Running::serve(&cluster.config(), 1, &["--metrics", &address.to_string(), "--shards", "3"]);
    let before = Samples::scrape(address);
    // Series exist with the value 0 before their first event. One voter alone is not ready.
    for zero in [
        "replink_handshakes_total{status=\"mac_mismatch\",by=\"us\"}",
        "replink_dial_failures_total{peer=\"2\",reason=\"silent\"}",
        "replink_links_ended_total{peer=\"0\",reason=\"reset\"}",
        "replink_broken_records_total{peer=\"2\"}",
        "replink_reloads_total{result=\"failed\"}",
        "replink_peer_up{peer=\"0\",lane=\"0\"}",
        "replink_ready",
    ] {
        assert_eq!(before.get(zero), 0.0, "{zero}");
    }
    assert_eq!(before.get("replink_healthy"), 1.0);
    assert_eq!(serve.count("warning", |warning| warning["kind"] == "metrics_address"), 0, "it is loopback");
    let hash = |samples: &Samples| samples.name_of("replink_config_info");
    let first_hash = hash(&before);
    let page = |path: &str| http(address, &format!("GET {path} HTTP/1.1\r\n\r\n"));
    assert!(page("/healthz").starts_with("HTTP/1.1 200") && page("/readyz").starts_with("HTTP/1.1 503"));
    assert_eq!((before.get("replink_links"), before.get("replink_accepted_total")), (0.0, 0.0));

    let mut peer = peer::dial(cluster.addresses[1], 0, 2);
    let up = serve.event("up");
    let key = up["key_id"].as_str().unwrap();
    for view in 0..3 {
        peer.exchange_prepare(view, b"counted");
    }
    // The round-trip time appears once the peer has answered a ping.
    let samples = loop {
        peer.exchange_prepare(9, b"");
        let samples = Samples::scrape(address);
        if samples.find("replink_link_round_trip_seconds{peer=\"0\",lane=\"0\"}").is_some() {
            break samples;
        }
    };
    let of_link = |name: &str| samples.get(&format!("replink_link_{name}{{peer=\"0\",lane=\"0\"}}"));
    assert_eq!(samples.get("replink_links"), 1.0);
    assert_eq!(samples.get(&format!("replink_key_links{{key_id=\"{key}\",offered=\"true\"}}")), 1.0);
    assert_eq!(samples.get("replink_handshakes_total{status=\"ok\",by=\"us\"}"), 1.0);
    assert_eq!(samples.get("replink_accepted_total"), 1.0);
    assert_eq!(samples.get("replink_pending"), 0.0);
    assert!(of_link("received_frames_total") >= 4.0 && of_link("sent_frames_total") >= 4.0);
    assert!(of_link("received_bytes_total") >= 4.0 * 256.0 + 3.0 * 7.0);
    assert!(of_link("reads_total") >= 1.0 && of_link("writes_total") >= 1.0);
    // The last acknowledgement may arrive before the sender has updated its queue counters.
    assert!(of_link("queue_frames") <= 1.0 && of_link("queue_bytes") <= 256.0);
    assert_eq!(of_link("shard"), up["shard"].as_f64().unwrap());
    assert!(of_link("up_seconds") > 0.0 && of_link("round_trip_smoothed_seconds") > 0.0);

    assert_eq!(samples.get("replink_peer_up{peer=\"0\",lane=\"0\"}"), 1.0);
    assert!(samples.get("replink_peer_last_life_seconds{peer=\"0\",lane=\"0\"}") < 20.0);
    assert!(samples.get("replink_round_trip_seconds_count") >= 1.0);
    assert_eq!(samples.get("replink_handshake_seconds_count"), 1.0);
    assert!(page("/readyz").starts_with("HTTP/1.1 200"), "two voters of three");

    // One successful reload and one failed reload.
    cluster.write_config("shared_secret_file = \"cluster.key\"", "heartbeat_interval = \"30ms\"");
    serve.signal("HUP");
    assert_eq!(serve.event("reloaded")["changed"][0], "cluster.link.heartbeat_interval");
    cluster.write_config("shared_secret = \"short\"", "");
    serve.signal("HUP");
    assert_eq!(serve.event_where("warning", |warning| warning["kind"] == "not_reloaded")["replica"], 1);
    let samples = Samples::scrape(address);
    for result in ["ok", "failed"] {
        assert_eq!(samples.get(&format!("replink_reloads_total{{result=\"{result}\"}}")), 1.0, "{result}");
    }
    assert_ne!(hash(&samples), first_hash);

    // A client with the wrong key.
    let impostor = RawPeer::new(0, OTHER_SECRET);
    let mut stream = connect(cluster.addresses[1]);
    stream.write_all(&impostor.hello()).unwrap();
    assert_eq!(read_frame(&mut stream)[replink_tests::raw_peer::at::COMMAND], command::CHALLENGE);
    serve.event("rejected");
    let samples = Samples::scrape(address);
    assert_eq!(samples.get("replink_handshakes_total{status=\"unknown_key\",by=\"us\"}"), 1.0);

    // When the link ends, its series disappear but the node's totals remain.
    let frames = samples.get("replink_received_frames_total");
    drop(peer);
    serve.event("down");
    let samples = Samples::scrape(address);
    assert_eq!((samples.get("replink_links"), samples.sum("replink_links_ended_total")), (0.0, 1.0));
    assert_eq!(samples.find("replink_link_shard{peer=\"0\",lane=\"0\"}"), None);
    assert!(samples.get("replink_received_frames_total") >= frames);

    for (request, status) in [
        ("GET / HTTP/1.1\r\n\r\n", "404"),
        ("GET /metrics/x HTTP/1.1\r\n\r\n", "404"),
        ("POST /metrics HTTP/1.1\r\n\r\n", "405"),
        ("what\r\n\r\n", "400"),
    ] {
        assert_eq!(http(address, request).split(' ').nth(1), Some(status), "{request}");
    }
    // Idle connections, before or after a request, do not block other clients: a scrape finishes before any
    // of them times out. A stalled machine can miss that, so repeat until the deadline.
    let deadline = Instant::now() + TEST_TIMEOUT;
    loop {
        let mut idle: Vec<_> = (0..40).map(|_| connect(address)).collect();
        for asks in &mut idle[..20] {
            asks.write_all(b"GET /metrics HTTP/1.1\r\n\r\n").unwrap();
        }
        assert_eq!(Samples::scrape(address).get("replink_links"), 0.0);
        if idle[20..].iter().all(peer::is_idle) {
            break;
        }
        assert!(Instant::now() < deadline, "scrapes wait for idle connections to time out");
    }
    serve.signal("TERM");
    assert!(serve.finish().status.success());
}

#[test]
fn counters_never_decrease_while_links_come_and_go() {
    let cluster = Cluster::for_scripted_peers("", "");
    let address = free_addresses(1)[0];
    let mut serve = Running::serve(&cluster.config(), 1, &["--metrics", &address.to_string()]);
    let done = Arc::new(AtomicBool::new(false));
    let scraping = Arc::clone(&done);
    let scraper = thread::spawn(move || {
        let mut before = Samples::scrape(address);
        loop {
            let last = scraping.load(Ordering::Acquire);
            let now = Samples::scrape(address);
            for (name, value) in before.totals() {
                assert!(now.get(name) >= value, "{name}: {} after {value}", now.get(name));
            }
            before = now;
            if last {
                return before;
            }
        }
    });
    for round in 0..40u32 {
        let mut peer = peer::dial(cluster.addresses[1], 0, 2);
        peer.exchange_prepare(round, &[1; 1000]);
        if round % 2 == 0 {
            peer.send_control(command::GOODBYE, 0);
            peer.receive_goodbye(); // C-3
            peer.assert_closed();
        }
        drop(peer);
        serve.event("down");
    }
    done.store(true, Ordering::Release);
    let last = scraper.join().unwrap();
    assert_eq!((last.get("replink_links"), last.sum("replink_links_ended_total")), (0.0, 40.0));
    assert_eq!(last.get("replink_received_frames_total"), 40.0);
    assert!(last.get("replink_received_bytes_total") >= 40.0 * 1256.0);

    // A superseded link still counts towards the totals while it drains.
    let mut older = peer::dial(cluster.addresses[1], 0, 2);
    older.exchange_prepare(1, b"");
    let mut newer = peer::dial(cluster.addresses[1], 0, 2);
    newer.exchange_prepare(2, b"");
    // Its peer never answers the goodbye.
    assert_eq!(serve.event("down")["reason"], "timed_out");
    let leaving = Samples::scrape(address);
    assert_eq!(leaving.get("replink_received_frames_total"), 42.0);
    assert_eq!((leaving.get("replink_links"), leaving.sum("replink_links_ended_total")), (1.0, 41.0));
    drop(older);
    newer.exchange_prepare(3, b"");
    assert_eq!(Samples::scrape(address).get("replink_received_frames_total"), 43.0);
}

#[test]
fn removing_a_peer_clears_its_failure_metrics() {
    let cluster = Cluster::new("", "reconnect_min = \"5ms\"\nreconnect_max = \"50ms\"");
    let (config, address) = (cluster.config(), free_addresses(1)[0]);
    let mut serve = Running::serve(&config, 0, &["--metrics", &address.to_string()]);
    let failures_of = |peer: &str| {
        let samples = Samples::scrape(address);
        ["refusal", "down"].map(|kind| {
            let name = format!("replink_peer_last_{kind}_seconds");
            samples.all(&name).any(|sample| sample.contains(&format!("peer=\"{peer}\"")))
        })
    };
    for peer in [1, 2] {
        serve.event_where("unreachable", |event| event["peer"] == peer);
    }
    let _second = Running::serve(&config, 2, &[]);
    serve.event("up");
    assert_eq!(["1", "2"].map(failures_of), [[true, false]; 2]);

    let all = std::fs::read_to_string(&config).unwrap();
    let (others, _) = all.split_once("[[cluster.nodes]]\nid = 2\n").unwrap();
    std::fs::write(&config, others).unwrap();
    serve.signal("HUP");
    // Its link ends after the reload.
    serve.event("down");
    assert_eq!(["1", "2"].map(failures_of), [[true, false], [false, false]]);

    // A replica added later with the same ID starts with no history.
    std::fs::write(&config, all).unwrap();
    serve.signal("HUP");
    serve.event("up");
    assert_eq!(failures_of("2"), [false, false]);
}

#[test]
fn metrics_on_all_addresses_raise_a_warning() {
    let cluster = Cluster::new("", "");
    let mut serve = Running::serve(&cluster.config(), 1, &["--metrics", "0.0.0.0:0"]);
    let warning = serve.event_where("warning", |warning| warning["kind"] == "metrics_address");
    let message = warning["message"].as_str().unwrap();
    assert!(message.contains("all of this machine's addresses"), "{message}");
    serve.signal("TERM");
    let finished = serve.finish();
    assert!(finished.status.success() && finished.stderr.contains(message), "{}", finished.stderr);
}
