//! Tests of whole nodes that need private parts, and the helpers that they share.

mod bind;
mod host_names;
#[cfg(target_os = "linux")]
mod socket_options;

use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;
use std::time::Duration;

use zeroize::Zeroizing;

use crate::config::{Config, SecretFileError, Sources};

/// The deadline for conditions that a working build meets quickly.
const DEADLINE: Duration = Duration::from_secs(120);

struct NoSources;

impl Sources for NoSources {
    fn environment(&self, _: &str) -> Option<Zeroizing<Vec<u8>>> {
        None
    }

    fn secret_file(&self, _: &Path) -> Result<Zeroizing<Vec<u8>>, SecretFileError> {
        Err(std::io::Error::from(std::io::ErrorKind::NotFound).into())
    }
}

pub(super) fn config(driver: &str) -> Config {
    let text = format!(
        "[cluster]\nname = \"orders\"\n\
         [cluster.auth]\nshared_secret = \"a-secret-for-tests-32-bytes-or-more\"\nhandshake_timeout = \"4s\"\n\
         [cluster.link]\ndriver = \"{driver}\"\nreconnect_min = \"20s\"\nreconnect_max = \"20s\"\n\
         [[cluster.nodes]]\nid = 0\naddress = \"127.0.0.1:7400\"\n\
         [[cluster.nodes]]\nid = 1\naddress = \"one.example:7401\"\n"
    );
    Config::parse(&text, Path::new("/cluster.toml"), &NoSources).unwrap()
}

fn listen() -> TcpListener {
    TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap()
}
