//! [`Origin`]: where a cluster's node gets its listener, and how that node is opened.

use std::io;
use std::net::TcpListener;
#[cfg(target_os = "linux")]
use std::{mem::DropGuard, net::Shutdown, os::unix::net::UnixStream, time::Duration, time::Instant};

use replink_transport::internals::{check_external_poller, start_thread};
use replink_transport::{Config, Node, NodeOptions};
use tokio::sync::oneshot;

use super::StartError;

#[derive(Debug, Default)]
pub(super) enum Origin {
    #[default]
    Bind,
    Listener(TcpListener),
    #[cfg(target_os = "linux")]
    Predecessor(UnixStream, Duration),
}

impl Origin {
    /// Creates the node, on a thread that may block. If the future is dropped, a take-over is aborted.
    pub(super) async fn open(self, config: Config, options: NodeOptions) -> Result<Node, StartError> {
        // A successor must not find this out when it already has the links.
        check_external_poller(&config)?;
        match self {
            Self::Bind => blocking(move || Ok(Node::bind(config, options)?)).await,
            Self::Listener(listener) => {
                blocking(move || Ok(Node::with_listener(config, options, listener)?)).await
            }
            #[cfg(target_os = "linux")]
            Self::Predecessor(stream, timeout) => {
                let deadline = replink_requests::internals::deadline_after(Instant::now(), timeout);
                // If this successor gives up, it ends the hand-off, so that the predecessor keeps its links.
                let break_off = DropGuard::new(stream.try_clone()?, |stream| {
                    let _ = stream.shutdown(Shutdown::Both); // It fails only if the predecessor has closed it.
                });
                let node = blocking(move || Ok(Node::take_over(config, options, &stream, deadline)?)).await;
                drop(DropGuard::dismiss(break_off));
                node
            }
        }
    }
}

/// Runs `open` on a new thread. One of tokio's blocking pool would linger, and take a signal that the server
/// blocks after startup.
async fn blocking(
    open: impl FnOnce() -> Result<Node, StartError> + Send + 'static,
) -> Result<Node, StartError> {
    let (sender, opened) = oneshot::channel();
    start_thread("replink-open", move || drop(sender.send(open())))?;
    opened.await.map_err(io::Error::other)?
}
