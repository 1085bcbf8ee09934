//! The server behind `serve --metrics`: Prometheus metrics and health checks for one node.
//!
//! `http` is the server, `exposition` lists the metrics, and `health` has the checks. `active_config` and
//! `failures` hold the state that `serve` records for them.

mod active_config;
mod exposition;
mod failures;
mod health;
mod http;
mod listener;
mod page;
mod process;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::thread;
use std::time::Instant;

use replink_transport::config::Address;
use replink_transport::node::Handle;
use replink_transport::security::is_public;

use crate::log;
use crate::output::Output;
pub(crate) use active_config::{ActiveConfig, SharedConfig};
use exposition::Snapshot;
#[cfg(test)]
pub(crate) use exposition::tests::example_page;
pub(crate) use failures::FailureLog;
pub(crate) use health::healthy;
use http::{Pages, Server};

/// A bound metrics port. [`Self::start`] serves it from one thread.
pub(crate) struct MetricsServer(Server);

impl MetricsServer {
    pub(crate) fn bind(address: &Address) -> io::Result<Self> {
        Server::new(listener::bind(address)?).map(Self)
    }

    /// Returns a warning if the address may be reachable from untrusted networks.
    pub(crate) fn warning(&self) -> Option<String> {
        exposure_warning(self.0.local_address().ok()?)
    }

    /// Spawns the thread that serves requests until the process exits.
    pub(crate) fn start(
        self,
        handle: Handle,
        shared_config: SharedConfig,
        failures: FailureLog,
        events: Output,
    ) -> io::Result<()> {
        tracing::info!(address = %self.0.local_address()?, "serving metrics");
        let pages = Arc::new(NodePages { handle, shared_config, failures, events });
        let serve = move || self.0.serve(&pages);
        thread::Builder::new().name("metrics".to_owned()).spawn(serve).map(drop)
    }
}

/// Returns the start time of `process`, computed the same way as `process_start_time_seconds`.
#[cfg(target_os = "linux")]
pub(crate) fn started_seconds(process: &procfs::process::Process) -> Option<f64> {
    process::started_seconds(&process.stat().ok()?)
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
        "metrics are served on {from}, {address}, without authentication; give --metrics a loopback or management \
         address, or restrict access with a firewall"
    ))
}

/// The sources of a node's metrics and health checks.
struct NodePages {
    handle: Handle,
    shared_config: SharedConfig,
    failures: FailureLog,
    events: Output,
}

impl Pages for NodePages {
    fn metrics(&self) -> String {
        exposition::text(Snapshot {
            stats: self.handle.stats(),
            replica: self.handle.replica(),
            active: self.shared_config.get(),
            failures: self.failures.get(),
            now: Instant::now(),
            events_dropped: self.events.dropped(),
            log_lines_dropped: log::output().map_or(0, Output::dropped),
            process: process::Usage::now(),
        })
    }

    fn healthy(&self) -> Result<(), String> {
        healthy(&self.handle.stats(), &self.shared_config.get())
    }

    fn ready(&self) -> Result<(), String> {
        health::ready(&self.handle.stats(), &self.shared_config.get())
    }
}

/// A node whose shard the test polls by hand.
#[cfg(test)]
pub(crate) mod fixtures {
    use std::net::TcpListener;
    use std::time::Duration;

    use replink_transport::config::Config;
    use replink_transport::frame::ReplicaId;
    use replink_transport::handshake::Secret;
    use replink_transport::node::{Node, NodeOptions, Shard};

    use super::{ActiveConfig, SharedConfig};

    /// The heartbeat timeout, after which the shard counts as stalled.
    pub(crate) const LONE_TIMEOUT: Duration = Duration::from_secs(1);

    /// Returns the only shard of a replica without peers.
    pub(crate) fn lone_shard() -> (Shard, SharedConfig) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let secret = Secret::new(vec![7; 32]).unwrap();
        let config = Config::builder("orders").node(ReplicaId(0), listener.local_addr().unwrap());
        let mut config = config.shared_secret(secret).build().unwrap();
        config.link.heartbeat_interval = Duration::from_millis(20);
        config.link.heartbeat_timeout = LONE_TIMEOUT;
        let shared_config = SharedConfig::new(ActiveConfig::new(&config, ReplicaId(0)));
        let node = Node::with_listener(config, NodeOptions::new(ReplicaId(0)), listener).unwrap();
        (node.into_shards(1).unwrap().remove(0), shared_config)
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::TcpStream;
    use std::time::Duration;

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
        stream.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        write!(stream, "GET {page} HTTP/1.1\r\n\r\n").unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).unwrap();
        answer
    }

    /// The test thread runs the shard, so the shard stalls whenever the test stops polling.
    #[test]
    fn healthz_reports_a_stalled_shard_and_its_recovery() {
        let (mut shard, shared_config) = fixtures::lone_shard();
        let metrics = MetricsServer::bind(&"127.0.0.1:0".parse().unwrap()).unwrap();
        let address = metrics.0.local_address().unwrap();
        let events = Output::stdout(crate::output::Text::line).unwrap();
        metrics.start(shard.handle(), shared_config, FailureLog::default(), events).unwrap();
        for _ in 0..2 {
            let deadline = Instant::now() + Duration::from_secs(20);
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
            // The metrics must show the current stall, not the last completed iteration.
            let metrics = get(address, "/metrics");
            let last_turn = metrics.lines().find(|line| line.starts_with("replink_shard_last_turn_seconds{"));
            let last_turn: f64 = last_turn.unwrap().rsplit_once(' ').unwrap().1.parse().unwrap();
            assert!(last_turn > 1.0 && metrics.contains("\nreplink_healthy 0\n"), "{metrics}");
        }
    }
}
