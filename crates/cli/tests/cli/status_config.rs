//! Tests `replink status --config`.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use replink_tests::fixtures::{OTHER_SECRET, SECRET};
use replink_tests::free_addresses::free_addresses;

use crate::support::cluster::Cluster;
use crate::support::process::{Finished, Running, assert_code, finish, replink};

/// A replica that never reloads.
struct Replica {
    cluster: Cluster,
    metrics: String,
    _process: Running,
}

impl Replica {
    /// Starts it with `cluster.key` as the offered key, and with these further settings.
    fn start(auth: &str) -> Self {
        let cluster = Cluster::new(auth, "");
        cluster.write_secret("other.key", OTHER_SECRET);
        let metrics = free_addresses(1)[0].to_string();
        let process = Running::serve(&cluster.config(), 0, &["--metrics", &metrics]);
        Self { cluster, metrics, _process: process }
    }

    /// Compares it with a file that has this `[cluster.auth]`, and checks that no secret is printed.
    fn compare(&self, auth: &str) -> Finished {
        self.cluster.write_config(auth, "");
        let mut status = replink();
        status.args(["status", "--metrics", &self.metrics, "--config"]).arg(self.cluster.config());
        let finished = finish(status.env_remove("CREDENTIALS_DIRECTORY"));
        for secret in [SECRET, OTHER_SECRET].map(String::from_utf8_lossy) {
            assert!(!finished.stdout.contains(&*secret) && !finished.stderr.contains(&*secret));
        }
        finished
    }
}

#[test]
fn the_replica_must_offer_and_accept_exactly_the_keys_of_the_file() {
    let replica = Replica::start("accept_secret_files = ['other.key']");
    for (offered, accepted, code, expected) in [
        ("cluster.key", "'other.key'", 0, "links up"),
        ("other.key", "'cluster.key'", 2, "cluster.toml accepts it without"),
        ("cluster.key", "", 2, "cluster.toml lacks it"),
        ("missing.key", "", 1, "can't be read"),
    ] {
        let auth = format!("shared_secret_file = '{offered}'\naccept_secret_files = [{accepted}]");
        assert_code(&replica.compare(&auth), code, expected);
    }
    assert_code(&replica.compare("enabled = false"), 2, "the replica offers it");
    let unclosed_string = format!("shared_secret = '{}", String::from_utf8_lossy(SECRET));
    assert_code(&replica.compare(&unclosed_string), 1, "cluster.toml");
}

#[test]
fn a_cluster_is_not_settled_while_its_file_would_stop_the_next_start() {
    let (cluster, metrics) = (Cluster::of(free_addresses(1)), free_addresses(1)[0].to_string());
    cluster.write_config(&format!("shared_secret = '{}'", String::from_utf8_lossy(SECRET)), "");
    let _serve = Running::serve(&cluster.config(), 0, &["--metrics", &metrics]);
    let status = |options: &[&str]| {
        finish(
            replink().args(["status", "--metrics", &metrics, "--config"]).arg(cluster.config()).args(options),
        )
    };
    assert!(status(&["--expect", "settled", "--wait", "60"]).status.success());
    fs::set_permissions(cluster.config(), fs::Permissions::from_mode(0o644)).unwrap();
    for (options, code) in [(&["--expect", "settled"][..], 2), (&[], 0)] {
        let finished = status(options);
        assert_eq!(finished.status.code(), Some(code), "{}", finished.stderr);
        assert_eq!(finished.stderr.matches("no replica can start with").count(), 1, "{}", finished.stderr);
        assert!(finished.stderr.contains("run chmod"), "{}", finished.stderr);
    }
}

#[test]
fn a_credential_is_compared_by_its_source_file() {
    let replica = Replica::start("");
    let auth = "shared_secret_file = '$CREDENTIALS_DIRECTORY/keys_cluster.key'";
    fs::create_dir(replica.cluster.path("keys")).unwrap();
    replica.cluster.write_secret("keys/cluster.key", SECRET);
    assert_code(&replica.compare(auth), 0, "links up");
    replica.cluster.write_secret("keys/cluster.key", OTHER_SECRET);
    assert_code(&replica.compare(auth), 2, "the replica lacks it");
}

#[test]
fn a_replica_with_an_open_port_differs_from_a_file_that_requires_its_key() {
    let key = "shared_secret_file = 'cluster.key'";
    for opening in ["migrating = true", "enabled = false"] {
        let replica = Replica::start(opening);
        assert_code(&replica.compare(&format!("{key}\n{opening}")), 0, "links up");
        assert_code(&replica.compare(key), 2, "accepts peers without a key");
    }
}

#[test]
fn a_replica_or_a_file_without_authentication_has_no_keys() {
    let key = "shared_secret_file = 'cluster.key'";
    let disabled = Replica::start("enabled = false");
    assert_code(&disabled.compare(&format!("{key}\nmigrating = true")), 2, "uses no key until a restart");
    let agreed = disabled.compare("enabled = false");
    assert_code(&agreed, 0, "links up");
    assert!(!agreed.stdout.contains("key offered"), "{}", agreed.stdout);

    let enabled = Replica::start("");
    assert_code(&enabled.compare(&format!("{key}\nenabled = false")), 2, "has cluster.auth.enabled = false");
}

#[test]
fn stray_characters_that_change_the_key_are_named() {
    let replica = Replica::start("");
    let key = "shared_secret_file = 'cluster.key'";
    assert_code(&replica.compare(&format!("{key}\napp = 'replink '")), 2, "note that cluster.auth.app");
    replica.cluster.write_secret("cluster.key", &[SECRET, b"\0"].concat());
    assert_code(&replica.compare(key), 2, "a zero byte");
}

#[test]
fn a_guess_at_the_file_of_a_credential_is_named() {
    let replica = Replica::start("");
    let compare = |name| replica.compare(&format!("shared_secret_file = '$CREDENTIALS_DIRECTORY/{name}'"));
    for name in ["keys_cluster.key", "cluster.key"] {
        assert_eq!(compare(name).stderr, "", "{name}");
    }
    let guess = format!("keys_2027_cluster.key comes from {}", replica.cluster.path("cluster.key").display());
    assert_code(&compare("keys_2027_cluster.key"), 0, &guess);

    let mut rotate = replink();
    rotate.args(["rotate", "--wait", "1", "--metrics", &replica.metrics]);
    rotate
        .arg("--config")
        .arg(replica.cluster.config())
        .arg("--new-key")
        .arg(replica.cluster.path("other.key"));
    assert_code(&finish(&mut rotate), 4, &guess);
}
