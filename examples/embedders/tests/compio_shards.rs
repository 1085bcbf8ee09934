//! Runs three replicas of the `compio-shards` example.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::fmt::Write as _;
use std::fs::{self, Permissions};
use std::io::read_to_string;
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Stdio};

use replink_tests::children::Guard;
use replink_tests::free_addresses::free_addresses;
use replink_tests::shard_threads::wait_until;

/// Only the messenger of shard 1 has an application, so every answer has used a link that shard 0 passed to
/// it.
#[test]
fn requests_replies_and_a_broadcast_use_the_links_of_shard_1() {
    for driver in ["auto", "poll"] {
        let directory = tempfile::tempdir().unwrap();
        let (key, config) = (directory.path().join("cluster.key"), directory.path().join("cluster.toml"));
        fs::write(&key, replink_tests::fixtures::SECRET).unwrap();
        fs::set_permissions(&key, Permissions::from_mode(0o600)).unwrap();
        let mut text = format!(
            "[cluster]\nname = \"orders\"\n[cluster.auth]\nshared_secret_file = \"cluster.key\"\n\
             [cluster.link]\ndriver = \"{driver}\"\nheartbeat_timeout = \"60s\"\nreconnect_max = \"200ms\"\n"
        );
        for (id, address) in free_addresses(3).iter().enumerate() {
            writeln!(text, "[[cluster.nodes]]\nid = {id}\naddress = \"{address}\"").unwrap();
        }
        fs::write(&config, text).unwrap();

        // Replica 1 accepts one of its links and dials the other.
        let replicas = [(&["0"][..], 50), (&["1", "50"], 100), (&["2"], 50)].map(|(arguments, answers)| {
            let mut command = Command::new(env!("CARGO_BIN_EXE_compio-shards"));
            (command.arg(&config).args(arguments).stdout(Stdio::piped()).spawn_guarded().unwrap(), answers)
        });
        for (mut replica, answers) in replicas {
            wait_until("the replica exits", || replica.try_wait().unwrap().is_some());
            assert!(replica.wait().unwrap().success());
            assert_eq!(
                read_to_string(replica.stdout.take().unwrap()).unwrap(),
                format!("{answers} answers\n")
            );
        }
    }
}
