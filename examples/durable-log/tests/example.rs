//! Runs the example as real processes, and kills them.
#![allow(clippy::unwrap_used, reason = "this is a test")]

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use replink_tests::free_addresses::free_addresses;
use replink_tests::shard_threads::wait_until;
use replink_tests::tutorial::{Project, Replica};
use replink_tokio::Config;
use tempfile::TempDir;

const JOINER: u64 = 1000;

struct Nodes {
    running: BTreeMap<u64, Replica>,
    project: Project,
    directory: TempDir,
    /// Each acknowledged line, by its position in the list.
    acknowledged: BTreeMap<usize, String>,
}

impl Nodes {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let project = Project::configure(directory.path(), Path::new(env!("CARGO_BIN_EXE_durable-log")));
        Self { running: BTreeMap::new(), project, directory, acknowledged: BTreeMap::new() }
    }

    fn start(&mut self, id: u64, arguments: &[&str]) {
        let node = self.project.start_with(&[&[&*id.to_string()], arguments].concat());
        self.running.insert(id, node);
    }

    fn ids(&self) -> Vec<u64> {
        self.running.keys().copied().collect()
    }

    /// Repeats `line` until its outcome, which starts with `subject`, is a success. Returns that outcome.
    fn execute(&mut self, id: u64, line: &str, subject: &str) -> String {
        let node = self.running.get_mut(&id).unwrap();
        let mut outcome = String::new();
        wait_until(line, || {
            node.enter(line);
            outcome = node.wait_for(subject);
            // An earlier attempt at a removal may have committed.
            !outcome.contains("not confirmed") || outcome.contains("is not a member")
        });
        outcome
    }

    fn write_on_each(&mut self) {
        for id in self.ids() {
            let line = format!("write {}", self.acknowledged.len());
            let outcome = self.execute(id, &line, "the write is ");
            let position = outcome.rsplit(' ').next().unwrap().parse().unwrap();
            assert_eq!(self.acknowledged.insert(position, line), None, "two writes have one position");
        }
    }

    /// Kills the node while it has more lines to write.
    fn kill(&mut self, id: u64) {
        let mut node = self.running.remove(&id).unwrap();
        node.enter(&["unacknowledged"; 20].join("\n"));
        node.wait_for("the write is ");
    }

    /// Goes through the three steps of a rotation, with writes after each node's reload.
    fn rotate_key(&mut self) {
        let directory = self.directory.path().to_owned();
        fs::rename(directory.join("cluster.key"), directory.join("old.key")).unwrap();
        self.project.generate_key();
        let original = fs::read_to_string(directory.join("cluster.toml")).unwrap();
        for keys in [
            "'old.key'\naccept_secret_files = ['cluster.key']",
            "'cluster.key'\naccept_secret_files = ['old.key']",
            "'cluster.key'",
        ] {
            let config = original.replace("\"cluster.key\"", keys);
            assert_ne!(config, original);
            fs::write(directory.join("cluster.toml"), config).unwrap();
            for id in self.ids() {
                self.execute(id, "/reload", "the reload is ");
                self.write_on_each();
            }
        }
    }

    /// Kills all nodes at once, and checks the list that each prints after its start.
    fn restart_and_check(&mut self) {
        let ids = self.ids();
        self.running.clear();
        for id in ids {
            self.start(id, &[]);
        }
        for node in self.running.values() {
            for (position, line) in &self.acknowledged {
                let prefix = format!("line {position}: ");
                assert_eq!(node.wait_for(&prefix), prefix + line);
            }
        }
    }
}

#[test]
fn no_acknowledged_write_is_lost_through_kills_a_snapshot_a_join_a_removal_and_a_key_rotation() {
    let mut nodes = Nodes::new();
    for id in 0..3 {
        nodes.start(id, &["--found"]);
    }
    nodes.write_on_each();
    for id in 0..3 {
        nodes.kill(id);
        nodes.write_on_each();
        nodes.start(id, &[]);
        nodes.write_on_each();
    }
    nodes.restart_and_check();

    for id in 0..3 {
        nodes.execute(id, "/snapshot", "the snapshot is ");
    }
    let member =
        Config::load(nodes.directory.path().join("cluster.toml")).unwrap().nodes[1].address.to_string();
    nodes.start(JOINER, &[&free_addresses(1)[0].to_string(), &member]);
    nodes.running[&JOINER].wait_for("installed the leader's snapshot");
    nodes.execute(1, &format!("/promote {JOINER}"), "the write is ");
    nodes.write_on_each();

    nodes.execute(1, "/remove 0", "the write is ");
    nodes.running.remove(&0).unwrap().wait_for("this node has been removed");
    nodes.rotate_key();
    // The joiner is now needed for a majority, and the restarted node has only the new key.
    nodes.kill(1);
    nodes.write_on_each();
    nodes.start(1, &[]);
    nodes.write_on_each();
    nodes.restart_and_check();

    // A joiner that keeps its place but loses its log must not vote.
    nodes.running.clear();
    for file in ["log.json", "snapshot.json"] {
        fs::remove_file(nodes.directory.path().join(format!("node-{JOINER}/{file}"))).unwrap();
    }
    nodes.start(JOINER, &[]);
    nodes.running[&JOINER].wait_for("waits for a leader of the existing cluster");
}

#[test]
fn empty_founders_found_no_cluster_unless_they_are_told_to() {
    let mut nodes = Nodes::new();
    let file = nodes.directory.path().join("cluster.toml");
    let config = fs::read_to_string(&file).unwrap();
    let (sole_founder, _) = config.split_once("[[cluster.nodes]]\nid = 1").unwrap();
    fs::write(file, sole_founder).unwrap();
    nodes.start(0, &[]);
    nodes.running[&0].wait_for("or pass --found");
}
