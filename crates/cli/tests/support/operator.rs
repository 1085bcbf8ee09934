//! Runs the procedures in `docs/operating.md` against real replicas, with one shell per simulated machine.

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::SocketAddr;
use std::ops::RangeBounds;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::thread;
use std::time::Instant;

use replink_tests::children::{Guard, Guarded};
use replink_tests::free_addresses::free_addresses;
use replink_tests::skip::{has_programs, skipped};
use replink_transport::config::SECRET_VARIABLE;

use super::procedure::{Action, Procedures, Step};
use super::process::TEST_TIMEOUT;
use super::scrape::Samples;

/// A replica's directory in the manual.
const FOLDER: &str = "/etc/replink";

/// A stand-in for `scp`. [`Operator::localize`] has already turned the remote path into a local one.
const SCP: &str = "exec cp \"$@\"\n";

/// A stand-in for `systemd-run`, which passes the files of a directory to the command as credentials.
const SYSTEMD_RUN: &str = r#"
[ "$1 $2 $3 $4" = "--pipe --wait -q -p" ] || exit
from=${5#LoadCredential=keys:}
shift 5
CREDENTIALS_DIRECTORY=$(mktemp -d -p "$from/..") || exit
for file in "$from"/*; do cp -p "$file" "$CREDENTIALS_DIRECTORY/keys_${file##*/}"; done
export CREDENTIALS_DIRECTORY
cd / && exec "$@"
"#;

/// The line that a shell prints when it has finished a script.
const DONE: &str = "@@ done";

/// Turns the files of "First start" into those of [`Setup::Customized`].
const CUSTOMIZE: &str = r#"
mkdir -m 700 keys
mv cluster.key keys
sed -i 's|cluster.key|keys/&|' cluster.toml
printf "  [cluster.link]\n  lanes = 2\n  # At first: shared_secret_file = 'cluster.key'\n" >> cluster.toml
"#;

const MAKE_KEYS_READ_ONLY: &str =
    "for each in *.key keys/*.key pairs.keys; do [ ! -e \"$each\" ] || chmod 400 \"$each\"; done\n";

/// How a cluster's files are written.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Setup {
    /// Exactly as in the manual.
    Sample,
    /// With two lanes, indented TOML, single quotes, a comment that names a key, and keys of mode 0400 in a subdirectory.
    Customized,
}

impl Setup {
    pub fn lanes(self) -> u8 {
        match self {
            Self::Sample => 1,
            Self::Customized => 2,
        }
    }

    /// Returns the path of the key file with this name, relative to a machine's directory.
    pub fn key_path(self, name: &str) -> String {
        match self {
            Self::Sample => name.to_owned(),
            Self::Customized => format!("keys/{name}"),
        }
    }

    fn format(self, toml: String) -> String {
        match self {
            Self::Sample => toml,
            Self::Customized => toml.replace('"', "'").lines().flat_map(|line| ["  ", line, "\n"]).collect(),
        }
    }

    fn shell(self) -> Command {
        if self == Self::Sample || !rustix::process::geteuid().is_root() {
            return Command::new("sh");
        }
        // With this capability, root could write to a key of mode 0400.
        let mut command = Command::new("setpriv");
        command.args(["--bounding-set=-dac_override", "--inh-caps=-dac_override", "sh"]);
        command
    }
}

/// A set of simulated machines. Each maps one of the manual's 10.0.0.x addresses to a temporary directory and
/// loopback ports.
pub struct Operator {
    pub setup: Setup,
    page: Procedures,
    folder: tempfile::TempDir,
    /// The replica address and the metrics address, by the last octet of the manual's address.
    addresses: BTreeMap<u8, [SocketAddr; 2]>,
    /// Keyed by the name that the manual uses, such as "replica 0".
    machines: BTreeMap<String, Machine>,
}

struct Machine {
    folder: PathBuf,
    metrics: SocketAddr,
    shell: Shell,
    /// Whether the steps skip this machine.
    is_down: bool,
}

impl Operator {
    /// Creates the machines of replicas 0, 1 and 2, and writes their files as in "First start". Reports a skip if this
    /// machine cannot run the steps.
    pub fn new(setup: Setup) -> Option<Self> {
        if !has_programs(&["awk", "grep", "sed"]) {
            return None;
        }
        let tried = setup.shell().args(["-c", ":"]).output_guarded();
        if !tried.as_ref().is_ok_and(|output| output.status.success()) {
            skipped(format_args!("cannot start a shell that obeys file modes: {tried:?}"));
            return None;
        }
        let folder = tempfile::tempdir().unwrap();
        for (name, script) in [("scp", SCP), ("systemd-run", SYSTEMD_RUN)] {
            let program = folder.path().join(name);
            fs::write(&program, format!("#!/bin/sh\n{script}")).unwrap();
            fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
        }
        let addresses = (1..=5).map(|last| (last, free_addresses(2).try_into().unwrap())).collect();
        let mut operator =
            Self { setup, page: Procedures::read(), folder, addresses, machines: BTreeMap::new() };
        for replica in 0..3 {
            operator.machine(&format!("replica {replica}"), replica, replica + 1);
        }
        operator.follow_some("First start", ..2);
        if setup == Setup::Customized {
            operator.run_everywhere(CUSTOMIZE);
        }
        Some(operator)
    }

    /// Adds a machine for `replica` at 10.0.0.`last`.
    pub fn machine(&mut self, name: &str, replica: u8, last: u8) {
        let folder = self.folder_of(last);
        fs::create_dir(&folder).unwrap();
        let metrics = self.addresses[&last][1];
        let shell = Shell::start(self.setup.shell(), self.folder.path());
        let mut machine = Machine { folder, metrics, shell, is_down: false };
        let helpers = self.page.shell_helpers();
        let own = helpers.replace("id=0", &format!("id={replica}"));
        assert!(own.contains("metrics=10.0.0.1:9400") && own.contains(&format!("id={replica}")), "{own}");
        let own = own.replace("metrics=10.0.0.1:", &format!("metrics=10.0.0.{last}:"));
        machine.shell.run(&self.localize(&own, &machine.folder));
        self.machines.insert(name.to_owned(), machine);
    }

    /// Changes the name by which steps refer to a machine.
    pub fn rename(&mut self, from: &str, name: &str) {
        let machine = self.machines.remove(from).unwrap();
        self.machines.insert(name.to_owned(), machine);
    }

    /// Records that a machine's metrics have moved to 10.0.0.`last`.
    pub fn move_metrics(&mut self, name: &str, last: u8) {
        self.machines.get_mut(name).unwrap().metrics = self.addresses[&last][1];
    }

    /// Kills a machine's replica, and makes the steps skip that machine. Its directory moves away, so that `scp` to it fails.
    pub fn take_down(&mut self, name: &str) {
        self.run(name, "kill -KILL \"$(cat pid)\"\nwait\nmv \"$PWD\" \"$PWD.down\"\n");
        self.machines.get_mut(name).unwrap().is_down = true;
    }

    /// Makes a machine reachable again, without starting its replica.
    pub fn bring_back(&mut self, name: &str) {
        self.run(name, "mv \"$PWD.down\" \"$PWD\"\n");
        self.machines.get_mut(name).unwrap().is_down = false;
    }

    pub fn step_count(&self, heading: &str) -> usize {
        self.page.steps(heading).len()
    }

    /// Runs the procedure with this heading.
    pub fn follow(&mut self, heading: &str) {
        self.follow_some(heading, ..);
    }

    /// Runs a range of a procedure's steps, counted from 0.
    pub fn follow_some(&mut self, heading: &str, steps: impl RangeBounds<usize>) {
        for (_, step) in (0..).zip(self.page.steps(heading)).filter(|(number, _)| steps.contains(number)) {
            self.run_step(&step);
        }
    }

    /// Replaces a machine's shell helper with the manual's variant for systemd.
    pub fn use_systemd_helper(&mut self, name: &str, function: &str) {
        let own = self.localize(&self.page.systemd_helper(function), &self.machines[name].folder);
        self.run(name, &own);
    }

    fn run_step(&mut self, step: &Step) {
        let names = self.reachable(&step.machines);
        let at_once = step.machines.ends_with(", at the same time");
        for name in &names {
            if self.setup == Setup::Customized {
                self.machines.get_mut(name).unwrap().shell.run(MAKE_KEYS_READ_ONLY);
            }
            for action in &step.actions {
                match action {
                    Action::Run(script) => {
                        let script = self.localize(script, &self.machines[name].folder);
                        let shell = &mut self.machines.get_mut(name).unwrap().shell;
                        shell.submit(&script);
                        if !at_once {
                            shell.wait();
                        }
                    }
                    Action::Edit(edit, fragment) => {
                        let folder = &self.machines[name].folder;
                        let file = folder.join("cluster.toml");
                        let before = fs::read_to_string(&file).unwrap_or_default();
                        let after = edit.apply(&before, &self.localize(fragment, folder));
                        fs::write(file, self.setup.format(after)).unwrap();
                    }
                }
            }
        }
        if at_once {
            for name in &names {
                self.machines.get_mut(name).unwrap().shell.wait();
            }
        }
    }

    /// Runs one step (counted from 1) on one machine, and requires it to fail. As in an interactive shell, a failed
    /// command does not stop the commands after it.
    pub fn expect_failure(&mut self, name: &str, heading: &str, step: usize) {
        let actions = &self.page.steps(heading)[step - 1].actions;
        let [Action::Run(script)] = &actions[..] else {
            panic!("{heading}: step {step} is not a single script")
        };
        let script = self.localize(script, &self.machines[name].folder);
        self.run(name, &format!("if\n{script}\nthen exit 1; fi\n"));
    }

    /// Returns the names of the machines that a step runs on.
    fn reachable(&self, place: &str) -> Vec<String> {
        self.machine_names(place).into_iter().filter(|name| !self.machines[name].is_down).collect()
    }

    /// Returns the machines that a step names.
    fn machine_names(&self, place: &str) -> Vec<String> {
        let place = place.split(", at the same time").next().unwrap();
        let place = place.split(", one at a time").next().unwrap();
        let replicas = self.machines.keys().filter(|name| name.starts_with("replica "));
        if place == "every replica" {
            return replicas.cloned().collect();
        }
        let names = place.replace(" and ", ", ");
        let names = names.split(", ").map(|name| match name.strip_prefix("replicas ").unwrap_or(name) {
            number if number.parse::<u8>().is_ok() => format!("replica {number}"),
            name => name.to_owned(),
        });
        let names: Vec<_> = names.collect();
        for name in &names {
            assert!(self.machines.contains_key(name), "there is no machine {name:?}");
        }
        names
    }

    /// Replaces the manual's addresses and paths with this test's, for the machine that owns `folder`.
    fn localize(&self, text: &str, folder: &Path) -> String {
        let mut text = text.to_owned();
        for (last, [replica, metrics]) in &self.addresses {
            let address = format!("10.0.0.{last}");
            text = text
                .replace(&format!("{address}:7400"), &replica.to_string())
                .replace(&format!("{address}:9400"), &metrics.to_string())
                .replace(&format!("{address}:{FOLDER}"), self.folder_of(*last).to_str().unwrap());
        }
        assert!(!text.contains("10.0.0."), "an address with no mapping: {text}");
        text.replace(FOLDER, folder.to_str().unwrap())
    }

    fn folder_of(&self, last: u8) -> PathBuf {
        self.folder.path().join(format!("machine-{last}"))
    }

    /// Fetches the metrics of a machine's replica.
    pub fn scrape(&self, name: &str) -> Samples {
        Samples::scrape(self.machines[name].metrics)
    }

    pub fn path(&self, name: &str, file: &str) -> PathBuf {
        self.machines[name].folder.join(file)
    }

    /// Returns the real address of the replica at 10.0.0.`last`.
    pub fn address(&self, last: u8) -> SocketAddr {
        self.addresses[&last][0]
    }

    /// Returns the commands and output of a machine's shell.
    pub fn transcript(&self, name: &str) -> &str {
        &self.machines[name].shell.transcript
    }

    /// Runs a script that is not in the manual, to inject a fault or inspect state. Restarts the transcript.
    pub fn run(&mut self, name: &str, script: &str) -> String {
        let shell = &mut self.machines.get_mut(name).unwrap().shell;
        shell.transcript.clear();
        shell.run(script);
        shell.transcript.clone()
    }

    /// Calls [`Operator::run`] for every replica whose machine is not down.
    pub fn run_everywhere(&mut self, script: &str) {
        for name in self.reachable("every replica") {
            self.run(&name, script);
        }
    }
}

/// A shell that exits at the first failed command.
struct Shell {
    /// Dropping it also kills the replicas that the shell started.
    _child: Guarded,
    stdin: ChildStdin,
    lines: Receiver<String>,
    transcript: String,
}

impl Shell {
    fn start(mut command: Command, programs: &Path) -> Self {
        let replink = Path::new(env!("CARGO_BIN_EXE_replink")).parent().unwrap();
        let path = format!("{}:{}:{}", programs.display(), replink.display(), std::env::var("PATH").unwrap());
        command
            .env("PATH", path)
            .env_remove(SECRET_VARIABLE)
            .env_remove("REPLINK_LOG")
            .env_remove("RUST_LOG");
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn_guarded().unwrap();
        let mut stdin = child.stdin.take().unwrap();
        stdin.write_all(b"exec 2>&1\nset -eu\n").unwrap();
        let (sender, lines) = channel();
        let stdout = BufReader::new(child.stdout.take().unwrap());
        thread::spawn(move || {
            for line in stdout.lines().map_while(Result::ok) {
                let _ = sender.send(line);
            }
        });
        Self { _child: child, stdin, lines, transcript: String::new() }
    }

    fn run(&mut self, script: &str) {
        self.submit(script);
        self.wait();
    }

    fn submit(&mut self, script: &str) {
        self.transcript.extend(["$ ", script]);
        // The redirection keeps commands from reading the next script. The status check is needed because
        // `set -e` ignores a failed `&&` list.
        write!(self.stdin, "{{\n{script}\n}} </dev/null\n[ $? = 0 ]\necho '{DONE}'\n").unwrap();
    }

    fn wait(&mut self) {
        // A rotation has several waits in sequence.
        let deadline = Instant::now() + TEST_TIMEOUT * 2;
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            match self.lines.recv_timeout(left) {
                Ok(line) if line == DONE => return,
                Ok(line) => self.transcript.extend([&line, "\n"]),
                Err(error) => panic!("a step failed or timed out ({error}):\n{}", self.transcript),
            }
        }
    }
}
