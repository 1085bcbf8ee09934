//! Makes a mistake on one replica, and checks that the procedure stops, and can be finished afterwards.

use std::fs;

use replink_tests::shard_threads::wait_until;

use crate::support::operated_cluster::{assert_linked, key_ids, probe, rotate_by_hand, with_cluster};
use crate::support::operator::{Operator, Setup};

const LEAK: &str = "A file of pair secrets leaked";

/// Repeats the last step of a procedure until its errors are the `expected` ones. It must fail each time.
///
/// At first it may also name sound replicas, whose old links are still closing.
fn fail_last_step(operator: &mut Operator, heading: &str, expected: impl Fn(&str) -> bool) {
    let last = operator.page.steps(heading).len() - 1;
    wait_until("the last step names the mistake", || {
        operator.machine("replica 0").transcript.clear();
        operator.expect_failure("replica 0", heading, last);
        expected(operator.transcript("replica 0"))
    });
}

fn blames_only_replica_2(output: &str) -> bool {
    let blames = |replica: u8| output.contains(&format!("replink: replica {replica} at "));
    blames(2) && !blames(0) && !blames(1)
}

fn switch_to_pair_secrets(operator: &mut Operator) {
    operator.follow("Generate a set");
    operator.follow("Switch to pair secrets");
}

/// Gives replica 2 the new secrets of replica 1, and requires each of these steps to leave its own alone.
fn refuse_the_wrong_file(operator: &mut Operator, steps: &[(&str, usize)]) {
    fs::copy(operator.path("replica 1", "new.keys"), operator.path("replica 2", "new.keys")).unwrap();
    let files = |operator: &Operator| {
        ["pairs.keys", "cluster.toml"].map(|name| fs::read(operator.path("replica 2", name)).ok())
    };
    let before = files(operator);
    for &(heading, step) in steps {
        operator.expect_failure("replica 2", heading, step);
        assert!(files(operator) == before, "{heading}: step {} has changed a file", step + 1);
    }
}

#[test]
fn the_last_check_names_a_replica_that_has_not_reloaded_after_a_rotation() {
    with_cluster(Setup::Sample, |operator| {
        let by_hand = "Rotate the key by hand";
        operator.run("replica 0", "cp -p cluster.key old.key");
        rotate_by_hand(operator, 1);
        operator.follow_on("replicas 0 and 1", by_hand, 1);
        operator.edit("replica 2", |text| text.replace("accept_secret_files = [\"cluster.key\"]\n", ""));
        // No other step notices the mistake.
        operator.follow_some(by_hand, 2..3);
        fail_last_step(operator, by_hand, blames_only_replica_2);

        operator.follow_on("replica 2", by_hand, 1);
        operator.follow_some(by_hand, 3..);
        assert_eq!(probe(operator, "shared_secret_file = \"old.key\""), "unknown_key");
    });
}

#[test]
fn the_last_check_names_a_replica_that_has_not_promoted_the_standby() {
    with_cluster(Setup::Sample, |operator| {
        operator.add_machine("replica 3", 3, 4);
        operator.follow_some("Add a replica", ..5);
        operator.follow_on("replicas 0, 1 and 3", "Add a replica", 5);
        fail_last_step(operator, "Add a replica", |output| {
            ["the settings differ", "on replicas 0, 1, 3", "on replica 2"]
                .iter()
                .all(|part| output.contains(part))
        });

        operator.follow_on("replica 2", "Add a replica", 5);
        operator.follow_some("Add a replica", 6..);
    });
}

#[test]
fn the_last_check_fails_if_no_replica_has_loaded_the_promotion() {
    with_cluster(Setup::Sample, |operator| {
        operator.add_machine("replica 3", 3, 4);
        operator.follow_some("Add a replica", ..5);
        operator.edit("replica 0", |text| text.replace("role = \"standby\"", ""));
        fail_last_step(operator, "Add a replica", |output| {
            output.contains(
                "replica 3 is a voter in cluster.toml, but a standby in the roster of replicas 0, 1, 2, 3",
            )
        });

        operator.follow_some("Add a replica", 5..6);
        operator.machine("replica 0").transcript.clear();
        operator.follow_some("Add a replica", 6..);
        assert!(
            !operator.transcript("replica 0").contains("NOT CHECKED"),
            "{}",
            operator.transcript("replica 0")
        );
    });
}

#[test]
fn leaked_pair_secrets_are_replaced_despite_a_wrong_file_and_a_missed_step() {
    with_cluster(Setup::Sample, |operator| {
        operator.follow("Generate a set");
        refuse_the_wrong_file(operator, &[("Switch to pair secrets", 0)]);
        switch_to_pair_secrets(operator);
        let leaked = key_ids(operator, 3);

        operator.follow("Generate a set");
        operator.follow_on("replicas 0 and 1", LEAK, 0);
        refuse_the_wrong_file(operator, &[(LEAK, 0), (LEAK, 1), ("A file of pair secrets is lost", 0)]);

        operator.follow("Generate a set");
        operator.follow_some(LEAK, ..1);
        operator.follow_on("replicas 0 and 1", LEAK, 1);
        fail_last_step(operator, LEAK, blames_only_replica_2);

        operator.follow_on("replica 2", LEAK, 1);
        operator.follow_some(LEAK, 2..);
        assert!(key_ids(operator, 3).is_disjoint(&leaked));
    });
}

#[test]
fn a_replica_with_pair_secrets_is_added_despite_a_wrong_file() {
    with_cluster(Setup::Sample, |operator| {
        let add = "Add a replica with pair secrets";
        switch_to_pair_secrets(operator);
        operator.add_machine("replica 3", 3, 4);
        operator.follow_some(add, ..2);
        refuse_the_wrong_file(operator, &[(add, 2)]);
        // The others get a secret that the second attempt must replace.
        operator.follow_on("replicas 0 and 1", add, 2);

        operator.follow(add);
        operator.follow_some("Add a replica", 1..);
        assert_linked(operator, 4);
    });
}
