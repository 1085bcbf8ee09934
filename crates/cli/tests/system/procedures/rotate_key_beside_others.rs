//! Tests `deploy/kubernetes/rotate-key` in a cluster that other people, or the server's own code, also
//! change.

use super::rotate_key::{APPLY, KEY_LINE, assert_rotated, expect_exit, expect_refusal, stop_before_the_drop};
use super::workstation::{Workstation, script_after, with_pods};
use crate::support::operated_cluster::wait_for_links;
use crate::support::operator::Operator;

/// A setting that a reload accepts, and that would refuse every new link.
const WRONG_ALLOW: &str = "allow = [\"192.0.2.0/24\"]";

/// A setting that a reload accepts, and that does no harm.
const HARMLESS: &str = "max_pending = 300";

/// Overrides a setting. The commands of `kubectl exec` lack this variable, so to them it is the same as code.
const OVERRIDE: &str = "env REPLINK_CLUSTER_AUTH_MAX_PENDING=400";

/// Adds `line` to a `table` of the file, and applies the file. No pod loads it.
fn apply_setting(workstation: &mut Workstation, table: &str, line: &str) {
    workstation.edit("configuration.yaml", |text| text.replace(table, &format!("{table}\n    {line}")));
    workstation.run(APPLY);
}

/// Gives the file a second entry with this `line`, and applies the file.
fn apply_second_entry(workstation: &mut Workstation, line: &str) {
    workstation.edit("configuration.yaml", |text| format!("{text}  server.toml: |\n    {line}\n"));
    workstation.run(APPLY);
}

/// Replaces every pod, as a restart does. `prefix` goes in front of the command that starts each replica.
fn restart_pods(operator: &mut Operator, workstation: &mut Workstation, prefix: &str) {
    for id in 0..3 {
        operator.stop(&format!("replica {id}"));
        workstation.create_pod(operator, id);
    }
    for id in 0..3 {
        operator.start_with_prefix(&format!("replica {id}"), prefix);
    }
    wait_for_links(operator);
}

/// Returns the pods that the script has asked to reload, in order.
fn reloaded_pods(workstation: &Workstation) -> Vec<String> {
    let calls = workstation.read("api/calls");
    let commands = calls.lines().filter_map(|call| call.split_once(" -- /replink reload"));
    commands.map(|(exec, _)| exec.rsplit(' ').next().unwrap().to_owned()).collect()
}

#[test]
fn the_script_warns_against_applying_a_file_from_before_the_last_rotation() {
    with_pods(|operator, workstation| {
        let stale = workstation.read("configuration.yaml");
        expect_exit(workstation, "", 0, "Rotating from cluster.key");
        let name = assert_rotated(operator, workstation);

        for file in [stale.clone(), stale.replace("orders", "payments")] {
            workstation.write("configuration.yaml", &file);
            let output = expect_refusal(workstation, "Do not apply");
            assert!(output.contains(&name) && !output.contains("restart the pods"), "{output}");
        }

        workstation.write("configuration.yaml", &stale);
        workstation.run(APPLY);
        let output = expect_refusal(workstation, "No pod can start");
        assert!(output.contains(&name), "{output}");
    });
}

#[test]
fn the_script_keeps_a_change_to_another_entry_of_the_configmap() {
    with_pods(|operator, workstation| {
        apply_second_entry(workstation, "cache_mb = 64");
        workstation.write("api/server.toml", "cache_mb = 512\n");
        expect_exit(workstation, "", 0, "Rotating from cluster.key");
        assert_rotated(operator, workstation);
        assert_eq!(workstation.read("api/server.toml"), "cache_mb = 512\n");
    });
}

#[test]
fn the_script_spares_a_file_of_the_secret_that_another_entry_names() {
    with_pods(|_, workstation| {
        workstation.write("api/server.toml", "token_file: /run/replink/keys/cluster.key\n");
        expect_refusal(workstation, "another setting");

        workstation.write(
            "api/server.toml",
            "token = '/run/replink/keys/token' # Not /run/replink/keys/cluster.key\n",
        );
        workstation.run("touch api/secret/token");
        let output = expect_exit(workstation, "", 0, "Rotating from cluster.key");
        assert!(!output.contains("token"), "{output}");
    });
}

#[test]
fn the_script_removes_the_copy_of_the_old_key_that_apply_has_left() {
    with_pods(|operator, workstation| {
        workstation.run("cp api/secret/cluster.key api/applied");
        expect_exit(workstation, "", 0, "Rotating from cluster.key");
        assert_rotated(operator, workstation);
        workstation.run("test ! -e api/applied");
    });
}

#[test]
fn a_change_that_awaits_a_restart_reaches_only_the_last_pod_although_it_gets_its_files_late() {
    with_pods(|operator, workstation| {
        apply_setting(workstation, "[cluster.auth]", "max_pending = 99");
        operator.run("replica 2", "touch lags");
        let output = expect_refusal(workstation, "awaits a restart");
        assert!(output.contains("replink-2"), "{output}");

        expect_refusal(workstation, "the cluster is not settled");
        assert_eq!(reloaded_pods(workstation), ["replink-2"]);
    });
}

#[test]
fn the_script_does_not_begin_if_the_last_pod_refuses_the_configmap() {
    with_pods(|_, workstation| {
        apply_setting(workstation, "[cluster.link]", "lanes = 2");
        expect_refusal(workstation, "replink-2 has not reloaded");
        // The script cannot tell a refusal from a lost call, so it asks twice.
        assert_eq!(reloaded_pods(workstation), ["replink-2"; 2]);
    });
}

/// Makes the first `exec` fail that matches the shell pattern `call`, once `condition` holds.
fn lose_one_call(workstation: &mut Workstation, call: &str, condition: &str) {
    let script = format!("case $* in {call}) if {condition}; then rm api/before-exec; exit 1; fi; esac");
    workstation.write("api/before-exec", &script);
}

#[test]
fn one_lost_call_does_not_make_the_script_advise_a_restart() {
    with_pods(|operator, workstation| {
        // Both runs stop at their first write, which follows the trial of a reload.
        workstation.write("api/before-patch", "exit 1");
        for call in ["*reload*", "*settled*"] {
            workstation.run(": > api/calls");
            lose_one_call(workstation, call, "grep -q reload api/calls");
            expect_refusal(workstation, "the rotation has not begun");
            workstation.run("test ! -e api/before-exec");
        }
        workstation.run("rm api/before-patch");

        stop_before_the_drop(workstation);
        apply_setting(workstation, "[cluster.auth]", HARMLESS);
        restart_pods(operator, workstation, "");
        lose_one_call(workstation, "*settled*", "true");
        expect_exit(workstation, "", 0, "Resuming");
        assert_rotated(operator, workstation);
    });
}

#[test]
fn the_script_asks_for_both_keys_before_a_restart_if_a_colleague_has_applied_only_the_old_one() {
    with_pods(|operator, workstation| {
        let colleagues_file = workstation.read("configuration.yaml");
        stop_before_the_drop(workstation);
        workstation.write("configuration.yaml", &colleagues_file);
        apply_setting(workstation, "[cluster.auth]", HARMLESS);
        let output = expect_exit(workstation, "", 4, "Before you restart a pod");

        let advised = output.lines().filter(|line| line.contains("/run/replink/keys/"));
        let advised: Vec<_> = advised.map(str::trim).collect();
        assert_eq!(advised.len(), 2, "{output}");
        workstation.edit("configuration.yaml", |text| text.replace(KEY_LINE, &advised.join("\n    ")));
        workstation.run(APPLY);
        let output = expect_exit(workstation, "", 4, "rolling restart");
        assert!(!output.contains("Before you restart a pod"), "{output}");

        restart_pods(operator, workstation, "");
        expect_exit(workstation, "", 0, "Resuming");
        assert_rotated(operator, workstation);
    });
}

#[test]
fn no_pod_reloads_its_old_copy_of_a_change_that_was_undone() {
    with_pods(|operator, workstation| {
        operator.edit("replica 1", |text| text.replace("[cluster.link]", "[cluster.link]\nlanes = 2"));
        // The copy stays for the pod's first call after each change of the ConfigMap.
        operator.run("replica 1", "touch lags");
        expect_exit(workstation, "", 0, "Rotating from cluster.key");
        assert_rotated(operator, workstation);
        let refusals = operator.scrape("replica 1").get("replink_reloads_total{result=\"failed\"}");
        assert!(refusals == 0.0, "the pod was asked to load its old copy");
    });
}

#[test]
fn the_script_resumes_beside_a_new_change_only_once_the_pods_have_loaded_it() {
    with_pods(|operator, workstation| {
        stop_before_the_drop(workstation);
        apply_setting(workstation, "[cluster.auth]", HARMLESS);
        let reloads = reloaded_pods(workstation);
        expect_exit(workstation, "", 4, "since the rotation began");
        assert_eq!(reloaded_pods(workstation), reloads);

        restart_pods(operator, workstation, "");
        // This run stops between two pods' reloads, when their settings can no longer be confirmed.
        workstation.write("api/before-annotate", "case $* in *replink-1*) kill $(cat api/script); esac");
        let with_known_pid = "sh -c 'echo $$ > api/script && exec ./rotate-key'";
        workstation.run(&format!("{with_known_pid}; [ $? = 4 ] && rm api/before-annotate"));
        expect_exit(workstation, "", 0, "Resuming");
        assert_rotated(operator, workstation);
    });
}

#[test]
fn the_script_rotates_a_server_whose_code_overrides_a_setting() {
    with_pods(|operator, workstation| {
        restart_pods(operator, workstation, OVERRIDE);
        let check = script_after("## Check the whole cluster")
            .replace("--wait 60", "--wait 60 --allow-different-settings");
        assert!(workstation.run(&check).contains("NOT CHECKED"), "no setting is overridden");

        stop_before_the_drop(workstation);
        expect_exit(workstation, "", 0, "Resuming");
        assert_rotated(operator, workstation);
    });
}

#[test]
fn the_operator_can_confirm_a_new_change_that_an_overriding_server_cannot_report() {
    with_pods(|operator, workstation| {
        stop_before_the_drop(workstation);
        apply_setting(workstation, "[cluster.auth]", HARMLESS);
        restart_pods(operator, workstation, OVERRIDE);
        let output = expect_exit(workstation, "", 4, "since the rotation began");
        let confirmation = output.lines().find_map(|line| line.strip_prefix("rotate-key:   "));
        workstation.run(confirmation.expect("the script names no command"));
        workstation.write("api/before-create", "exit 1");
        expect_exit(workstation, "", 4, "Offering");
        workstation.run("rm api/before-create");

        // The confirmation does not cover a later change.
        let confirmed = workstation.read("configuration.yaml");
        apply_setting(workstation, "[cluster.auth]", WRONG_ALLOW);
        expect_exit(workstation, "", 4, "since the rotation began");

        workstation.write("configuration.yaml", &confirmed);
        workstation.run(APPLY);
        expect_exit(workstation, "", 0, "Resuming");
        assert_rotated(operator, workstation);
    });
}

#[test]
fn the_script_names_its_context_before_the_first_write_and_stays_in_it() {
    with_pods(|_, workstation| {
        workstation.write("api/context", "staging\u{1b}[2J\n");
        workstation.run(": > api/calls");
        // The operator switches to another context in a second terminal.
        workstation.write("api/before-get", "echo production > api/context");
        workstation.write("api/before-patch", "echo 'the first write' >&2; exit 1");
        let output = expect_refusal(workstation, "the first write");
        let (before, _) = output.split_once("Checking").unwrap();
        assert!(before.contains("context staging") && !output.contains('\u{1b}'), "{output:?}");

        let calls = workstation.read("api/calls");
        let mut later_calls = calls.lines().filter(|call| !call.contains(" config view "));
        assert!(later_calls.all(|call| call.contains(" --context=staging")), "{calls}");
    });
}

#[test]
fn the_script_stays_in_the_context_that_a_wrapper_of_kubectl_chooses() {
    with_pods(|_, workstation| {
        workstation.write("api/context", "production\n");
        workstation.run("mkdir wrapper && : > api/calls");
        let wrapper = "#!/bin/sh\nshift 2\nexec ../kubectl --namespace replink --context=staging \"$@\"\n";
        workstation.write("wrapper/kubectl", wrapper);
        workstation.write("api/before-get", "exit 1");
        let output =
            workstation.run("chmod +x wrapper/kubectl; PATH=$PWD/wrapper:$PATH ./rotate-key; [ $? = 1 ]");
        assert!(output.contains("Using the context staging"), "{output}");
        let calls = workstation.read("api/calls");
        assert!(calls.contains(" get ") && !calls.contains("production"), "{calls}");
    });
}

#[test]
fn a_command_that_the_script_prints_names_the_context_of_the_script() {
    with_pods(|_, workstation| {
        let context = "team's $(staging)";
        workstation.write("api/context", context);
        workstation.run("touch api/secret/unused");
        stop_before_the_drop(workstation);
        apply_setting(workstation, "[cluster.auth]", HARMLESS);

        for (code, words) in [(4, "since the rotation began"), (0, "The Secret also has unused")] {
            let output = expect_exit(workstation, "", code, words);
            let command = output.lines().find_map(|line| Some(&line[line.find("kubectl --namespace")?..]));
            workstation.run(&format!(": > api/calls && {}", command.expect("the script names no command")));
            let call = workstation.read("api/calls");
            assert!(call.contains(&format!(" --context={context} ")), "{call}");
        }
    });
}
