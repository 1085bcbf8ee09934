//! Nodes on `replink-tokio`'s turmoil driver.

use std::assert_matches;
use std::cell::RefCell;
use std::fmt::Write;
use std::net::TcpListener;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use replink_tests::links::{AUTH, NoSources};
use replink_tests::nodes::prepare;
use replink_tokio::transport::SendCause;
use replink_tokio::transport::config::Config;
use replink_tokio::transport::frame::ReplicaId;
use replink_tokio::transport::mesh::DownReason;
use replink_tokio::transport::node::{Event, Handle, NodeOptions};
use replink_tokio::turmoil::{TurmoilSocket, start_cluster, start_shard};
use replink_tokio::{ClusterOptions, Raw};
use turmoil::{Builder, IpVersion, Sim};

const NAMES: [&str; 3] = ["alpha", "beta", "gamma"];

/// What one replica has seen, over all its runs.
#[derive(Default)]
struct History {
    handle: Option<Handle<TurmoilSocket>>,
    /// The peer and the incarnation of each link that came up.
    ups: Vec<(ReplicaId, u64)>,
    downs: Vec<DownReason>,
    bodies: Vec<Vec<u8>>,
    /// Every event, with its time.
    events: Vec<String>,
}

/// Three replicas, each on its own host.
struct Replicas {
    sim: Sim<'static>,
    history: [Rc<RefCell<History>>; 3],
    /// The segments in flight after each step.
    wire: Vec<String>,
}

fn config(hosts: [&str; 3], link: &str) -> Config {
    let mut text = format!("[cluster]\nname = \"orders\"\n[cluster.auth]\n{AUTH}\n[cluster.link]\n{link}\n");
    for (id, host) in hosts.into_iter().enumerate() {
        writeln!(text, "[[cluster.nodes]]\nid = {id}\naddress = \"{host}:740{id}\"").unwrap();
    }
    Config::parse(&text, Path::new("/cluster.toml"), &NoSources).unwrap()
}

impl Replicas {
    fn connected(seed: u64, link: &str) -> Self {
        Self::connected_on(Builder::new().rng_seed(seed), NAMES, seed, link)
    }

    fn connected_on(builder: &mut Builder, hosts: [&'static str; 3], seed: u64, link: &str) -> Self {
        let mut sim = builder.tick_duration(Duration::from_millis(10)).build();
        let history = <[Rc<RefCell<History>>; 3]>::default();
        for (replica, (host, history)) in (0..).zip(hosts.into_iter().zip(history.clone())) {
            let config = config(hosts, link);
            sim.host(host, move || record(config.clone(), ReplicaId(replica), seed, Rc::clone(&history)));
        }
        let mut replicas = Self { sim, history, wire: Vec::new() };
        replicas.run_until("all links are up", Self::is_connected);
        replicas
    }

    fn handle(&self, replica: usize) -> Handle<TurmoilSocket> {
        self.history[replica].borrow().handle.clone().unwrap()
    }

    fn is_connected(&self) -> bool {
        self.history.iter().all(|history| {
            history.borrow().handle.as_ref().is_some_and(|handle| handle.stats().links.len() == 2)
        })
    }

    fn run_until(&mut self, what: &str, done: impl Fn(&Self) -> bool) {
        let deadline = self.sim.elapsed() + Duration::from_secs(30);
        while !done(self) {
            assert!(self.sim.elapsed() < deadline, "timed out waiting until {what}");
            self.sim.step().unwrap();
        }
    }

    /// Runs for `duration`, and records the traffic.
    fn run_for(&mut self, duration: Duration) {
        let end = self.sim.elapsed() + duration;
        while self.sim.elapsed() < end {
            self.sim.step().unwrap();
            self.sim.links(|links| {
                self.wire
                    .extend(links.flatten().map(|sent| format!("{:?} {:?}", sent.pair(), sent.protocol())));
            });
        }
    }
}

async fn record(
    config: Config,
    replica: ReplicaId,
    seed: u64,
    history: Rc<RefCell<History>>,
) -> turmoil::Result {
    let mut shard = start_shard(config, NodeOptions::new(replica), seed).await?;
    history.borrow_mut().handle = Some(shard.handle());
    let on_event = |event: Event<'_>| {
        let mut history = history.borrow_mut();
        history.events.push(format!("{:?} {event:?}", turmoil::elapsed()));
        match event {
            Event::Up(up) => history.ups.push((up.peer.replica, up.peer.incarnation)),
            Event::Down(down) => history.downs.push(down.reason),
            Event::Frame { frame, .. } => history.bodies.push(frame.body().to_vec()),
            _ => {}
        }
    };
    Ok(shard.run(on_event).await?)
}

#[test]
fn frames_of_all_sizes_arrive_in_order() {
    for link in ["sealed = \"required\"", "sealed = \"off\""] {
        let mut replicas = Replicas::connected(1, link);
        let sizes = [0, 1, 300, 70_000, 900_000, 5];
        let bodies = sizes.map(|size| (0..=250).cycle().take(size).collect::<Vec<u8>>());
        for body in &bodies {
            replicas.handle(0).send(ReplicaId(1), &prepare(0, body.len()), body.clone()).unwrap();
        }
        replicas.run_until("all have arrived", |replicas| {
            replicas.history[1].borrow().bodies.len() == bodies.len()
        });
        assert!(replicas.history[1].borrow().bodies == bodies, "the bodies differ with {link}");
    }
}

#[test]
fn hosts_may_have_ip_addresses_or_names_of_ipv6() {
    let addresses = ["10.0.0.1", "10.0.0.2", "10.0.0.3"];
    for (version, hosts) in [(IpVersion::V4, addresses), (IpVersion::V6, NAMES)] {
        let replicas = Replicas::connected_on(Builder::new().rng_seed(1).ip_version(version), hosts, 1, "");
        let dialed = replicas.handle(0).stats().links[0].address.ip();
        assert!(hosts[1..].iter().any(|&host| replicas.sim.lookup(host) == dialed));
    }
}

#[test]
fn held_link_pushes_back_and_then_delivers_everything() {
    let mut replicas = Replicas::connected(2, "max_frame_size = \"1MiB\"\nsend_queue_bytes = \"2MiB\"");
    replicas.sim.hold("alpha", "beta");
    let mut sent = 0;
    let refused = loop {
        match replicas.handle(0).queue(ReplicaId(1), &prepare(0, 500_000), vec![7; 500_000]) {
            Ok(()) => sent += 1,
            Err(error) => break error,
        }
        assert!(sent < 50, "the network buffers without limit");
        replicas.sim.step().unwrap();
    };
    assert_matches!(refused.cause(), SendCause::Backpressure { .. }, "{refused}");
    replicas.sim.release("alpha", "beta");
    replicas.run_until("all have arrived", |replicas| replicas.history[1].borrow().bodies.len() == sent);
    assert_eq!(replicas.history[1].borrow().downs, []);
}

#[test]
fn links_come_back_after_a_hold_that_outlasts_many_redials() {
    // `repair` leaves the held segments where they are.
    for end in [Sim::release, Sim::repair] {
        let mut builder = Builder::new();
        builder.rng_seed(7).simulation_duration(Duration::from_secs(3600));
        let mut replicas = Replicas::connected_on(&mut builder, NAMES, 7, "");
        replicas.sim.hold("alpha", "gamma");
        replicas.sim.hold("beta", "gamma");
        while replicas.sim.elapsed() < Duration::from_secs(300) {
            replicas.sim.step().unwrap();
        }
        assert!(replicas.handle(2).stats().links.is_empty());
        end(&replicas.sim, "alpha", "gamma");
        end(&replicas.sim, "beta", "gamma");
        replicas.run_until("the links are back", Replicas::is_connected);
    }
}

#[test]
fn partition_ends_the_link_and_repair_brings_it_back() {
    let mut replicas = Replicas::connected(3, "");
    replicas.sim.partition("alpha", "beta");
    replicas.run_until("both ends notice", |replicas| {
        replicas.history[..2].iter().all(|history| !history.borrow().downs.is_empty())
    });
    assert_eq!(replicas.history[0].borrow().downs[0].name(), "silent");
    replicas.sim.repair("alpha", "beta");
    replicas.run_until("the link is back", Replicas::is_connected);
    assert_eq!(replicas.history[2].borrow().downs, []);
}

#[test]
fn restarted_host_has_a_new_incarnation() {
    let mut replicas = Replicas::connected(4, "");
    let incarnations = |replicas: &Replicas| -> Vec<u64> {
        let ups = &replicas.history[0].borrow().ups;
        ups.iter().filter(|(peer, _)| *peer == ReplicaId(1)).map(|&(_, incarnation)| incarnation).collect()
    };
    for runs in 1..=3 {
        replicas.run_until("the link is up", |replicas| incarnations(replicas).len() == runs);
        replicas.sim.bounce("beta");
    }
    let [first, second, third] = incarnations(&replicas)[..] else { unreachable!() };
    assert!(first != second && second != third && first != third);
}

#[test]
fn shutdown_says_goodbye_and_ends_the_host() {
    let mut replicas = Replicas::connected(5, "");
    replicas.handle(2).shutdown();
    replicas.run_until("it has stopped", |replicas| replicas.handle(2).is_stopped());
    replicas.run_for(Duration::from_millis(200));
    assert!(!replicas.sim.is_host_running("gamma"));
    assert_eq!(replicas.history[0].borrow().downs[0].name(), "goodbye_shutdown");
}

#[test]
fn statistics_follow_the_simulated_clock() {
    let mut replicas = Replicas::connected(6, "");
    let before = replicas.handle(0).stats().links[0].up_for;
    replicas.run_for(Duration::from_secs(3));
    assert_eq!(replicas.handle(0).stats().links[0].up_for, before + Duration::from_secs(3));
}

/// Returns all events, segments and statistics of a run with a partition and two crashes.
fn trace(network_seed: u64, node_seed: u64) -> Vec<String> {
    let mut replicas = Replicas::connected_on(Builder::new().rng_seed(network_seed), NAMES, node_seed, "");
    replicas.sim.bounce("beta");
    replicas.run_for(Duration::from_millis(60));
    replicas.sim.bounce("beta"); // in the middle of its handshakes
    replicas.sim.partition("alpha", "gamma");
    replicas.run_for(Duration::from_secs(6));
    replicas.sim.repair("alpha", "gamma");
    replicas.run_for(Duration::from_secs(3));
    let stats = [0, 1, 2].map(|replica| format!("{:?}", replicas.handle(replica).stats()));
    let events = replicas.history.iter().flat_map(|history| history.borrow().events.clone());
    events.chain(stats).chain(replicas.wire).collect()
}

#[test]
fn same_seeds_give_the_same_bytes_events_and_statistics() {
    for seed in 0..3 {
        let (first, second) = (trace(seed, seed), trace(seed, seed));
        assert_eq!(first.iter().zip(&second).find(|(first, second)| first != second), None);
        assert_eq!(first.len(), second.len());
        assert!(first != trace(seed, seed + 1), "the node's seed has no effect");
    }
}

#[tokio::test]
async fn starting_outside_a_simulation_is_an_error() {
    let error = start_shard(config(NAMES, ""), NodeOptions::new(ReplicaId(0)), 0).await.unwrap_err();
    assert!(error.to_string().contains("not in a turmoil simulation"), "{error}");
}

#[test]
fn unknown_replica_and_port_in_use_are_errors() {
    let mut sim = Builder::new().build();
    sim.client("alpha", async {
        let start = |replica| start_shard(config(NAMES, ""), NodeOptions::new(ReplicaId(replica)), 0);
        assert!(start(9).await.unwrap_err().to_string().contains("replica 9 is not in cluster.nodes"));
        let running = start(0).await?;
        assert!(start(0).await.unwrap_err().to_string().contains("can't listen on alpha:7400"));
        drop(running);
        start(0).await?;
        Ok(())
    });
    sim.run().unwrap();
}

#[test]
fn simulated_cluster_refuses_a_real_listener() {
    let mut sim = Builder::new().build();
    sim.client("alpha", async {
        let options = ClusterOptions::new(ReplicaId(0)).listener(TcpListener::bind("127.0.0.1:0")?);
        let error = start_cluster::<Raw>(config(NAMES, ""), options, 0).await.unwrap_err();
        assert!(error.to_string().contains("cannot use real sockets"), "{error}");
        Ok(())
    });
    sim.run().unwrap();
}
