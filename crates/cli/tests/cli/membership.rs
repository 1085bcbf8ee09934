//! Tests what `replink status` and `replink probe` show of servers that take part in introductions.

use std::thread;
use std::time::Duration;

use replink_ops::{MetricsServer, Monitor};
use replink_tests::watchdog::with_watchdog;
use replink_transport::config::Address;
use replink_transport::membership::{CommittedRoster, HistoryId, Join, JoinError, LogRosters, Member, join};
use replink_transport::{Config, Event, Handle, Node, NodeOptions, ReplicaId};
use serde_json::{Value, json};

use crate::support::cluster::Cluster;
use crate::support::process::{Running, finish, replink};

const HISTORY: u64 = 0xabc;

/// Runs a replica that refuses every join, with a roster of these `members`.
fn start(cluster: &Cluster, replica: u8, version: u64, members: &[u8]) -> Handle {
    let config = Config::load(cluster.config()).unwrap();
    let members = members.iter().map(|&id| Member::from(config.node(ReplicaId(id)).unwrap().clone()));
    let roster = CommittedRoster::new(version, members).with_history(HistoryId::new(HISTORY));
    let node = Node::bind(config.with_nodes(roster.nodes()).unwrap(), NodeOptions::new(ReplicaId(replica)));
    let mut shard = node.unwrap().into_shards(1).unwrap().remove(0);
    let handle = shard.handle();
    handle.follow_log(LogRosters::new(roster.clone(), roster)).unwrap();
    thread::spawn(move || {
        while !shard.is_stopped() {
            let mut events = shard.poll(None).unwrap();
            while let Some(event) = events.next() {
                if let Event::Join(request) = event {
                    request.refuse("full");
                }
            }
        }
    });
    handle
}

/// Returns the exit code and the report of a probe of replica `index`'s address.
fn probe(cluster: &Cluster, index: usize, more: &[&str]) -> (Option<i32>, Value) {
    let config = cluster.path("no-roster.toml");
    std::fs::write(&config, "[cluster]\nname = 'orders'\n[cluster.auth]\nshared_secret_file = 'cluster.key'\nhandshake_timeout = '60s'").unwrap();
    let mut probe = replink();
    probe.args(["probe", "--json", "--address", &cluster.addresses[index].to_string()]).args(more);
    let finished = finish(probe.arg("--config").arg(config));
    (finished.status.code(), serde_json::from_str(&finished.stdout).expect(&finished.stderr))
}

#[test]
fn status_shows_learned_members_and_refused_joins() {
    with_watchdog(|| {
        let cluster = Cluster::new("", "");
        let (stale, current) = (start(&cluster, 0, 3, &[0, 1]), start(&cluster, 2, 7, &[0, 2]));
        let metrics =
            MetricsServer::bind("127.0.0.1:0").unwrap().start(&Monitor::new(stale.clone())).unwrap();
        let request = Join::new("new.example:1".parse::<Address>().unwrap(), cluster.addresses[0]);
        let request = request.timeout(Duration::MAX);
        assert_eq!(join(&stale.config(), request), Err(JoinError::Refused("full".into())));
        stale.wait_until_up(ReplicaId(2), 0, Duration::from_secs(600)).unwrap();

        let address = metrics.local_address().to_string();
        let status =
            |more: &[&str]| finish(replink().args(["status", "--metrics", &address]).args(more)).stdout;
        let expected = json!({
            "version": 3, "learned_version": 7, "learned": [{"peer": 2, "up": true}], "removed_at": null,
            "joins": 0, "refused_joins": 1, "other_history_peers": 0,
        });
        assert_eq!(serde_json::from_str::<Value>(&status(&["--json"])).unwrap()["membership"], expected);
        let text = status(&[]);
        assert!(text.contains("a peer has the newer roster 7; learned replica 2 is up"), "{text}");
        assert!(text.contains("NOT linked with a majority"), "{text}");
        stale.shutdown();
        current.shutdown();
    });
}

#[test]
fn probe_tests_a_member_that_is_not_in_the_file() {
    with_watchdog(|| {
        let cluster = Cluster::new("handshake_timeout = '60s'", "");
        let member = start(&cluster, 0, 7, &[0]);
        while member.stats().membership.is_none() {
            thread::yield_now();
        }
        let (code, report) = probe(&cluster, 0, &[]);
        assert_eq!((code, &report["peer"], &report["roster_version"]), (Some(0), &json!(0), &json!(7)));
        assert_eq!(report["history"], HistoryId::new(HISTORY).unwrap().to_string());
        assert_eq!(report["members"][0]["address"], cluster.addresses[0].to_string());
        assert_eq!(probe(&cluster, 0, &["--peer", "5"]).0, Some(2));
        assert_eq!(probe(&cluster, 2, &[]).0, Some(3));

        let _plain = Running::serve(&cluster.config(), 1, &[]);
        let (code, report) = probe(&cluster, 1, &[]);
        assert_eq!(code, Some(2));
        assert!(report["explanation"].as_str().unwrap().contains("answers no introductions"), "{report}");
        member.shutdown();
    });
}
