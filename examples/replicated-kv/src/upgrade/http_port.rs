//! Moves the HTTP port from a predecessor to its successor.
//!
//! A successor that finds its port in use must know whether the predecessor holds it, before it stops that
//! process. So each process records its address in the data directory.

use std::fs;
use std::io::{self, ErrorKind, Read};
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use replink_transport::config::open_file;
use tokio::net::TcpListener;
use tokio::time::timeout;

use super::{retry_until_released, socket_path};

/// The file that has the [`socket_stamp`] and the HTTP address of the running process.
const RECORD: &str = "upgrade.http";
const RECORD_BYTES_MAX: u64 = 256;

/// How long a successor waits for the port. The predecessor closes it before it closes the databases.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

/// Records that the process that listens on the upgrade socket in `directory` serves HTTP on `address`.
pub(super) fn record(directory: &Path, address: SocketAddr) -> io::Result<()> {
    fs::write(directory.join(RECORD), format!("{} {address}\n", socket_stamp(directory)?))
}

fn recorded(directory: &Path) -> Option<SocketAddr> {
    let file = open_file(directory.join(RECORD)).ok()?;
    let text = io::read_to_string(file.take(RECORD_BYTES_MAX)).ok()?;
    let (stamp, address) = text.strip_suffix('\n')?.split_once(' ')?;
    if stamp == socket_stamp(directory).ok()? { address.parse().ok() } else { None }
}

/// Identifies the upgrade socket. Each process creates a new one when it starts, which outdates the record of
/// the process before it.
fn socket_stamp(directory: &Path) -> io::Result<String> {
    let socket = fs::metadata(socket_path(directory))?;
    Ok(format!("{}.{:09}", socket.mtime(), socket.mtime_nsec()))
}

/// Fails if `address` would be unusable even after the process that runs in `directory` has stopped.
pub(crate) async fn check_http(address: SocketAddr, directory: &Path) -> Result<(), String> {
    let Err(error) = TcpListener::bind(address).await else { return Ok(()) };
    let may_be_released = recorded(directory).is_none_or(|held| overlaps(held, address));
    if error.kind() == ErrorKind::AddrInUse && may_be_released {
        Ok(())
    } else {
        Err(failure(address, &error))
    }
}

fn overlaps(a: SocketAddr, b: SocketAddr) -> bool {
    let has_wildcard = a.ip().is_unspecified() || b.ip().is_unspecified();
    a.port() == b.port() && (has_wildcard || a.ip().to_canonical() == b.ip().to_canonical())
}

/// Opens the port. A successor does this before it takes the links, because that step reports the upgrade as
/// a success.
pub(crate) async fn bind_http(address: SocketAddr, is_successor: bool) -> Result<TcpListener, String> {
    let bind = async || TcpListener::bind(address).await;
    if is_successor && let Ok(Ok(listener)) = timeout(RELEASE_TIMEOUT, retry_until_released(bind)).await {
        return Ok(listener);
    }
    bind().await.map_err(|error| failure(address, &error))
}

fn failure(address: SocketAddr, error: &io::Error) -> String {
    format!("cannot serve HTTP on {address}: {error}")
}
