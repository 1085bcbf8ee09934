//! A stopped store, on whose files a test runs the commands `backup`, `restore` and `replace`.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Output};

use replink_tests::children::Guard;

use super::{Cluster, TIMEOUT, wait_for};

const VALUE: &[u8] = b"a value that a test can find in a file";

/// A store of one replica, whose data is in `data-0`. It has crashed, so its last write is only in its log.
pub(crate) struct Stopped {
    pub(crate) cluster: Cluster,
    pub(crate) history: String,
}

impl Stopped {
    pub(crate) fn new() -> Self {
        let cluster = Cluster::start(1);
        let history =
            wait_for("a history", TIMEOUT, || Some(cluster.status(0)?["history"].as_str()?.to_owned()));
        let mut store = Self { cluster, history };
        store.write_and_crash("/kv/first");
        store
    }

    pub(crate) fn write_and_crash(&mut self, path: &str) {
        if !self.cluster.replica(0).is_running() {
            self.cluster.launch(0);
        }
        wait_for("a write", TIMEOUT, || {
            (self.cluster.send(0, "PUT", path, VALUE).status == 204).then_some(())
        });
        self.cluster.kill(0);
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.cluster.directory.path().join(name)
    }

    pub(crate) fn copy(&self, from: &str, to: &str) {
        assert!(
            Command::new("cp")
                .arg("-a")
                .args([self.path(from), self.path(to)])
                .status_guarded()
                .unwrap()
                .success()
        );
    }

    pub(crate) fn run(&self, arguments: &str) -> Output {
        let mut command = Command::new(env!("CARGO_BIN_EXE_replicated-kv"));
        command
            .args(arguments.split(' '))
            .current_dir(&self.cluster.directory)
            .env_remove("REPLICATED_KV_LOG");
        if arguments.starts_with("restore") || arguments.starts_with("serve") {
            command.arg("--config").arg(self.cluster.config_path(0));
        }
        command.output_guarded().unwrap()
    }

    pub(crate) fn succeeds(&self, arguments: &str) -> String {
        let output = self.run(arguments);
        assert!(output.status.success(), "{arguments}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// Runs a command that must succeed, and returns what it has logged.
    pub(crate) fn warnings(&self, arguments: &str) -> String {
        let output = self.run(arguments);
        assert!(output.status.success(), "{arguments}: {output:?}");
        String::from_utf8(output.stderr).unwrap()
    }

    /// Also checks that the command leaves nothing behind.
    pub(crate) fn fails(&self, arguments: &str, expected: &str) {
        let files = || fs::read_dir(&self.cluster.directory).unwrap().count();
        let before = files();
        let output = self.run(arguments);
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(1) && error.contains(expected), "{arguments}: {error}");
        assert_eq!(files(), before, "{arguments}");
    }

    /// Flips a bit in every copy of [`VALUE`] in a file.
    pub(crate) fn damage(&self, name: &str) {
        let mut bytes = fs::read(self.path(name)).unwrap();
        let offsets: Vec<_> = (0..bytes.len()).filter(|&offset| bytes[offset..].starts_with(VALUE)).collect();
        assert!(!offsets.is_empty());
        for offset in offsets {
            bytes[offset] ^= 1;
        }
        fs::write(self.path(name), bytes).unwrap();
    }
}
