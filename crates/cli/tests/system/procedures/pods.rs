//! Follows the steps in `deploy/kubernetes/README.md` that an operator takes by hand.

use super::outages::cut_replica_0_from_2;
use super::workstation::{Workstation, script_after, with_pods};
use crate::support::operated_cluster::{assert_linked, ended, key_ids, probe};
use crate::support::procedure::{Action, Step};

const HEADING: &str = "Rotate the key on Kubernetes";

/// The line of the manifest that precedes the TOML.
const TOML_START: &str = "cluster.toml: |\n";

/// Takes `step`, with `adapt` applied to its scripts. Returns whether all of them have succeeded.
fn try_step(workstation: &mut Workstation, step: &Step, adapt: fn(&str) -> String) -> bool {
    step.actions.iter().all(|action| match action {
        Action::Run(script) => workstation.0.try_run(&adapt(script)),
        Action::Edit { edit, file, tables } => {
            workstation.edit(file, |manifest| {
                let (head, toml) = manifest.split_once(TOML_START).unwrap();
                [head, TOML_START, &edit.apply(toml, tables)].concat()
            });
            true
        }
        _ => panic!("no pod may restart"),
    })
}

fn take_steps(workstation: &mut Workstation, steps: &[Step], adapt: fn(&str) -> String) {
    for step in steps {
        assert!(try_step(workstation, step, adapt), "{}", workstation.0.transcript);
    }
}

/// Returns the script of `step` that reloads the pods.
fn reloading_script(step: &Step) -> &str {
    let found = step.actions.iter().find_map(|action| match action {
        Action::Run(script) if script.contains("for pod in") => Some(script),
        _ => None,
    });
    found.unwrap_or_else(|| panic!("{step:?} has no loop"))
}

fn last_check() -> String {
    script_after("## Check the whole cluster")
}

#[test]
fn pods_rotate_without_a_restart_although_one_gets_its_files_late() {
    with_pods(|operator, workstation| {
        let before = key_ids(operator, 3);
        let steps = operator.page.steps(HEADING);
        for phase in &steps[2..] {
            assert!(
                !workstation.0.try_run(reloading_script(phase)),
                "a phase has passed without its `apply`"
            );
        }

        operator.run("replica 1", "touch lags");
        take_steps(workstation, &steps, str::to_owned);
        workstation.run(&last_check());
        assert!(workstation.0.transcript.contains("may read an old copy"));
        assert_linked(operator, 3);
        assert!(key_ids(operator, 3).is_disjoint(&before));
        assert!((0..3).all(|replica| ended(operator, replica) == 0.0), "a link ended");
        assert_eq!(probe(operator, "shared_secret_file = 'cluster.key'"), "unknown_key");
        assert_eq!(workstation.secret(), ["new.key"]);
        workstation.run("test ! -e new.key");

        assert!(!try_step(workstation, &steps[1], str::to_owned), "the key in use was overwritten");
    });
}

#[test]
fn the_steps_leave_no_copy_of_a_key_in_an_applied_secret_or_on_a_workstation_without_shred() {
    with_pods(|operator, workstation| {
        workstation.run("cp api/secret/cluster.key api/applied");
        take_steps(workstation, &operator.page.steps(HEADING), |script| {
            format!("shred() {{ return 127; }}\n{script}")
        });
        assert_eq!(workstation.secret(), ["new.key"]);
        workstation.run("test ! -e new.key");
        workstation.run("test ! -e api/applied");
    });
}

#[test]
fn the_steps_stop_if_the_new_key_is_a_copy_of_the_old() {
    with_pods(|operator, workstation| {
        let steps = operator.page.steps(HEADING);
        take_steps(workstation, &steps[..2], |script| {
            script.replace("replink keygen --out", "cp -p api/secret/cluster.key")
        });
        assert!(!try_step(workstation, &steps[2], str::to_owned), "{}", workstation.0.transcript);
        assert_linked(operator, 3);
    });
}

/// Changes a script as the manual says for a `replink-2` that is down.
fn without_last_pod(script: &str) -> String {
    let commands: Vec<_> = script.split("&&").filter(|command| !command.contains("--peer 2")).collect();
    let script = commands.join("&&").replace(" replink-2.replink:9400", "").replace(" replink-2", "");
    script.replace("--expect", "--down 2 --expect")
}

#[test]
fn pods_rotate_while_one_is_down() {
    with_pods(|operator, workstation| {
        let before = key_ids(operator, 3);
        operator.take_down("replica 2");
        take_steps(workstation, &operator.page.steps(HEADING), without_last_pod);
        workstation.run(&without_last_pod(&last_check()));

        operator.bring_back("replica 2");
        workstation.create_pod(operator, 2);
        operator.start("replica 2");
        workstation.run(&last_check());
        assert!(key_ids(operator, 3).is_disjoint(&before));
        assert!((0..2).all(|replica| ended(operator, replica) == 1.0), "a link between the others has ended");
    });
}

#[test]
fn the_last_check_names_a_pod_that_has_returned_before_the_old_key_was_dropped() {
    with_pods(|operator, workstation| {
        let steps = operator.page.steps(HEADING);
        operator.take_down("replica 2");
        take_steps(workstation, &steps[..3], without_last_pod);
        operator.bring_back("replica 2");
        workstation.create_pod(operator, 2);
        operator.start("replica 2");
        take_steps(workstation, &steps[3..], without_last_pod);

        let (is_settled, output) = workstation.try_run(&last_check().replace("--wait 60", ""));
        let names_the_pod =
            |line: &str| line.contains("replica 2 at") && line.contains("without offering it");
        assert!(!is_settled && output.lines().any(names_the_pod), "{output}");

        let (reloads, _) = reloading_script(&steps[3]).split_once("done &&").unwrap();
        workstation.run(&format!("{}done", reloads.replace("replink-0 replink-1 ", "")));
        workstation.run(&last_check());
    });
}

#[test]
fn the_check_before_a_restart_names_two_ready_pods_without_a_link() {
    with_pods(|operator, workstation| {
        let check = script_after("## Restart pods");
        workstation.run(&check);
        cut_replica_0_from_2(operator);
        let (is_linked, output) = workstation.try_run(&check.replace("--wait 60", ""));
        assert!(!is_linked && output.contains("replica 2 has no link"), "{output}");
    });
}

#[test]
fn pods_scale_up_and_down_without_a_restart() {
    with_pods(|operator, workstation| {
        operator.run("replica 1", "touch lags");
        workstation.list_pods(operator, 5);
        // The stand-in starts no pod, so the test does that, with the ConfigMap that the step is about to
        // apply.
        workstation.run("cp api/configmap before && kubectl --namespace replink apply -f configuration.yaml");
        for id in 3..5 {
            operator.add_machine(&format!("replica {id}"), id, id + 1);
            workstation.create_pod(operator, id);
            operator.start(&format!("replica {id}"));
        }
        workstation.run("mv before api/configmap");
        workstation.run(&script_after("From three pods to five"));
        assert_linked(operator, 5);
        assert_eq!(workstation.read("api/replicas"), "5\n");

        // The script takes the number of pods from the StatefulSet.
        let before = key_ids(operator, 5);
        workstation.run("rm replink-1/lags && ./rotate-key && touch replink-1/lags");
        assert!(key_ids(operator, 5).is_disjoint(&before));
        assert!((0..5).all(|replica| ended(operator, replica) == 0.0), "a link ended");

        let round = script_after("From five pods to three");
        workstation.list_pods(operator, 4);
        workstation.run(&round);
        assert_eq!(workstation.read("api/replicas"), "4\n");
        workstation.list_pods(operator, 3);
        workstation.run(&round.replace(" replink-3.replink:9400", "").replace(" replink-3", ""));
        assert_linked(operator, 3);
        assert_eq!(workstation.read("api/replicas"), "3\n");
    });
}
