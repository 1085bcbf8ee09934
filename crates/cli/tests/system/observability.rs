//! Runs the queries of `deploy/observability` against a real Prometheus.

use std::collections::BTreeSet;
use std::fs;

use crate::support::cluster::Cluster;
use crate::support::process::Running;
use crate::support::prometheus::Prometheus;
use replink_tests::free_addresses::free_addresses;
use replink_tests::packages::root;
use serde_json::Value;

fn panels() -> Vec<Value> {
    let text = fs::read_to_string(root().join("deploy/observability/dashboard.json")).unwrap();
    let dashboard: Value = serde_json::from_str(&text).unwrap();
    dashboard["panels"].as_array().unwrap().clone()
}

/// Returns a panel's queries, with Grafana's variables substituted.
fn queries(panel: &Value) -> impl Iterator<Item = String> {
    let targets = panel["targets"].as_array().into_iter().flatten();
    targets.map(|target| {
        let query = target["expr"].as_str().unwrap();
        let query = query.replace("$__rate_interval", "1m").replace("$instance", ".+");
        assert!(!query.contains('$'), "{query}");
        query
    })
}

#[test]
fn dashboard_and_alert_queries_work_in_prometheus() {
    let cluster = Cluster::new("", "heartbeat_interval = \"50ms\"");
    let metrics = free_addresses(3);
    let Some(prometheus) = Prometheus::start(&metrics) else { return };
    let mut replicas: Vec<_> = (0..)
        .zip(&metrics)
        .map(|(id, address)| Running::serve(&cluster.config(), id, &["--metrics", &address.to_string()]))
        .collect();
    for replica in &mut replicas {
        replica.event("up");
        replica.event("up");
    }
    prometheus.wait_until("every link was scraped twice", |prometheus| {
        prometheus.query("count_over_time(replink_link_round_trip_seconds[1m]) > 1").len() == 6
    });

    for panel in panels() {
        for query in queries(&panel) {
            let found = prometheus.query(&query);
            assert!(!found.is_empty(), "{} shows nothing: {query}", panel["title"]);
            let is_number =
                |series: &Value| series["value"][1].as_str().unwrap().parse::<f64>().unwrap().is_finite();
            assert!(found.iter().all(is_number), "{}: {found:?}", panel["title"]);
        }
    }

    let names = prometheus.api("label/__name__/values");
    let mut names: BTreeSet<&str> =
        names["data"].as_array().unwrap().iter().filter_map(Value::as_str).collect();
    // `replink serve` takes no part in introductions and has no TLS, so it has no series of these metrics.
    names.extend(["replink_other_history_peers", "replink_link_inside_tls"]);
    names.insert("replink_peer_recent_losses"); // No link has been lost.
    prometheus.wait_until("every rule was evaluated", |prometheus| {
        let rules = prometheus.api("rules")["data"]["groups"][0]["rules"].as_array().unwrap().clone();
        assert!(rules.len() > 10, "{rules:?}");
        for rule in &rules {
            assert_ne!(rule["health"], "err", "{rule}");
            let query = rule["query"].as_str().unwrap();
            let words = query.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
            for metric in words.filter(|word| word.starts_with("replink_") || word.starts_with("process_")) {
                assert!(names.contains(metric), "{} asks for {metric}, which no replica has", rule["name"]);
            }
        }
        rules.iter().all(|rule| rule["health"] == "ok")
    });
    assert_eq!(prometheus.firing(), [""; 0], "no alert should fire");
}
