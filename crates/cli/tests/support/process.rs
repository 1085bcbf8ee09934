//! Runs the `replink` binary as a child process and collects its output.

use std::io::{BufRead, BufReader, Read};
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use replink_tests::children::{Guard, Guarded};
use replink_tests::fixtures::{OTHER_SECRET, SECRET};
use replink_tests::watchdog::TEST_TIME_MAX;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

/// The deadline for a wait in a test. Anything that takes longer is considered stuck.
pub const TEST_TIMEOUT: Duration = Duration::from_secs(TEST_TIME_MAX.as_secs() / 2);

pub fn replink() -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_replink"));
    command
        .env_remove("REPLINK_CLUSTER_AUTH_SHARED_SECRET")
        .env_remove("REPLINK_LOG")
        .env_remove("RUST_LOG")
        .stdin(Stdio::null());
    command
}

/// Returns a `replink serve` command that prints JSON events.
pub fn serve_command(config: &Path, replica: u8) -> Command {
    let mut command = replink();
    command.args(["serve", "--events", "json", "--replica-id", &replica.to_string(), "--config"]).arg(config);
    command
}

/// Returns a rotation of the one-replica cluster in `config` to `key`.
pub fn rotation(config: &Path, key: &Path, metrics: &str) -> Command {
    let mut command = replink();
    command.arg("rotate").arg("--config").arg(config).arg("--new-key").arg(key).args(["--metrics", metrics]);
    command
}

/// Sends `process` the signal with this name, such as `"TERM"`.
pub fn send_signal(process: u32, name: &str) {
    let signal = match name {
        "ABRT" => Signal::ABORT,
        "CONT" => Signal::CONT,
        "HUP" => Signal::HUP,
        "INT" => Signal::INT,
        "KILL" => Signal::KILL,
        "STOP" => Signal::STOP,
        "TERM" => Signal::TERM,
        _ => panic!("unknown signal {name}"),
    };
    kill_process(pid(process), signal).unwrap();
}

pub fn pid(process: u32) -> Pid {
    Pid::from_raw(process.try_into().unwrap()).unwrap()
}

/// The exit status and output of a process.
pub struct Finished {
    pub status: ExitStatus,
    pub stdout: String,
    pub stderr: String,
}

/// Asserts the exit code, and that the output contains `expected`.
pub fn assert_code(found: &Finished, code: i32, expected: &str) {
    assert_eq!(found.status.code(), Some(code), "{}{}", found.stdout, found.stderr);
    let output = format!("{}{}", found.stdout, found.stderr);
    assert!(output.contains(expected), "{expected:?} is not in {output}");
}

/// Runs a command to completion.
pub fn finish(command: &mut Command) -> Finished {
    let child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn_guarded().unwrap();
    Running::new(child).finish()
}

/// A child process whose output is collected in the background. Dropping it kills the process and its
/// descendants.
pub struct Running {
    child: Guarded,
    stdout: Receiver<String>,
    stderr: Option<thread::JoinHandle<String>>,
    /// Holding this lock pauses the thread that reads stdout.
    pub reader: Arc<Mutex<()>>,
    seen: Vec<String>,
}

impl Running {
    /// Starts `replink serve` with trace logging and waits until it listens.
    pub fn serve(config: &Path, replica: u8, arguments: &[&str]) -> Self {
        Self::listening(serve_command(config, replica).args(arguments).env("REPLINK_LOG", "trace"))
    }

    /// Spawns a command that prints JSON events, and waits for its `listening` event.
    pub fn listening(command: &mut Command) -> Self {
        let child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn_guarded().unwrap();
        let mut serve = Self::new(child);
        serve.event("listening");
        serve
    }

    pub fn new(mut child: Guarded) -> Self {
        let (sender, stdout) = channel();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let reader = Arc::new(Mutex::new(()));
        let reads = Arc::clone(&reader);
        thread::spawn(move || {
            for line in lines.map_while(Result::ok) {
                drop(reads.lock());
                let _ = sender.send(line);
            }
        });
        // The caller may have redirected stderr.
        let stderr = child.stderr.take().map(|mut pipe| {
            thread::spawn(move || {
                let mut text = String::new();
                let _ = pipe.read_to_string(&mut text);
                text
            })
        });
        Self { child, stdout, stderr, reader, seen: Vec::new() }
    }

    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Waits for the next event of this kind, skipping others.
    pub fn event(&mut self, kind: &str) -> Value {
        // A timer causes that warning, so its place among the others depends on the speed of the machine.
        self.event_where(kind, |event| event["kind"] != "peer_absent")
    }

    /// Waits for the next event of this kind that matches `wanted`.
    pub fn event_where(&mut self, kind: &str, wanted: impl Fn(&Value) -> bool) -> Value {
        self.line_where(kind, |line| line["event"] == kind && wanted(line))
    }

    /// Waits for the next JSON line that matches `wanted`. `what` describes it in the failure message.
    pub fn line_where(&mut self, what: &str, wanted: impl Fn(&Value) -> bool) -> Value {
        let deadline = Instant::now() + TEST_TIMEOUT;
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            let Ok(line) = self.stdout.recv_timeout(left) else {
                let stderr = self.kill();
                panic!("no {what:?}; stdout was {:#?}, stderr {stderr}", self.seen);
            };
            let value: Value = serde_json::from_str(&line).unwrap();
            self.seen.push(line);
            if wanted(&value) {
                return value;
            }
        }
    }

    /// Counts the matching events of this kind received so far.
    pub fn count(&mut self, kind: &str, wanted: impl Fn(&Value) -> bool) -> usize {
        self.seen.extend(self.stdout.try_iter());
        let events = self.seen.iter().map(|line| serde_json::from_str::<Value>(line).unwrap());
        events.filter(|event| event["event"] == kind && wanted(event)).count()
    }

    /// Returns all events of this kind received so far.
    pub fn events(&mut self, kind: &str) -> Vec<Value> {
        let events = self.all().iter().map(|line| serde_json::from_str::<Value>(line).unwrap());
        events.filter(|event| event["event"] == kind).collect()
    }

    /// Returns all lines received so far.
    pub fn all(&mut self) -> &[String] {
        self.seen.extend(self.stdout.try_iter());
        &self.seen
    }

    pub fn signal(&self, name: &str) {
        send_signal(self.id(), name);
    }

    /// Waits for the process to exit and returns its output.
    pub fn finish(mut self) -> Finished {
        let status = self.wait();
        // A descendant may still hold the pipes.
        let stderr = self.kill();
        let mut lines = std::mem::take(&mut self.seen);
        lines.extend(self.stdout.iter());
        // No secret may be printed, at any log level.
        for secret in [SECRET, OTHER_SECRET].map(|secret| std::str::from_utf8(secret).unwrap()) {
            assert!(!stderr.contains(secret) && !lines.join("\n").contains(secret), "a secret was printed");
        }
        Finished { status, stdout: lines.join("\n"), stderr }
    }

    /// Waits for the process to exit, and keeps its events available.
    pub fn wait(&mut self) -> ExitStatus {
        let deadline = Instant::now() + TEST_TIME_MAX;
        loop {
            if let Some(status) = self.child.try_wait().unwrap() {
                return status;
            }
            if Instant::now() > deadline {
                let stderr = self.kill();
                panic!("did not end; stdout {:#?}, stderr {stderr}", self.all());
            }
            thread::sleep(Duration::from_millis(5));
        }
    }

    /// Kills the process and its descendants, and returns their stderr.
    fn kill(&mut self) -> String {
        self.child.kill_all();
        self.stderr.take().map_or_default(|stderr| stderr.join().unwrap())
    }
}
