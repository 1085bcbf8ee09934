//! Tests of what `backup` and `restore` print and refuse. `manual` tests that their results run.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::process::{Command, Output};

use replink_tests::children::Guard;

use super::{Cluster, TIMEOUT, exclusive, wait_for};

const VALUE: &[u8] = b"a value that a test can find in a file";

/// A store of one replica, whose data is in `data-0`. It has crashed, so its last write is only in its log.
struct Stopped {
    cluster: Cluster,
    history: String,
}

impl Stopped {
    fn new() -> Self {
        let cluster = Cluster::start(1);
        let history =
            wait_for("a history", TIMEOUT, || Some(cluster.status(0)?["history"].as_str()?.to_owned()));
        let mut store = Self { cluster, history };
        store.write_and_crash("/kv/first");
        store
    }

    fn write_and_crash(&mut self, path: &str) {
        if !self.cluster.replica(0).is_running() {
            self.cluster.launch(0);
        }
        wait_for("a write", TIMEOUT, || {
            (self.cluster.send(0, "PUT", path, VALUE).status == 204).then_some(())
        });
        self.cluster.kill(0);
    }

    fn path(&self, name: &str) -> PathBuf {
        self.cluster.directory.path().join(name)
    }

    fn copy(&self, from: &str, to: &str) {
        assert!(
            Command::new("cp")
                .arg("-a")
                .args([self.path(from), self.path(to)])
                .status_guarded()
                .unwrap()
                .success()
        );
    }

    fn run(&self, arguments: &str) -> Output {
        let mut command = Command::new(env!("CARGO_BIN_EXE_replicated-kv"));
        command.args(arguments.split(' ')).current_dir(&self.cluster.directory);
        if !arguments.starts_with("backup") {
            command.arg("--config").arg(self.cluster.config_path(0));
        }
        command.output_guarded().unwrap()
    }

    fn succeeds(&self, arguments: &str) -> String {
        let output = self.run(arguments);
        assert!(output.status.success(), "{arguments}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// Also checks that the command leaves nothing behind.
    fn fails(&self, arguments: &str, expected: &str) {
        let files = || fs::read_dir(&self.cluster.directory).unwrap().count();
        let before = files();
        let output = self.run(arguments);
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(1) && error.contains(expected), "{arguments}: {error}");
        assert_eq!(files(), before, "{arguments}");
    }

    /// Flips a bit in every copy of [`VALUE`] in a file.
    fn damage(&self, name: &str) {
        let mut bytes = fs::read(self.path(name)).unwrap();
        let offsets: Vec<_> = (0..bytes.len()).filter(|&offset| bytes[offset..].starts_with(VALUE)).collect();
        assert!(!offsets.is_empty());
        for offset in offsets {
            bytes[offset] ^= 1;
        }
        fs::write(self.path(name), bytes).unwrap();
    }
}

#[test]
fn restore_prints_the_facts_of_the_backup_and_needs_no_key() {
    let _exclusive = exclusive();
    let store = Stopped::new();
    fs::remove_file(store.path("cluster.key")).unwrap();
    let facts = store.succeeds("backup --from data-0 --to monday");
    assert!(facts.starts_with(&format!("monday: history {}, term ", store.history)), "{facts}");
    assert!(facts.ends_with(", keys 1\n"), "{facts}");
    assert!(store.succeeds("restore --from monday --to a").ends_with(&facts));
    assert!(store.succeeds("restore --from data-0 --to b").ends_with(&facts.replace("monday", "data-0")));
}

#[test]
fn backup_neither_overwrites_nor_nests() {
    let _exclusive = exclusive();
    let store = Stopped::new();
    store.succeeds("backup --from data-0 --to monday/");
    fs::create_dir(store.path("empty")).unwrap();
    symlink("missing", store.path("dangling")).unwrap();
    symlink("data-0", store.path("link")).unwrap();
    for target in ["monday", "empty", "dangling", "dangling/", "cluster.key", "."] {
        store.fails(&format!("backup --from data-0 --to {target}"), "exists");
    }
    for target in ["monday/tuesday", "data-0/tuesday", "link/tuesday"] {
        store.fails(&format!("backup --from data-0 --to {target}"), "would be inside");
    }
}

#[test]
fn backup_refuses_a_source_that_may_lack_writes() {
    let _exclusive = exclusive();
    let mut store = Stopped::new();
    symlink("private/data", store.path("dangling")).unwrap();
    store.fails("backup --from dangling --to out", "only a symbolic link");
    store.fails("backup --from missing --to out", "cannot read");
    store.copy("data-0", "incomplete");
    fs::write(store.path("incomplete/probation"), "").unwrap();
    store.fails("backup --from incomplete --to out", "on probation");
    store.cluster.launch(0);
    store.fails("backup --from data-0 --to out", "stop its replica first");
}

#[test]
fn serve_refuses_a_backup_and_leaves_it_intact() {
    let _exclusive = exclusive();
    let store = Stopped::new();
    store.succeeds("backup --from data-0 --to monday");
    store.copy("monday/.", "data-0");
    let join = format!("monday --join {}", store.cluster.address(0));
    for rest in ["monday", "monday --replica-id 0", &join, "data-0"] {
        store.fails(&format!("serve --http 127.0.0.1:0 --dir {rest}"), "is a backup");
    }
    store.succeeds("restore --from monday --to out");
}

#[test]
fn damaged_source_is_refused() {
    let _exclusive = exclusive();
    let mut store = Stopped::new();
    store.succeeds("backup --from data-0 --to monday");
    store.damage("monday/state.redb");
    store.fails("restore --from monday --to out", "do not match its checksums");

    store.cluster.launch(0);
    store.cluster.stop(0);
    store.damage("data-0/log.redb");
    store.fails("backup --from data-0 --to out", "log.redb fails its integrity check");
    store.fails("restore --from data-0 --to out", "log.redb fails its integrity check");
}

#[test]
fn restore_takes_the_newest_source_of_one_history() {
    let _exclusive = exclusive();
    let mut store = Stopped::new();
    store.succeeds("backup --from data-0 --to monday");
    store.write_and_crash("/kv/second");
    for rest in ["monday data-0 --to a", "data-0 monday --to b"] {
        assert!(store.succeeds(&format!("restore --from {rest}")).starts_with("restored data-0 "));
    }
    store.fails("restore --from monday a/replica-0 --to c", "different histories");
}

#[test]
fn restore_refuses_a_plain_copy_that_hides_a_newer_one() {
    let _exclusive = exclusive();
    let mut store = Stopped::new();
    store.copy("data-0", "copy");
    store.write_and_crash("/kv/second");
    store.copy("data-0", "copy");
    store.fails("restore --from copy --to a", "pass --from copy/data-0");
    assert!(store.succeeds("restore --from copy/data-0 --to a").ends_with("keys 2\n"));
    // An older copy inside the source is no reason to refuse.
    store.copy("copy", "data-0/old");
    store.succeeds("restore --from data-0 --to b");
}
