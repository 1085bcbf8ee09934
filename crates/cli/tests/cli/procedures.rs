//! What docs/procedures.md tells an operator to do, done as it stands there: with shells on machines of the test, and
//! replicas that run.
#![allow(clippy::float_cmp, reason = "whole numbers")]

use std::collections::BTreeSet;
use std::fs;

use crate::support::operator::Operator;

/// A cluster as the page begins it.
fn started() -> Operator {
    let mut operator = Operator::new();
    operator.follow("## First start");
    assert_linked(&operator, 3);
    // What is to be compared is the same, and is there.
    for shown in ["\n  id = ", "\n  offered_key_id = "] {
        let values = [0, 1, 2].map(|replica| {
            let said = operator.said(&format!("replica {replica}"));
            let value = said.split(shown).nth(1).unwrap_or_else(|| panic!("no {shown}in {said}"));
            value.lines().next().unwrap().to_owned()
        });
        assert!(values.iter().all(|value| *value == values[0]), "{values:?}");
    }
    operator
}

/// Every replica has a sealed link to each other one, and misses none.
#[track_caller]
fn assert_linked(operator: &Operator, replicas: u8) {
    for replica in 0..replicas {
        let samples = operator.scrape(&format!("replica {replica}"));
        let others = f64::from(replicas) - 1.0;
        let found = ["replink_links", "replink_sealed_links", "replink_ready"].map(|name| samples.get(name));
        assert!(found == [others, others, 1.0], "replica {replica} of {replicas}: {found:?}");
        let ups = samples.all("replink_peer_up").count();
        assert_eq!(ups, usize::from(replicas) - 1, "replica {replica} knows whom it should");
    }
}

/// The keys that links of the first replicas have.
fn key_ids(operator: &Operator, replicas: u8) -> BTreeSet<String> {
    let ids = (0..replicas).flat_map(|replica| {
        let samples = operator.scrape(&format!("replica {replica}"));
        let links: Vec<_> = samples.all("replink_link_info").map(str::to_owned).collect();
        links.into_iter().map(|link| link.split("key_id=\"").nth(1).unwrap()[..16].to_owned())
    });
    ids.collect()
}

/// Replica 0 has its last link with a peer at 10.0.0.`last`.
#[track_caller]
fn assert_linked_to(operator: &Operator, last: u8) {
    let events = fs::read_to_string(operator.path("replica 0", "events.json")).unwrap();
    let up = events.lines().rfind(|line| line.contains("\"event\":\"up\"")).unwrap();
    assert!(up.contains(&format!("\"{}\"", operator.address(last))), "{up}");
}

/// No replica has this file any more.
#[track_caller]
fn assert_deleted(operator: &Operator, file: &str) {
    for replica in 0..3 {
        assert!(!operator.path(&format!("replica {replica}"), file).exists(), "{file} of replica {replica}");
    }
}

/// How many links of a replica are gone for good.
fn ended(operator: &Operator, replica: u8) -> f64 {
    operator.scrape(&format!("replica {replica}")).sum("replink_links_ended_total")
}

/// What replica 1 says to somebody with this `[cluster.auth]` who claims to be replica 0.
fn probe(operator: &mut Operator, auth: &str) -> String {
    let toml = fs::read_to_string(operator.path("replica 0", "cluster.toml")).unwrap();
    let (before, rest) = toml.split_once("[cluster.auth]\n").unwrap();
    let nodes = rest.split_once("[[").unwrap().1;
    let other = format!("{before}[cluster.auth]\n{auth}\n[[{nodes}");
    fs::write(operator.path("replica 0", "thief.toml"), other).unwrap();
    let said = operator
        .run("replica 0", "replink probe --json --config thief.toml --replica-id 0 --peer 1 || true\n");
    let status = said.split("\"status\":").nth(1).unwrap_or_else(|| panic!("{said}"));
    status.split('"').nth(1).unwrap().to_owned()
}

#[test]
fn a_replica_is_added_and_removed() {
    let mut operator = started();
    operator.machine("replica 3", 3, 4);
    operator.follow("## Add a replica");
    assert_linked(&operator, 4);
    assert!((0..3).all(|replica| ended(&operator, replica) == 0.0), "no other link was touched");

    operator.follow("## Remove a replica");
    assert_linked(&operator, 3);
    assert!(!operator.path("replica 3", "cluster.key").exists());
    assert!((0..3).all(|replica| ended(&operator, replica) == 1.0), "no other link was touched");
}

#[test]
fn a_machine_is_replaced() {
    let mut operator = started();
    operator.rename("replica 2", "the old machine");
    operator.machine("the new machine", 2, 4);
    operator.follow("## Replace a machine");
    assert!(!operator.path("the old machine", "cluster.key").exists());
    operator.rename("the new machine", "replica 2");
    assert_linked(&operator, 3);
    assert_linked_to(&operator, 4);
}

#[test]
fn a_replica_moves_to_another_address() {
    let mut operator = started();
    // The links and their keys are looked at in one and the same answer.
    let count = "replink() { [ \"$1\" != status ] || echo >> asked; command replink \"$@\"; }";
    operator.run("replica 0", &format!("({count}; linked 2)\n[ \"$(wc -l < asked)\" = 1 ]\n"));
    // A replica that does not run takes nothing in, and nobody waits for it.
    operator.run("replica 2", "stop\nif reload; then exit 1; fi\nstart\nlinked 2\n");
    operator.follow("## Change an address");
    operator.metrics_move("replica 2", 5);
    assert_linked(&operator, 3);
    assert_linked_to(&operator, 5);
}

/// Its key is a credential of the service, which an operator's shell has not.
#[test]
fn links_of_a_systemd_unit_are_waited_for() {
    let mut operator = started();
    operator.run("replica 2", "stop\n");
    let as_service = r#"
        stop
        mkdir keys
        cp -p cluster.key keys_cluster.key
        mv cluster.key keys
        sed -i 's|"cluster.key"|"$CREDENTIALS_DIRECTORY/keys_cluster.key"|' cluster.toml
        (export CREDENTIALS_DIRECTORY="$PWD"; start)
    "#;
    operator.run("replica 0", as_service);
    operator.as_unit("replica 0", "check");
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
    assert_eq!(operator.scrape("replica 0").get("replink_links"), 2.0);
}

#[test]
fn a_lost_key_file_is_brought_back() {
    let mut operator = started();
    operator.run("replica 2", "rm cluster.key\nif reload; then exit 1; fi\n");
    // Nobody knows then which keys are accepted.
    operator.run("replica 2", "if linked 2; then exit 1; fi\n");
    assert_linked(&operator, 3);
    operator.follow("## A key file is lost");
    assert_linked(&operator, 3);
    assert_eq!(operator.scrape("replica 2").get("replink_reloads_total{result=\"ok\"}"), 1.0);
    assert!((0..3).all(|replica| ended(&operator, replica) == 0.0), "no link was touched");

    // And of all.
    let before = key_ids(&operator, 3);
    for replica in 0..3 {
        operator.run(&format!("replica {replica}"), "rm cluster.key\n");
    }
    operator.follow("## All key files are lost");
    assert_linked(&operator, 3);
    let after = key_ids(&operator, 3);
    assert!(after.len() == 1 && after != before, "{before:?} {after:?}");
}

#[test]
fn a_key_that_leaked_is_retired() {
    let mut operator = started();
    let before = key_ids(&operator, 3);
    operator.run("replica 0", "cp -p cluster.key stolen.key\n");
    let stolen = "shared_secret_file = \"stolen.key\"";
    assert_eq!(probe(&mut operator, stolen), "ok");
    operator.follow("## Rotate the key");
    operator.follow("## A key leaked");
    // What an operator is to look at is there to be seen.
    let (_, said) = operator.said("replica 0").split_once("|| echo \"none\"\n").unwrap();
    assert!(said.starts_with("none\n"), "no link could be read: {said}");
    for last in [2, 3] {
        assert!(said.contains(&format!(" \"address\":\"{}\"", operator.address(last))), "{said}");
    }
    let (_, status) = said.split_once("$ replink status").unwrap();
    let new = key_ids(&operator, 3);
    assert_eq!(status.matches(new.first().unwrap()).count(), 2, "{status}");
    assert_linked(&operator, 3);
    assert!(key_ids(&operator, 3).is_disjoint(&before));
    assert_eq!(probe(&mut operator, stolen), "unknown_key");
    assert!((0..3).all(|replica| ended(&operator, replica) == 0.0), "no link was lost");
    assert_deleted(&operator, "cluster.key");

    // The next time the names are the other way round.
    let before = key_ids(&operator, 3);
    operator.follow("## Rotate the key");
    assert_linked(&operator, 3);
    assert!(key_ids(&operator, 3).is_disjoint(&before));
    assert_deleted(&operator, "new.key");
    // Where no key was drawn, none is brought to others.
    operator.run("replica 1", "mv cluster.key aside.key\n");
    operator.fail("replica 0", "## Rotate the key", 2);
    assert!(!operator.path("replica 1", "cluster.key").exists());
}

#[test]
fn a_key_is_rotated_by_hand() {
    let mut operator = started();
    let before = key_ids(&operator, 3);
    operator.run("replica 0", "cp -p cluster.key old.key\n");
    operator.follow("## Rotate the key by hand");
    assert_linked(&operator, 3);
    assert!(key_ids(&operator, 3).is_disjoint(&before));
    assert_eq!(probe(&mut operator, "shared_secret_file = \"old.key\""), "unknown_key");
    assert_deleted(&operator, "cluster.key");

    let before = key_ids(&operator, 3);
    operator.follow("## Rotate the key by hand");
    assert_linked(&operator, 3);
    assert!(key_ids(&operator, 3).is_disjoint(&before));
    assert_deleted(&operator, "new.key");
    assert!((0..3).all(|replica| ended(&operator, replica) == 0.0), "no link was lost");

    // The key in use is not deleted, whoever takes it for the old one.
    operator.run("replica 0", "if retire cluster.key; then exit 1; fi\n");
    assert!(operator.path("replica 0", "cluster.key").exists());

    // One that was not ended leaves the old key accepted, also where no link has it any more.
    let before = key_ids(&operator, 3);
    operator.follow_some("## Rotate the key by hand", ..4);
    for replica in 0..3 {
        operator.run(&format!("replica {replica}"), "stop\nstart\nlinked 2\n");
    }
    assert!(key_ids(&operator, 3).is_disjoint(&before));
    operator.follow_some("## A key leaked", 2..);
    assert!(operator.said("replica 0").contains(before.first().unwrap()), "{}", operator.said("replica 0"));
}

#[test]
fn a_cluster_without_authentication_gets_a_key_and_is_upgraded() {
    let mut operator = started();
    for replica in 0..3 {
        let off =
            "stop\nrm cluster.key\nsed -i 's/^shared_secret_file.*/enabled = false/' cluster.toml\nstart\n";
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
    operator.follow("## From no authentication to a key");
    assert_linked(&operator, 3);
    assert!(unauthenticated(&operator) == [0.0; 3]);
    assert_eq!(probe(&mut operator, "enabled = false"), "auth_required");
    operator.follow("## Upgrade");
    assert_linked(&operator, 3);
}

#[test]
fn pair_secrets_come_change_and_go() {
    let mut operator = started();
    operator.run("replica 0", "cp -p cluster.key old.key\n");
    operator.follow("## From a shared key to pair secrets");
    assert_linked(&operator, 3);
    assert_eq!(key_ids(&operator, 3).len(), 3, "one for each pair");
    assert_eq!(probe(&mut operator, "shared_secret_file = \"old.key\""), "unknown_key");
    assert_deleted(&operator, "cluster.key");

    operator.machine("replica 3", 3, 4);
    operator.follow("## Add a replica with pair secrets");
    assert_linked(&operator, 4);
    assert_eq!(key_ids(&operator, 4).len(), 6);
    operator.follow("## Remove a replica with pair secrets");
    operator.rename("replica 3", "the removed machine");
    assert!(!operator.path("the removed machine", "pairs.keys").exists());
    assert_linked(&operator, 3);

    operator.run("replica 2", "cp -p pairs.keys stolen.keys\nrm pairs.keys\nif reload; then exit 1; fi\n");
    operator.follow("## A file of pair secrets is lost");
    assert_linked(&operator, 3);
    let before = key_ids(&operator, 3);
    // Somebody has begun with it before, and not come far.
    operator.run("replica 0", "for peer in 0 1; do echo \"$peer $(replink keygen)\"; done > of-2\n");
    operator.run("replica 1", "cp pairs.keys before\n");
    operator.fail("replica 1", "## A file of pair secrets leaked", 2);
    operator.run("replica 1", "cmp pairs.keys before\n");
    operator.follow("## A file of pair secrets leaked");
    assert_linked(&operator, 3);
    let after = key_ids(&operator, 3);
    assert_eq!(after.intersection(&before).count(), 1, "that of replicas 0 and 1: {before:?} {after:?}");
    assert!((0..3).all(|replica| ended(&operator, replica) == 1.0), "that of replica 3, and no other");
}
