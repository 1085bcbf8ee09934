//! Tests the manual's shell helpers after an operator's mistakes, and on files that differ from the sample.

use std::fs;

use super::started;
use crate::support::operator::{Operator, Setup};

/// Returns the sample that has the process id of replica 0 as a label.
fn process(operator: &Operator) -> String {
    operator.scrape("replica 0").name_of("replink_config_watched")
}

#[test]
fn an_upgrade_replaces_the_process_or_fails() {
    let Some(mut operator) = started(Setup::Sample) else { return };
    let first = process(&operator);
    operator.run("replica 0", "start || true\n");
    operator.follow("Rolling upgrade");
    let second = process(&operator);
    assert_ne!(first, second, "the old process runs on after a second `start`");

    // The helpers do not know the process, as if something else had started it.
    operator.run("replica 0", "mv pid aside\n");
    operator.expect_failure("replica 0", "Rolling upgrade", 1);

    // A new process would refuse the file, so the old one must stay.
    operator.run("replica 0", "mv aside pid\necho 'lanse = 2' >> cluster.toml\n");
    operator.expect_failure("replica 0", "Rolling upgrade", 1);
    assert_eq!(process(&operator), second);

    let transcript = operator.run("replica 0", "stop\nstop\nif start; then exit 1; fi\n");
    assert!(transcript.contains("lanse"), "{transcript}");
}

#[test]
fn linked_needs_every_lane_of_every_peer() {
    let Some(mut operator) = started(Setup::Customized) else { return };
    // The stand-in for `sleep` ends the subshell as soon as `linked` decides to wait.
    let script = r#"
        waits() { ! (sleep() { exit 1; }; linked "$1") || exit; }
        waits 1
        waits 4
        replink() { command replink "$@" | sed -E 's/^( *2 +1 +)up/\1down/'; }
        waits 2
        down=1
        waits 2
        down="1 2"
        linked 2
    "#;
    operator.run("replica 0", script);
}

#[test]
fn a_key_is_changed_in_files_of_other_styles() {
    for (key, auth) in [
        ("cluster.key", "[cluster.auth]\n\tshared_secret_file\t= \"cluster.key\" # The \"key\"."),
        ("cluster.key", "[cluster.auth]\r\nshared_secret_file='cluster.key'\r"),
        ("cluster.key", "auth.shared_secret_file = 'cluster.key'"),
        ("secret", "[cluster.auth]\naccept_secret_files = [\n  'secret',\n]\nshared_secret_file = 'secret'"),
        ("keys/my key", "[cluster.auth]\nshared_secret_file = 'HERE/keys/my key'"),
    ] {
        let Some(mut operator) = Operator::new(Setup::Customized) else { return };
        for name in ["replica 0", "replica 1", "replica 2"] {
            let auth = auth.replace("HERE/", operator.path(name, "").to_str().unwrap());
            fs::write(operator.path(name, "cluster.toml"), format!("[cluster]\nname = 'orders'\n{auth}\n"))
                .unwrap();
            fs::rename(operator.path(name, "keys/cluster.key"), operator.path(name, key)).unwrap();
        }
        // No replica runs, because only the files matter.
        operator.run_everywhere("reload() { check; }\nlinked() { :; }\n");
        operator.follow_some("Rotate the key", ..2);
        operator.follow_some("Rotate the key by hand", ..1);
        operator.expect_failure("replica 1", "Rotate the key by hand", 3);
        operator.follow_some("Rotate the key by hand", 1..);
        operator.run("replica 1", "check\n");
        let old = operator.path("replica 1", key);
        assert!(!old.exists() && old.with_file_name("new.key").exists(), "{auth}");
    }
}
