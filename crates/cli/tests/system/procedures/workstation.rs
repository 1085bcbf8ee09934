//! [`Workstation`]: the machine on which an operator runs `kubectl`. The [`Operator`]'s replicas stand for the
//! pods, and have the shipped configuration. The script `kubectl` beside this file stands for the cluster.

use std::fmt::Write;
use std::fs;
use std::os::unix::fs::symlink;
use std::process::Command;

use replink_tests::packages::root;

use crate::support::machine::Machine;
use crate::support::operated_cluster::start_cluster;
use crate::support::operator::{Operator, Setup};

pub(super) struct Workstation(pub(super) Machine);

/// Runs `test` with three linked pods, and a workstation that has a copy of `deploy/kubernetes`.
pub(super) fn with_pods(test: impl FnOnce(&mut Operator, &mut Workstation)) {
    Operator::with(Setup::Sample, |operator| {
        let mut workstation = Workstation::new(operator);
        for id in 0..3 {
            workstation.create_pod(operator, id);
        }
        start_cluster(operator);
        test(operator, &mut workstation);
    });
}

/// Returns the first `sh` block of the README after `words`.
pub(super) fn script_after(words: &str) -> String {
    let readme = fs::read_to_string(root().join("deploy/kubernetes/README.md")).unwrap();
    let (_, rest) = readme.split_once(words).unwrap_or_else(|| panic!("the README lacks {words:?}"));
    let (_, block) = rest.split_once("```sh\n").unwrap();
    block.split("```").next().unwrap().to_owned()
}

impl Workstation {
    fn new(operator: &mut Operator) -> Self {
        let first = operator.machine("replica 0");
        let folder = first.folder.with_file_name("workstation");
        let stand_in = root().join("crates/cli/tests/system/procedures/kubectl");
        symlink(stand_in, folder.with_file_name("kubectl")).unwrap();
        let mut workstation = Self(Machine::new(0, folder, first.metrics, || Command::new("sh")));
        for file in ["configuration.yaml", "replicas.yaml"] {
            fs::copy(root().join("deploy/kubernetes").join(file), workstation.0.folder.join(file)).unwrap();
        }
        symlink(root().join("deploy/kubernetes/rotate-key"), workstation.0.folder.join("rotate-key"))
            .unwrap();
        workstation.edit("configuration.yaml", |text| text.replace("    listen = \"[::]:7400\"\n", ""));
        workstation.list_pods(operator, 3);
        workstation
            .run("mkdir -p api/secret && echo 1 > api/version && touch api/record api/settings api/states");
        fs::copy(
            operator.path("replica 0", "cluster.key"),
            workstation.0.folder.join("api/secret/cluster.key"),
        )
        .unwrap();
        workstation.run("kubectl --namespace replink apply -f configuration.yaml -f replicas.yaml");
        workstation
    }

    /// Edits both manifests for this number of pods.
    pub(super) fn list_pods(&self, operator: &Operator, count: u8) {
        self.edit("configuration.yaml", |text| {
            let mut text = text.split("\n    [[cluster.nodes]]").next().unwrap().to_owned();
            for id in 0..count {
                let address = operator.address(id + 1);
                writeln!(text, "\n    [[cluster.nodes]]\n    id = {id}\n    address = \"{address}\"")
                    .unwrap();
            }
            text
        });
        self.edit("replicas.yaml", |text| {
            let line = text.lines().find(|line| line.starts_with("  replicas: ")).unwrap();
            text.replace(line, &format!("  replicas: {count}"))
        });
    }

    /// Gives a pod the stored objects, as at its creation. It does not start the replica.
    pub(super) fn create_pod(&mut self, operator: &mut Operator, id: u8) {
        let pod = operator.machine(&format!("replica {id}"));
        fs::write(pod.folder.join("metrics"), pod.metrics.to_string()).unwrap();
        let configuration = self.read("api/configmap").replace("/run/replink/", "");
        fs::write(pod.folder.join("cluster.toml"), configuration).unwrap();
        self.run(&format!("ln -sfn '{}' replink-{id}", pod.folder.display()));
        self.run(&format!("rm -f replink-{id}/keys/* && cp -p api/secret/* replink-{id}/keys"));
    }

    /// Runs `script`, requires it to succeed, and returns its output.
    #[track_caller]
    pub(super) fn run(&mut self, script: &str) -> String {
        let (is_success, output) = self.try_run(script);
        assert!(is_success, "{script}\n{output}");
        output
    }

    /// Runs `script`, and returns whether it has succeeded, and its output.
    pub(super) fn try_run(&mut self, script: &str) -> (bool, String) {
        let start = self.0.transcript.len() + format!("$ {}\n", script.trim_end()).len();
        let is_success = self.0.try_run(script);
        (is_success, self.0.transcript[start..].to_owned())
    }

    pub(super) fn read(&self, file: &str) -> String {
        fs::read_to_string(self.0.folder.join(file)).unwrap()
    }

    pub(super) fn write(&self, file: &str, text: &str) {
        fs::write(self.0.folder.join(file), text).unwrap();
    }

    pub(super) fn edit(&self, file: &str, change: impl FnOnce(String) -> String) {
        self.write(file, &change(self.read(file)));
    }

    /// Returns the names of the keys in the Secret, in order.
    pub(super) fn secret(&self) -> Vec<String> {
        let entries = fs::read_dir(self.0.folder.join("api/secret")).unwrap();
        let mut names: Vec<_> =
            entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }
}
