//! Runs each procedure in `docs/operating.md` as written, and checks its effect on real replicas under
//! traffic. The binary `system` has the slower cases: mistakes, outages and Kubernetes.
#![allow(clippy::float_cmp, reason = "the metrics compared are whole numbers")]

use std::fs;

use crate::support::operated_cluster::{
    assert_linked, ended, key_ids, probe, rotate_by_hand, wait_for_links, with_cluster,
};
use crate::support::operator::{Operator, Setup};
use crate::support::procedure::Edit;

/// A script that succeeds if the replica refuses its files.
const RELOAD_IS_REFUSED: &str = "replink reload --metrics $metrics; [ $? = 2 ]";

/// Makes two tests of each function: one for each [`Setup`].
macro_rules! test_both_setups {
    ($($test:ident,)*) => {$(
        mod $test {
            #[test]
            fn sample() {
                super::with_cluster(super::Setup::Sample, super::$test);
            }

            #[test]
            #[ignore = "slow: .ci/run full runs it"]
            fn customized() {
                super::with_cluster(super::Setup::Customized, super::$test);
            }
        }
    )*};
}

test_both_setups! {
    a_replica_is_added_and_removed,
    a_machine_is_replaced,
    a_replica_moves_to_another_address,
    the_commands_work_with_systemd_credentials,
    lost_key_files_are_restored,
    a_leaked_key_is_retired,
    a_key_is_rotated_by_hand,
    a_cluster_without_authentication_gets_a_key_and_is_upgraded,
    pair_secrets_are_introduced_restored_and_rotated,
}

/// Asserts that replica 1's most recent link goes to 10.0.0.`last`.
#[track_caller]
fn assert_linked_to(operator: &Operator, last: u8) {
    let events = fs::read_to_string(operator.path("replica 1", "events.json")).unwrap();
    let up = events.lines().rfind(|line| line.contains("\"event\":\"up\"")).unwrap();
    assert!(up.contains(&format!("\"{}\"", operator.address(last))), "{up}");
}

/// Asserts that no replica has the key file with this name.
#[track_caller]
fn assert_deleted(operator: &Operator, name: &str) {
    let file = &operator.setup.key_path(name);
    for replica in 0..3 {
        assert!(!operator.path(&format!("replica {replica}"), file).exists(), "{file} of replica {replica}");
    }
}

fn a_replica_is_added_and_removed(operator: &mut Operator) {
    operator.add_machine("replica 3", 3, 4);
    operator.follow("Add a replica");
    assert_linked(operator, 4);
    assert!((0..3).all(|replica| ended(operator, replica) == 0.0), "an unrelated link ended");

    operator.follow("Remove a replica");
    assert_linked(operator, 3);
    assert!(!operator.path("replica 3", &operator.setup.key_path("cluster.key")).exists());
    assert!((0..3).all(|replica| ended(operator, replica) == 1.0), "an unrelated link ended");
}

fn a_machine_is_replaced(operator: &mut Operator) {
    operator.rename("replica 2", "the old machine");
    operator.add_machine("the new machine", 2, 4);
    operator.follow("Replace a machine");
    assert!(!operator.path("the old machine", &operator.setup.key_path("cluster.key")).exists());
    operator.rename("the new machine", "replica 2");
    assert_linked(operator, 3);
    assert_linked_to(operator, 4);
}

fn a_replica_moves_to_another_address(operator: &mut Operator) {
    operator.follow("Change an address");
    assert_linked(operator, 3);
    assert_linked_to(operator, 5);
}

/// Under systemd the key is a service credential, which the operator's shell cannot read directly.
fn the_commands_work_with_systemd_credentials(operator: &mut Operator) {
    operator.stop("replica 1");
    operator.run("replica 1", "mv cluster.key keys/service.key");
    let key = operator.setup.key_path("cluster.key");
    operator.edit("replica 1", |text| text.replace(&key, "$CREDENTIALS_DIRECTORY/keys_service.key"));
    let as_service = operator.page.inline_code("systemd", "systemd-run").to_owned();
    operator.run("replica 1", &format!("{as_service} replink check --config cluster.toml"));
    operator.start_with_prefix("replica 1", &as_service);
    operator.run("replica 1", "replink reload --metrics $metrics");
    wait_for_links(operator);
    assert_linked(operator, 3);
}

#[test]
fn an_upgrade_replaces_the_process_unless_its_file_is_invalid() {
    with_cluster(Setup::Sample, |operator| {
        let process = |operator: &Operator| operator.scrape("replica 1").name_of("replink_process_info");
        let first = process(operator);
        operator.follow("Rolling upgrade");
        let second = process(operator);
        assert_ne!(first, second);

        operator.edit("replica 1", |text| text + "lanse = 2\n");
        operator.expect_failure("replica 1", "Rolling upgrade", 0);
        assert!(operator.transcript("replica 1").contains("lanse"));
        assert_eq!(process(operator), second);
    });
}

fn lost_key_files_are_restored(operator: &mut Operator) {
    operator.run("replica 2", "rm cluster.key");
    operator.run("replica 2", RELOAD_IS_REFUSED);
    assert_linked(operator, 3);
    operator.follow("A key file is lost");
    assert_linked(operator, 3);
    assert_eq!(operator.scrape("replica 2").get("replink_last_reload_successful"), 1.0);
    assert!((0..3).all(|replica| ended(operator, replica) == 0.0), "a link ended");

    // Now lose the file on every replica.
    let before = key_ids(operator, 3);
    for replica in 0..3 {
        operator.run(&format!("replica {replica}"), "rm cluster.key");
    }
    operator.follow("All key files are lost");
    assert_linked(operator, 3);
    let after = key_ids(operator, 3);
    assert!(after.len() == 1 && after != before, "{before:?} {after:?}");
}

fn a_leaked_key_is_retired(operator: &mut Operator) {
    let before = key_ids(operator, 3);
    operator.run("replica 0", "cp -p cluster.key stolen.key");
    let stolen = "shared_secret_file = \"stolen.key\"";
    assert_eq!(probe(operator, stolen), "ok");
    operator.follow("Probe the peers");
    operator.follow("Rotate the key");
    operator.follow("A key leaked");
    // The output contains everything that the manual asks the operator to inspect.
    for name in ["replica 0", "replica 1"] {
        let transcript = operator.transcript(name);
        assert!(transcript.contains("\nnone\n"), "a link was not forward-secret: {transcript}");
        let (_, addresses) = transcript.split_once("uniq -c\n").unwrap();
        assert!(addresses.contains(&format!("{}\n", operator.address(3).ip())), "{transcript}");
    }
    let (_, transcript) = operator.transcript("replica 0").split_once("uniq -c\n").unwrap();
    let (_, status) = transcript.split_once("$ replink status").unwrap();
    let new = key_ids(operator, 3);
    assert_eq!(status.matches(new.first().unwrap()).count(), 3, "the key of each replica: {status}");
    assert_linked(operator, 3);
    assert!(key_ids(operator, 3).is_disjoint(&before));
    assert_eq!(probe(operator, stolen), "unknown_key");
    assert!((0..3).all(|replica| ended(operator, replica) == 0.0), "a link ended");
    assert_deleted(operator, "cluster.key");

    operator.name_keys("new.key", "third.key");
    let before = key_ids(operator, 3);
    operator.follow("Rotate the key");
    assert_linked(operator, 3);
    assert!(key_ids(operator, 3).is_disjoint(&before));
    assert_deleted(operator, "new.key");
    // If generating the key fails, nothing is copied to the other replicas.
    operator.run("replica 1", "mv new.key aside.key");
    operator.expect_failure("replica 0", "Rotate the key", 0);
    assert!(!operator.path("replica 1", &operator.setup.key_path("third.key")).exists());
}

/// Replica 0 has the log of an embedding server, and replica 1 the events of `serve`.
#[test]
fn the_audit_lists_unsealed_links_and_fails_without_a_record() {
    Operator::with(Setup::Sample, |operator| {
        for name in ["replica 0", "replica 1"] {
            operator.edit(name, |text| text + "[cluster.link]\nsealed = 'optional'\n");
        }
        operator.edit("replica 2", |text| text + "[cluster.link]\nsealed = 'off'\nforward_secrecy = 'off'\n");
        operator.expect_failure("replica 0", "A key leaked", 0);
        // The last step would refuse the settings, which differ.
        operator.follow_some("First start", 2..3);
        wait_for_links(operator);
        for name in ["replica 0", "replica 1"] {
            operator.machine(name).transcript.clear();
            operator.follow_on(name, "A key leaked", 0);
            let lists = |last| operator.transcript(name).contains(&operator.address(last).to_string());
            assert!(lists(3) && !lists(2), "{}", operator.transcript(name));
        }
    });
}

/// A reload succeeds on such a replica, although it keeps the leaked secrets.
#[test]
fn the_steps_after_a_leak_fail_on_a_replica_that_reads_an_old_copy() {
    with_cluster(Setup::Sample, |operator| {
        operator.follow("Generate a set");
        operator.follow("Switch to pair secrets");
        operator.stop("replica 1");
        operator.run("replica 1", "ln -s ../pairs.keys keys");
        operator
            .edit("replica 1", |text| text.replace("pairs.keys", "$CREDENTIALS_DIRECTORY/keys_pairs.keys"));
        let as_service = operator.page.inline_code("systemd", "systemd-run").to_owned();
        operator.start_with_prefix("replica 1", &as_service);
        wait_for_links(operator);

        operator.follow("Generate a set");
        operator.expect_failure("replica 1", "A file of pair secrets leaked", 0);
        assert!(operator.transcript("replica 1").contains("may read an old copy"));
        assert_eq!(operator.scrape("replica 1").get("replink_last_reload_successful"), 1.0);
    });
}

fn a_key_is_rotated_by_hand(operator: &mut Operator) {
    let before = key_ids(operator, 3);
    operator.run("replica 0", "cp -p cluster.key old.key");
    rotate_by_hand(operator, 4);
    assert_linked(operator, 3);
    assert!(key_ids(operator, 3).is_disjoint(&before));
    assert_eq!(probe(operator, "shared_secret_file = \"old.key\""), "unknown_key");
    assert_deleted(operator, "cluster.key");

    operator.name_keys("new.key", "third.key");
    let before = key_ids(operator, 3);
    rotate_by_hand(operator, 4);
    assert_linked(operator, 3);
    assert!(key_ids(operator, 3).is_disjoint(&before));
    assert_deleted(operator, "new.key");
    assert!((0..3).all(|replica| ended(operator, replica) == 0.0), "a link ended");

    // Step 3 refuses to delete the key in use, also if it cannot read the configuration.
    operator.name_keys("third.key", "fourth.key");
    operator.expect_failure("replica 0", "Rotate the key by hand", 2);
    operator.run("replica 0", "mv cluster.toml aside.toml");
    operator.expect_failure("replica 0", "Rotate the key by hand", 2);
    operator.run("replica 0", "mv aside.toml cluster.toml && test -e cluster.key");

    // An unfinished rotation leaves the old key accepted. `status` must show it even if no link uses it.
    let before = key_ids(operator, 3);
    rotate_by_hand(operator, 1);
    operator.expect_failure("replica 1", "Rotate the key by hand", 2);
    operator.follow("Rolling upgrade");
    wait_for_links(operator);
    operator.machine("replica 0").transcript.clear();
    assert!(key_ids(operator, 3).is_disjoint(&before));
    operator.expect_failure("replica 0", "A key leaked", 2);
    assert!(
        operator.transcript("replica 0").contains(before.first().unwrap()),
        "{}",
        operator.transcript("replica 0")
    );
}

fn a_cluster_without_authentication_gets_a_key_and_is_upgraded(operator: &mut Operator) {
    let replicas = ["replica 0", "replica 1", "replica 2"];
    for name in replicas {
        operator.stop(name);
        operator.run(name, "rm cluster.key");
        operator.edit(name, |text| Edit::Replace.apply(&text, "[cluster.auth]\nenabled = false"));
    }
    for name in replicas {
        operator.start(name);
    }
    wait_for_links(operator);
    let unauthenticated = |operator: &Operator| {
        [0, 1, 2].map(|replica| {
            operator.scrape(&format!("replica {replica}")).get("replink_unauthenticated_links")
        })
    };
    assert!(unauthenticated(operator) == [2.0; 3]);
    operator.follow("Enable authentication");
    assert_linked(operator, 3);
    assert!(unauthenticated(operator) == [0.0; 3]);
    assert_eq!(probe(operator, "enabled = false"), "auth_required");
    operator.follow("Rolling upgrade");
    wait_for_links(operator);
    assert_linked(operator, 3);
}

fn pair_secrets_are_introduced_restored_and_rotated(operator: &mut Operator) {
    operator.run("replica 0", "cp -p cluster.key old.key");
    operator.follow("Generate a set");
    operator.follow("Switch to pair secrets");
    assert_linked(operator, 3);
    assert_eq!(key_ids(operator, 3).len(), 3, "one for each pair");
    assert_eq!(probe(operator, "shared_secret_file = \"old.key\""), "unknown_key");
    assert_deleted(operator, "cluster.key");

    operator.add_machine("replica 3", 3, 4);
    operator.follow("Add a replica with pair secrets");
    operator.follow_some("Add a replica", 1..);
    assert_linked(operator, 4);
    assert_eq!(key_ids(operator, 4).len(), 6);
    operator.follow("Remove a replica with pair secrets");
    operator.rename("replica 3", "the removed machine");
    assert!(!operator.path("the removed machine", "pairs.keys").exists());
    assert_linked(operator, 3);

    let leak = "A file of pair secrets leaked";
    let before = key_ids(operator, 3);
    // Without a new set, the first step must leave the file alone.
    operator.run("replica 1", "cp pairs.keys before");
    operator.expect_failure("replica 1", leak, 0);
    assert_eq!(
        fs::read(operator.path("replica 1", "pairs.keys")).unwrap(),
        fs::read(operator.path("replica 1", "before")).unwrap()
    );
    // An interrupted attempt has left a set behind.
    operator.follow("Generate a set");
    operator.follow("Generate a set");
    operator.follow(leak);
    assert_linked(operator, 3);
    assert!(key_ids(operator, 3).is_disjoint(&before));
    assert!(
        (0..3).all(|replica| ended(operator, replica) == 1.0),
        "only the link to replica 3 should have ended"
    );

    let before = key_ids(operator, 3);
    operator.run("replica 2", "rm pairs.keys");
    operator.run("replica 2", RELOAD_IS_REFUSED);
    operator.follow("Generate a set");
    operator.follow_on("replicas 0 and 1", leak, 0);
    operator.follow("A file of pair secrets is lost");
    operator.follow_on("replicas 0 and 1", leak, 1);
    operator.follow_some(leak, 2..);
    assert_linked(operator, 3);
    assert!(key_ids(operator, 3).is_disjoint(&before));
}
