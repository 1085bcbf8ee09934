//! `replink demo`: replicates a file between local processes, checks that the traffic is encrypted, and shows
//! that impostors are rejected.
//!
//! This process starts the replicas (`cluster`), follows them (`progress`) and inspects their traffic
//! (`capture`). Each child process runs `replica`.

mod cluster;
mod impostors;
mod place;
mod progress;
mod recording;
pub(crate) mod replica;
mod replication;

use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use replink_transport::config::{ConfigErrors, open_file};
use thiserror::Error;

use crate::arguments::DemoOptions;
use crate::fail;
use crate::hex;
use crate::output;
use cluster::{Cluster, NAME};
use recording::Capture;

/// The release number that the demo's replicas send in their handshakes.
const RELEASE: u32 = 1;

/// The ways in which the demo can fail.
#[derive(Error, Debug)]
pub(crate) enum DemoError {
    #[error("{what}: {source}")]
    Io { what: String, source: io::Error },
    #[error("can't get random bytes from the operating system: {0}")]
    Entropy(#[from] replink_transport::EntropyError),
    #[error("with --driver {driver}: {problem}")]
    Driver { driver: &'static str, problem: ConfigErrors },
    #[error("replica {replica} ended unexpectedly ({status}), the replication is incomplete")]
    Died { replica: u8, status: String },
    #[error("replica {replica}: {message}")]
    Replica { replica: u8, message: String },
    #[error("interrupted")]
    Interrupted,
    #[error("no progress for {seconds} s, the replication is incomplete")]
    Stalled { seconds: u64 },
    #[error("the copy of replica {replica} differs from the original")]
    Differs { replica: u8 },
    #[error("{impostor} was not rejected as expected: {what}")]
    Impostor { impostor: &'static str, what: String },
    #[error("an eavesdropper on the links of replica 0 can read {seen}")]
    Plaintext { seen: String },
    #[error("the capture of replica 0's links is incomplete: it has only {bytes} bytes")]
    NotRecorded { bytes: u64 },
}

impl DemoError {
    fn io(what: impl Into<String>) -> impl FnOnce(io::Error) -> Self {
        let what = what.into();
        move |source| Self::Io { what, source }
    }
}

pub(crate) fn run(options: &DemoOptions) -> ExitCode {
    match demonstrate(options) {
        Ok(()) => output::report("all checks passed", ExitCode::SUCCESS),
        Err(error) => fail(format_args!("demo failed: {error}")),
    }
}

fn demonstrate(options: &DemoOptions) -> Result<(), DemoError> {
    let executable = std::env::current_exe().map_err(DemoError::io("can't find this executable"))?;
    let input = options.input.clone().unwrap_or_else(|| executable.clone());
    let size = std::fs::metadata(&input).map_err(DemoError::io(format!("{}", input.display())))?.len();
    let original = hash_file(&input)?;

    let capture = Capture::new(NAME, &input).map_err(DemoError::io(format!("{}", input.display())))?;
    let mut cluster = Cluster::prepare(&executable, options, capture)?;
    print(&format!(
        "replicating {} ({size} bytes) from replica 0 to {} others, each in its own process",
        input.display(),
        options.replicas - 1
    ))?;
    cluster.start(&input, options.frame_size)?;
    progress::watch(&mut cluster, size)?;

    let check_interrupt = || if cluster.is_interrupted() { Err(DemoError::Interrupted) } else { Ok(()) };
    for (replica, copy) in cluster.copies() {
        check_interrupt()?;
        let hash = hash_file(&copy)?;
        if hash != original {
            return Err(DemoError::Differs { replica });
        }
        print(&format!("replica {replica} holds an identical copy: blake3 {}", hex::encode(&hash)))?;
    }
    check_interrupt()?;
    for rejection in impostors::try_all(&cluster)? {
        print(&rejection)?;
    }
    check_interrupt()?;
    let capture = cluster.stop()?;
    print(&capture.verdict(size * u64::from(options.replicas - 1))?)
}

/// Prints one line of the demo's narration.
fn print(line: &str) -> Result<(), DemoError> {
    output::print_line(line).map_err(DemoError::io("can't write to stdout"))
}

fn hash_file(path: &Path) -> Result<[u8; 32], DemoError> {
    let mut hasher = blake3::Hasher::new();
    let mut file = open_file(path).map_err(DemoError::io(format!("{}", path.display())))?;
    io::copy(&mut file, &mut hasher).map_err(DemoError::io(format!("{}", path.display())))?;
    Ok(hasher.finalize().into())
}

/// Returns the path of the copy that `replica` writes.
fn copy_path(directory: &Path, replica: u8) -> PathBuf {
    directory.join(format!("copy-{replica}"))
}
