//! Tests `replink probe` with version 1 peers, peers that send no pong, policy mismatches, migration and slow
//! DNS.

use std::fs;
use std::net::{Ipv4Addr, UdpSocket};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use crate::support::cluster::Cluster;
use crate::support::peer::{self, Peer};
use crate::support::process::{Running, finish, replink};
use crate::support::scrape::http;
use replink_tests::children::Guard;
use replink_tests::free_addresses::free_addresses;
use replink_tests::skip::{has_other_loopback_addresses, skipped};
use replink_tests::timeouts::{timed_out, with_growing_times};
use replink_transport::config::Config;
use replink_transport::frame::ReplicaId;
use replink_transport::node::{Node, NodeOptions};
use serde_json::Value;

/// The DNS server's delay, which exceeds the handshake timeout.
const ANSWERS_AFTER: Duration = Duration::from_millis(1500);

/// Builds the response to a DNS query. The question is a zero-terminated name, a type and a class.
fn answer(query: &[u8], address: [u8; 4]) -> Vec<u8> {
    let name_len = query[12..].iter().position(|&byte| byte == 0).unwrap() + 1;
    let question = &query[12..12 + name_len + 4];
    let asks_for_v4 = question[name_len..name_len + 2] == [0, 1];
    let counts = [0, 1, 0, u8::from(asks_for_v4), 0, 0, 0, 0];
    let mut answer = [&query[..2], &[0x81, 0x80], &counts, question].concat();
    if asks_for_v4 {
        // An A record for the queried name, with a TTL of 60 s.
        answer.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 60, 0, 4]);
        answer.extend(address);
    }
    answer
}

/// Starts a DNS server that answers every name with `address`, after a delay.
fn slow_name_server(server: UdpSocket, address: [u8; 4], delay: Duration) {
    let server = Arc::new(server);
    thread::spawn(move || {
        let mut query = [0; 512];
        while let Ok((len, from)) = server.recv_from(&mut query) {
            let (server, answer) = (Arc::clone(&server), answer(&query[..len], address));
            thread::spawn(move || {
                thread::sleep(delay);
                let _ = server.send_to(&answer, from);
            });
        }
    });
}

/// Probes replica 1 as replica 0 with these settings. Returns the exit code and the report.
fn probe(cluster: &Cluster, auth: &str, link: &str) -> (Option<i32>, Value) {
    let config = cluster.write_config_of(0, auth, link);
    let mut probe = replink();
    probe.args(["probe", "--json", "--replica-id", "0", "--peer", "1", "--config"]).arg(config);
    let finished = finish(&mut probe);
    (finished.status.code(), serde_json::from_str(&finished.stdout).expect(&finished.stderr))
}

const SHARED: &str = "shared_secret_file = \"cluster.key\"";

/// In version 1 the probe supersedes the running replica's link, and that replica reconnects at once.
#[test]
fn probe_succeeds_while_a_version_1_replica_is_connected() {
    let (version, link) =
        ("version = 1\nmin_version = 1", "reconnect_min = \"1ms\"\nreconnect_max = \"2ms\"");
    let cluster = Cluster::new(version, link);
    let mut acceptor = Running::serve(&cluster.config(), 1, &[]);
    let _dialer = Running::serve(&cluster.config(), 0, &[]);
    for _ in 0..5 {
        acceptor.event("up");
        let (code, report) = probe(&cluster, &format!("{SHARED}\n{version}"), link);
        assert_eq!((code, &report["result"]), (Some(0), &"up".into()), "{report}");
        acceptor.event("up"); // the probe
    }
}

#[test]
fn policy_mismatch_is_reported_as_authenticated() {
    let cluster = Cluster::new("", "sealed = \"off\"");
    let _serve = Running::serve(&cluster.config(), 1, &[]);
    let (code, report) = probe(&cluster, SHARED, "sealed = \"required\"");
    assert_eq!(code, Some(2), "{report}");
    assert_eq!((&report["by"], &report["status"]), (&"us".into(), &"policy_mismatch".into()));
    assert_eq!(report["authenticated"], true, "{report}");
}

/// The probe itself never falls back to no authentication.
#[test]
fn probe_explains_that_a_migrating_replica_would_fall_back() {
    let cluster = Cluster::new("", "");
    cluster.write_config("enabled = false", "");
    let _serve = Running::serve(&cluster.config(), 1, &[]);
    for (auth, falls_back) in [(SHARED.to_owned(), false), (format!("{SHARED}\nmigrating = true"), true)] {
        let (code, report) = probe(&cluster, &auth, "");
        assert_eq!(code, Some(2), "{report}");
        let explanation = report["explanation"].as_str().unwrap();
        assert_eq!(explanation.contains("fall back to no authentication"), falls_back, "{explanation}");
    }
}

/// Runs the probe in a private mount namespace, with its own `/etc/resolv.conf`.
#[test]
fn dns_delay_does_not_count_towards_the_handshake() {
    if !has_other_loopback_addresses() {
        return;
    }
    with_growing_times(|scale| {
        // The server of an earlier attempt keeps its address.
        let ip = Ipv4Addr::new(127, 0, 26, scale.try_into().unwrap());
        let Ok(server) = UdpSocket::bind((ip, 53)) else {
            return skipped("cannot bind port 53 on loopback");
        };
        let cluster = Cluster::new("handshake_timeout = \"1h\"", "");
        slow_name_server(server, Ipv4Addr::LOCALHOST.octets(), ANSWERS_AFTER * scale);
        let _serve = Running::serve(&cluster.config(), 1, &[]);
        let named = fs::read_to_string(cluster.config()).unwrap();
        // Only the probe gets a short timeout, so its report tells whether one has expired.
        let named = named.replace("\"1h\"", &format!("\"{scale}s\""));
        let port = cluster.addresses[1].port();
        let named = named.replace(&cluster.addresses[1].to_string(), &format!("replica-1.example:{port}"));
        assert!(named.contains("replica-1.example"));
        cluster.write_secret("named.toml", named.as_bytes());
        let resolver = cluster.path("resolv.conf");
        fs::write(&resolver, format!("nameserver {ip}\noptions timeout:30\n")).unwrap();

        let script = "mount --bind \"$1\" /etc/resolv.conf || exit 99; shift; exec \"$@\"";
        let mut probe = Command::new("unshare");
        probe.args(["--mount", "sh", "-c", script, "sh"]).arg(resolver).arg(env!("CARGO_BIN_EXE_replink"));
        probe.args(["probe", "--json", "--replica-id", "0", "--peer", "1", "--config"]);
        probe.arg(cluster.path("named.toml")).env_remove("RES_OPTIONS").stdin(Stdio::null());
        let started = Instant::now();
        let Ok(probe) = probe.output_guarded() else { return skipped("unshare is not installed") };
        let total = started.elapsed();
        let stderr = String::from_utf8_lossy(&probe.stderr);
        if probe.status.code() == Some(99) || stderr.starts_with("unshare:") {
            return skipped(format_args!("cannot bind-mount a file (unshare, mount): {stderr}"));
        }
        let report: Value = serde_json::from_slice(&probe.stdout).expect(&stderr);
        if report["reason"] == "silent" || report["reason"] == "timed_out" {
            timed_out(report);
        }
        assert_eq!(probe.status.code(), Some(0), "{stderr}{report}");
        assert_eq!(
            (&report["result"], &report["address"]),
            (&"up".into(), &cluster.addresses[1].to_string().into())
        );
        let handshake = Duration::from_secs_f64(report["handshake_ms"].as_f64().unwrap() / 1000.0);
        assert!(
            handshake + ANSWERS_AFTER * scale <= total,
            "{handshake:?} of {total:?} includes the DNS lookup"
        );
    });
}

#[test]
fn probe_of_a_lower_id_says_where_to_run_it() {
    let cluster = Cluster::new("", "");
    let shown = finish(
        replink().args(["probe", "--replica-id", "1", "--peer", "0", "--config"]).arg(cluster.config()),
    );
    assert!(shown.stderr.contains("replica 0, with --replica-id 0 --peer 1"), "{}", shown.stderr);
}

#[test]
fn probe_by_address_is_no_refusal_for_a_replica_without_a_log() {
    let cluster = Cluster::new("", "");
    let metrics = free_addresses(1)[0];
    let serve = Running::serve(&cluster.config(), 1, &["--metrics", &metrics.to_string()]);
    let address = cluster.addresses[1].to_string();
    let shown = finish(replink().args(["probe", "--address", &address, "--config"]).arg(cluster.config()));
    assert!(shown.stdout.contains("--replica-id and --peer"), "{}", shown.stdout);
    let page = http(metrics, "GET /metrics HTTP/1.1\r\nHost: replink\r\n\r\n");
    let mut handshakes = page.lines().filter(|line| line.starts_with("replink_handshakes_total"));
    assert!(handshakes.all(|line| line.ends_with(" 0")), "{page}");
    serve.signal("TERM");
    let output = serve.finish();
    assert!(!(output.stdout + &output.stderr).contains("directional_rule"));
}

/// Probes a scripted replica, which completes the handshake and then calls `act`. The result of `act`
/// outlives the probe.
fn probe_scripted<T>(timeout: &str, act: impl FnOnce(Peer) -> T) -> (Option<i32>, Value) {
    let cluster = Cluster::for_scripted_peers("", "");
    let listener = peer::listen(cluster.addresses[1]);
    thread::scope(|scope| {
        let probing =
            scope.spawn(|| probe(&cluster, &format!("{SHARED}\nhandshake_timeout = '{timeout}'"), ""));
        let _kept = act(peer::answer(peer::accept(&listener), 1));
        probing.join().unwrap()
    })
}

/// How long a slow peer lets the probe wait.
const DELAY: Duration = Duration::from_secs(2);

#[test]
fn a_late_pong_is_awaited() {
    let (code, report) = probe_scripted("1h", |mut peer| {
        thread::sleep(DELAY);
        peer.receive_goodbye();
    });
    assert_eq!(code, Some(0), "{report}");
    assert!(report["round_trip_ms"].is_number() && report["warning"].is_null(), "{report}");
}

#[test]
fn a_connection_that_ends_without_a_pong_is_unreachable() {
    let (code, report) = probe_scripted("1h", |_peer| thread::sleep(DELAY));
    assert_eq!((code, &report["reason"]), (Some(3), &"ended".into()), "{report}");
}

#[test]
fn a_peer_that_reads_nothing_is_up_with_a_warning() {
    let (code, report) = probe_scripted("5s", |peer| peer);
    assert_eq!((code, &report["result"]), (Some(0), &"up".into()), "{report}");
    assert!(report["warning"].as_str().is_some_and(|text| text.contains("no pong")), "{report}");
}

/// The node reads ahead, so it usually answers the ping. On a busy machine it may not do so in time.
#[test]
fn a_node_that_takes_no_events_is_up() {
    let cluster = Cluster::new("", "");
    let node = Node::bind(Config::load(cluster.config()).unwrap(), NodeOptions::new(ReplicaId(1))).unwrap();
    let mut shard = node.into_shards(1).unwrap().remove(0);
    let probing = thread::spawn(move || probe(&cluster, SHARED, ""));
    while !probing.is_finished() {
        let _ = shard.poll(Some(Duration::ZERO)).unwrap();
        thread::sleep(Duration::from_millis(1));
    }
    let (code, report) = probing.join().unwrap();
    assert_eq!((code, &report["result"]), (Some(0), &"up".into()), "{report}");
    assert_eq!(report["warning"].is_string(), report["round_trip_ms"].is_null(), "{report}");
}
