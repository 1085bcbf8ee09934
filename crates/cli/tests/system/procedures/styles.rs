//! Rotates the key of files that differ from the manual's sample.

use std::fs;

use crate::support::operated_cluster::{assert_linked, ended, key_ids, start_cluster};
use crate::support::operator::{Operator, SERVER_SETTINGS, Setup};

const REPLICAS: [&str; 3] = ["replica 0", "replica 1", "replica 2"];

/// Gives each replica one of the `styles` as its `[cluster.auth]`, and rotates. `HERE/` stands for the
/// replica's directory.
fn rotate(operator: &mut Operator, styles: [&str; 3]) {
    for (name, style) in REPLICAS.into_iter().zip(styles) {
        let auth = style.replace("HERE/", operator.path(name, "").to_str().unwrap());
        operator.edit(name, |text| {
            let (before, after) =
                text.split_once("[cluster.auth]\n  shared_secret_file = 'keys/cluster.key'").unwrap();
            format!("{before}{auth}{after}")
        });
    }
    start_cluster(operator);
    let before = key_ids(operator, 3);
    operator.follow_some("Rotate the key", ..2);
    assert_linked(operator, 3);
    assert!(key_ids(operator, 3).is_disjoint(&before));
    assert!((0..3).all(|replica| ended(operator, replica) == 0.0), "a link ended");
    for name in REPLICAS {
        let text = fs::read_to_string(operator.path(name, "cluster.toml")).unwrap();
        assert!(text.ends_with(SERVER_SETTINGS), "the server's own settings have changed: {text}");
    }
}

#[test]
fn a_key_is_rotated_in_inline_tables_and_dotted_keys() {
    Operator::with(Setup::Customized, |operator| {
        let styles = [
            "auth = { shared_secret_file = 'keys/cluster.key', app = 'orders' }",
            "auth = {\n  shared_secret_file = 'keys/cluster.key',\n  app = 'orders',\n}",
            "auth.shared_secret_file = 'keys/cluster.key'\nauth.app = 'orders'",
        ];
        rotate(operator, styles);
        operator.follow_some("Rotate the key", 2..);
        operator.run_everywhere("test ! -e cluster.key && replink check --config cluster.toml");
    });
}

#[test]
fn a_key_is_rotated_despite_odd_spaces_paths_and_comments() {
    Operator::with(Setup::Customized, |operator| {
        operator.run("replica 1", "mv cluster.key keys/secret");
        operator.run("replica 2", "mv cluster.key 'keys/my key'");
        let styles = [
            "[cluster.auth]\n\tshared_secret_file\t= \"keys/cluster.key\" # At first 'keys/cluster.key'.",
            "[cluster.auth]\naccept_secret_files = [\n  'keys/secret',\n]\nshared_secret_file='keys/secret'",
            "[cluster.auth]\r\nshared_secret_file = 'HERE/keys/my key'\r",
        ];
        rotate(operator, styles);
        operator.expect_failure("replica 0", "Rotate the key", 2);
        assert!(operator.transcript("replica 0").contains("# At first"), "the step must show the comment");
        operator.run("replica 0", "shred -fu cluster.key");
        for (name, key) in [("replica 1", "secret"), ("replica 2", "'my key'")] {
            operator.name_keys(key, "new.key");
            operator.follow_on(name, "Rotate the key", 2);
        }
        operator.run_everywhere("test keys/* = new.key && replink check --config cluster.toml");
    });
}
