//! Rolling migrations under load, as described in `docs/operating.md`: from no authentication to a shared
//! key, and from a shared key to pair secrets.
#![allow(clippy::float_cmp, reason = "the metrics compared are whole numbers")]

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use crate::support::cluster::Cluster;
use crate::support::history::History;
use crate::support::load::{Load, Report};
use crate::support::process::{Finished, Running, TEST_TIMEOUT, finish, replink};
use crate::support::scrape::Samples;
use replink_tests::free_addresses::free_addresses;
use replink_transport::config::Config;
use serde_json::Value;

const REPLICAS: u8 = 4;
const MAJORITY: usize = 3;

const LINK: &str = "reconnect_min = \"5ms\"\nreconnect_max = \"50ms\"";

/// Three `replink serve` processes, and an in-process replica 0 that sends them Prepares continuously. Each
/// has its own configuration file.
struct LoadedCluster {
    cluster: Cluster,
    serves: BTreeMap<u8, Running>,
    metrics: BTreeMap<u8, SocketAddr>,
    load: Option<Load>,
    /// The events of processes that have exited.
    history: History,
}

impl LoadedCluster {
    fn start(auth: &str) -> Self {
        let cluster = Cluster::of(free_addresses(REPLICAS.into()));
        for replica in 0..REPLICAS {
            cluster.write_config_of(replica, auth, LINK);
        }
        let metrics = (1..REPLICAS).map(|replica| (replica, free_addresses(1)[0])).collect();
        let history = History::default();
        let mut loaded = Self { cluster, serves: BTreeMap::new(), metrics, load: None, history };
        for replica in 1..REPLICAS {
            loaded.start_serve(replica);
        }
        loaded.start_load();
        loaded.settle();
        loaded
    }

    fn config(&self, replica: u8) -> Config {
        Config::load(self.cluster.path(&format!("replica-{replica}.toml"))).unwrap()
    }

    fn start_serve(&mut self, replica: u8) {
        let config = self.cluster.path(&format!("replica-{replica}.toml"));
        let metrics = self.metrics[&replica].to_string();
        self.serves.insert(replica, Running::serve(&config, replica, &["--metrics", &metrics]));
    }

    fn start_load(&mut self) {
        self.load = Some(Load::start(self.config(0)));
    }

    /// Restarts replica 0 once all its Prepares are acknowledged, and returns its report.
    fn restart_load(&mut self, auth: &str) -> Report {
        let report = self.load.take().unwrap().stop();
        self.cluster.write_config_of(0, auth, LINK);
        self.start_load();
        self.settle();
        report
    }

    fn restart(&mut self, replica: u8, auth: &str) {
        let serve = self.serves.remove(&replica).unwrap();
        self.history.ends(replica);
        serve.signal("TERM");
        let finished = serve.finish();
        assert!(finished.status.success(), "{}", finished.stderr);
        for line in finished.stdout.lines() {
            self.history.line(replica, &serde_json::from_str(line).unwrap());
        }
        self.cluster.write_config_of(replica, auth, LINK);
        self.start_serve(replica);
        self.settle();
    }

    fn reload(&mut self, replica: u8, auth: &str, changed: &str) {
        self.cluster.write_config_of(replica, auth, LINK);
        if let Some(serve) = self.serves.get_mut(&replica) {
            serve.signal("HUP");
            let reloaded = serve.event("reloaded");
            let changed_keys = reloaded["changed"].as_array().unwrap();
            assert!(changed_keys.iter().any(|key| key == changed), "{reloaded}");
        } else {
            self.load.as_ref().unwrap().handle.reload(self.config(replica)).unwrap();
        }
        self.settle();
    }

    /// Waits, as an operator would between steps, until the mesh is complete and all of replica 0's links
    /// carry traffic.
    fn settle(&mut self) {
        self.wait_until("each replica has all its links", |all| {
            all.history_up_to_now().all_are_linked(REPLICAS)
        });
        let frames = |all: &Self| {
            let links = all.load.as_ref().unwrap().handle.stats().links;
            links.iter().map(|link| (link.link, link.received.frames)).collect::<BTreeMap<_, _>>()
        };
        let before = frames(self);
        self.wait_until("each replica acknowledges", |all| {
            let now = frames(all);
            let has_advanced = |(link, &frames)| frames > before.get(link).unwrap_or(&0) + 100;
            now.len() == usize::from(REPLICAS) - 1 && now.iter().all(has_advanced)
        });
    }

    fn wait_until(&mut self, what: &str, mut done: impl FnMut(&mut Self) -> bool) {
        let deadline = Instant::now() + TEST_TIMEOUT;
        while !done(self) {
            assert!(Instant::now() < deadline, "timed out waiting until {what}");
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    fn history_up_to_now(&mut self) -> History {
        let mut history = self.history.clone();
        for (&replica, serve) in &mut self.serves {
            for line in serve.events("up").iter().chain(&serve.events("down")) {
                history.line(replica, line);
            }
        }
        history
    }

    /// Returns the key ID of the most recent link, by reporting replica and peer.
    fn keys(&mut self) -> BTreeMap<(u8, u8), Value> {
        let mut keys = BTreeMap::new();
        for (&replica, serve) in &mut self.serves {
            for up in serve.events("up") {
                let peer = u8::try_from(up["peer"].as_u64().unwrap()).unwrap();
                keys.insert((replica, peer), up["key_id"].clone());
            }
        }
        assert_eq!(keys.len(), 9, "{keys:?}");
        keys
    }

    /// Returns whether every link's key ID satisfies `right`.
    fn keys_are(&mut self, right: impl Fn(&Value) -> bool) -> bool {
        self.keys().values().all(right)
    }

    fn sum(&self, metric: &str) -> f64 {
        self.metrics.values().map(|&address| Samples::scrape(address).get(metric)).sum()
    }

    /// Stops the cluster. Returns replica 0's report and the result of [`History::fewest_linked`].
    fn end(mut self) -> (Report, (usize, String)) {
        self.settle();
        let fewest = self.history_up_to_now().fewest_linked(REPLICAS);
        let report = self.load.take().unwrap().stop();
        for serve in self.serves.into_values() {
            serve.signal("TERM");
            let finished = serve.finish();
            assert!(finished.status.success(), "{}", finished.stderr);
        }
        (report, fewest)
    }

    /// Probes replica 1 as replica 0, and returns the exit code and the report.
    fn probe(&self, auth: &str) -> (Option<i32>, Value) {
        self.cluster.write_config_of(9, auth, LINK);
        let mut probe = replink();
        probe.args(["probe", "--json", "--replica-id", "0", "--peer", "1", "--config"]);
        let Finished { status, stdout, stderr } = finish(probe.arg(self.cluster.path("replica-9.toml")));
        (status.code(), serde_json::from_str(&stdout).unwrap_or(Value::String(stderr)))
    }
}

const OFF: &str = "enabled = false";
const MIGRATING: &str = "shared_secret_file = \"cluster.key\"\nmigrating = true";
const SHARED: &str = "shared_secret_file = \"cluster.key\"";

/// An unauthenticated link has no goodbye (H-13), so a restart loses the frames in flight. Replica 0 resends
/// unacknowledged Prepares, and each must eventually get its `PrepareOk`, in order.
#[test]
fn authentication_is_enabled_without_an_outage() {
    let mut loaded = LoadedCluster::start(OFF);
    assert!(loaded.keys_are(Value::is_null));
    // This order mixes peers that already have the key with peers that do not.
    for replica in [2, 3, 1] {
        loaded.restart(replica, MIGRATING);
        let serve = loaded.serves.get_mut(&replica).unwrap();
        assert!(serve.count("warning", |warning| warning["kind"] == "unauthenticated") > 0);
    }
    assert_eq!(loaded.sum("replink_unauthenticated_links"), 3.0, "only replica 0's links lack a key");
    let before = loaded.restart_load(MIGRATING);
    assert_eq!(before.downs.len(), 3, "each was restarted once: {:?}", before.downs);
    assert!(before.acknowledged > 1000, "{}", before.acknowledged);

    // All links are authenticated by now.
    assert_eq!(loaded.sum("replink_unauthenticated_links"), 0.0);
    assert!(loaded.keys_are(Value::is_string));
    let (code, report) = loaded.probe(OFF);
    assert_eq!((code, &report["reason"]), (Some(3), &"ended".into()), "replica 0 has a key: {report}");
    for replica in [3, 0, 1, 2] {
        loaded.reload(replica, SHARED, "cluster.auth.migrating");
    }
    let (code, report) = loaded.probe(OFF);
    assert_eq!((code, &report["result"]), (Some(2), &"rejected".into()), "{report}");
    assert_eq!(loaded.probe(SHARED).0, Some(0));

    let (report, (fewest, when)) = loaded.end();
    assert_eq!(fewest, MAJORITY, "at {when}: only one replica may be down at a time");
    assert_eq!(
        (report.downs, report.refused, report.resent),
        (vec![], vec![], 0),
        "the reloads must not affect any link"
    );
    assert!(report.acknowledged > 1000, "{}", report.acknowledged);
}

#[test]
fn shared_key_is_replaced_by_pair_secrets_without_an_outage() {
    let mut loaded = LoadedCluster::start(SHARED);
    let shared = loaded.keys()[&(1, 0)].clone();
    assert!(shared.is_string() && loaded.keys_are(|key| *key == shared));
    let both = |replica| {
        format!("pairwise = \"keys/replica-{replica}.keys\"\naccept_secret_files = [\"cluster.key\"]")
    };
    let pairs = |replica| format!("pairwise = \"keys/replica-{replica}.keys\"");
    let config = loaded.cluster.write_config_of(9, &pairs(9), LINK);
    let mut keygen = replink();
    keygen.args(["keygen", "--pairwise", "--config"]).arg(config);
    let keygen = finish(keygen.arg("--out").arg(loaded.cluster.path("keys")));
    assert!(keygen.status.success(), "{}", keygen.stderr);

    for replica in [2, 0, 3, 1] {
        loaded.reload(replica, &both(replica), "cluster.auth secrets");
    }
    assert!(loaded.keys_are(|key| *key == shared), "every link stays");
    for replica in [1, 3, 0, 2] {
        loaded.reload(replica, &pairs(replica), "cluster.auth secrets");
        loaded.wait_until("the replica's links use pair secrets", |all| {
            let keys = all.keys();
            let mut of_replica = keys.iter().filter(|((one, other), _)| [one, other].contains(&&replica));
            of_replica.all(|(_, key)| key.is_string() && *key != shared)
        });
    }
    assert_eq!(loaded.probe(SHARED).0, Some(2));

    let (report, (fewest, when)) = loaded.end();
    assert_eq!(fewest, usize::from(REPLICAS), "at {when}: no two replicas are ever without a link");
    assert_eq!((report.downs, report.refused, report.resent), (vec![], vec![], 0));
    assert!(report.acknowledged > 1000, "{}", report.acknowledged);
}
