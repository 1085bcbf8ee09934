//! Runs the procedures on clusters that cannot spare a replica, and checks that the running replicas stay
//! ready.

use replink_tests::shard_threads::wait_until;

use crate::support::operated_cluster::{assert_linked, ended, key_ids, wait_for_links, with_cluster};
use crate::support::operator::{Operator, Setup};

fn is_ready(operator: &Operator, replica: u8) -> bool {
    operator.scrape(&format!("replica {replica}")).get("replink_ready") == 1.0
}

/// Runs these steps, counted from 0. After each, the first `running` replicas must be ready.
fn follow_steps(operator: &mut Operator, heading: &str, steps: impl IntoIterator<Item = usize>, running: u8) {
    for step in steps {
        operator.follow_some(heading, step..=step);
        for replica in 0..running {
            assert!(
                is_ready(operator, replica),
                "{heading}: replica {replica} is not ready after step {}",
                step + 1
            );
        }
    }
}

/// Does the same for a whole procedure.
fn follow(operator: &mut Operator, heading: &str, running: u8) {
    let steps = 0..operator.page.steps(heading).len();
    follow_steps(operator, heading, steps, running);
}

/// Keeps replicas 0 and 2 from linking. All three stay ready, through replica 1.
pub(super) fn cut_replica_0_from_2(operator: &mut Operator) {
    let (right, unused) = (operator.address(3).to_string(), operator.address(5).to_string());
    operator.stop("replica 0");
    operator.edit("replica 0", |text| text.replace(&right, &unused));
    operator.start("replica 0");
    operator.run("replica 1", "replink status --metrics $metrics --expect linked --wait 60");
    operator.run_everywhere("replink status --metrics $metrics --expect ready --wait 60");
}

#[test]
fn no_step_stops_the_only_replica_that_both_others_can_reach() {
    with_cluster(Setup::Sample, |operator| {
        cut_replica_0_from_2(operator);
        for (heading, step) in [
            ("Rolling upgrade", 0),
            ("Enable authentication", 2),
            ("Change an address", 2),
            ("Replace a machine", 0),
            ("Remove a replica", 0),
            ("Remove a replica with pair secrets", 0),
        ] {
            operator.machine("replica 1").transcript.clear();
            operator.expect_failure("replica 1", heading, step);
            let transcript = operator.transcript("replica 1");
            assert!(transcript.contains("replica 2 has no link"), "{heading}: {transcript}");
            assert!(is_ready(operator, 1), "{heading}");
        }

        // Either end of the broken path may stop.
        operator.follow_on("replica 2", "Remove a replica", 0);
        assert!(is_ready(operator, 0) && is_ready(operator, 1));
    });
}

/// The order of a removal's steps that the manual gives for these clusters.
const STOP_LAST: [usize; 4] = [1, 2, 3, 0];

#[test]
fn a_replica_is_added_and_removed_while_another_is_down() {
    with_cluster(Setup::Sample, |operator| {
        operator.add_machine("replica 3", 3, 4);
        operator.take_down("replica 2");
        follow(operator, "Add a replica", 2);
        assert!(is_ready(operator, 3));
        follow_steps(operator, "Remove a replica", STOP_LAST, 2);
    });
}

/// The new replica dials, and waits for `reconnect_max` after each refusal. So its links come up well after
/// the reload.
#[test]
fn a_replica_with_the_lowest_id_is_added_while_another_is_down() {
    Operator::with(Setup::Sample, |operator| {
        for name in ["replica 0", "replica 1", "replica 2"] {
            operator.machine(name).id += 10;
            operator.edit(name, |text| text.replace("id = ", "id = 1"));
        }
        operator.follow_some("First start", 2..);
        operator.add_machine("replica 3", 3, 4);
        operator.take_down("replica 2");
        follow(operator, "Add a replica", 2);

        operator.take_down("replica 3");
        wait_until("replica 0 misses the new voter", || !is_ready(operator, 0));
    });
}

#[test]
fn a_single_replica_gets_a_peer_and_loses_it() {
    Operator::with(Setup::Sample, |operator| {
        operator.take_down("replica 1");
        operator.take_down("replica 2");
        operator.edit("replica 0", |text| text.split("[[cluster.nodes]]\nid = 1").next().unwrap().to_owned());
        operator.follow_some("First start", 2..);
        operator.add_machine("replica 3", 3, 4);
        follow(operator, "Add a replica", 1);
        assert!(is_ready(operator, 3));
        follow_steps(operator, "Remove a replica", STOP_LAST, 1);
    });
}

#[test]
fn a_machine_that_is_down_is_replaced_and_another_is_removed() {
    with_cluster(Setup::Sample, |operator| {
        operator.add_machine("replica 3", 3, 4);
        operator.follow("Add a replica");
        operator.take_down("replica 3");
        follow(operator, "Remove a replica", 3);
        operator.rename("replica 3", "the removed machine");

        operator.take_down("replica 2");
        operator.rename("replica 2", "the old machine");
        operator.add_machine("the new machine", 2, 4);
        follow(operator, "Replace a machine", 2);
        operator.rename("the new machine", "replica 2");
        assert_linked(operator, 3);
    });
}

#[test]
fn a_rotation_while_a_replica_is_down_loses_no_frame() {
    with_cluster(Setup::Customized, |operator| {
        let before = key_ids(operator, 3);
        operator.take_down("replica 2");
        follow(operator, "Rotate the key", 2);
        assert!(operator.transcript("replica 1").contains("replica 2 was left out"));
        assert!(key_ids(operator, 2).is_disjoint(&before));
        // Replica 0 checks each acknowledgement, and only the end of a link would excuse a gap.
        operator.machine("replica 0").expect_progress();
        assert!((0..2).all(|replica| ended(operator, replica) == 1.0), "a link between the others has ended");
    });
}

#[test]
fn a_leaked_key_is_retired_by_hand_while_a_replica_is_down() {
    with_cluster(Setup::Customized, |operator| {
        let before = key_ids(operator, 3);
        operator.take_down("replica 2");
        follow_steps(operator, "Rotate the key", 0..1, 2);
        follow(operator, "Rotate the key by hand", 2);
        follow(operator, "A key leaked", 2);

        operator.bring_back("replica 2");
        operator.run("replica 0", "scp -p new.key 10.0.0.3:/etc/replink/new.key");
        operator.edit("replica 2", |text| text.replace("cluster.key", "new.key"));
        operator.follow_on("replica 2", "Rotate the key", 2);
        operator.start("replica 2");
        wait_for_links(operator);
        assert_linked(operator, 3);
        assert!(key_ids(operator, 3).is_disjoint(&before));
    });
}

#[test]
fn lost_key_files_are_restored_while_a_replica_is_down() {
    with_cluster(Setup::Sample, |operator| {
        let before = key_ids(operator, 1);
        operator.take_down("replica 1");
        operator.run("replica 2", "rm cluster.key");
        follow(operator, "A key file is lost", 1);

        operator.run_everywhere("rm cluster.key");
        operator.follow("All key files are lost");
        assert!(is_ready(operator, 0) && is_ready(operator, 2));
        assert!(key_ids(operator, 1).is_disjoint(&before));
    });
}

#[test]
fn a_replica_with_pair_secrets_is_removed_while_another_is_down() {
    with_cluster(Setup::Sample, |operator| {
        operator.follow("Generate a set");
        operator.follow("Switch to pair secrets");
        operator.add_machine("replica 3", 3, 4);
        operator.follow("Add a replica with pair secrets");
        operator.follow_some("Add a replica", 1..);
        operator.take_down("replica 2");
        follow_steps(operator, "Remove a replica with pair secrets", STOP_LAST, 2);
    });
}

#[test]
fn pair_secrets_are_replaced_while_a_replica_is_down() {
    with_cluster(Setup::Sample, |operator| {
        operator.follow("Generate a set");
        operator.follow("Switch to pair secrets");
        let before = key_ids(operator, 3);
        operator.take_down("replica 2");
        operator.follow("Generate a set");
        follow(operator, "A file of pair secrets leaked", 2);

        operator.bring_back("replica 2");
        operator.run("replica 0", "scp -p kept-2.keys 10.0.0.3:/etc/replink/pairs.keys");
        operator.start("replica 2");
        wait_for_links(operator);
        assert!(key_ids(operator, 3).is_disjoint(&before));
    });
}
