//! A cluster as it is deployed: three replicas that are `replink serve`, each on a machine of its own, and replica 0 in
//! the test, on a fourth one, which sends all the time and misses no answer.

use std::collections::BTreeMap;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use replink_tests::alone::in_own_network;
use replink_tests::skipped::skipped;
use replink_transport::config::Config;
use replink_transport::frame::ReplicaId;
use serde_json::Value;

use super::cluster::Cluster;
use super::history::History;
use super::hosts::{Host, Router};
use super::load::{Load, Report, Shape};
use super::name_server::NameServer;
use super::process::{Finished, PATIENCE, Running, serve_command};
use super::scrape::Samples;

/// The replicas that are processes.
pub const SERVED: [u8; 3] = [1, 2, 3];

/// The one that trouble comes to: it is dialed by 0 and 1, and dials 3.
pub const TROUBLED: u8 = 2;

/// Its links.
pub const ITS_LINKS: [(u8, u8); 3] = [(0, TROUBLED), (1, TROUBLED), (TROUBLED, 3)];

/// For so long a peer may be silent.
pub const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(3);

/// The same for the replicas' configuration: they notice silence soon.
const LINK: &str = "heartbeat_interval = \"500ms\"\nheartbeat_timeout = \"3s\"";

/// What a cluster is like.
pub struct Plan<'a> {
    pub load: Shape,
    /// Whether replicas are known by their names, which the test's own server looks up.
    pub named: bool,
    /// Starts a replica.
    pub start: &'a dyn Fn(u8, &mut Command) -> Running,
}

impl Default for Plan<'_> {
    /// So little load that several such clusters fit on one machine.
    fn default() -> Self {
        let load = Shape { body_max: 4000, under_way_max: 16, rest: Duration::from_millis(10) };
        Self { load, named: false, start: &|_, command| Running::listening(command) }
    }
}

/// Within this time after a fault is over links are back: a dialer waits for 5 s for an answer, and then for 2 s at most.
pub const BACK: Duration = Duration::from_secs(8);

/// On a link that nothing is wrong with an answer never takes longer, however busy the machine is with other tests.
const PAUSE_MAX: Duration = Duration::from_millis(2500);

/// Runs `test` where it has a network that can be told what to do wrong. Says so and skips it
/// where there can be none.
pub fn in_network(test: impl FnOnce(&Router)) {
    in_own_network(|| {
        let Some(router) = Router::new() else { return };
        match router.try_rules() {
            Ok(()) => test(&router),
            Err(why) => skipped(format_args!("the network can't be disturbed here: {why}")),
        }
    });
}

pub struct Deployed {
    /// The machine of each replica.
    pub hosts: Vec<Host>,
    pub cluster: Cluster,
    pub replicas: BTreeMap<u8, Running>,
    pub names: Option<NameServer>,
    load: Option<Load>,
    /// How many links with a peer a replica has told that they are down, as far as that was expected.
    downs: BTreeMap<(u8, u8), usize>,
}

impl Deployed {
    /// All of it, with every link up.
    pub fn start(router: &Router, plan: &Plan<'_>) -> Self {
        let hosts: Vec<_> = (1..=4).map(|last| router.host(last)).collect();
        let cluster = Cluster::of(hosts.iter().map(|host| (host.address, 7400).into()).collect());
        cluster.write_for_hosts("shared_secret_file = \"cluster.key\"", LINK);
        let names = plan.named.then(|| NameServer::of(&cluster));
        let mut deployed =
            Self { hosts, cluster, replicas: BTreeMap::new(), names, load: None, downs: BTreeMap::new() };
        // Who is dialed is there first, so that nobody has a refusal to tell of.
        for id in SERVED.into_iter().rev() {
            let replica = (plan.start)(id, &mut deployed.command(id));
            deployed.replicas.insert(id, replica);
        }
        let config = Config::load(deployed.cluster.config()).unwrap();
        let shape = plan.load;
        deployed.load = Some(deployed.hosts[0].run(|| Load::shaped(config, shape)));
        deployed.expect_links(&[(0, 1), (0, 2), (0, 3), (1, 2), (1, 3), (2, 3)], PATIENCE);
        deployed
    }

    /// What a replica is started with, on its machine.
    pub fn command(&self, id: u8) -> Command {
        let host = &self.hosts[usize::from(id)];
        let metrics = format!("{}:9400", host.address);
        host.command(serve_command(&self.cluster.config(), id).args(["--metrics", &metrics]))
    }

    pub fn metrics(&self, id: u8) -> Samples {
        let host = &self.hosts[usize::from(id)];
        host.run(|| Samples::scrape((host.address, 9400).into()))
    }

    /// A replica that was ended, or has another machine by now, is there again.
    pub fn restart(&mut self, id: u8) {
        let replica = Running::listening(&mut self.command(id));
        self.replicas.insert(id, replica);
        self.downs.retain(|(at, _), _| *at != id);
    }

    /// The machine that trouble comes to.
    pub fn troubled(&self) -> &Host {
        &self.hosts[usize::from(TROUBLED)]
    }

    pub fn replica(&mut self, id: u8) -> &mut Running {
        self.replicas.get_mut(&id).unwrap()
    }

    pub fn wait_until(&mut self, what: &str, mut done: impl FnMut(&mut Self) -> bool) {
        let deadline = Instant::now() + PATIENCE;
        while !done(self) {
            if Instant::now() > deadline {
                let told: Vec<_> =
                    self.replicas.values_mut().flat_map(|replica| replica.all().to_vec()).collect();
                panic!("not in time: {what}; told was {told:#?}");
            }
            thread::sleep(Duration::from_millis(10));
        }
    }

    /// Waits until replica `at` has told such an event, before or after others that were waited for. Gives the first.
    pub fn expect(&mut self, at: u8, kind: &str, wanted: impl Fn(&Value) -> bool) -> Value {
        let mut first = None;
        self.wait_until(&format!("replica {at} tells of {kind:?}"), |all| {
            first = all.replica(at).events(kind).into_iter().find(&wanted);
            first.is_some()
        });
        first.unwrap()
    }

    /// Waits until replica `at` tells once more that a link with `peer` is down, for one of these reasons.
    pub fn expect_down(&mut self, at: u8, peer: u8, reasons: &[&str]) -> Value {
        let next = self.downs.get(&(at, peer)).copied().unwrap_or_default();
        let mut down = Value::Null;
        self.wait_until(&format!("replica {at} tells that its link with {peer} is down"), |all| {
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

    /// Waits until both ends of each of these pairs have a link, which has to be so within this time.
    pub fn expect_links(&mut self, pairs: &[(u8, u8)], within: Duration) {
        let since = Instant::now();
        self.wait_until(&format!("there are links of {pairs:?}"), |all| all.history().are_linked(pairs));
        let took = since.elapsed();
        assert!(took < within, "links of {pairs:?} are there after {took:?} only");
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

    /// Ends everything in peace. Nothing was lost or doubled on any link; but for these pairs nobody has lost one, nor
    /// waited for an answer. Gives what each replica has told.
    pub fn end(mut self, troubled: &[(u8, u8)]) -> (Report, BTreeMap<u8, Finished>) {
        let report = self.load.take().unwrap().stop();
        let is_troubled = |one: u8, other: u8| troubled.contains(&(one.min(other), one.max(other)));
        for (ReplicaId(peer), reason) in &report.downs {
            assert!(is_troubled(0, *peer), "the link with replica {peer} ended: {reason}");
        }
        for id in SERVED {
            let pause = report.pause_max(id);
            assert!(is_troubled(0, id) || pause < PAUSE_MAX, "replica {id} did not answer for {pause:?}");
            for down in self.replica(id).events("down") {
                let peer = u8::try_from(down["peer"].as_u64().unwrap()).unwrap();
                // Replica 0 is gone by now.
                assert!(peer == 0 || is_troubled(id, peer), "{down}");
            }
        }
        let mut told = BTreeMap::new();
        for (id, replica) in std::mem::take(&mut self.replicas) {
            replica.signal("TERM");
            let finished = replica.finish();
            assert!(finished.status.success(), "replica {id}: {}", finished.stderr);
            told.insert(id, finished);
        }
        (report, told)
    }
}

/// Asserts that a line of a log has all of this.
pub fn assert_logged(log: &str, parts: &[&str]) {
    assert!(
        log.lines().any(|line| parts.iter().all(|part| line.contains(part))),
        "no line with {parts:?} in {log}"
    );
}
