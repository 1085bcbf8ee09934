//! Tests of the metrics, the health checks and the HTTP endpoint.

use std::collections::BTreeSet;
use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use replink_ops::prometheus_client::encoding::text;
use replink_ops::prometheus_client::metrics::counter::Counter;
use replink_ops::prometheus_client::registry::Registry;
use replink_ops::{Kind, MetricsServer, Value, healthy, ready};
use replink_tests::free_addresses::free_addresses;
use replink_tests::shard_threads::wait_until;
use replink_tests::watchdog::{TEST_TIME_MAX, with_watchdog};

use crate::server::Cluster;

fn own_registry() -> Registry {
    let (mut registry, orders) = (Registry::default(), Counter::<u64>::default());
    orders.inc_by(7);
    registry.register("orders", "Orders taken", orders);
    registry
}

fn get(address: SocketAddr, path: &str) -> String {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(TEST_TIME_MAX)).unwrap();
    write!(stream, "GET {path} HTTP/1.1\r\n\r\n").unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response
}

#[test]
fn registry_reads_current_values_beside_the_application_s_own() {
    let cluster = Cluster::new(2);
    let (server, mut registry) = (cluster.start(0), own_registry());
    server.monitor.register(&mut registry);
    let has = |line: &str| {
        let mut page = String::new();
        text::encode(&mut page, &registry).unwrap();
        page.lines().filter(|&found| found == line).count() == 1
    };
    assert!(has("orders_total 7") && has("replink_links 0") && has("replink_accept_errors_total 0"));
    let _peer = cluster.start(1);
    wait_until("the registry shows the link", || has("replink_peer_up{peer=\"1\",lane=\"0\"} 1"));
    wait_until("the handshake is counted", || has("replink_handshake_seconds_bucket{le=\"+Inf\"} 1"));
}

/// Prometheus drops a whole page if one series has a label twice.
#[test]
fn constant_label_of_the_registry_yields_to_a_label_of_the_same_name() {
    let cluster = Cluster::new(1);
    let server = cluster.start(0);
    let constants = [("replica", "a\\\",\n}"), ("le", "x")].map(|(name, value)| (name.into(), value.into()));
    let mut registry = Registry::with_labels(constants.into_iter());
    server.monitor.register(&mut registry);
    registry.register("orders", "Orders taken", Counter::<u64>::default());
    let mut page = String::new();
    text::encode(&mut page, &registry).unwrap();
    for line in [
        r#"orders_total{replica="a\\\",\n}",le="x"} 0"#,
        r#"replink_links{replica="a\\\",\n}",le="x"} 0"#,
        r#"replink_handshake_seconds_count{replica="a\\\",\n}"} 0"#,
        concat!(r#"replink_build_info{le="x",version=""#, env!("CARGO_PKG_VERSION"), r#"",replica="0"} 1"#),
    ] {
        assert!(page.lines().any(|found| found == line), "{line} is not in\n{page}");
    }
}

#[test]
fn visitor_sees_each_family_once_with_values_of_its_kind() {
    let cluster = Cluster::new(1);
    let server = cluster.start(0);
    let mut names = BTreeSet::new();
    server.monitor.clone().with_process_metrics(false).with_dropped_events(|| 3).visit(|family| {
        assert!(names.insert(family.name) && family.name.starts_with("replink_"), "{family:?}");
        assert_eq!(family.kind == Kind::Counter, family.name.ends_with("_total"), "{family:?}");
        for sample in &family.samples {
            assert_eq!(matches!(sample.value, Value::Histogram(_)), family.kind == Kind::Histogram);
        }
        if family.name == "replink_events_dropped_total" {
            assert_eq!(family.samples[0].value, Value::Integer(3));
        }
    });
    assert!(names.contains("replink_events_dropped_total") && names.contains("replink_link_info"));
    assert_eq!(server.sample("replink_build_info", &[("replica", "0")]), Some(Value::Integer(1)));
    assert_eq!(server.sample("process_open_fds", &[]).is_some(), cfg!(target_os = "linux"));
    // Without a reloader, the SIGHUP of `replink rotate` would terminate the process.
    assert_eq!(server.sample("replink_reload_info", &[]), None);
}

#[test]
fn readiness_and_failures_follow_the_links_and_the_roster() {
    let cluster = Cluster::new(2);
    let server = cluster.start(0);
    let handle = server.monitor.handle();
    wait_until("the shard runs", || healthy(handle).is_ok());
    assert_eq!(ready(handle).unwrap_err().to_string(), "no majority: 1 of 2 voters are reachable");

    let peer = cluster.start(1);
    wait_until("both are ready", || ready(handle).and(ready(peer.monitor.handle())).is_ok());
    peer.monitor.handle().shutdown();
    let last_down = || server.sample("replink_peer_last_down_seconds", &[("reason", "goodbye_shutdown")]);
    wait_until("the reason is recorded", || last_down().is_some() && ready(handle).is_err());

    let mut alone = handle.config();
    alone.nodes.truncate(1);
    handle.reload(alone).unwrap();
    wait_until("the removed peer is forgotten", || last_down().is_none() && ready(handle).is_ok());
}

#[test]
fn own_condition_fails_readiness_but_not_health() {
    let cluster = Cluster::new(1);
    let server = cluster.start(0);
    let condition = Arc::new(Mutex::new(Err("still loading")));
    let shared = Arc::clone(&condition);
    let monitor = server.monitor.clone().with_readiness(move || *shared.lock().unwrap());
    let running = MetricsServer::bind("127.0.0.1:0").unwrap().start(&monitor).unwrap();
    let page = |path| get(running.local_address(), path);
    wait_until("the reason is shown", || page("/readyz").ends_with("still loading\n"));
    assert!(page("/readyz").starts_with("HTTP/1.1 503"));
    assert!(page("/metrics").contains("\nreplink_ready 0\n"));
    wait_until("the replica is healthy", || page("/healthz").starts_with("HTTP/1.1 200"));

    *condition.lock().unwrap() = Ok(());
    wait_until("the replica is ready", || page("/readyz").starts_with("HTTP/1.1 200"));
    wait_until("the metric agrees", || page("/metrics").contains("\nreplink_ready 1\n"));
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "only Linux can shut a listener down")]
fn a_replica_whose_listener_is_dead_is_not_healthy() {
    let cluster = Cluster::new(1);
    let server = cluster.start(0);
    let running = MetricsServer::bind("127.0.0.1:0").unwrap().start(&server.monitor).unwrap();
    let page = |path| get(running.local_address(), path);
    wait_until("the replica is healthy", || page("/healthz").starts_with("HTTP/1.1 200"));
    cluster.destroy_listener(0);
    for path in ["/healthz", "/readyz"] {
        wait_until("the cause is shown", || {
            let answer = page(path);
            answer.starts_with("HTTP/1.1 503") && answer.contains("the listener has failed: Invalid argument")
        });
    }
    assert!(page("/metrics").contains("\nreplink_healthy 0\n"));
}

#[test]
fn successor_gets_the_port_once_the_predecessor_drops_its_server() {
    with_watchdog(|| {
        let cluster = Cluster::new(1);
        let (server, address) = (cluster.start(0), free_addresses(1)[0]);
        let predecessor = MetricsServer::bind(address).unwrap().start(&server.monitor).unwrap();
        assert!(get(address, "/readyz").starts_with("HTTP/1.1 200"));
        let taken = MetricsServer::bind_when_released(address, Duration::from_millis(20)).unwrap_err();
        assert_eq!(taken.kind(), ErrorKind::AddrInUse);

        let successor = thread::spawn(move || MetricsServer::bind_when_released(address, TEST_TIME_MAX));
        drop(predecessor);
        let successor = successor.join().unwrap().unwrap().with_registry(own_registry());
        let _successor = successor.start(&server.monitor).unwrap();
        let page = get(address, "/metrics");
        assert!(page.contains("\norders_total 7\n") && page.contains("\nreplink_ready 1\n"), "{page}");
    });
}

#[test]
fn server_can_be_created_and_dropped_in_an_async_caller() {
    let cluster = Cluster::new(1);
    let server = cluster.start(0);
    tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(async {
        drop(MetricsServer::bind("127.0.0.1:0").unwrap());
        let running = MetricsServer::bind("127.0.0.1:0").unwrap().start(&server.monitor).unwrap();
        assert!(get(running.local_address(), "/readyz").ends_with("ok\n"));
    });
}
