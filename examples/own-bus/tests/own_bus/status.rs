//! What `replink status` and the shipped alerts make of the example's metrics.

use std::fmt::Write as _;
use std::process::Command;

use replink_tests::children::Guard;
use replink_tests::packages::root;
use replink_tests::skip::has_programs;
use replink_tests::watchdog::with_watchdog;

use crate::cluster::{Cluster, OLD_KEY, REPLICAS, Tuning, wait_until};

fn wait_for_status(cluster: &Cluster, replica: u8, text: &str) {
    let has_text = || String::from_utf8_lossy(&cluster.status(replica, &[]).stdout).contains(text);
    wait_until(&format!("the status of replica {replica} says: {text}"), has_text);
}

#[test]
fn both_ends_name_a_wrong_key() {
    with_watchdog(|| {
        let cluster = Cluster::new(Tuning::default(), [OLD_KEY, "shared_secret_file = \"new.key\"", OLD_KEY]);
        let _servers = REPLICAS.map(|replica| cluster.start(replica));
        wait_for_status(&cluster, 0, "no link to replica 1: it rejects this replica: unknown_key");
        wait_for_status(&cluster, 1, "no link to replica 0: this replica rejects it: unknown_key");
        wait_for_status(&cluster, 1, "no link to replica 2: it rejects this replica: unknown_key");
        wait_for_status(&cluster, 2, "no link to replica 1: this replica rejects it: unknown_key");
        wait_for_status(&cluster, 0, "1 of 2 links up, linked with a majority");
        assert_eq!(cluster.status(0, &["--expect", "ready"]).status.code(), Some(0));
        assert_eq!(cluster.status(1, &["--expect", "ready"]).status.code(), Some(2));
        assert_eq!(cluster.status(1, &["--expect", "healthy"]).status.code(), Some(0));
    });
}

#[test]
fn a_replica_without_authentication_reports_its_open_port() {
    with_watchdog(|| {
        let cluster = Cluster::new(Tuning::default(), ["enabled = false"; 3]);
        let _server = cluster.start(0);
        wait_for_status(&cluster, 0, "INSECURE: links are not authenticated");
        wait_for_status(&cluster, 0, "no link to replica 2: it can't be reached: refused");
    });
}

#[test]
fn a_peer_that_is_killed_is_reported_and_dialed_again() {
    with_watchdog(|| {
        let cluster = Cluster::new(Tuning::default(), [OLD_KEY; 3]);
        let [_first, _second, third] = REPLICAS.map(|replica| cluster.start(replica));
        cluster.wait_for_links();
        drop(third);
        wait_for_status(&cluster, 0, "the last one went down");
        let _third = cluster.start(2);
        cluster.wait_for_links();
    });
}

/// Gives promtool the metrics of each replica as series that stay the same for an hour.
#[test]
fn no_alert_fires_on_a_healthy_cluster() {
    if !has_programs(&["promtool"]) {
        return;
    }
    with_watchdog(|| {
        let cluster = Cluster::new(Tuning::default(), [OLD_KEY; 3]);
        let _servers = REPLICAS.map(|replica| cluster.start(replica));
        cluster.wait_for_links();
        let alerts = root().join("deploy/observability/alerts.yml");
        let mut test = format!("rule_files: [{alerts:?}]\ntests:\n- interval: 1m\n  input_series:\n");
        for replica in REPLICAS {
            let page = cluster.page(replica);
            let samples = page.lines().filter(|line| !line.starts_with('#'));
            for (series, value) in samples.chain(["up 1"]).map(|line| line.rsplit_once(' ').unwrap()) {
                let (name, labels) = series.split_once('{').unwrap_or((series, "}"));
                let series = format!("{name}{{job=\"replink\",instance=\"{replica}\",{labels}");
                writeln!(test, "  - {{ series: '{series}', values: '{value}+0x60' }}").unwrap();
            }
        }
        test += "  promql_expr_test:\n  - { expr: 'max_over_time(ALERTS[1h])', eval_time: 59m, exp_samples: [] }\n";
        // This shows that the series are there.
        test += "  - { expr: 'sum(replink_peer_up)', eval_time: 59m, exp_samples: [{ labels: '{}', value: 6 }] }\n";
        cluster.write("alerts_test.yml", test.as_bytes());
        let mut promtool = Command::new("promtool");
        let output =
            promtool.args(["test", "rules"]).arg(cluster.path("alerts_test.yml")).output_guarded().unwrap();
        assert!(output.status.success(), "{output:?}");
    });
}
