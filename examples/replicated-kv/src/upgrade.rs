//! Hot upgrade: a new process takes over the running replica's data and links. Peers see no disconnect and no
//! election takes place.
//!
//! The successor connects to `upgrade.sock` in the data directory. The predecessor then stops Raft and closes
//! its databases. The successor opens them and receives the links, with any frames that arrived in the
//! meantime.

use std::io::{self, Read};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use replink_transport::node::Handle;
use tokio::net::UnixListener;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

/// The timeout for each step of an upgrade.
pub(crate) const UPGRADE_TIMEOUT: Duration = Duration::from_secs(20);

/// How often the successor retries a resource that the predecessor still holds.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// The pause after a failed `accept`, for example when the process is out of descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_secs(1);

/// The socket on which the running process waits for a successor. Holds `None` if it could not be bound.
pub(crate) struct UpgradeListener(Option<UnixListener>);

fn socket_path(directory: &Path) -> PathBuf {
    directory.join("upgrade.sock")
}

impl UpgradeListener {
    /// Listens in `directory`. The caller holds the database locks there, so any existing socket is stale.
    pub(crate) fn listen(directory: &Path) -> Self {
        let path = socket_path(directory);
        let _ = std::fs::remove_file(&path);
        let listener = UnixListener::bind(&path);
        if let Err(error) = &listener {
            tracing::warn!("hot upgrade is unavailable: cannot listen on {}: {error}", path.display());
        }
        Self(listener.ok())
    }

    /// Waits for a successor to connect.
    pub(crate) async fn accept(&self) -> tokio::net::UnixStream {
        let Some(listener) = &self.0 else { return std::future::pending().await };
        loop {
            match listener.accept().await {
                Ok((stream, _)) if is_connected(&stream).await => return stream,
                Ok(_) => tracing::warn!("a new process disconnected before it could take over"),
                Err(error) => {
                    tracing::warn!("cannot accept on the upgrade socket: {error}");
                    sleep(ACCEPT_BACKOFF).await;
                }
            }
        }
    }
}

/// Returns whether the successor is still connected. It sends nothing until it has opened the databases, so a
/// readable socket means that it has given up.
async fn is_connected(successor: &tokio::net::UnixStream) -> bool {
    let _ = timeout(RETRY_INTERVAL, successor.readable()).await;
    matches!(successor.try_read(&mut [0]), Err(error) if error.kind() == io::ErrorKind::WouldBlock)
}

/// Fails if the predecessor has closed the connection, because it exited or chose another successor.
fn check_connected(predecessor: &mut UnixStream) -> io::Result<()> {
    predecessor.set_nonblocking(true)?;
    // The predecessor sends nothing until this process requests the links.
    let read = predecessor.read(&mut [0]);
    predecessor.set_nonblocking(false)?;
    match read {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(()),
        Err(error) => Err(error),
        Ok(_) => Err(io::ErrorKind::ConnectionAborted.into()),
    }
}

/// Connects to the process running in `directory`, which makes that process stop and release its data.
pub(crate) fn connect(directory: &Path) -> io::Result<UnixStream> {
    let path = socket_path(directory);
    UnixStream::connect(&path).map_err(|error| {
        io::Error::new(
            error.kind(),
            format!("cannot take over: no replica is listening at {}: {error}", path.display()),
        )
    })
}

/// Retries `attempt` until the predecessor has released the resource, for at most [`UPGRADE_TIMEOUT`].
pub(crate) async fn retry_until_released<T>(attempt: impl AsyncFnMut() -> io::Result<T>) -> io::Result<T> {
    retry_while(|| Ok(()), attempt).await
}

/// Like [`retry_until_released`], but fails as soon as `predecessor` disconnects. Without a predecessor,
/// tries once.
pub(crate) async fn retry_while_connected<T>(
    predecessor: Option<&mut UnixStream>,
    mut attempt: impl AsyncFnMut() -> io::Result<T>,
) -> io::Result<T> {
    match predecessor {
        Some(predecessor) => retry_while(|| check_connected(predecessor), attempt).await,
        None => attempt().await,
    }
}

async fn retry_while<T>(
    mut check: impl FnMut() -> io::Result<()>,
    mut attempt: impl AsyncFnMut() -> io::Result<T>,
) -> io::Result<T> {
    let deadline = Instant::now() + UPGRADE_TIMEOUT;
    loop {
        // Check first: a successor that will never get the links must not lock the data away from the one
        // that will.
        check()?;
        match attempt().await {
            Err(_) if Instant::now() < deadline => sleep(RETRY_INTERVAL).await,
            result => return result,
        }
    }
}

/// Waits until the successor has opened the databases and requests the links.
pub(crate) async fn wait_until_ready(stream: &tokio::net::UnixStream) -> io::Result<()> {
    timeout(UPGRADE_TIMEOUT, stream.readable()).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}

/// Hands the links to the successor. The caller must keep polling the node's shard meanwhile.
pub(crate) async fn hand_over(stream: tokio::net::UnixStream, handle: Handle) -> io::Result<()> {
    let stream = stream.into_std()?;
    stream.set_nonblocking(false)?;
    let hand_off = spawn_blocking(move || handle.hand_over(&stream, Instant::now() + UPGRADE_TIMEOUT));
    let handed = hand_off.await.map_err(io::Error::other)?.map_err(io::Error::other)?;
    for lost in &handed.lost {
        tracing::warn!("a link was lost during the hand-off: {lost}");
    }
    tracing::info!("handed {} links to the new process", handed.links);
    Ok(())
}
