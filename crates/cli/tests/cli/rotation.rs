//! Rotates a key by hand under load, by editing each replica's file and sending SIGHUP. `rotate.rs` tests the
//! automatic rotation.
#![allow(clippy::float_cmp, reason = "the metrics compared are whole numbers")]

use std::net::SocketAddr;
use std::path::Path;

use crate::support::cluster::Cluster;
use crate::support::load::Load;
use crate::support::process::{Running, finish, replink};
use crate::support::scrape::Samples;
use replink_tests::fixtures::OTHER_SECRET;
use replink_tests::free_addresses::free_addresses;
use replink_tests::shard_threads::wait_until;
use replink_transport::config::Config;
use replink_transport::handshake::Authentication;

const OLD: &str = "shared_secret_file = \"cluster.key\"";
const BOTH: &str = "shared_secret_file = \"new.key\"\naccept_secret_files = [\"cluster.key\"]";
const NEW: &str = "shared_secret_file = \"new.key\"";

const LINK: &str = "reconnect_min = \"5ms\"\nreconnect_max = \"50ms\"";

/// Returns how many of a replica's links use `key`, according to its metrics.
fn key_links(metrics: SocketAddr, key: &str, offered: bool) -> Option<f64> {
    Samples::scrape(metrics).find(&format!("replink_key_links{{key_id=\"{key}\",offered=\"{offered}\"}}"))
}

fn probe(config: &Path) -> (Option<i32>, serde_json::Value) {
    let mut probe = replink();
    probe.args(["probe", "--json", "--replica-id", "0", "--peer", "1", "--config"]).arg(config);
    let probe = finish(&mut probe);
    (probe.status.code(), serde_json::from_str(&probe.stdout).unwrap())
}

#[test]
fn manual_rotation_under_load_loses_no_frame() {
    let cluster = Cluster::new("", "");
    cluster.write_secret("new.key", OTHER_SECRET);
    let write = |replica: u8, auth: &str| cluster.write_config_of(replica, auth, LINK);
    let [config_of_0, config_of_1, config_of_2] = [0, 1, 2].map(|replica| write(replica, OLD));
    let metrics = free_addresses(2);
    let [metrics_of_1, metrics_of_2] = [metrics[0], metrics[1]].map(|address| address.to_string());
    let mut one = Running::serve(&config_of_1, 1, &["--metrics", &metrics_of_1, "--shards", "2"]);
    let mut two = Running::serve(&config_of_2, 2, &["--metrics", &metrics_of_2]);
    let load = Load::start(Config::load(&config_of_0).unwrap());
    for serve in [&mut one, &mut two] {
        serve.event("up");
        serve.event("up");
    }
    let key_ids = |path: &Path| Config::load(path).unwrap().auth.keys.unwrap().ids().collect::<Vec<_>>();
    let old = key_ids(&config_of_0)[0];
    wait_until("both peers acknowledge", || {
        load.handle.stats().links.iter().filter(|link| link.received.frames > 100).count() == 2
    });

    // Step 1, on each replica: offer the new key and still accept the old one. Every link stays up.
    write(0, BOTH);
    load.handle.reload(Config::load(&config_of_0).unwrap()).unwrap();
    for (serve, replica) in [(&mut two, 2), (&mut one, 1)] {
        write(replica, BOTH);
        serve.signal("HUP");
        serve.event("reloaded");
        // A failed reload changes nothing.
        write(replica, "shared_secret_file = \"missing.key\"");
        serve.signal("HUP");
        serve.event_where("warning", |warning| warning["message"].as_str().unwrap().contains("not reloaded"));
        write(replica, BOTH);
    }
    for (serve, metrics) in [(&mut one, metrics[0]), (&mut two, metrics[1])] {
        assert_eq!(serve.count("down", |_| true), 0, "every link stays in step 1");
        assert_eq!(key_links(metrics, &old.to_string(), false), Some(2.0));
    }
    let new = key_ids(&config_of_0)[0];

    // Step 2, one replica at a time: drop the old key. Links that use it are renewed once.
    write(0, NEW);
    load.handle.reload(Config::load(&config_of_0).unwrap()).unwrap();
    wait_until("replica 0 has two links with the new key", || load.handle.key_in_use(new) == 2);
    assert_eq!(load.handle.key_in_use(old), 0);
    wait_until("only one link of replica 2 has the old key", || {
        key_links(metrics[1], &old.to_string(), false) == Some(1.0)
    });
    write(1, NEW);
    one.signal("HUP");
    one.event("reloaded");
    wait_until("the old key is out of use", || {
        key_links(metrics[1], &old.to_string(), false) == Some(0.0)
            && key_links(metrics[1], &new.to_string(), true) == Some(2.0)
    });
    // No link uses the old key now, so dropping it on the last replica affects none.
    write(2, NEW);
    two.signal("HUP");
    two.event("reloaded");
    assert_eq!(key_links(metrics[1], &old.to_string(), false), None);

    // The old key is rejected.
    let with_old = cluster.write_config_of(9, OLD, LINK);
    let (code, report) = probe(&with_old);
    assert_eq!((code, &report["status"]), (Some(2), &"unknown_key".into()), "{report}");
    // The new key works, and a probe with the ID of a loaded replica does not disturb it.
    let (code, report) = probe(&config_of_0);
    assert_eq!((code, &report["key_id"]), (Some(0), &new.to_string().into()), "{report}");
    assert!(report["round_trip_ms"].as_f64().unwrap() > 0.0, "{report}");

    // Every link carries traffic, and was renewed at most once.
    let frames =
        |load: &Load| load.handle.stats().links.iter().map(|link| link.received.frames).collect::<Vec<_>>();
    let before = frames(&load);
    wait_until("both peers acknowledge", || {
        frames(&load).iter().zip(&before).all(|(now, before)| now > &(before + 100))
    });
    let report = load.stop();
    assert_eq!(report.downs, [], "each link should be replaced before it closes");
    assert_eq!((report.undelivered, report.resent), (0, 0));
    assert_eq!((report.refused, report.warnings), (vec![], vec![]));
    assert_eq!((report.ups.len(), report.reloads), (4, 2));
    let made_with = |key| {
        move |peer: &&replink_transport::handshake::Peer| {
            peer.authentication == Authentication::PreSharedKey(key)
        }
    };
    assert_eq!(report.ups.iter().filter(made_with(old)).count(), 2);
    assert_eq!(report.ups.iter().filter(made_with(new)).count(), 2);
    assert!(report.acknowledged > 1000, "{}", report.acknowledged);

    // The in-process replica stopped without a goodbye. The link between the other two stays up.
    for (serve, other) in [(&mut one, 2), (&mut two, 1)] {
        serve.event_where("down", |down| down["reason"] == "ended");
        assert_eq!(serve.count("up", |up| up["peer"] == other), 2);
        assert_eq!(serve.count("down", |down| down["peer"] == other), 0);
        assert_eq!(serve.count("up", |up| up["peer"] == 0), 2);
        assert_eq!(serve.count("down", |down| down["peer"] == 0), 1);
    }
    for serve in [one, two] {
        serve.signal("TERM");
        let finished = serve.finish();
        assert!(finished.status.success());
    }
}
