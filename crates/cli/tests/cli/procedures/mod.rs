//! Runs each procedure in `docs/operating.md` as written, and checks its effect on real replicas.
#![allow(clippy::float_cmp, reason = "the metrics compared are whole numbers")]

use std::collections::BTreeSet;
use std::fs;

use crate::support::operator::{Operator, Setup};

mod helpers;
mod outages;

/// Makes two tests of each function: one for each [`Setup`].
macro_rules! test_both_setups {
    ($($test:ident,)*) => {$(
        mod $test {
            #[test]
            fn sample() {
                super::$test(super::Setup::Sample);
            }

            #[test]
            #[ignore = "slow: .ci/run full runs it"]
            fn customized() {
                super::$test(super::Setup::Customized);
            }
        }
    )*};
}

test_both_setups! {
    a_replica_is_added_and_removed,
    a_machine_is_replaced,
    a_replica_moves_to_another_address,
    linked_works_with_systemd_credentials,
    lost_key_files_are_restored,
    a_leaked_key_is_retired,
    a_key_is_rotated_by_hand,
    a_cluster_without_authentication_gets_a_key_and_is_upgraded,
    pair_secrets_are_introduced_restored_and_rotated,
}

/// Starts a cluster by following "First start". Returns `None` if this machine cannot run the steps.
fn started(setup: Setup) -> Option<Operator> {
    let mut operator = Operator::new(setup)?;
    operator.follow_some("First start", 2..);
    assert_linked(&operator, 3);
    // The ids that the manual asks the operator to compare are printed, and are equal.
    for shown in ["\n  id = ", "\n  offered_key_id = "] {
        let values = [0, 1, 2].map(|replica| {
            let transcript = operator.transcript(&format!("replica {replica}"));
            let value = transcript.split(shown).nth(1).unwrap_or_else(|| panic!("no {shown}in {transcript}"));
            value.lines().next().unwrap().to_owned()
        });
        assert!(values.iter().all(|value| *value == values[0]), "{values:?}");
    }
    Some(operator)
}

/// Asserts that every replica has a sealed link on each lane to each of the others, and expects no further peer.
#[track_caller]
fn assert_linked(operator: &Operator, replicas: u8) {
    for replica in 0..replicas {
        let samples = operator.scrape(&format!("replica {replica}"));
        let links = (replicas - 1) * operator.setup.lanes();
        let found = ["replink_links", "replink_sealed_links", "replink_ready"].map(|name| samples.get(name));
        assert!(found == [links, links, 1].map(f64::from), "replica {replica} of {replicas}: {found:?}");
        let ups = samples.all("replink_peer_up").count();
        assert_eq!(ups, usize::from(links), "replica {replica} has the wrong roster");
    }
}

/// Returns the key ids used by the links of the first `replicas` replicas.
fn key_ids(operator: &Operator, replicas: u8) -> BTreeSet<String> {
    let ids = (0..replicas).flat_map(|replica| {
        let samples = operator.scrape(&format!("replica {replica}"));
        let links: Vec<_> = samples.all("replink_link_info").map(str::to_owned).collect();
        links.into_iter().map(|link| link.split("key_id=\"").nth(1).unwrap()[..16].to_owned())
    });
    ids.collect()
}

/// Asserts that replica 0's most recent link goes to 10.0.0.`last`.
#[track_caller]
fn assert_linked_to(operator: &Operator, last: u8) {
    let events = fs::read_to_string(operator.path("replica 0", "events.json")).unwrap();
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

/// Returns how many of a replica's links have ended per lane, excluding renewals.
fn ended(operator: &Operator, replica: u8) -> f64 {
    operator.scrape(&format!("replica {replica}")).sum("replink_links_ended_total")
        / f64::from(operator.setup.lanes())
}

/// Probes replica 1 as replica 0, with this `[cluster.auth]` table, and returns the handshake status.
fn probe(operator: &mut Operator, auth: &str) -> String {
    let toml = fs::read_to_string(operator.path("replica 0", "cluster.toml")).unwrap();
    let (before, rest) = toml.split_once("[cluster.auth]\n").unwrap();
    let nodes = rest.split_once("[[").unwrap().1;
    let other = format!("{before}[cluster.auth]\n{auth}\n[[{nodes}");
    fs::write(operator.path("replica 0", "thief.toml"), other).unwrap();
    let transcript = operator
        .run("replica 0", "replink probe --json --config thief.toml --replica-id 0 --peer 1 || true\n");
    let status = transcript.split("\"status\":").nth(1).unwrap_or_else(|| panic!("{transcript}"));
    status.split('"').nth(1).unwrap().to_owned()
}

fn a_replica_is_added_and_removed(setup: Setup) {
    let Some(mut operator) = started(setup) else { return };
    operator.machine("replica 3", 3, 4);
    operator.follow("Add a replica");
    assert_linked(&operator, 4);
    assert!((0..3).all(|replica| ended(&operator, replica) == 0.0), "an unrelated link ended");

    operator.follow("Remove a replica");
    assert_linked(&operator, 3);
    assert!(!operator.path("replica 3", &setup.key_path("cluster.key")).exists());
    assert!((0..3).all(|replica| ended(&operator, replica) == 1.0), "an unrelated link ended");
}

fn a_machine_is_replaced(setup: Setup) {
    let Some(mut operator) = started(setup) else { return };
    operator.rename("replica 2", "the old machine");
    operator.machine("the new machine", 2, 4);
    operator.follow("Replace a machine");
    assert!(!operator.path("the old machine", &setup.key_path("cluster.key")).exists());
    operator.rename("the new machine", "replica 2");
    assert_linked(&operator, 3);
    assert_linked_to(&operator, 4);
}

fn a_replica_moves_to_another_address(setup: Setup) {
    let Some(mut operator) = started(setup) else { return };
    // `linked` must read the links and their keys from a single status report.
    let count = "replink() { [ \"$1\" != status ] || echo >> asked; command replink \"$@\"; }";
    operator.run("replica 0", &format!("({count}; linked 2)\n[ \"$(wc -l < asked)\" = 1 ]\n"));
    // `reload` fails at once if the replica is not running.
    operator.run("replica 2", "stop\nif reload; then exit 1; fi\nstart\nlinked 2\n");
    operator.follow("Change an address");
    operator.move_metrics("replica 2", 5);
    assert_linked(&operator, 3);
    assert_linked_to(&operator, 5);
}

/// Under systemd the key is a service credential, which the operator's shell cannot read directly.
fn linked_works_with_systemd_credentials(setup: Setup) {
    let Some(mut operator) = started(setup) else { return };
    operator.run("replica 2", "stop\n");
    let as_service = r#"
        stop
        mv "$(key)" keys_cluster.key
        mkdir -p keys
        cp -p keys_cluster.key keys/cluster.key
        sed -i "s|$(key)|\$CREDENTIALS_DIRECTORY/keys_cluster.key|" cluster.toml
        (export CREDENTIALS_DIRECTORY="$PWD"; start)
    "#;
    operator.run("replica 0", as_service);
    operator.use_systemd_helper("replica 0", "check");
    let wait = r#"
        replink() { [ "$1" != status ] || echo >> asked; command replink "$@"; }
        touch asked
        (linked 2; touch up) &
        waiting=$!
        until [ "$(wc -l < asked)" -gt 2 ]; do sleep 0.1; done
        [ ! -e up ]
    "#;
    operator.run("replica 0", wait);
    operator.run("replica 2", "start\n");
    operator.run("replica 0", "wait \"$waiting\"\n");
    assert_eq!(operator.scrape("replica 0").get("replink_links"), f64::from(2 * setup.lanes()));
}

fn lost_key_files_are_restored(setup: Setup) {
    let Some(mut operator) = started(setup) else { return };
    operator.run("replica 2", "rm \"$(key)\"\nif reload; then exit 1; fi\n");
    // Without the key file, `linked` cannot tell which keys are valid.
    operator.run("replica 2", "if linked 2; then exit 1; fi\n");
    assert_linked(&operator, 3);
    operator.follow("A key file is lost");
    assert_linked(&operator, 3);
    assert_eq!(operator.scrape("replica 2").get("replink_reloads_total{result=\"ok\"}"), 1.0);
    assert!((0..3).all(|replica| ended(&operator, replica) == 0.0), "a link ended");

    // Now lose the file on every replica.
    let before = key_ids(&operator, 3);
    for replica in 0..3 {
        operator.run(&format!("replica {replica}"), "rm \"$(key)\"\n");
    }
    operator.follow("All key files are lost");
    assert_linked(&operator, 3);
    let after = key_ids(&operator, 3);
    assert!(after.len() == 1 && after != before, "{before:?} {after:?}");
}

fn a_leaked_key_is_retired(setup: Setup) {
    let Some(mut operator) = started(setup) else { return };
    let before = key_ids(&operator, 3);
    operator.run("replica 0", "cp -p \"$(key)\" stolen.key\n");
    let stolen = "shared_secret_file = \"stolen.key\"";
    assert_eq!(probe(&mut operator, stolen), "ok");
    operator.follow("Rotate the key");
    operator.follow("A key leaked");
    // The output contains everything that the manual asks the operator to inspect.
    let (_, transcript) = operator.transcript("replica 0").split_once("|| echo \"none\"\n").unwrap();
    assert!(transcript.starts_with("none\n"), "a link was not forward-secret: {transcript}");
    for last in [2, 3] {
        assert!(
            transcript.contains(&format!(" \"address\":\"{}\"", operator.address(last).ip())),
            "{transcript}"
        );
    }
    let (_, status) = transcript.split_once("$ replink status").unwrap();
    let new = key_ids(&operator, 3);
    let links = usize::from(2 * setup.lanes());
    assert_eq!(
        status.matches(new.first().unwrap()).count(),
        1 + links,
        "the offered key and each link: {status}"
    );
    assert_linked(&operator, 3);
    assert!(key_ids(&operator, 3).is_disjoint(&before));
    assert_eq!(probe(&mut operator, stolen), "unknown_key");
    assert!((0..3).all(|replica| ended(&operator, replica) == 0.0), "a link ended");
    assert_deleted(&operator, "cluster.key");

    // A second rotation swaps the two file names.
    let before = key_ids(&operator, 3);
    operator.follow("Rotate the key");
    assert_linked(&operator, 3);
    assert!(key_ids(&operator, 3).is_disjoint(&before));
    assert_deleted(&operator, "new.key");
    // If generating the key fails, nothing is copied to the other replicas.
    operator.run("replica 1", "mv \"$(key)\" aside.key\n");
    operator.expect_failure("replica 0", "Rotate the key", 2);
    assert!(!operator.path("replica 1", &setup.key_path("cluster.key")).exists());
}

/// Runs the first `steps` steps of the manual rotation, after the two that it shares with the automatic one.
fn rotate_by_hand(operator: &mut Operator, steps: usize) {
    operator.follow_some("Rotate the key", ..2);
    operator.follow_some("Rotate the key by hand", ..steps);
}

fn a_key_is_rotated_by_hand(setup: Setup) {
    let Some(mut operator) = started(setup) else { return };
    let before = key_ids(&operator, 3);
    operator.run("replica 0", "cp -p \"$(key)\" old.key\n");
    rotate_by_hand(&mut operator, 3);
    assert_linked(&operator, 3);
    assert!(key_ids(&operator, 3).is_disjoint(&before));
    assert_eq!(probe(&mut operator, "shared_secret_file = \"old.key\""), "unknown_key");
    assert_deleted(&operator, "cluster.key");

    let before = key_ids(&operator, 3);
    rotate_by_hand(&mut operator, 3);
    assert_linked(&operator, 3);
    assert!(key_ids(&operator, 3).is_disjoint(&before));
    assert_deleted(&operator, "new.key");
    assert!((0..3).all(|replica| ended(&operator, replica) == 0.0), "a link ended");

    // `retire` refuses to delete the key in use.
    operator.run("replica 0", "if retire \"$(key)\"; then exit 1; fi\n");
    assert!(operator.path("replica 0", &setup.key_path("cluster.key")).exists());

    // An unfinished rotation leaves the old key accepted. `status` must show it even if no link uses it.
    let before = key_ids(&operator, 3);
    rotate_by_hand(&mut operator, 1);
    for replica in 0..3 {
        operator.run(&format!("replica {replica}"), "stop\nstart\nlinked 2\n");
    }
    assert!(key_ids(&operator, 3).is_disjoint(&before));
    operator.follow_some("A key leaked", 2..);
    assert!(
        operator.transcript("replica 0").contains(before.first().unwrap()),
        "{}",
        operator.transcript("replica 0")
    );
}

fn a_cluster_without_authentication_gets_a_key_and_is_upgraded(setup: Setup) {
    let Some(mut operator) = started(setup) else { return };
    for replica in 0..3 {
        let off =
            "stop\nrm \"$(key)\"\nsed -i 's/^ *shared_secret_file.*/enabled = false/' cluster.toml\nstart\n";
        operator.run(&format!("replica {replica}"), off);
    }
    for replica in 0..3 {
        operator.run(&format!("replica {replica}"), "linked 2\n");
    }
    let unauthenticated = |operator: &Operator| {
        [0, 1, 2].map(|replica| {
            operator.scrape(&format!("replica {replica}")).get("replink_unauthenticated_links")
        })
    };
    assert!(unauthenticated(&operator) == [2.0; 3]);
    operator.follow("Enable authentication");
    assert_linked(&operator, 3);
    assert!(unauthenticated(&operator) == [0.0; 3]);
    assert_eq!(probe(&mut operator, "enabled = false"), "auth_required");
    operator.follow("Rolling upgrade");
    assert_linked(&operator, 3);
}

fn pair_secrets_are_introduced_restored_and_rotated(setup: Setup) {
    let Some(mut operator) = started(setup) else { return };
    operator.run("replica 0", "cp -p \"$(key)\" old.key\n");
    operator.follow("Switch to pair secrets");
    assert_linked(&operator, 3);
    assert_eq!(key_ids(&operator, 3).len(), 3, "one for each pair");
    assert_eq!(probe(&mut operator, "shared_secret_file = \"old.key\""), "unknown_key");
    assert_deleted(&operator, "cluster.key");

    operator.machine("replica 3", 3, 4);
    operator.follow("Add a replica with pair secrets");
    operator.follow_some("Add a replica", 1..);
    assert_linked(&operator, 4);
    assert_eq!(key_ids(&operator, 4).len(), 6);
    operator.follow("Remove a replica with pair secrets");
    operator.rename("replica 3", "the removed machine");
    assert!(!operator.path("the removed machine", "pairs.keys").exists());
    assert_linked(&operator, 3);

    operator.run("replica 2", "cp -p pairs.keys stolen.keys\nrm pairs.keys\nif reload; then exit 1; fi\n");
    operator.follow("A file of pair secrets is lost");
    assert_linked(&operator, 3);
    let before = key_ids(&operator, 3);
    // Leave a file behind, as an interrupted earlier attempt would.
    operator.run("replica 0", "for peer in 0 1; do echo \"$peer $(replink keygen)\"; done > of-2\n");
    operator.run("replica 1", "cp pairs.keys before\n");
    operator.expect_failure("replica 1", "A file of pair secrets leaked", 2);
    operator.run("replica 1", "cmp pairs.keys before\n");
    operator.follow("A file of pair secrets leaked");
    assert_linked(&operator, 3);
    let after = key_ids(&operator, 3);
    assert_eq!(
        after.intersection(&before).count(),
        1,
        "only the key of replicas 0 and 1 should remain: {before:?} {after:?}"
    );
    assert!(
        (0..3).all(|replica| ended(&operator, replica) == 1.0),
        "only the link to replica 3 should have ended"
    );
}
