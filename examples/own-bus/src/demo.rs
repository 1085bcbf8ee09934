//! Runs the three replicas of `server.toml` in one process, with a new key and on free ports.

use std::fs::{self, OpenOptions};
use std::io::Write;
use std::net::TcpListener;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::Arc;
use std::thread;

use replink_compio::transport::{ReplicaId, secret_bytes};

use crate::{Failure, server};

pub(crate) fn run() -> Result<(), Failure> {
    let directory = tempfile::tempdir()?;
    write_key(&directory.path().join("cluster.key"))?;
    let file = directory.path().join("server.toml");
    fs::write(&file, on_free_ports(include_str!("server.toml"))?)?;

    let replicas = [0, 1, 2].map(|id| {
        let file = file.clone();
        thread::spawn(move || server::run(file, ReplicaId(id), Arc::default()))
    });
    replicas.into_iter().try_for_each(|replica| replica.join().map_err(|_| "a replica has panicked")?)
}

/// Writes a random key, as `replink keygen` would.
fn write_key(path: &Path) -> Result<(), Failure> {
    let mut key = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
    for byte in secret_bytes()?.iter() {
        write!(key, "{byte:02x}")?;
    }
    Ok(())
}

fn on_free_ports(file: &str) -> Result<String, Failure> {
    let mut text = file.to_owned();
    // The listeners stay open until all ports are chosen, so that no two are the same.
    let mut listeners = Vec::new();
    for id in 0..3 {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let ports = format!("replica = {}, metrics = 0", listener.local_addr()?.port());
        text = text.replace(&format!("replica = 909{id}, metrics = 940{id}"), &ports);
        listeners.push(listener);
    }
    Ok(text)
}
