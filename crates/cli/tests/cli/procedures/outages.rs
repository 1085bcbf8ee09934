//! Runs the procedures on clusters that cannot spare a replica, and checks that the running replicas stay ready.

use replink_tests::shard_threads::wait_until;

use super::{assert_linked, key_ids, started};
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
    let steps = 0..operator.step_count(heading);
    follow_steps(operator, heading, steps, running);
}

/// The order of a removal's steps that the manual gives for these clusters.
const STOP_LAST: [usize; 3] = [1, 2, 0];

fn lose_replica_2(operator: &mut Operator) {
    operator.take_down("replica 2");
    operator.run_everywhere("down=2\n");
}

#[test]
fn a_replica_is_added_and_removed_while_another_is_down() {
    let Some(mut operator) = started(Setup::Sample) else { return };
    operator.machine("replica 3", 3, 4);
    lose_replica_2(&mut operator);
    follow(&mut operator, "Add a replica", 2);
    assert!(is_ready(&operator, 3));
    follow_steps(&mut operator, "Remove a replica", STOP_LAST, 2);
}

/// The new replica dials, and waits for `reconnect_max` after each refusal. So its links come up well after the reload.
#[test]
#[ignore = "slow: .ci/run full runs it"]
fn a_replica_with_the_lowest_id_is_added_while_another_is_down() {
    let Some(mut operator) = Operator::new(Setup::Sample) else { return };
    operator.run_everywhere("id=1$id\nsed -i 's/^id = /&1/' cluster.toml\n");
    operator.follow_some("First start", 2..);
    operator.machine("replica 3", 3, 4);
    operator.take_down("replica 2");
    operator.run_everywhere("down=12\n");
    follow(&mut operator, "Add a replica", 2);

    operator.take_down("replica 3");
    wait_until("replica 0 misses the new voter", || !is_ready(&operator, 0));
}

#[test]
fn a_single_replica_gets_a_peer_and_loses_it() {
    let Some(mut operator) = Operator::new(Setup::Sample) else { return };
    operator.run_everywhere("start\n");
    operator.take_down("replica 1");
    operator.take_down("replica 2");
    operator.run("replica 0", "stop\nsed -i '/^address/q' cluster.toml\nstart\nlinked 0\n");
    operator.machine("replica 3", 3, 4);
    // Each replica has two peers fewer than in the manual.
    operator.run_everywhere("with_fewer() { linked $(($1 - 2)); }\nalias linked=with_fewer\n");
    follow(&mut operator, "Add a replica", 1);
    assert!(is_ready(&operator, 3));
    follow_steps(&mut operator, "Remove a replica", STOP_LAST, 1);
}

#[test]
#[ignore = "slow: .ci/run full runs it"]
fn a_machine_that_is_down_is_replaced_and_another_is_removed() {
    let Some(mut operator) = started(Setup::Sample) else { return };
    operator.machine("replica 3", 3, 4);
    operator.follow("Add a replica");
    operator.take_down("replica 3");
    follow(&mut operator, "Remove a replica", 3);

    operator.take_down("replica 2");
    operator.rename("replica 2", "the old machine");
    operator.machine("the new machine", 2, 4);
    follow(&mut operator, "Replace a machine", 2);
    operator.rename("the new machine", "replica 2");
    assert_linked(&operator, 3);
}

#[test]
#[ignore = "slow: .ci/run full runs it"]
fn a_leaked_key_is_retired_while_a_replica_is_down() {
    let Some(mut operator) = started(Setup::Customized) else { return };
    let before = key_ids(&operator, 3);
    lose_replica_2(&mut operator);
    follow_steps(&mut operator, "Rotate the key", 0..2, 2);
    follow(&mut operator, "Rotate the key by hand", 2);
    follow(&mut operator, "A key leaked", 2);

    operator.bring_back("replica 2");
    operator.run("replica 2", "sed -i 's/cluster.key/new.key/' cluster.toml\n");
    operator.follow_some("A key file is lost", ..1);
    operator.run("replica 2", "place_key && check && start && retire keys/cluster.key\n");
    operator.run_everywhere("down=''\nlinked 2\n");
    assert_linked(&operator, 3);
    assert!(key_ids(&operator, 3).is_disjoint(&before));
}

#[test]
#[ignore = "slow: .ci/run full runs it"]
fn lost_key_files_are_restored_while_a_replica_is_down() {
    let Some(mut operator) = started(Setup::Sample) else { return };
    let before = key_ids(&operator, 1);
    operator.take_down("replica 1");
    operator.run_everywhere("down=1\n");
    operator.run("replica 2", "rm cluster.key\n");
    follow(&mut operator, "A key file is lost", 1);

    operator.run_everywhere("rm cluster.key\n");
    operator.follow("All key files are lost");
    assert!(is_ready(&operator, 0) && is_ready(&operator, 2));
    assert!(key_ids(&operator, 1).is_disjoint(&before));
}

#[test]
#[ignore = "slow: .ci/run full runs it"]
fn a_replica_with_pair_secrets_is_removed_while_another_is_down() {
    let Some(mut operator) = started(Setup::Sample) else { return };
    operator.follow("Switch to pair secrets");
    operator.machine("replica 3", 3, 4);
    operator.follow("Add a replica with pair secrets");
    operator.follow_some("Add a replica", 1..);
    lose_replica_2(&mut operator);
    follow_steps(&mut operator, "Remove a replica with pair secrets", STOP_LAST, 2);
}
