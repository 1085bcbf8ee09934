//! [`Cluster`]: the files of three replicas, and the commands that run and operate them.

use std::fmt::Write as _;
use std::fs::{self, File, Permissions};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::{Command, Output};
use std::sync::LazyLock;
use std::thread;
use std::time::Duration;

use replink_compio::transport::config::SECRET_VARIABLE;
use replink_tests::children::{Guard, Guarded};
use replink_tests::free_addresses::free_addresses;
use replink_tests::packages::build_cli;
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

pub(crate) const REPLICAS: [u8; 3] = [0, 1, 2];

/// The lines of `[cluster.auth]` for the key that the cluster begins with.
pub(crate) const OLD_KEY: &str = "shared_secret_file = \"old.key\"";

pub(crate) const ENTRY_BYTES: usize = 4096;

static CLI: LazyLock<PathBuf> = LazyLock::new(build_cli);

/// Waits for a condition that costs a request or a process to check.
pub(crate) fn wait_until(what: &str, mut is_done: impl FnMut() -> bool) {
    replink_tests::shard_threads::wait_until(what, || {
        thread::sleep(Duration::from_millis(100));
        is_done()
    });
}

#[derive(Clone, Copy)]
pub(crate) struct Tuning<'a> {
    pub(crate) polling: bool,
    pub(crate) store_millis: u64,
    /// The lines of `[cluster.link]`, apart from the sizes of the sockets' buffers.
    pub(crate) link: &'a str,
}

impl Default for Tuning<'_> {
    /// Short queues, and a timeout that no test reaches.
    fn default() -> Self {
        let link = "send_queue_frames = 16\nheartbeat_interval = \"200ms\"\nheartbeat_timeout = \"1h\"";
        Self { polling: false, store_millis: 5, link }
    }
}

pub(crate) struct Cluster {
    directory: TempDir,
    /// The program that [`Cluster::start`] runs.
    pub(crate) program: &'static str,
    pub(crate) addresses: Vec<SocketAddr>,
    pub(crate) metrics: Vec<SocketAddr>,
}

impl Cluster {
    /// Writes two keys, and a file for each replica with the lines of `[cluster.auth]` that `auth` has for
    /// it.
    pub(crate) fn new(tuning: Tuning<'_>, auth: [&str; 3]) -> Self {
        let mut addresses = free_addresses(6);
        let metrics = addresses.split_off(3);
        let program = env!("CARGO_BIN_EXE_own-bus");
        let cluster = Self { directory: tempfile::tempdir().unwrap(), program, addresses, metrics };
        for name in ["old.key", "new.key"] {
            cluster.write(name, &cluster.replink(&["keygen"]).stdout);
        }
        let Tuning { polling, store_millis, link } = tuning;
        for (replica, auth) in REPLICAS.into_iter().zip(auth) {
            let mut text = format!(
                "[server]\nentry_bytes = {ENTRY_BYTES}\nstore_millis = {store_millis}\npolling = {polling}\n\
                 [cluster]\nname = \"orders\"\n[cluster.auth]\n{auth}\n\
                 [cluster.link]\nsend_buffer_size = \"64KiB\"\nreceive_buffer_size = \"64KiB\"\n{link}\n"
            );
            for (id, (address, metrics)) in cluster.addresses.iter().zip(&cluster.metrics).enumerate() {
                let ports = format!("{{ replica = {}, metrics = {} }}", address.port(), metrics.port());
                writeln!(text, "[[cluster.nodes]]\nreplica_id = {id}\nip = \"127.0.0.1\"\nports = {ports}")
                    .unwrap();
            }
            cluster.write(&format!("{replica}.toml"), text.as_bytes());
        }
        cluster
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub(crate) fn write(&self, name: &str, content: &[u8]) {
        fs::write(self.path(name), content).unwrap();
        fs::set_permissions(self.path(name), Permissions::from_mode(0o600)).unwrap();
    }

    /// Replaces the file of each of the `replicas`, which never see half of it.
    pub(crate) fn configure(&self, replicas: &[u8], text: &str) {
        for replica in replicas {
            self.write("next.toml", text.as_bytes());
            fs::rename(self.path("next.toml"), self.path(&format!("{replica}.toml"))).unwrap();
        }
    }

    /// Starts the example as `replica`.
    pub(crate) fn start(&self, replica: u8) -> Server {
        let output = self.path(&format!("{replica}.out"));
        let log = File::create(&output).unwrap();
        let mut command = Command::new(self.program);
        command
            .arg(self.path(&format!("{replica}.toml")))
            .arg(replica.to_string())
            .env_remove(SECRET_VARIABLE);
        command.stdout(log.try_clone().unwrap()).stderr(log);
        Server { process: command.spawn_guarded().unwrap(), output }
    }

    pub(crate) fn replink(&self, arguments: &[&str]) -> Output {
        let mut command = Command::new(&*CLI);
        command.args(arguments).current_dir(self.directory.path()).env_remove(SECRET_VARIABLE);
        command.output_guarded().unwrap()
    }

    /// Runs `replink status` against `replica`.
    pub(crate) fn status(&self, replica: u8, options: &[&str]) -> Output {
        let metrics = self.metrics[usize::from(replica)].to_string();
        self.replink(&[&["status", "--metrics", &metrics], options].concat())
    }

    /// Returns the metrics of `replica`, or nothing if it does not answer yet.
    pub(crate) fn page(&self, replica: u8) -> String {
        let mut page = String::new();
        if let Ok(mut stream) = TcpStream::connect(self.metrics[usize::from(replica)]) {
            let _ = stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n");
            let _ = stream.read_to_string(&mut page);
        }
        page.split_once("\r\n\r\n").map_or_default(|(_, body)| body.to_owned())
    }

    /// Returns the sum of the series of `replica` that begin with `prefix`.
    pub(crate) fn sum(&self, replica: u8, prefix: &str) -> u64 {
        let page = self.page(replica);
        let series = page.lines().filter(|line| line.starts_with(prefix));
        series.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum()
    }

    pub(crate) fn wait_for_links(&self) {
        for replica in REPLICAS {
            wait_until("a replica has both of its links", || self.sum(replica, "replink_peer_up{") == 2);
        }
    }
}

/// A running process of the example.
pub(crate) struct Server {
    process: Guarded,
    output: PathBuf,
}

impl Server {
    pub(crate) fn stop(&self) {
        kill_process(Pid::from_child(&self.process), Signal::TERM).unwrap();
    }

    pub(crate) fn printed(&self) -> String {
        fs::read_to_string(&self.output).unwrap()
    }

    /// Waits for the process to end, and returns all that it has printed.
    pub(crate) fn finish(mut self) -> String {
        self.process.wait().unwrap();
        self.printed()
    }
}
