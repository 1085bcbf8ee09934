//! Follows the steps for Kubernetes. The operator's replicas stand for the pods, and have the shipped
//! configuration. The script `kubectl` beside this file stands for the cluster.

use std::fs;
use std::os::unix::fs::symlink;

use replink_tests::packages::root;

use super::{assert_linked, ended, key_ids, probe, start_cluster, wait_for_links};
use crate::support::operator::{Operator, Setup};
use crate::support::procedure::{Action, Step};

const HEADING: &str = "Rotate the key on Kubernetes";

/// The machine that runs `kubectl`.
const WORKSTATION: &str = "the workstation";

/// The line of the manifest that precedes the TOML.
const TOML_START: &str = "cluster.toml: |\n";

fn start_pods(operator: &mut Operator) {
    operator.add_machine(WORKSTATION, 3, 4);
    let kubectl = root().join("crates/cli/tests/cli/procedures/kubectl");
    symlink(kubectl, operator.path(WORKSTATION, "../kubectl")).unwrap();

    let mut manifest = fs::read_to_string(root().join("deploy/kubernetes/configuration.yaml")).unwrap();
    manifest = manifest.replace("listen = \"[::]:7400\"", "");
    for id in 0..3 {
        let name = format!("replica {id}");
        let address = operator.address(id + 1).to_string();
        manifest = manifest.replace(&format!("replink-{id}.replink:7400"), &address);
        symlink(operator.path(&name, ""), operator.path(WORKSTATION, &format!("replink-{id}"))).unwrap();
        operator.run(&name, "echo $metrics > metrics");
    }
    fs::write(operator.path(WORKSTATION, "configuration.yaml"), manifest).unwrap();
    operator.run(WORKSTATION, "mkdir -p api/secret && cp -p replink-0/cluster.key api/secret");
    operator.run(WORKSTATION, "kubectl --namespace replink apply -f configuration.yaml");
    for id in 0..3 {
        mount_volumes(operator, id);
    }
    start_cluster(operator);
}

/// Gives a pod the stored objects, as at its creation.
fn mount_volumes(operator: &mut Operator, id: u8) {
    operator.run(WORKSTATION, &format!("rm -f replink-{id}/keys/* && cp -p api/secret/* replink-{id}/keys"));
    let configuration = fs::read_to_string(operator.path(WORKSTATION, "api/configmap")).unwrap();
    operator.edit(&format!("replica {id}"), |_| configuration.replace("/run/replink/", ""));
}

/// Takes `step`, with `adapt` applied to its scripts. Returns whether all of them have succeeded.
fn try_step(operator: &mut Operator, step: &Step, adapt: fn(&str) -> String) -> bool {
    step.actions.iter().all(|action| match action {
        Action::Run(script) => operator.machine(WORKSTATION).try_run(&adapt(script)),
        Action::Edit { edit, file, tables } => {
            let path = operator.path(WORKSTATION, file);
            let manifest = fs::read_to_string(&path).unwrap();
            let (head, toml) = manifest.split_once(TOML_START).unwrap();
            fs::write(path, [head, TOML_START, &edit.apply(toml, tables)].concat()).unwrap();
            true
        }
        Action::Start { .. } | Action::Stop => panic!("no pod may restart"),
    })
}

fn rotate(operator: &mut Operator, adapt: fn(&str) -> String) {
    for step in operator.page.steps(HEADING) {
        assert!(try_step(operator, &step, adapt), "{}", operator.transcript(WORKSTATION));
    }
}

#[test]
fn pods_rotate_without_a_restart_although_one_gets_its_files_late() {
    Operator::with(Setup::Sample, |operator| {
        start_pods(operator);
        let before = key_ids(operator, 3);
        let steps = operator.page.steps(HEADING);
        for phase in &steps[2..] {
            let Some(Action::Run(script)) = phase.actions.last() else { panic!("{phase:?}") };
            assert!(!operator.machine(WORKSTATION).try_run(script), "a phase has passed without its `apply`");
        }

        operator.run("replica 1", "touch lags");
        rotate(operator, str::to_owned);
        assert!(operator.transcript(WORKSTATION).contains("may read an old copy"));
        assert_linked(operator, 3);
        assert!(key_ids(operator, 3).is_disjoint(&before));
        assert!((0..3).all(|replica| ended(operator, replica) == 0.0), "a link ended");
        assert_eq!(probe(operator, "shared_secret_file = 'cluster.key'"), "unknown_key");
        operator.run(WORKSTATION, "test api/secret/* = api/secret/new.key && test ! -e new.key");

        assert!(!try_step(operator, &steps[1], str::to_owned), "the key in use was overwritten");
    });
}

/// Changes a script as the manual says for a `replink-2` that is down.
fn without_last_pod(script: &str) -> String {
    let commands: Vec<_> = script.split("&&").filter(|command| !command.contains("--peer 2")).collect();
    commands.join("&&").replace(" replink-2", "").replace("--expect linked", "--expect linked --down 2")
}

#[test]
fn pods_rotate_while_one_is_down() {
    Operator::with(Setup::Sample, |operator| {
        start_pods(operator);
        let before = key_ids(operator, 3);
        operator.take_down("replica 2");
        rotate(operator, without_last_pod);

        operator.bring_back("replica 2");
        mount_volumes(operator, 2);
        operator.start("replica 2");
        wait_for_links(operator);
        assert!(key_ids(operator, 3).is_disjoint(&before));
        assert!((0..2).all(|replica| ended(operator, replica) == 1.0), "a link between the others has ended");
    });
}
