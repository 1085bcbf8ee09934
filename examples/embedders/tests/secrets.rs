//! Puts a secret into each setting that takes a secret or a path, and onto lines with syntax errors. No
//! output may then contain it.
#![cfg(target_os = "linux")]
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::fmt::Write as _;
use std::fs::{self, File, Permissions};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::process::Command;

use figment::Figment;
use figment::providers::{Format, Toml};
use replink_tests::children::{Guard, Guarded};
use replink_tests::fixtures::SECRET;
use replink_tests::free_addresses::free_addresses;
use replink_tests::packages::build_cli;
use replink_tests::shard_threads::wait_until;
use replink_transport::config::{ClusterSettings, Config};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

const KEY_FILE: &str = "shared_secret_file = 'cluster.key'";

/// Contents of `[cluster.auth]`, in which `SECRET` stands for the secret.
const VALID: [&str; 2] =
    ["shared_secret = 'SECRET'", "shared_secret_file = 'cluster.key'\naccept_secrets = ['SECRET']"];
const INVALID: [&str; 13] = [
    "shared_secret_file = 'SECRET'",
    "shared_secret_file = 'cluster.key'\naccept_secret_files = ['cluster.key', 'SECRET']",
    "shared_secret_file = 'cluster.key'\naccept_secret_files = 'cluster.key,SECRET'",
    "pairwise = 'SECRET'",
    "shared_secret = ['SECRET']",
    "shared_secret = SECRET",
    "shared_secret = 'SECRET\n'",
    "shared_secret =\n'SECRET'",
    "shared_secret = 'SECRET'\nshared_secret = 'SECRET'",
    "shared_secret: 'SECRET'",
    "shared_secret = 'SECRET' // new",
    "accept_secrets = ['SECRET' 'SECRET']",
    "SECRET",
];

#[derive(Clone, Copy, Debug)]
enum Loader {
    /// `Config::load`, in `replink serve`.
    Replink,
    Figment,
}

/// The machine of one replica, with a stand-in for systemd.
struct Host {
    directory: TempDir,
    address: SocketAddr,
    metrics: SocketAddr,
    systemd: UnixDatagram,
    /// All that systemd has received.
    notifications: String,
}

impl Host {
    fn new(auth: &str) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let systemd = UnixDatagram::bind(directory.path().join("notify")).unwrap();
        systemd.set_nonblocking(true).unwrap();
        let addresses = free_addresses(2);
        let host = Self {
            directory,
            address: addresses[0],
            metrics: addresses[1],
            systemd,
            notifications: String::new(),
        };
        host.replace("cluster.key", SECRET);
        host.configure(auth);
        host
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn replace(&self, name: &str, content: &[u8]) {
        fs::write(self.path("new"), content).unwrap();
        fs::set_permissions(self.path("new"), Permissions::from_mode(0o600)).unwrap();
        fs::rename(self.path("new"), self.path(name)).unwrap();
    }

    fn configure(&self, auth: &str) {
        let nodes = format!("nodes = [{{ id = 0, address = '{}' }}]", self.address);
        let text = format!("[cluster]\nname = 'orders'\nreplica_id = 0\n{nodes}\n[cluster.auth]\n{auth}\n");
        self.replace("server.toml", text.as_bytes());
    }

    fn start(&self, loader: Loader, cli: &Path) -> Guarded {
        let metrics = self.metrics.to_string();
        let (program, options): (_, &[&str]) = match loader {
            Loader::Replink => (cli, &["serve", "--metrics", &metrics, "--config"]),
            Loader::Figment => (Path::new(env!("CARGO_BIN_EXE_figment-server")), &[]),
        };
        let log = File::create(self.path("log")).unwrap();
        Command::new(program)
            .args(options)
            .arg(self.path("server.toml"))
            .env_clear()
            .envs([("ORDERS_METRICS", metrics.as_str()), ("REPLINK_LOG", "trace")])
            .env("NOTIFY_SOCKET", self.path("notify"))
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .spawn_guarded()
            .unwrap()
    }

    /// Waits until systemd has received `READY=1`, which follows the start and each reload.
    fn wait_until_ready(&mut self) {
        wait_until("the server is ready", || {
            let mut buffer = [0; 8192];
            let len = self.systemd.recv(&mut buffer).unwrap_or(0);
            let text = String::from_utf8_lossy(&buffer[..len]);
            self.notifications += &text;
            text.contains("READY=1")
        });
    }

    /// Returns the metrics, and what `replink status` makes of them.
    fn reports(&self, cli: &Path) -> String {
        let mut connection = TcpStream::connect(self.metrics).unwrap();
        connection.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").unwrap();
        let mut page = String::new();
        connection.read_to_string(&mut page).unwrap();
        let status = Command::new(cli)
            .args(["status", "--metrics", &self.metrics.to_string()])
            .output_guarded()
            .unwrap();
        format!("{page}{status:?}")
    }

    /// Returns all that a server could print of the file's settings, or of their errors.
    fn printed_settings(&self) -> String {
        let file = self.path("server.toml");
        let mut text = format!("{:?}", Config::load(&file));
        if let Ok(settings) =
            Figment::from(Toml::file(&file).search(false)).extract_inner::<ClusterSettings>("cluster")
        {
            let config = Config::loader().build_for_file(&settings, &file);
            write!(text, "{settings:?} {} {config:?}", serde_json::to_string(&settings).unwrap()).unwrap();
        }
        text
    }

    fn log(&self) -> String {
        fs::read_to_string(self.path("log")).unwrap()
    }
}

fn signal(server: &Guarded, signal: Signal) {
    kill_process(Pid::from_child(server), signal).unwrap();
}

#[test]
fn no_output_has_the_secret_at_the_start_or_after_a_reload() {
    let cli = build_cli();
    let secret =
        String::from_utf8(Command::new(&cli).arg("keygen").output_guarded().unwrap().stdout).unwrap();
    let secret = secret.trim_end();
    for loader in [Loader::Replink, Loader::Figment] {
        for template in VALID.into_iter().chain(INVALID) {
            let is_valid = VALID.contains(&template);
            let auth = template.replace("SECRET", secret);
            let assert_hidden = |output: &str| {
                assert!(!output.contains(&secret[..16]), "{loader:?} with {template:?}: {output}");
            };

            let mut host = Host::new(&auth);
            assert_hidden(&host.printed_settings());
            let mut server = host.start(loader, &cli);
            if !is_valid {
                wait_until("the server has refused its file", || server.try_wait().unwrap().is_some());
                let error = host.log();
                assert_hidden(&error);
                assert!(
                    ["line ", "server.toml:", "cluster.auth."].iter().any(|place| error.contains(place)),
                    "{error}"
                );
                host.configure(KEY_FILE);
                server = host.start(loader, &cli);
            }
            host.wait_until_ready();

            host.configure(&auth);
            signal(&server, Signal::HUP);
            let result = format!("replink_last_reload_successful {}", u8::from(is_valid));
            // A watcher may first report a reload of the earlier file.
            wait_until("the reload has a result", || {
                host.wait_until_ready();
                let reports = host.reports(&cli);
                assert_hidden(&reports);
                reports.contains(&result)
            });
            signal(&server, Signal::TERM);
            wait_until("the server has stopped", || server.try_wait().unwrap().is_some());
            assert_hidden(&host.notifications);
            assert_hidden(&host.log());
        }
    }
}
