//! A simulated cluster whose replicas run the recipe.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::rc::Rc;
use std::time::Duration;

use replink_tokio::transport::config::{Address, NodeConfig};
use replink_tokio::transport::handshake::Secret;
use replink_tokio::turmoil::start_cluster;
use replink_tokio::{
    Cluster, ClusterOptions, Codec, Config, Incoming, Join, Member, ReplicaId, Role, StartError,
};
use turmoil::Sim;

use crate::log::{History, Log};
use crate::recipe::replica;

/// Three times the default `reconnect_max`.
pub(crate) const A_FEW_RECONNECTS: Duration = Duration::from_secs(6);

thread_local!(static SEED: Cell<u64> = const { Cell::new(0) });

/// Takes the place of `Cluster` in the recipe.
pub(crate) struct Simulated<C>(PhantomData<C>);

impl<C: Codec> Simulated<C> {
    pub(crate) async fn start(
        config: Config,
        options: ClusterOptions,
    ) -> Result<(Cluster<C>, Incoming<C>), StartError> {
        start_cluster(config, options, SEED.get()).await
    }
}

pub(crate) fn address(host: &str) -> Address {
    format!("{host}:7400").parse().unwrap()
}

pub(crate) fn voter(id: u8, host: &str, joined: u64) -> Member {
    Member::new(ReplicaId(id), address(host), Role::Voter, joined)
}

/// Returns a configuration file with these nodes, which may be none.
pub(crate) fn file(nodes: impl IntoIterator<Item: Into<NodeConfig>>) -> Config {
    let builder = Config::builder("orders").node(ReplicaId(0), address("unused"));
    let mut config = builder.shared_secret(Secret::new(vec![7; 32]).unwrap()).build().unwrap();
    config.nodes = nodes.into_iter().map(Into::into).collect();
    config
}

pub(crate) struct World {
    pub(crate) sim: Sim<'static>,
    pub(crate) history: Rc<History>,
    /// The log and the configuration file of each host.
    hosts: BTreeMap<&'static str, (Log, Rc<RefCell<Config>>)>,
}

impl World {
    /// Runs `test` with several seeds, on a cluster of these founders. The first one leads.
    pub(crate) fn test(founders: &[(u8, &'static str)], test: impl Fn(&mut Self)) {
        for seed in 0..3 {
            SEED.set(seed);
            let mut builder = turmoil::Builder::new();
            builder
                .rng_seed(seed)
                .tick_duration(Duration::from_millis(10))
                .simulation_duration(Duration::MAX);
            let sim = builder.max_message_latency(Duration::from_millis(20)).build();
            let mut world = Self { sim, history: Rc::default(), hosts: BTreeMap::new() };
            let members: Vec<_> = founders.iter().map(|&(id, host)| voter(id, host, 0)).collect();
            world.history.commit(|roster, _| roster.clone_from(&members));
            world.lead(founders[0].0);
            for (member, &(_, host)) in members.iter().zip(founders) {
                world.start(
                    host,
                    Log::of_founder(&world.history, member.clone()),
                    file(members.clone()),
                    None,
                );
            }
            world.run_for(Duration::from_secs(1));
            test(&mut world);
        }
    }

    pub(crate) fn start(&mut self, host: &'static str, log: Log, config: Config, new: Option<Join>) {
        let config = Rc::new(RefCell::new(config));
        self.hosts.insert(host, (log.clone(), Rc::clone(&config)));
        self.sim.host(host, move || {
            replica(log.clone(), config.borrow().clone(), new.clone().filter(|_| !log.has_identity()))
        });
    }

    /// Starts a replica that has only the key and the address of `member`.
    pub(crate) fn join(&mut self, host: &'static str, member: &str) {
        let request = Join::new(address(host), address(member));
        self.start(host, Log::new(&self.history), file(Vec::<Member>::new()), Some(request));
    }

    /// Adds a voter with a chosen id, and starts it with the new roster in its file.
    pub(crate) fn add(&mut self, id: u8, host: &'static str) {
        self.history.commit(|members, version| members.push(voter(id, host, version)));
        let (log, roster) = (Log::new(&self.history), self.history.last());
        log.store_identity(roster.get(ReplicaId(id)).unwrap().clone(), roster.version());
        self.start(host, log, file(roster.nodes()), None);
        self.await_current(&[host]);
    }

    /// Removes a member, and turns its machine off.
    pub(crate) fn remove(&mut self, host: &str) {
        self.history.commit(|members, _| members.retain(|member| member.address != address(host)));
        self.sim.crash(host);
    }

    pub(crate) fn lead(&self, id: u8) {
        self.history.leader.set(Some(ReplicaId(id)));
    }

    pub(crate) fn log(&self, host: &str) -> &Log {
        &self.hosts[host].0
    }

    pub(crate) fn add_to_file(&self, host: &str, node: Member) {
        self.hosts[host].1.borrow_mut().nodes.push(node.into());
    }

    pub(crate) fn run_for(&mut self, duration: Duration) {
        let end = self.sim.elapsed() + duration;
        while self.sim.elapsed() < end {
            self.sim.step().unwrap();
        }
    }

    #[track_caller]
    pub(crate) fn run_until(&mut self, limit: Duration, is_reached: impl Fn(&Self) -> bool) {
        let end = self.sim.elapsed() + limit;
        while !is_reached(self) {
            assert!(self.sim.elapsed() < end, "not reached within {limit:?}, with seed {}", SEED.get());
            self.sim.step().unwrap();
        }
    }

    /// Waits until these hosts have the last roster.
    #[track_caller]
    pub(crate) fn await_current(&mut self, hosts: &[&str]) {
        self.run_until(A_FEW_RECONNECTS, |world| hosts.iter().all(|host| world.log(host).is_current()));
    }

    /// Runs a program on a new host until it ends.
    pub(crate) fn client(&mut self, host: &str, program: impl Future<Output = turmoil::Result> + 'static) {
        self.sim.client(host, async { tokio::time::timeout(Duration::from_secs(300), program).await? });
        self.sim.run().unwrap();
    }
}
