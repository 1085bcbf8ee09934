//! Tests the script `deploy/kubernetes/rotate-key` with real replicas, and the stand-in for `kubectl`.

use std::fs;
use std::process::Command;

use replink_tests::packages::root;
use replink_tests::skip::has_programs;

use super::workstation::{Workstation, with_pods};
use crate::support::operated_cluster::{assert_linked, ended, key_ids, probe};
use crate::support::operator::Operator;
use crate::support::process::finish;

/// The line of the shipped configuration that names the key.
pub(super) const KEY_LINE: &str = "shared_secret_file = \"/run/replink/keys/cluster.key\"";

pub(super) const APPLY: &str = "kubectl --namespace replink apply -f configuration.yaml";

/// Requires the script to exit with `code`, and to print `words`. Returns its output.
#[track_caller]
pub(super) fn expect_exit(workstation: &mut Workstation, arguments: &str, code: u8, words: &str) -> String {
    let output = workstation.run(&format!("./rotate-key {arguments}; [ $? = {code} ]"));
    assert!(output.contains(words), "{output}");
    output
}

/// Returns all that the script may change, apart from the pods.
fn state(workstation: &Workstation) -> (Vec<String>, [String; 3]) {
    (
        workstation.secret(),
        ["configuration.yaml", "api/configmap", "api/record"].map(|file| workstation.read(file)),
    )
}

/// Requires the script to print `words`, and to change nothing.
#[track_caller]
pub(super) fn expect_refusal(workstation: &mut Workstation, words: &str) -> String {
    let before = state(workstation);
    let output = expect_exit(workstation, "", 1, words);
    assert_eq!(state(workstation), before);
    output
}

/// Asserts that a rotation has left one new key and no record, and that the old key opens no link. Returns
/// the new key's name.
#[track_caller]
pub(super) fn assert_rotated(operator: &mut Operator, workstation: &Workstation) -> String {
    let [name] = &workstation.secret()[..] else { panic!("the Secret has {:?}", workstation.secret()) };
    assert_ne!(name, "cluster.key");
    assert_eq!(workstation.read("api/record"), "");
    assert!(workstation.read("api/configmap").contains(name));
    assert_linked(operator, 3);
    assert_eq!(probe(operator, "shared_secret_file = 'cluster.key'"), "unknown_key");
    name.clone()
}

/// Runs the script until the pods have both keys, and it is about to drop the old one.
pub(super) fn stop_before_the_drop(workstation: &mut Workstation) {
    workstation.write("api/before-create", "! grep -q accept_secret_files api/configmap");
    expect_exit(workstation, "", 4, "from step 4");
    workstation.run("rm api/before-create");
}

/// Runs the script, and kills it after its first change.
fn interrupt(workstation: &mut Workstation) -> String {
    workstation.run("sh -c 'echo $$ > api/victim && exec ./rotate-key'; [ $? = 137 ] && rm api/victim")
}

/// Interrupts a rotation that has begun after each change of one phase: to the `ConfigMap`, the file and
/// three pods.
fn interrupt_a_phase(workstation: &mut Workstation) {
    let secret = workstation.secret();
    for _ in 0..5 {
        let output = interrupt(workstation);
        assert!(output.contains("Resuming"), "{output}");
        // A pod that is created at this moment finds its keys, and no run adds a third.
        assert_eq!(workstation.secret(), secret);
    }
}

#[test]
fn the_script_resumes_after_an_interruption_at_each_change_of_the_offer() {
    with_pods(|operator, workstation| {
        let manifest = workstation.read("configuration.yaml");
        let old_key = workstation.read("api/secret/cluster.key");
        // The stand-in rewrites a pod's paths at its first reload. That must not count as the script's
        // change.
        workstation
            .run("kubectl --namespace replink exec replink-2 -- /replink reload --metrics 127.0.0.1:9400");
        assert!(!interrupt(workstation).contains("Resuming"));
        assert_eq!(workstation.read("api/record"), format!("cluster.key {}\n", workstation.secret()[0]));
        assert_eq!(workstation.read("configuration.yaml"), manifest);
        interrupt_a_phase(workstation);
        assert!(workstation.read("replink-2/cluster.toml").contains("accept_secret_files"));

        expect_exit(workstation, "", 0, "Resuming");
        let name = assert_rotated(operator, workstation);
        assert!((0..3).all(|replica| ended(operator, replica) == 0.0), "a link ended");

        let files = fs::read_dir(&workstation.0.folder).unwrap().map(|entry| entry.unwrap().path());
        let mut texts: Vec<_> = files.filter_map(|path| fs::read_to_string(path).ok()).collect();
        texts.extend([workstation.read("api/calls"), workstation.0.transcript.clone()]);
        for key in [old_key, workstation.read(&format!("api/secret/{name}"))] {
            assert!(!texts.iter().any(|text| text.contains(key.trim())), "a key was written out");
        }
    });
}

#[test]
fn the_script_resumes_after_an_interruption_at_each_change_of_the_drop() {
    with_pods(|operator, workstation| {
        let manifest = workstation.read("configuration.yaml");
        stop_before_the_drop(workstation);
        interrupt_a_phase(workstation);
        // The last change removes the old key.
        interrupt(workstation);

        let name = assert_rotated(operator, workstation);
        assert!((0..3).all(|replica| ended(operator, replica) == 0.0), "a link ended");
        assert_eq!(
            workstation.read("configuration.yaml"),
            manifest.replace("keys/cluster.key", &format!("keys/{name}"))
        );
    });
}

#[test]
fn the_script_resumes_the_drop_although_a_pod_has_returned_with_only_the_old_key() {
    with_pods(|operator, workstation| {
        workstation.run("cp replink-2/cluster.toml api/first");
        stop_before_the_drop(workstation);
        workstation.edit("configuration.yaml", |text| text.replace("accept_secret_files", "# Dropped:"));
        workstation.run(APPLY);
        operator.stop("replica 2");
        workstation
            .run("kubectl --namespace replink exec replink-0 -- /replink reload --metrics 127.0.0.1:9400");
        workstation.run("cp api/first replink-2/cluster.toml");
        operator.start("replica 2");

        expect_exit(workstation, "", 0, "Resuming");
        assert_rotated(operator, workstation);
    });
}

#[test]
fn the_script_does_not_overwrite_an_edit_that_follows_its_check() {
    with_pods(|_, workstation| {
        let manifest = workstation.read("configuration.yaml");
        workstation.run("(cat api/configmap && echo '# An edit.') > api/edited");
        workstation.write("api/before-create", "[ ! -s api/record ] || cp api/edited api/configmap");
        expect_exit(workstation, "", 4, "cannot change the ConfigMap");
        assert_eq!(workstation.read("api/configmap"), workstation.read("api/edited"));
        assert_eq!(workstation.read("configuration.yaml"), manifest);
    });
}

#[test]
fn a_late_run_leaves_the_next_rotation_alone() {
    with_pods(|_, workstation| {
        // Another operator finishes this rotation and begins the next, just before this run's last write.
        let overtake = "[ -e api/secret/cluster.key ] || exit 0
            cp api/record api/own-record && echo \"$(cut -d ' ' -f 2 api/record) next.key\" > api/record
            mv api/secret/cluster.key api/secret/next.key && echo $(($(cat api/version) + 1)) > api/version";
        workstation
            .write("api/before-patch", &format!("! grep -q cluster.key api/configmap || exit 0\n{overtake}"));
        expect_exit(workstation, "", 4, "cannot change the Secret");
        assert!(workstation.read("api/record").ends_with(" next.key\n"));

        // The same happens earlier, while this run waits for the pods.
        workstation.run("mv api/own-record api/record && mv api/secret/next.key api/secret/cluster.key");
        workstation.run("rm api/before-patch");
        workstation.write("api/before-annotate", overtake);
        let output = expect_exit(workstation, "", 0, "Resuming");
        assert!(workstation.read("api/record").ends_with(" next.key\n"));
        assert!(!output.contains("next.key"), "the next key was called unused: {output}");
    });
}

#[test]
fn the_script_names_each_unused_entry_of_the_secret_with_its_removal() {
    with_pods(|operator, workstation| {
        let server = "    # It was \"/run/replink/keys/left.key\".\n    [server]\n    token = '/run/replink/keys/token'\n";
        workstation.edit("configuration.yaml", |text| text + server);
        workstation.run(&format!("{APPLY} && touch api/secret/left.key api/secret/tok api/secret/token"));
        let output = expect_exit(workstation, "", 0, "The Secret also has left.key");
        let removals: Vec<_> = output.lines().filter(|line| line.starts_with("  kubectl ")).collect();
        assert_eq!(removals.len(), 2, "{output}");
        workstation.run(&removals.join(" &&"));
        workstation.run("rm api/secret/token");
        assert_rotated(operator, workstation);
    });
}

#[test]
fn the_script_rotates_twice_and_keeps_the_style_of_the_file() {
    with_pods(|operator, workstation| {
        let line = "shared_secret_file='/run/replink/keys/cluster.key' # Rotate yearly, & after a leak.";
        workstation.edit("configuration.yaml", |text| text.replace(KEY_LINE, line));
        workstation.run(&format!("{APPLY} && mv configuration.yaml real-configuration.yaml"));
        workstation.run("ln -s real-configuration.yaml configuration.yaml");
        operator.run("replica 1", "touch lags");
        workstation.write("api/before-annotate", "echo 'pods is forbidden' >&2; exit 1");
        // The first read of the ConfigMap after a reload of the offer fails, which must only delay the run.
        let outage = "! grep -q 'replink-0 .* reload' api/calls || [ -e api/failed ] || ! touch api/failed";
        workstation.write("api/before-get", outage);
        for _ in 0..2 {
            let before = key_ids(operator, 3);
            let trace = workstation.run("sh -x rotate-key");
            assert!(key_ids(operator, 3).is_disjoint(&before));
            let name = assert_rotated(operator, workstation);
            assert!(
                workstation.read("real-configuration.yaml").contains(&line.replace("cluster.key", &name))
            );
            assert!(
                !trace.contains(workstation.read(&format!("api/secret/{name}")).trim()),
                "a key was traced"
            );
            // Each delay costs seconds, and one round has shown its effect.
            operator.run("replica 1", "rm -f lags");
        }
        workstation.run("test -e api/failed");
        assert!((0..3).all(|replica| ended(operator, replica) == 0.0), "a link ended");
    });
}

#[test]
fn the_script_begins_only_with_a_shared_key_a_matching_file_and_a_settled_cluster() {
    with_pods(|operator, workstation| {
        expect_exit(workstation, "--help", 0, "Usage: rotate-key");
        expect_exit(workstation, "now", 1, "unknown argument");
        for wrong in ["--wait", "--wait 5m", "--wait=-1"] {
            expect_exit(workstation, wrong, 1, "--wait takes a number");
        }

        let manifest = workstation.read("configuration.yaml");
        workstation.edit("configuration.yaml", |text| text.replace("orders", "payments"));
        expect_refusal(workstation, "configuration.yaml differs from the ConfigMap");

        workstation.run("replink keygen --out api/secret/other.key");
        let foreign_rotation =
            format!("{KEY_LINE}\n    accept_secret_files = [\"/run/replink/keys/other.key\"]");
        let second_use = format!("{KEY_LINE}\n    token_file = \"/run/replink/keys/cluster.key\"");
        for (lines, words) in [
            ("pairwise = \"/run/replink/keys/cluster.key\"", "no shared key"),
            ("enabled = false", "no shared key"),
            (&foreign_rotation, "no rotation of its own"),
            (&second_use, "another setting"),
            (&KEY_LINE.replace("cluster.key", "absent.key"), "the Secret replink-keys lacks it"),
        ] {
            workstation.write("configuration.yaml", &manifest.replace(KEY_LINE, lines));
            workstation.run(APPLY);
            expect_refusal(workstation, words);
        }
        workstation.write("configuration.yaml", &manifest);
        workstation.run(APPLY);

        workstation.write("api/before-exec", "case $* in *probe*'--peer 2') exit 3; esac");
        expect_refusal(workstation, "replink-0 cannot open a new link to replink-2");
        workstation.run("rm api/before-exec");

        // The Secret changes after the script has read it, and the server's refusal quotes the patch.
        workstation.write("api/before-patch", "echo 9 > api/version");
        let output = expect_refusal(workstation, "the rotation has not begun");
        assert!(output.contains(".key\": \"(hidden)\"}"), "{output}");

        operator.stop("replica 2");
        expect_refusal(workstation, "the cluster is not settled");
    });
}

#[test]
fn the_script_keeps_the_old_key_until_the_whole_cluster_is_settled() {
    with_pods(|operator, workstation| {
        // Before the last check, replica 2 gets the keys of the offer back, as if its kubelet were behind.
        let setback =
            "! grep -q accept_secret_files replink-2/cluster.toml || cp replink-2/cluster.toml api/offer
            case $* in *settled*) [ -e api/offer ] || exit 0 ;; *) exit 0 ;; esac
            cp api/offer replink-2/cluster.toml && replink reload --metrics $(cat replink-2/metrics)";
        workstation.write("api/before-exec", setback);
        // On a slow machine, an earlier wait may reach the limit first.
        let output = loop {
            let output = expect_exit(workstation, "--wait 1", 4, "run this command again to resume");
            if output.contains("gave up after 1 s of waiting for the cluster to settle") {
                break output;
            }
            assert!(output.contains("gave up after 1 s"), "{output}");
        };
        assert!(output.contains("replica 2 at") && output.contains("from step 4"), "{output}");
        assert_eq!(workstation.secret().len(), 2);

        workstation.run("rm api/before-exec");
        expect_exit(workstation, "", 0, "Resuming");
        assert_rotated(operator, workstation);
    });
}

#[test]
fn the_script_resumes_only_its_own_rotation() {
    with_pods(|operator, workstation| {
        let manifest = workstation.read("configuration.yaml");
        // Another tool restores the ConfigMap while the first pod reloads.
        workstation.run("cp api/configmap api/restored");
        workstation.write("api/before-annotate", "cp api/restored api/configmap");
        expect_exit(workstation, "", 4, "someone else has changed the ConfigMap");
        workstation.run("rm api/before-annotate");

        workstation.write("configuration.yaml", &manifest.replace("orders", "payments"));
        expect_exit(workstation, "", 4, "in more than its keys");
        workstation.write("configuration.yaml", &manifest.replace("keys/cluster.key", "keys/other.key"));
        expect_exit(workstation, "", 4, "names other keys");
        assert_eq!(workstation.read("api/configmap"), workstation.read("api/restored"));
        workstation.run(APPLY);
        expect_refusal(workstation, "the ConfigMap now has other keys");

        // The operator undoes the rotation by hand, which leaves the record behind.
        workstation.write("configuration.yaml", &manifest);
        workstation.run(&format!("{APPLY} && rm api/secret/{}", workstation.secret()[0]));
        expect_exit(workstation, "", 0, "Rotating from cluster.key");
        assert_rotated(operator, workstation);
    });
}

#[test]
fn the_script_ends_a_kubectl_that_hangs() {
    if !has_programs(&["dirname", "tail"]) {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("configuration.yaml"), "").unwrap();
    // This `sleep` returns at once, so the script's limit passes quickly.
    let script = r#"echo : > sleep && echo 'exec tail -f /dev/null' > kubectl && chmod +x sleep kubectl &&
        PATH=$PWD:$PATH exec "$0""#;
    let rotate_key = root().join("deploy/kubernetes/rotate-key");
    let finished = finish(Command::new("sh").args(["-c", script]).arg(rotate_key).current_dir(folder.path()));
    assert_eq!(finished.status.code(), Some(1));
    assert!(finished.stderr.contains("kubectl get has not finished"), "{}", finished.stderr);
}
