//! Tests links through a man-in-the-middle proxy that modifies, drops, repeats, swaps, truncates, reflects or
//! splices a record, or replaces it with a reject.
#![allow(clippy::float_cmp, reason = "the metrics compared are whole numbers")]

use std::assert_matches;
use std::net::SocketAddr;

use crate::support::cluster::Cluster;
use crate::support::primary::{Primary, body};
use crate::support::process::Running;
use crate::support::proxy::{self, Proxy, Tampering};
use crate::support::scrape::Samples;
use replink_tests::free_addresses::free_addresses;
use replink_transport::codec::InboundError;
use replink_transport::frame::{Command, ReplicaId};
use replink_transport::handshake::RecordError;
use replink_transport::mesh::{DownReason, Loss};
use serde_json::Value;

const AUTH: &str = "shared_secret_file = \"cluster.key\"";

/// Fast reconnects, and no heartbeats, so that the proxy sees only the test's own frames.
const LINK: &str = "heartbeat_interval = \"0s\"\nreconnect_min = \"5ms\"\nreconnect_max = \"20ms\"\n";

/// Not a real test: the entry point of the proxy's child process.
#[test]
fn proxy_process() {
    proxy::run();
}

/// Replica 1, and the proxy through which replica 0 reaches it.
struct Fixture {
    cluster: Cluster,
    serve: Running,
    proxy: Proxy,
    metrics: SocketAddr,
}

impl Fixture {
    fn new(link: &str) -> Self {
        let mut cluster = Cluster::new("", "");
        let metrics = free_addresses(1)[0];
        let config = cluster.write_config_of(1, AUTH, link);
        let arguments = ["--print-frames", "--metrics", &metrics.to_string()];
        let serve = Running::serve(&config, 1, &arguments);
        let proxy = Proxy::start("proxy::proxy_process", cluster.addresses[1]);
        cluster.addresses[1] = proxy.address;
        cluster.write_config_of(0, AUTH, link);
        Self { cluster, serve, proxy, metrics }
    }

    fn primary(&self) -> Primary {
        Primary::start(&self.cluster.path("replica-0.toml"))
    }

    fn broken_records(&self) -> f64 {
        Samples::scrape(self.metrics).find("replink_broken_records_total{peer=\"0\"}").unwrap_or(0.0)
    }

    /// Waits for the Prepare with view `last`, and returns the views of all Prepares delivered to replica 1.
    fn delivered(&mut self, last: u32) -> Vec<u32> {
        let view = |event: &Value| u32::try_from(event["size"].as_u64().unwrap()).unwrap() - 256 - 100;
        self.serve.event_where("frame", |event| view(event) == last);
        self.serve.events("frame").iter().map(view).collect()
    }
}

fn is_broken_record(event: &Value) -> bool {
    event["reason"] == "broken_record"
}

#[test]
fn any_tampering_ends_a_sealed_link_and_is_reported() {
    let mut fixture = Fixture::new(LINK);
    let mut primary = fixture.primary();
    let mut view = 0;
    let mut next = || {
        view += 1;
        view
    };
    let mut expected = Vec::new();
    primary.poll_until("the link is up", |primary| primary.ups == 1);
    assert_eq!(fixture.serve.event("up")["sealed"], true);
    assert_eq!(Samples::scrape(fixture.metrics).get("replink_sealed_links"), 1.0);
    fixture.proxy.prepare(Tampering::Record);
    let recorded = next();
    assert_eq!(primary.exchange(recorded), *blake3::hash(&body(recorded)).as_bytes());
    fixture.proxy.wait();
    expected.push(recorded);

    let tamperings = [
        Tampering::Ciphertext,
        Tampering::Tag,
        Tampering::Length,
        Tampering::Drop,
        Tampering::Repeat,
        Tampering::Swap,
        Tampering::Splice,
        Tampering::Reflect,
    ];
    for (count, tampering) in (0u32..).zip(tamperings) {
        let honest = next();
        assert_eq!(primary.exchange(honest), *blake3::hash(&body(honest)).as_bytes());
        expected.push(honest);
        fixture.proxy.prepare(tampering);
        let affected = [next(), next(), next()];
        for view in affected {
            primary.send(view);
        }
        fixture.proxy.wait();

        // The link ends on both sides, and reconnects through the proxy.
        primary.poll_until("the link reconnects", |primary| primary.ups == count + 2);
        assert_eq!(primary.downs.len(), count as usize + 1, "{:?}", primary.downs);
        let down = fixture.serve.event("down");
        assert!(is_broken_record(&down) && down["peer"] == 0, "{tampering:?}: {down}");
        fixture.serve.event("up");
        assert_eq!(fixture.broken_records(), f64::from(count + 1), "{tampering:?}");

        // Only intact frames that preceded the tampering may be delivered.
        let last = next();
        assert_eq!(primary.exchange(last), *blake3::hash(&body(last)).as_bytes());
        let delivered = fixture.delivered(last);
        let intact = match tampering {
            // `Reflect` tampers with an acknowledgement, and `Repeat` leaves the first copy valid. In both
            // cases the record may have carried all three frames.
            Tampering::Reflect | Tampering::Repeat => 3,
            _ => 0,
        };
        let of_affected = delivered.len() - 1 - expected.len();
        assert!(of_affected <= intact, "{tampering:?}: {delivered:?} after {expected:?}");
        expected.extend(&affected[..of_affected]);
        expected.push(last);
        assert_eq!(delivered, expected, "{tampering:?}");
    }

    // In the other direction, replica 0 detects the tampering. It must not report a forged reject as the
    // acceptor's.
    let challenge = InboundError::HandshakeFrame { command: Command::REPLICA_CHALLENGE };
    for (tampering, error) in [
        (Tampering::Answer, InboundError::Record(RecordError::Tag)),
        (Tampering::Reject, challenge),
        (Tampering::LateReject, InboundError::Record(RecordError::Length { found: 0 })),
    ] {
        if tampering == Tampering::Reject {
            // `Reject` applies to a link's first record, so force a new link.
            fixture.proxy.prepare(Tampering::Cut);
            primary.send(next());
            fixture.proxy.wait();
            let ups = primary.ups;
            primary.poll_until("the link reconnects", |primary| primary.ups == ups + 1);
            assert!(
                !is_broken_record(&fixture.serve.event("down")),
                "a truncated record is not a broken one"
            );
        }
        if tampering == Tampering::LateReject {
            primary.exchange(next());
        }
        fixture.proxy.prepare(tampering);
        let before = primary.answers.len();
        primary.send(next());
        fixture.proxy.wait();
        let ups = primary.ups;
        primary.poll_until("the link reconnects", |primary| primary.ups == ups + 1);
        assert_eq!(primary.answers.len(), before, "a tampered frame was delivered");
        let reason = primary.downs.last().unwrap();
        assert_matches!(reason, DownReason::Lost(Loss::Violation(found)) if *found == error);
        assert!(!is_broken_record(&fixture.serve.event("down")));
    }
    assert_eq!(primary.stats().broken_records, [(ReplicaId(1), 2)]);

    // No plaintext was visible after the handshakes.
    assert_eq!(fixture.proxy.visible_plaintext(), [""; 0]);

    for &(view, hash) in &primary.answers {
        assert_eq!(hash, *blake3::hash(&body(view)).as_bytes(), "view {view}");
    }
    fixture.serve.signal("TERM");
    let finished = fixture.serve.finish();
    let is_warning = |line: &&str| {
        line.contains("WARN")
            && line.contains("broken record")
            && line.contains("peer=0")
            && line.contains("address=127.")
    };
    assert_eq!(finished.stderr.lines().filter(is_warning).count(), tamperings.len(), "{}", finished.stderr);
}

/// The control case: without sealing, the same proxy modifies a frame undetected.
#[test]
fn unsealed_link_delivers_a_modified_body() {
    let mut fixture = Fixture::new(&format!("{LINK}sealed = \"off\"\n"));
    let mut primary = fixture.primary();
    primary.poll_until("the link is up", |primary| primary.ups == 1);
    assert_eq!(fixture.serve.event("up")["sealed"], false);
    fixture.proxy.prepare(Tampering::Body);
    let answered = primary.exchange(7);
    fixture.proxy.wait();
    let mut changed = body(7);
    changed[0] ^= 1;
    assert_eq!(answered, *blake3::hash(&changed).as_bytes(), "replica 1 should get the modified body");
    assert_eq!(primary.exchange(8), *blake3::hash(&body(8)).as_bytes(), "the link should stay up");
    assert_eq!(fixture.delivered(8), [7, 8]);
    assert_eq!(fixture.proxy.visible_plaintext(), ["header", "body"], "the proxy should see plaintext");
    assert_eq!(fixture.broken_records(), 0.0);
    assert_eq!(Samples::scrape(fixture.metrics).get("replink_sealed_links"), 0.0);
}

/// Control frames are sealed too. Both replicas are `replink serve` processes here.
#[test]
fn modified_ping_ends_the_link() {
    let mut fixture = Fixture::new(&format!("{LINK}heartbeat_timeout = \"5s\"\n").replace("0s", "20ms"));
    let mut zero = Running::serve(&fixture.cluster.path("replica-0.toml"), 0, &[]);
    assert_eq!(zero.event("up")["sealed"], true);
    fixture.serve.event("up");
    fixture.proxy.prepare(Tampering::Ciphertext);
    fixture.proxy.wait();
    let down = fixture.serve.event("down");
    assert!(is_broken_record(&down), "{down}");
    assert_eq!(zero.event("down")["peer"], 1);
    assert_eq!((&zero.event("up")["peer"], &fixture.serve.event("up")["sealed"]), (&1.into(), &true.into()));
    assert_eq!(fixture.broken_records(), 1.0);
    assert_eq!(fixture.proxy.visible_plaintext(), [""; 0], "ping headers must be encrypted");
    zero.signal("TERM");
    assert!(zero.finish().status.success());
    assert_eq!(fixture.serve.event("down")["reason"], "goodbye_shutdown");
}
