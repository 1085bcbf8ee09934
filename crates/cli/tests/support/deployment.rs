//! A four-replica cluster on simulated hosts, for fault tests. Replicas 1 to 3 are `replink serve` processes.
//! Replica 0 runs inside the test, sends Prepares continuously and checks every acknowledgement.

use std::collections::BTreeMap;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use replink_tests::alone::in_own_network;
use replink_tests::skip::skipped;
use replink_transport::config::Config;
use replink_transport::frame::ReplicaId;
use serde_json::Value;

use super::cluster::Cluster;
use super::history::History;
use super::hosts::{Host, Router};
use super::load::{Load, Report, Shape};
use super::name_server::NameServer;
use super::process::{Finished, Running, TEST_TIMEOUT, serve_command};
use super::scrape::Samples;

/// The replicas that run as `replink serve` processes.
pub const SERVED: [u8; 3] = [1, 2, 3];

/// The replica that faults are injected into. Replicas 0 and 1 dial it, and it dials replica 3.
pub const TARGET: u8 = 2;

/// The links of the target replica.
pub const TARGET_LINKS: [(u8, u8); 3] = [(0, TARGET), (1, TARGET), (TARGET, 3)];

/// How long a peer may be silent. Must match `LINK`.
pub const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(3);

/// The `[cluster.link]` settings, with short heartbeats so that faults are detected quickly.
const LINK: &str = "heartbeat_interval = \"500ms\"\nheartbeat_timeout = \"3s\"";

/// Options for [`Deployment::start`].
pub struct Plan<'a> {
    pub load: Shape,
    /// Whether the roster uses host names, resolved by the test's own DNS server.
    pub named: bool,
    /// Spawns a replica, given its ID and command.
    pub start: &'a dyn Fn(u8, &mut Command) -> Running,
}

impl Default for Plan<'_> {
    /// Uses a light load, so that several clusters can run in parallel.
    fn default() -> Self {
        let load = Shape { body_max: 4000, in_flight_max: 16, interval: Duration::from_millis(10) };
        Self { load, named: false, start: &|_, command| Running::listening(command) }
    }
}

/// Runs `test` in a private network that supports fault injection, or reports it as skipped.
pub fn in_network(test: impl FnOnce(&Router)) {
    in_own_network(|| {
        let Some(router) = Router::new() else { return };
        match router.try_rules() {
            Ok(()) => test(&router),
            Err(why) => skipped(format_args!("cannot inject network faults: {why}")),
        }
    });
}

pub struct Deployment {
    /// The hosts, indexed by replica ID.
    pub hosts: Vec<Host>,
    pub cluster: Cluster,
    pub replicas: BTreeMap<u8, Running>,
    pub names: Option<NameServer>,
    load: Option<Load>,
    /// How many `down` events `expect_down` has consumed, by reporting replica and peer.
    downs: BTreeMap<(u8, u8), usize>,
}

impl Deployment {
    /// Starts the cluster and waits until every link is up.
    pub fn start(router: &Router, plan: &Plan<'_>) -> Self {
        let hosts: Vec<_> = (1..=4).map(|last| router.host(last)).collect();
        let cluster = Cluster::of(hosts.iter().map(|host| (host.address, 7400).into()).collect());
        cluster.write_for_hosts("shared_secret_file = \"cluster.key\"", LINK);
        let names = plan.named.then(|| NameServer::of(&cluster));
        let mut deployment =
            Self { hosts, cluster, replicas: BTreeMap::new(), names, load: None, downs: BTreeMap::new() };
        // Start acceptors before their dialers, so that no replica reports a refused connection.
        for id in SERVED.into_iter().rev() {
            let replica = (plan.start)(id, &mut deployment.command(id));
            deployment.replicas.insert(id, replica);
        }
        let config = Config::load(deployment.cluster.config()).unwrap();
        let shape = plan.load;
        deployment.load = Some(deployment.hosts[0].run(|| Load::shaped(config, shape)));
        deployment.expect_links(&[(0, 1), (0, 2), (0, 3), (1, 2), (1, 3), (2, 3)]);
        deployment
    }

    /// Returns the command that runs replica `id` on its host.
    pub fn command(&self, id: u8) -> Command {
        let host = &self.hosts[usize::from(id)];
        let metrics = format!("{}:9400", host.address);
        host.command(serve_command(&self.cluster.config(), id).args(["--metrics", &metrics]))
    }

    pub fn metrics(&self, id: u8) -> Samples {
        let host = &self.hosts[usize::from(id)];
        host.run(|| Samples::scrape((host.address, 9400).into()))
    }

    /// Starts a replica again, after it was killed or moved to another host.
    pub fn restart(&mut self, id: u8) {
        let replica = Running::listening(&mut self.command(id));
        self.replicas.insert(id, replica);
        self.downs.retain(|(at, _), _| *at != id);
    }

    /// Returns the host of the target replica.
    pub fn target_host(&self) -> &Host {
        &self.hosts[usize::from(TARGET)]
    }

    pub fn replica(&mut self, id: u8) -> &mut Running {
        self.replicas.get_mut(&id).unwrap()
    }

    pub fn wait_until(&mut self, what: &str, mut done: impl FnMut(&mut Self) -> bool) {
        let deadline = Instant::now() + TEST_TIMEOUT;
        while !done(self) {
            if Instant::now() > deadline {
                let events: Vec<_> =
                    self.replicas.values_mut().flat_map(|replica| replica.all().to_vec()).collect();
                panic!("timed out waiting until {what}; events: {events:#?}");
            }
            thread::sleep(Duration::from_millis(10));
        }
    }

    /// Waits until replica `at` has emitted a matching event, and returns the first one. Searches all events
    /// since the replica started.
    pub fn expect(&mut self, at: u8, kind: &str, wanted: impl Fn(&Value) -> bool) -> Value {
        let mut first = None;
        self.wait_until(&format!("replica {at} emits {kind:?}"), |all| {
            first = all.replica(at).events(kind).into_iter().find(&wanted);
            first.is_some()
        });
        first.unwrap()
    }

    /// Waits for replica `at`'s next `down` event for `peer`, and asserts that its reason is one of
    /// `reasons`.
    pub fn expect_down(&mut self, at: u8, peer: u8, reasons: &[&str]) -> Value {
        let next = self.downs.get(&(at, peer)).copied().unwrap_or_default();
        let mut down = Value::Null;
        self.wait_until(&format!("replica {at} reports that its link with {peer} is down"), |all| {
            let mut downs = all.replica(at).events("down").into_iter().filter(|down| down["peer"] == peer);
            downs.nth(next).is_some_and(|found| {
                down = found;
                true
            })
        });
        self.downs.insert((at, peer), next + 1);
        assert!(reasons.iter().any(|reason| down["reason"] == *reason), "{reasons:?}: {down}");
        down
    }

    /// Waits until both ends of each pair report a link.
    pub fn expect_links(&mut self, pairs: &[(u8, u8)]) {
        self.wait_until(&format!("links {pairs:?} are up"), |all| all.history().are_linked(pairs));
    }

    /// Waits until each of `peers` has acknowledged `count` more Prepares.
    pub fn expect_acknowledgements(&mut self, peers: &[u8], count: u64) {
        for &peer in peers {
            let acknowledged = |all: &Self| all.load.as_ref().unwrap().acknowledged(peer);
            let wanted = acknowledged(self) + count;
            let what = format!("replica {peer} acknowledges {count} more Prepares");
            self.wait_until(&what, |all| acknowledged(all) >= wanted);
        }
    }

    /// Waits until the replicas other than the target show that they still serve their links.
    pub fn expect_others_to_progress(&mut self) {
        let count = 2 * Plan::default().load.in_flight_max;
        self.expect_acknowledgements(&[1, 3], count as u64);
    }

    fn history(&mut self) -> History {
        let mut history = History::default();
        for (&id, replica) in &mut self.replicas {
            for event in ["up", "down"].into_iter().flat_map(|kind| replica.events(kind)) {
                history.line(id, &event);
            }
        }
        history
    }

    /// Shuts the cluster down gracefully, and returns the load's report and each process's output.
    ///
    /// Asserts that every Prepare was acknowledged, and that only the pairs in `affected` lost a link.
    pub fn end(mut self, affected: &[(u8, u8)]) -> (Report, BTreeMap<u8, Finished>) {
        let report = self.load.take().unwrap().stop();
        let is_affected = |one: u8, other: u8| affected.contains(&(one.min(other), one.max(other)));
        for (ReplicaId(peer), reason) in &report.downs {
            assert!(is_affected(0, *peer), "the link with replica {peer} ended: {reason}");
        }
        for id in SERVED {
            for down in self.replica(id).events("down") {
                let peer = u8::try_from(down["peer"].as_u64().unwrap()).unwrap();
                // Replica 0 has just stopped, so its links are expected to be down.
                assert!(peer == 0 || is_affected(id, peer), "{down}");
            }
        }
        let mut outputs = BTreeMap::new();
        for (id, replica) in std::mem::take(&mut self.replicas) {
            replica.signal("TERM");
            let finished = replica.finish();
            assert!(finished.status.success(), "replica {id}: {}", finished.stderr);
            outputs.insert(id, finished);
        }
        (report, outputs)
    }
}

/// Asserts that one line of `log` contains all of `parts`.
pub fn assert_logged(log: &str, parts: &[&str]) {
    assert!(
        log.lines().any(|line| parts.iter().all(|part| line.contains(part))),
        "no line with {parts:?} in {log}"
    );
}
