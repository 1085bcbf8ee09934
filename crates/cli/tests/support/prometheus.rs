//! Runs a real Prometheus on loopback with the repository's alert rules.

use std::fmt::Write;
use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use replink_tests::children::Guard;
use replink_tests::free_addresses::free_addresses;
use replink_tests::packages::root;
use replink_tests::skip::skipped;
use serde_json::Value;

use super::process::{Running, TEST_TIMEOUT};
use super::scrape::http;

/// The scrape and evaluation interval. The default of one minute is too slow for tests.
const INTERVAL: &str = "200ms";

/// A Prometheus process, killed on drop.
pub struct Prometheus {
    address: SocketAddr,
    _process: Running,
    _folder: tempfile::TempDir,
}

impl Prometheus {
    /// Starts a Prometheus that scrapes these addresses. Reports the test as skipped and returns `None` if it
    /// cannot be run.
    pub fn start(replicas: &[SocketAddr]) -> Option<Self> {
        let folder = tempfile::tempdir().unwrap();
        let address = free_addresses(1)[0];
        let config = folder.path().join("prometheus.yml");
        let targets: Vec<String> = replicas.iter().map(ToString::to_string).collect();
        let text = format!(
            "global: {{scrape_interval: {INTERVAL}, scrape_timeout: {INTERVAL}, evaluation_interval: {INTERVAL}}}\n\
             rule_files: [\"{}\"]\n\
             scrape_configs: [{{job_name: replicas, static_configs: [{{targets: {targets:?}}}]}}]\n",
            root().join("deploy/observability/alerts.yml").display(),
        );
        fs::write(&config, text).unwrap();
        let started = Command::new("prometheus")
            .arg(format!("--config.file={}", config.display()))
            .arg(format!("--storage.tsdb.path={}", folder.path().join("data").display()))
            .arg(format!("--web.listen-address={address}"))
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn_guarded();
        let process = match started {
            Ok(child) => Running::new(child),
            Err(error) => {
                skipped(format_args!("prometheus can't be run here: {error}"));
                return None;
            }
        };
        let deadline = Instant::now() + TEST_TIMEOUT;
        // Prometheus opens its port before it is ready.
        let ready = || {
            TcpStream::connect(address).is_ok()
                && http(address, "GET /-/ready HTTP/1.0\r\n\r\n").starts_with("HTTP/1.0 200")
        };
        while !ready() {
            assert!(Instant::now() < deadline, "Prometheus did not become ready");
            thread::sleep(Duration::from_millis(20));
        }
        Some(Self { address, _process: process, _folder: folder })
    }

    /// Returns the response of the API endpoint at `path`.
    pub fn api(&self, path: &str) -> Value {
        // HTTP/1.0 avoids chunked responses.
        let answer = http(self.address, &format!("GET /api/v1/{path} HTTP/1.0\r\n\r\n"));
        let (_, body) = answer.split_once("\r\n\r\n").unwrap();
        serde_json::from_str(body).unwrap_or_else(|error| panic!("{error}: {answer}"))
    }

    /// Runs an instant query and returns the resulting series.
    pub fn query(&self, query: &str) -> Vec<Value> {
        let mut encoded = String::new();
        for byte in query.bytes() {
            write!(encoded, "%{byte:02x}").unwrap();
        }
        let answer = self.api(&format!("query?query={encoded}"));
        assert_eq!(answer["status"], "success", "{query}: {answer}");
        answer["data"]["result"].as_array().unwrap().clone()
    }

    /// Waits until `done` returns true.
    pub fn wait_until(&self, what: &str, done: impl Fn(&Self) -> bool) {
        let deadline = Instant::now() + TEST_TIMEOUT;
        while !done(self) {
            assert!(Instant::now() < deadline, "timed out waiting until {what}; {}", self.api("targets"));
            thread::sleep(Duration::from_millis(50));
        }
    }

    /// Returns the names of the firing alerts.
    pub fn firing(&self) -> Vec<String> {
        let alerts = self.api("alerts")["data"]["alerts"].as_array().unwrap().clone();
        let firing = alerts.iter().filter(|alert| alert["state"] == "firing");
        firing.map(|alert| alert["labels"]["alertname"].as_str().unwrap().to_owned()).collect()
    }
}
