//! Starts three replica processes, kills a primary, restarts it, and compares what the replicas commit.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs::{self, File, OpenOptions};
use std::io::{self, BufRead, BufReader, Write};
use std::net::TcpListener;
use std::os::fd::OwnedFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;
use std::time::{Duration, Instant};

use replink_transport::{ReplicaId, secret_bytes};
use vsr::{GROUPS, GroupId, Operation, REPLICAS};

use crate::Failure;

/// The configuration, without its roster.
const CONFIG: &str = r#"[cluster]
name = "vsr"

[cluster.auth]
shared_secret_file = "cluster.key"

[cluster.link]
lanes = 2
"#;

/// The operations that each group commits in each step of the demo.
const OPERATIONS_PER_STEP: usize = 10;

/// The time after which a step fails. A step usually takes about a second.
const STEP_TIME_MAX: Duration = Duration::from_secs(60);

/// Runs the demo. `driver` is the value of `cluster.link.driver`.
pub(crate) fn run(driver: &str) -> Result<(), Failure> {
    let directory = tempfile::tempdir()?;
    let mut demo = Demo::new(directory.path(), driver)?;

    announce("Starting three replicas")?;
    for id in REPLICAS {
        demo.start(id, "new")?;
    }
    demo.await_commits()?;

    let primary = demo.primary.ok_or("group 0 has committed operations without a primary")?.id;
    announce(&format!("Killing replica {primary}, the primary of group 0"))?;
    demo.kill(primary)?;
    demo.await_commits()?;

    announce(&format!("Restarting replica {primary} without its state"))?;
    demo.start(primary, "recover")?;
    demo.await_commits()?;

    let count: usize = demo.logs.values().map(Vec::len).sum();
    announce(&format!("{count} operations were committed in {GROUPS} groups, and none was lost"))?;
    Ok(())
}

struct Demo {
    config: PathBuf,
    /// The demo keeps the listening sockets open, so that no other program takes the port of a killed
    /// replica.
    listeners: BTreeMap<ReplicaId, TcpListener>,
    processes: BTreeMap<ReplicaId, Process>,
    sender: Sender<Output>,
    outputs: Receiver<Output>,
    /// For each group, the longest log that any process has committed.
    logs: BTreeMap<GroupId, Vec<Operation>>,
    /// The primary of the latest view of group 0.
    primary: Option<Primary>,
}

/// A replica process, which is killed on drop.
struct Process {
    child: Child,
    is_killed: bool,
    /// For each group, the number of operations that this process has committed.
    committed: BTreeMap<GroupId, usize>,
}

enum Output {
    Line(ReplicaId, String),
    End(ReplicaId),
}

#[derive(Clone, Copy)]
struct Primary {
    id: ReplicaId,
    view: u32,
}

impl Demo {
    /// Writes a new key and a configuration for three loopback ports to `directory`.
    fn new(directory: &Path, driver: &str) -> Result<Self, Failure> {
        let key_path = directory.join("cluster.key");
        let mut key_file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(key_path)?;
        for byte in secret_bytes()?.iter() {
            write!(key_file, "{byte:02x}")?;
        }

        let mut text = format!("{CONFIG}driver = \"{driver}\"\n");
        let mut listeners = BTreeMap::new();
        for id in REPLICAS {
            let listener = TcpListener::bind("127.0.0.1:0")?;
            writeln!(text, "\n[[cluster.nodes]]\nid = {id}\naddress = \"{}\"", listener.local_addr()?)?;
            listeners.insert(id, listener);
        }
        let config = directory.join("cluster.toml");
        fs::write(&config, text)?;

        let (sender, outputs) = channel();
        let processes = BTreeMap::new();
        Ok(Self { config, listeners, processes, sender, outputs, logs: BTreeMap::new(), primary: None })
    }

    /// Starts a process, and a thread that passes on its output.
    fn start(&mut self, id: ReplicaId, start: &str) -> Result<(), Failure> {
        let mut command = Command::new(std::env::current_exe()?);
        command.arg("replica").arg(&self.config).args([&id.to_string(), start, "--listener-on-stdin"]);
        command.stdin(OwnedFd::from(self.listeners[&id].try_clone()?));
        // The log repeats much of what the replica prints, so the demo shows it only if the replica exits.
        command.stderr(File::create(self.stderr_path(id))?);
        let mut child = command.stdout(Stdio::piped()).spawn()?;
        let stdout = child.stdout.take().ok_or("the replica has no stdout")?;
        self.processes.insert(id, Process { child, is_killed: false, committed: BTreeMap::new() });

        let sender = self.sender.clone();
        thread::spawn(move || {
            for line in BufReader::new(stdout).lines().map_while(Result::ok) {
                sender.send(Output::Line(id, line))?;
            }
            sender.send(Output::End(id))
        });
        Ok(())
    }

    /// Sends SIGKILL to a process, and reads the rest of its output.
    fn kill(&mut self, id: ReplicaId) -> Result<(), Failure> {
        let process = self.process(id)?;
        process.child.kill()?;
        process.is_killed = true;
        self.read_until(|demo| !demo.processes.contains_key(&id))
    }

    /// Waits until every process has all operations committed so far, and [`OPERATIONS_PER_STEP`] more.
    fn await_commits(&mut self) -> Result<(), Failure> {
        let target_of = |group| self.logs.get(&group).map_or(0, Vec::len) + OPERATIONS_PER_STEP;
        let targets: BTreeMap<GroupId, usize> = (0..GROUPS).map(|group| (group, target_of(group))).collect();
        let is_done = |process: &Process| {
            targets
                .iter()
                .all(|(group, target)| process.committed.get(group).is_some_and(|count| count >= target))
        };
        self.read_until(|demo| demo.processes.values().all(is_done))
    }

    fn read_until(&mut self, condition: impl Fn(&Self) -> bool) -> Result<(), Failure> {
        let deadline = Instant::now() + STEP_TIME_MAX;
        while !condition(self) {
            let timed_out = || format!("the step did not end within {STEP_TIME_MAX:?}");
            let remaining = deadline.checked_duration_since(Instant::now()).ok_or_else(timed_out)?;
            match self.outputs.recv_timeout(remaining).map_err(|_| timed_out())? {
                Output::Line(id, line) => self.handle_line(id, &line)?,
                Output::End(id) if self.process(id)?.is_killed => drop(self.processes.remove(&id)),
                Output::End(id) => {
                    let log = fs::read_to_string(self.stderr_path(id))?;
                    return Err(format!("replica {id} has exited\n{log}").into());
                }
            }
        }
        Ok(())
    }

    /// Checks a line that reports a commit, and shows any other line.
    fn handle_line(&mut self, id: ReplicaId, line: &str) -> Result<(), Failure> {
        let words: Vec<&str> = line.split(' ').collect();
        match words[..] {
            ["shard", _, "group", group, "commits", operation] => {
                return self.record_commit(id, group.parse()?, operation.parse()?);
            }
            ["shard", _, "group", "0", "is", "in", "view", view, "as", "primary"] => {
                let view = view.parse()?;
                if self.primary.is_none_or(|primary| primary.view < view) {
                    self.primary = Some(Primary { id, view });
                }
            }
            _ => {}
        }
        Ok(writeln!(io::stdout(), "replica {id}, {line}")?)
    }

    /// Fails if any process has committed another operation at the same position.
    fn record_commit(&mut self, id: ReplicaId, group: GroupId, operation: Operation) -> Result<(), Failure> {
        let committed = self.process(id)?.committed.entry(group).or_default();
        let index = *committed;
        *committed += 1;
        let log = self.logs.entry(group).or_default();
        match log.get(index) {
            None => log.push(operation),
            Some(&earlier) if earlier == operation => {}
            Some(earlier) => {
                return Err(
                    format!("group {group} lost {earlier}: replica {id} has {operation} instead").into()
                );
            }
        }
        Ok(())
    }

    fn stderr_path(&self, id: ReplicaId) -> PathBuf {
        self.config.with_file_name(format!("{id}.log"))
    }

    fn process(&mut self, id: ReplicaId) -> Result<&mut Process, Failure> {
        self.processes.get_mut(&id).ok_or_else(|| format!("replica {id} is not running").into())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // These fail only if the process has already ended.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn announce(step: &str) -> io::Result<()> {
    writeln!(io::stdout(), "== {step}")
}
