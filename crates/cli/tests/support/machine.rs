//! [`Machine`]: the directory, the shell and the service manager of one replica in the manual's procedures.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use replink_tests::children::{Guard, Guarded};
use replink_tests::shard_threads::wait_until;
use replink_transport::ReplicaId;

use super::process::{finish, replink, send_signal};
use super::streaming_server::StreamingServer;

pub struct Machine {
    pub id: u8,
    /// Its parent has the stand-ins for programs such as `scp`.
    pub folder: PathBuf,
    pub metrics: SocketAddr,
    /// Whether the steps skip this machine.
    pub is_down: bool,
    /// The commands of its shells, and their output.
    pub transcript: String,
    shell: fn() -> Command,
    service: Option<Service>,
}

enum Service {
    Process(Guarded),
    Streaming(StreamingServer),
}

impl Machine {
    pub fn new(id: u8, folder: PathBuf, metrics: SocketAddr, shell: fn() -> Command) -> Self {
        fs::create_dir_all(folder.join("keys")).unwrap();
        File::create(folder.join("events.json")).unwrap();
        Self { id, folder, metrics, is_down: false, transcript: String::new(), shell, service: None }
    }

    /// Runs `script` in a new shell, and returns whether it has succeeded. As at a terminal, only its last
    /// command decides that.
    pub fn try_run(&mut self, script: &str) -> bool {
        let finished = finish(&mut self.command(&format!("exec 2>&1\n{script}")));
        self.transcript.extend(["$ ", script.trim_end(), "\n", &finished.stdout, "\n"]);
        finished.status.success()
    }

    /// Starts `command` as the replica, and waits until it answers.
    pub fn start(&mut self, command: &str) {
        let script = format!("exec >> events.json 2>> log\nexec {command}");
        let mut process = self.command(&script).spawn_guarded().unwrap();
        wait_until("the replica answers", || {
            assert_eq!(
                process.try_wait().unwrap(),
                None,
                "{:?}",
                fs::read_to_string(self.folder.join("log"))
            );
            finish(replink().args(["status", "--wait", "1", "--metrics", &self.metrics.to_string()]))
                .status
                .success()
        });
        self.set_service(Service::Process(process));
    }

    /// Starts a [`StreamingServer`] as the replica.
    pub fn start_streaming(&mut self) {
        let server =
            StreamingServer::start(self.folder.join("cluster.toml"), ReplicaId(self.id), self.metrics);
        self.set_service(Service::Streaming(server));
    }

    fn set_service(&mut self, service: Service) {
        assert!(self.service.replace(service).is_none(), "replica {} was already running", self.id);
    }

    /// Ends the replica, if it runs. A process gets the signal with this name.
    pub fn stop(&mut self, signal: &str) {
        match self.service.take() {
            Some(Service::Process(mut process)) => {
                send_signal(process.id(), signal);
                wait_until("the replica has stopped", || process.try_wait().unwrap().is_some());
            }
            Some(Service::Streaming(server)) => server.stop(),
            None => {}
        }
    }

    /// If this replica streams, fails unless its frames arrive.
    pub fn expect_progress(&self) {
        if let Some(Service::Streaming(server)) = &self.service {
            server.expect_progress();
        }
    }

    fn command(&self, script: &str) -> Command {
        let [stand_ins, binaries] = [&self.folder, Path::new(env!("CARGO_BIN_EXE_replink"))]
            .map(|path| path.parent().unwrap().display());
        let mut shell = (self.shell)();
        shell.args(["-uc", script]).current_dir(&self.folder).stdin(Stdio::null()).env_clear();
        shell.env("PATH", format!("{stand_ins}:{binaries}:{}", std::env::var("PATH").unwrap()));
        shell.env("id", self.id.to_string()).env("metrics", self.metrics.to_string());
        shell
    }
}
