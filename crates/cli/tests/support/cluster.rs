//! A temporary directory with a `cluster.toml` and key files.

use std::fs::{self, OpenOptions};
use std::io::Write;
use std::net::SocketAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use replink_tests::fixtures::SECRET;
use replink_tests::free_addresses::free_addresses;

/// The configuration files and replica addresses of a test cluster named `orders`.
pub struct Cluster {
    directory: tempfile::TempDir,
    pub addresses: Vec<SocketAddr>,
    allows_plaintext: bool,
}

impl Cluster {
    /// Creates three replicas on free loopback ports, with the secret in `cluster.key`. `auth` and `link` are
    /// extra lines for `[cluster.auth]` and `[cluster.link]`.
    pub fn new(auth: &str, link: &str) -> Self {
        let cluster = Self::of(free_addresses(3));
        cluster.write_config(&format!("shared_secret_file = \"cluster.key\"\n{auth}"), link);
        cluster
    }

    /// Like [`Cluster::new`], for replicas that link with a scripted peer, which does not seal. Each of its
    /// configurations allows that.
    pub fn for_scripted_peers(auth: &str, link: &str) -> Self {
        let cluster = Self { allows_plaintext: true, ..Self::of(free_addresses(3)) };
        cluster.write_config(&format!("shared_secret_file = \"cluster.key\"\n{auth}"), link);
        cluster
    }

    /// Creates a cluster with these addresses. Writes `cluster.key`, but no configuration.
    pub fn of(addresses: Vec<SocketAddr>) -> Self {
        let cluster = Self { directory: tempfile::tempdir().unwrap(), addresses, allows_plaintext: false };
        cluster.write_secret("cluster.key", SECRET);
        cluster
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub fn config(&self) -> PathBuf {
        self.path("cluster.toml")
    }

    pub fn write_config(&self, auth: &str, link: &str) {
        write_private(&self.config(), self.toml("orders", auth, link).as_bytes());
    }

    /// Writes a separate configuration for one replica and returns its path.
    pub fn write_config_of(&self, replica: u8, auth: &str, link: &str) -> PathBuf {
        let path = self.path(&format!("replica-{replica}.toml"));
        write_private(&path, self.toml("orders", auth, link).as_bytes());
        path
    }

    /// Writes a configuration without `source`, for replicas on separate hosts that each dial from their own
    /// address.
    pub fn write_for_hosts(&self, auth: &str, link: &str) {
        let toml = self.toml("orders", auth, link);
        let toml: String = toml.split_inclusive('\n').filter(|line| !line.starts_with("source")).collect();
        write_private(&self.config(), toml.as_bytes());
    }

    pub fn toml(&self, name: &str, auth: &str, link: &str) -> String {
        let link = if self.allows_plaintext { &format!("sealed = \"optional\"\n{link}") } else { link };
        let addresses = self.addresses.iter().enumerate();
        let node = |(id, address)| format!("[[cluster.nodes]]\nid = {id}\naddress = \"{address}\"\n");
        let nodes: String = addresses.map(node).collect();
        // Dial from a roster address, as a replica on its own host would.
        let source = self.addresses[0].ip();
        format!(
            "[cluster]\nname = \"{name}\"\nsource = \"{source}\"\n[cluster.auth]\n{auth}\n[cluster.link]\n{link}\n{nodes}"
        )
    }

    pub fn write_secret(&self, name: &str, secret: &[u8]) {
        write_private(&self.path(name), secret);
    }
}

fn write_private(path: &Path, bytes: &[u8]) {
    let _ = fs::remove_file(path);
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path).unwrap();
    file.write_all(bytes).unwrap();
}
