//! The HTTP endpoint for one node's metrics and health checks.

mod listener;
mod server;

use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpListener, ToSocketAddrs};
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use prometheus_client::encoding::prometheus_text;
use prometheus_client::registry::Registry;
use replink_transport::internals::{is_public, start_thread};
use tokio::sync::oneshot;

pub use self::listener::{InvalidListenAddress, parse_listen_address};
use self::server::{Pages, Server};
use crate::Monitor;

/// How often [`MetricsServer::bind_when_released`] tries the port.
const BIND_RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// A bound port that will serve `/metrics`, `/healthz` and `/readyz`, without authentication.
///
/// Bind it before starting the node, so that a port conflict stops the process before it has links. The
/// server runs on its own thread, and so keeps answering while the application is stalled. It limits the
/// number, size and duration of requests.
#[derive(Debug)]
pub struct MetricsServer {
    server: Server,
    address: SocketAddr,
    registry: Registry,
}

impl MetricsServer {
    /// Listens on `address`. `[::]` accepts both IPv4 and IPv6, and also works on a host without IPv6.
    ///
    /// # Errors
    ///
    /// Fails if the address does not resolve or cannot be bound.
    pub fn bind(address: impl ToSocketAddrs) -> io::Result<Self> {
        Self::from_listener(listener::bind(address)?)
    }

    /// Like [`Self::bind`], but blocks for up to `timeout` while the port is in use.
    ///
    /// In a hot upgrade the successor calls this, and the predecessor drops its [`RunningServer`].
    ///
    /// # Errors
    ///
    /// The same as [`Self::bind`].
    pub fn bind_when_released(address: impl ToSocketAddrs, timeout: Duration) -> io::Result<Self> {
        let (started, addresses) = (Instant::now(), address.to_socket_addrs()?.collect::<Vec<_>>());
        loop {
            match Self::bind(&*addresses) {
                Err(error) if error.kind() == ErrorKind::AddrInUse && started.elapsed() < timeout => {
                    thread::sleep(BIND_RETRY_INTERVAL);
                }
                result => return result,
            }
        }
    }

    /// Uses a listener that the caller has bound or inherited.
    ///
    /// # Errors
    ///
    /// Fails if the process is out of file descriptors.
    pub fn from_listener(listener: TcpListener) -> io::Result<Self> {
        let address = listener.local_addr()?;
        Ok(Self { server: Server::new(listener)?, address, registry: Registry::default() })
    }

    /// Also serves the application's own metrics. Do not register the [`Monitor`] in `registry`;
    /// [`Self::start`] does that.
    pub fn with_registry(self, registry: Registry) -> Self {
        Self { registry, ..self }
    }

    /// Returns the bound address.
    pub fn local_address(&self) -> SocketAddr {
        self.address
    }

    /// Returns a warning if the address may be reachable from untrusted networks. [`Self::start`] logs it.
    pub fn warning(&self) -> Option<String> {
        exposure_warning(self.address)
    }

    /// Serves requests on a new thread, until the returned value is dropped.
    ///
    /// # Errors
    ///
    /// Fails if the thread cannot be started.
    pub fn start(self, monitor: &Monitor) -> io::Result<RunningServer> {
        if let Some(warning) = self.warning() {
            tracing::warn!(name: replink_transport::internals::LOGGED_EVENT, "{warning}");
        }
        let Self { server, address, mut registry } = self;
        tracing::info!(%address, "serving metrics");
        monitor.register(&mut registry);
        let pages = Arc::new(NodePages { monitor: monitor.clone(), registry });
        let (stop, stopped) = oneshot::channel();
        let serve = move || server.serve(pages, stopped);
        let thread = start_thread("metrics", serve)?;
        Ok(RunningServer { address, running: Some((stop, thread)) })
    }
}

/// A started [`MetricsServer`]. Dropping it closes its connections and releases the port.
#[derive(Debug)]
#[must_use = "the server stops when this is dropped"]
pub struct RunningServer {
    address: SocketAddr,
    /// `None` only during the drop.
    running: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
}

impl RunningServer {
    /// Returns the bound address.
    pub fn local_address(&self) -> SocketAddr {
        self.address
    }
}

impl Drop for RunningServer {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.running.take() {
            drop(stop);
            let _ = thread.join();
        }
    }
}

fn exposure_warning(address: SocketAddr) -> Option<String> {
    let ip = address.ip().to_canonical();
    let from = if ip.is_unspecified() {
        "all of this machine's addresses"
    } else if is_public(ip) {
        "a public address"
    } else {
        return None;
    };
    Some(format!(
        "metrics are served on {from}, {address}, without authentication; use a loopback or management \
         address, or restrict access with a firewall"
    ))
}

/// The sources of a node's metrics and health checks.
struct NodePages {
    monitor: Monitor,
    registry: Registry,
}

impl Pages for NodePages {
    fn metrics(&self) -> Result<String, std::fmt::Error> {
        let mut text = String::new();
        prometheus_text::encode(&mut text, &self.registry).map(|()| text)
    }

    fn healthy(&self) -> Result<(), String> {
        self.monitor.source().node().map_or(Ok(()), crate::healthy).map_err(|error| error.to_string())
    }

    fn ready(&self) -> Result<(), String> {
        self.monitor.ready()
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::TcpStream;

    use super::*;

    #[test]
    fn wildcard_and_public_addresses_get_a_warning() {
        for (address, warned) in [
            ("0.0.0.0:9400", Some("on all of this machine's addresses, 0.0.0.0:9400,")),
            ("[::]:9400", Some("on all of this machine's addresses, [::]:9400,")),
            ("8.8.8.8:9400", Some("on a public address, 8.8.8.8:9400,")),
            ("[::ffff:8.8.8.8]:9400", Some("on a public address")),
            ("[2606:4700::1]:9400", Some("on a public address")),
            ("127.0.0.1:9400", None),
            ("[::1]:9400", None),
            ("10.0.0.1:9400", None),
            ("[fd00::1]:9400", None),
        ] {
            let warning = exposure_warning(address.parse().unwrap());
            assert_eq!(warning.is_some(), warned.is_some(), "{address}: {warning:?}");
            let warning = warning.unwrap_or_default();
            assert!(warning.contains(warned.unwrap_or_default()), "{address}: {warning}");
        }
    }

    fn get(address: SocketAddr, page: &str) -> String {
        let mut stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(120))).unwrap();
        write!(stream, "GET {page} HTTP/1.1\r\n\r\n").unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).unwrap();
        answer
    }

    /// The test thread runs the shard, so the shard stalls whenever the test stops polling.
    #[test]
    fn healthz_reports_a_stalled_shard_and_its_recovery() {
        let mut shard = crate::fixtures::lone_shard();
        let server =
            MetricsServer::bind("127.0.0.1:0").unwrap().start(&Monitor::new(shard.handle())).unwrap();
        let address = server.local_address();
        for _ in 0..2 {
            let deadline = Instant::now() + Duration::from_secs(120);
            loop {
                while shard.poll(Some(Duration::ZERO)).unwrap().next().is_some() {}
                let answer = get(address, "/healthz");
                if answer.starts_with("HTTP/1.1 200") && answer.ends_with("\r\nok\n") {
                    break;
                }
                assert!(Instant::now() < deadline, "{answer}");
            }
            let stuck = loop {
                let answer = get(address, "/healthz");
                if answer.starts_with("HTTP/1.1 503") {
                    break answer;
                }
                assert!(Instant::now() < deadline, "{answer}");
                thread::sleep(Duration::from_millis(20));
            };
            assert!(stuck.contains("shard 0 has been stalled for "), "{stuck}");
            let readiness = get(address, "/readyz");
            assert!(readiness.starts_with("HTTP/1.1 503") && readiness.contains("stalled"), "{readiness}");
            // The metrics must show the current stall, not the last completed iteration.
            let metrics = get(address, "/metrics");
            let last_turn = metrics.lines().find(|line| line.starts_with("replink_shard_last_turn_seconds{"));
            let last_turn: f64 = last_turn.unwrap().rsplit_once(' ').unwrap().1.parse().unwrap();
            assert!(last_turn > 1.0 && metrics.contains("\nreplink_healthy 0\n"), "{metrics}");
        }
    }
}
