//! `replink demo`: replicates a file between local processes, checks that the traffic is encrypted, and shows
//! that impostors are rejected.
//!
//! This process starts the replicas (`cluster`), follows them (`progress`) and inspects their traffic
//! (`capture`). Each child process runs `replica`.

mod capture;
mod cluster;
mod error;
mod impostors;
mod progress;
mod protocol;
pub(crate) mod replica;

use std::io;
use std::path::Path;
use std::process::ExitCode;

use replink_transport::config::open_file;

use crate::arguments::DemoOptions;
use crate::exit::{self, fail};
use crate::output::Text;
use capture::Capture;
use cluster::{Cluster, NAME};
use error::DemoError;
use progress::print;

pub(crate) fn run(options: &DemoOptions) -> ExitCode {
    match demonstrate(options) {
        Ok(()) => exit::report(&Text::line("all checks passed"), ExitCode::SUCCESS),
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
        print(&format!("replica {replica} holds an identical copy: blake3 {}", blake3::Hash::from(hash)))?;
    }
    check_interrupt()?;
    for rejection in impostors::try_all(&cluster)? {
        print(&rejection)?;
    }
    check_interrupt()?;
    let capture = cluster.stop()?;
    print(&capture.key_agreement())?;
    print(&capture.verdict(size * u64::from(options.replicas - 1))?)
}

fn hash_file(path: &Path) -> Result<[u8; 32], DemoError> {
    let mut hasher = blake3::Hasher::new();
    let mut file = open_file(path).map_err(DemoError::io(format!("{}", path.display())))?;
    io::copy(&mut file, &mut hasher).map_err(DemoError::io(format!("{}", path.display())))?;
    Ok(hasher.finalize().into())
}
