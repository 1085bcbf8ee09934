//! Accepts HTTP connections and bounds what each client can cost.
//!
//! Clients share the process's descriptors with the links and the snapshots, so the number of connections is
//! capped. Every wait for a client has a timeout, so a stalled client cannot hold its slot forever.

use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::Router;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use rustix::process::{Resource, getrlimit};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, Sleep, sleep, timeout};

/// How long a client may take to send a request's head, to send its body, or to accept more of a response.
/// An idle connection is waiting for a head, so it is closed after this time too.
pub(super) const CLIENT_TIMEOUT: Duration = Duration::from_secs(30);

/// The maximum number of connections, however high the descriptor limit is.
const CONNECTIONS_MAX: usize = 4096;

/// The descriptors that a replica needs before it has any client: databases, listeners and the runtime.
const BASE_DESCRIPTORS: u64 = 32;

/// The maximum size of a request line and its headers. hyper answers a larger head with 431.
const HEAD_BYTES_MAX: usize = 64 * 1024;

/// How long to discard input before closing a connection. Closing with unread input resets the connection,
/// which can destroy the error response that explains why the input was not read.
const LINGER_TIMEOUT: Duration = Duration::from_secs(2);

/// The pause after a failed `accept`, which would otherwise spin while the process is out of descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// The minimum time between warnings about connections that were not served.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// The limits on HTTP clients.
#[derive(Clone, Copy)]
pub(super) struct Limits {
    connections: usize,
    timeout: Duration,
}

impl Limits {
    /// Gives clients half of the process's spare descriptors, and leaves the rest for links and snapshots.
    pub(super) fn for_this_process() -> Self {
        let descriptors = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        let share = usize::try_from(descriptors.saturating_sub(BASE_DESCRIPTORS) / 2).unwrap_or(usize::MAX);
        Self { connections: share.clamp(1, CONNECTIONS_MAX), timeout: CLIENT_TIMEOUT }
    }
}

/// Serves `router` until `stop` completes, then finishes the requests in flight.
///
/// At the cap, new connections are accepted and closed, so their clients fail at once instead of waiting in
/// the backlog. Dropping the future closes all connections.
pub(super) async fn serve(
    listener: TcpListener,
    router: Router,
    limits: Limits,
    stop: impl Future<Output = ()>,
) {
    let (announce_stop, stopping) = watch::channel(false);
    let mut connections = JoinSet::new();
    let mut next_warning = Instant::now();
    let mut warn = |problem: String| {
        if Instant::now() >= next_warning {
            next_warning = Instant::now() + WARNING_INTERVAL;
            tracing::warn!("{problem}");
        }
    };
    let mut stop = pin!(stop);
    loop {
        let accepted = tokio::select! {
            () = &mut stop => break,
            accepted = listener.accept() => accepted,
        };
        // Forget the connections that have closed, so that `len` counts only open ones.
        while connections.try_join_next().is_some() {}
        match accepted {
            Ok((stream, _)) if connections.len() < limits.connections => {
                connections.spawn(serve_connection(stream, router.clone(), limits.timeout, stopping.clone()));
            }
            Ok(_) => warn(format!(
                "closing new HTTP connections: {} are open, which is the limit",
                limits.connections
            )),
            Err(error) => {
                warn(format!("cannot accept an HTTP connection: {error}"));
                sleep(ACCEPT_BACKOFF).await;
            }
        }
    }
    drop(listener);
    announce_stop.send_replace(true);
    while connections.join_next().await.is_some() {}
}

async fn serve_connection(
    stream: TcpStream,
    router: Router,
    client_timeout: Duration,
    mut stopping: watch::Receiver<bool>,
) {
    let mut stream = WriteTimeout { stream, timeout: client_timeout, stalled: None };
    let result = {
        let mut connection = pin!(
            http1::Builder::new()
                .timer(TokioTimer::new())
                .header_read_timeout(client_timeout)
                .max_buf_size(HEAD_BYTES_MAX)
                .serve_connection(TokioIo::new(&mut stream), TowerToHyperService::new(router))
        );
        tokio::select! {
            result = &mut connection => result,
            _ = stopping.changed() => {
                connection.as_mut().graceful_shutdown();
                let _ = connection.await;
                return;
            }
        }
    };
    if let Err(error) = result {
        tracing::debug!("HTTP connection failed: {error}");
        // Only a parse error leaves a response for the client to read.
        if !error.is_parse() {
            return;
        }
    }
    let mut sink = tokio::io::sink();
    tokio::select! {
        _ = timeout(LINGER_TIMEOUT, tokio::io::copy(&mut stream, &mut sink)) => {}
        _ = stopping.changed() => {}
    }
}

/// A TCP stream whose writes fail once they have made no progress for `timeout`. hyper has no such timeout.
struct WriteTimeout {
    stream: TcpStream,
    timeout: Duration,
    /// Runs while a write is blocked.
    stalled: Option<Pin<Box<Sleep>>>,
}

impl AsyncRead for WriteTimeout {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl AsyncWrite for WriteTimeout {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let Self { stream, timeout, stalled } = &mut *self;
        if let Poll::Ready(result) = Pin::new(stream).poll_write_vectored(cx, slices) {
            *stalled = None;
            return Poll::Ready(result);
        }
        ready!(stalled.get_or_insert_with(|| Box::pin(sleep(*timeout))).as_mut().poll(cx));
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use axum::routing::get;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    const DEADLINE: Duration = Duration::from_secs(20);

    /// Starts a server with a single slot and a short timeout.
    async fn start() -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let router = Router::new()
            .route("/", get(async || "hello"))
            .route("/large", get(async || vec![0_u8; 64 * 1024 * 1024]));
        let limits = Limits { connections: 1, timeout: Duration::from_millis(300) };
        tokio::spawn(serve(listener, router, limits, std::future::pending()));
        address
    }

    async fn is_served(address: SocketAddr) -> bool {
        let mut stream = TcpStream::connect(address).await.unwrap();
        let mut response = String::new();
        stream.write_all(b"GET / HTTP/1.1\r\nconnection: close\r\n\r\n").await.is_ok()
            && stream.read_to_string(&mut response).await.is_ok()
            && response.ends_with("hello")
    }

    #[tokio::test]
    async fn stalled_clients_lose_their_slot() {
        for (stall, sent) in [
            ("sends nothing", ""),
            ("sends half a head", "GET / HTTP/1.1\r\nhost: "),
            ("stays idle after a request", "GET / HTTP/1.1\r\n\r\n"),
            ("does not read the response", "GET /large HTTP/1.1\r\n\r\n"),
        ] {
            let address = start().await;
            let mut stalled = TcpStream::connect(address).await.unwrap();
            stalled.write_all(sent.as_bytes()).await.unwrap();
            let slot_is_freed = async {
                while !is_served(address).await {
                    sleep(Duration::from_millis(20)).await;
                }
            };
            assert!(timeout(DEADLINE, slot_is_freed).await.is_ok(), "a client that {stall} kept its slot");
        }
    }

    #[tokio::test]
    async fn trickling_a_head_does_not_extend_the_timeout() {
        let mut stream = TcpStream::connect(start().await).await.unwrap();
        stream.write_all(b"GET /").await.unwrap();
        let trickle = async {
            while stream.write_all(b"a").await.is_ok() {
                sleep(Duration::from_millis(20)).await;
            }
        };
        timeout(DEADLINE, trickle).await.expect("the server closes the connection");
    }
}
