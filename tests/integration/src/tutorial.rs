//! Follows the steps of `docs/cluster/tutorial.md` with real processes.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::thread;
use std::time::Instant;

use crate::children::{Guard, Guarded};
use crate::free_addresses::free_addresses;
use crate::packages::root;
use crate::watchdog::test_deadline;

/// Returns the tutorial's code blocks in this language.
pub fn blocks(language: &str) -> Vec<String> {
    let tutorial = fs::read_to_string(root().join("docs/cluster/tutorial.md")).unwrap();
    let fence = format!("```{language}\n");
    tutorial.split(&fence).skip(1).map(|rest| rest.split("```").next().unwrap().to_owned()).collect()
}

/// A directory with the tutorial's key and configuration, and the program to run in it.
#[derive(Debug)]
pub struct Project {
    directory: PathBuf,
    program: PathBuf,
}

impl Project {
    /// Writes the key and the configuration to `directory`, with free addresses in place of the tutorial's.
    pub fn configure(directory: &Path, program: &Path) -> Self {
        let mut config = blocks("toml").into_iter().find(|block| block.starts_with("[cluster]")).unwrap();
        for (port, address) in (7400..).zip(free_addresses(3)) {
            config = config.replace(&format!("\"127.0.0.1:{port}\""), &format!("\"{address}\""));
        }
        fs::write(directory.join("cluster.toml"), config).unwrap();
        let project = Self { directory: directory.to_owned(), program: program.to_owned() };
        project.generate_key();
        project
    }

    /// Writes a new key with the tutorial's command.
    pub fn generate_key(&self) {
        let command = blocks("sh").into_iter().find(|block| block.contains("cluster.key")).unwrap();
        assert!(
            Command::new("sh")
                .args(["-c", &command])
                .current_dir(&self.directory)
                .status()
                .unwrap()
                .success()
        );
    }

    /// Starts a replica with the arguments of the tutorial's `cargo run` command.
    pub fn start(&self, id: usize) -> Replica {
        let commands = blocks("sh").concat();
        let argument =
            commands.lines().filter_map(|line| line.strip_prefix("cargo run -- ")).nth(id).unwrap();
        self.start_with(&[argument])
    }

    /// Checks that the program calls `disable_core_dumps` before it reads its configuration. That call alone
    /// refuses an unknown value of its variable.
    pub fn assert_disables_core_dumps(program: &Path) {
        let mut command = Command::new(program);
        command.arg("0").env("REPLINK_CORE_DUMPS", "unknown");
        let error = String::from_utf8_lossy_owned(command.output_guarded().unwrap().stderr);
        assert!(error.contains("REPLINK_CORE_DUMPS"), "{error}");
    }

    /// Starts a replica with other arguments.
    pub fn start_with(&self, arguments: &[&str]) -> Replica {
        let (output, terminal) = std::io::pipe().unwrap();
        let mut command = Command::new(&self.program);
        command.args(arguments).current_dir(&self.directory).stdin(Stdio::piped());
        let process = command.stdout(terminal.try_clone().unwrap()).stderr(terminal).spawn_guarded().unwrap();
        let (sender, lines) = channel();
        thread::spawn(move || {
            BufReader::new(output).lines().try_for_each(|line| sender.send(line.ok()?).ok())
        });
        Replica { process, lines }
    }
}

/// A running replica of the tutorial's program. Dropping it kills the process.
#[derive(Debug)]
pub struct Replica {
    process: Guarded,
    /// Its stdout and stderr.
    lines: Receiver<String>,
}

impl Replica {
    /// Types a line.
    pub fn enter(&mut self, line: &str) {
        writeln!(self.process.stdin.as_mut().unwrap(), "{line}").unwrap();
    }

    /// Types a line into the openraft example, and again if the write fails because the leader changes.
    pub fn enter_until_committed(&mut self, line: &str) {
        crate::shard_threads::wait_until("the line is committed", || {
            self.enter(line);
            self.wait_for("the write is ").contains("is committed")
        });
    }

    /// Ends the input, like Ctrl-D.
    pub fn end_input(&mut self) {
        drop(self.process.stdin.take());
    }

    /// Reads the output until a line contains `text`, and returns that line.
    pub fn wait_for(&self, text: &str) -> String {
        let (deadline, mut output) = (test_deadline(), Vec::new());
        while let Ok(line) = self.lines.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
            if line.contains(text) {
                return line;
            }
            output.push(line);
        }
        panic!("the program printed {output:#?}, but not {text:?}");
    }

    /// Waits until the process exits, and returns whether it succeeded.
    pub fn succeeds(mut self) -> bool {
        crate::shard_threads::wait_until("the program has exited", || {
            self.process.try_wait().unwrap().is_some()
        });
        self.process.wait().unwrap().success()
    }
}
