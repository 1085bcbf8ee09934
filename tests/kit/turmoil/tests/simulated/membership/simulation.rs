//! The seeded network of the tests, and the simulated counterparts of what the recipe calls.

use std::cell::Cell;
use std::io;
use std::marker::PhantomData;
use std::net::Ipv4Addr;
use std::time::Duration;

use replink_tokio::transport::config::{Address, NodeConfig};
use replink_tokio::transport::handshake::Secret;
use replink_tokio::turmoil::start_cluster;
use replink_tokio::{Cluster, ClusterOptions, Codec, Config, Incoming, Member, ReplicaId, Role, StartError};
use turmoil::Sim;
use turmoil::net::TcpListener;

/// Three times the default `reconnect_max`.
pub(crate) const A_FEW_RECONNECTS: Duration = Duration::from_secs(6);

/// Time enough to link, to ask the voters about a hint, and to act on their answers.
pub(crate) const AN_INQUIRY: Duration = Duration::from_secs(15);

pub(crate) const PORT: u16 = 7400;

thread_local!(static SEED: Cell<u64> = const { Cell::new(0) });

/// Runs `test` on a new network for each of several seeds.
pub(crate) fn with_seeds(test: impl Fn(Sim<'static>)) {
    for seed in 0..2 {
        test(network(seed));
    }
}

/// Returns a new network. The nodes that start from now on use `seed` too.
pub(crate) fn network(seed: u64) -> Sim<'static> {
    SEED.set(seed);
    let mut builder = turmoil::Builder::new();
    builder.rng_seed(seed).tick_duration(Duration::from_millis(20)).simulation_duration(Duration::MAX);
    builder.max_message_latency(Duration::from_millis(20)).build()
}

/// Hosts on a simulated network.
pub(crate) trait Simulation {
    fn sim(&mut self) -> &mut Sim<'static>;

    /// Describes the hosts, for the message of a failed test.
    fn describe(&self) -> String;

    fn run_for(&mut self, duration: Duration) {
        let end = self.sim().elapsed() + duration;
        while self.sim().elapsed() < end {
            self.sim().step().unwrap();
        }
    }

    #[track_caller]
    fn run_until(&mut self, limit: Duration, is_reached: impl Fn(&Self) -> bool) {
        let end = self.sim().elapsed() + limit;
        while !is_reached(self) {
            assert!(
                self.sim().elapsed() < end,
                "not reached within {limit:?}, with seed {}:\n{}",
                SEED.get(),
                self.describe()
            );
            self.sim().step().unwrap();
        }
    }

    /// Runs a program on a new host until it ends.
    fn client(&mut self, host: &str, program: impl Future<Output = turmoil::Result> + 'static) {
        self.sim().client(host, async { tokio::time::timeout(Duration::from_secs(300), program).await? });
        self.sim().run().unwrap();
    }
}

/// Takes the place of `Cluster` in the recipe.
pub(crate) struct SimulatedCluster<C>(PhantomData<C>);

impl<C: Codec> SimulatedCluster<C> {
    pub(crate) async fn start(
        config: Config,
        options: ClusterOptions,
    ) -> Result<(Cluster<C>, Incoming<C>), StartError> {
        start_cluster(config, options, SEED.get()).await
    }
}

/// Takes the place of tokio's `TcpListener` in the recipe. Turmoil can bind only the wildcard address.
pub(crate) struct SimulatedListener;

impl SimulatedListener {
    pub(crate) async fn bind(address: String) -> io::Result<TcpListener> {
        TcpListener::bind((Ipv4Addr::UNSPECIFIED, address.parse::<Address>().unwrap().port())).await
    }
}

pub(crate) fn address(host: &str) -> Address {
    format!("{host}:{PORT}").parse().unwrap()
}

pub(crate) fn voter(id: u8, host: &str, joined: u64) -> Member {
    Member::new(ReplicaId(id), address(host), Role::Voter, joined)
}

/// It has no pattern, whose warning would be among those that tests count.
pub(crate) fn shared_key() -> Secret {
    Secret::new(b"4be1c07a93d5f2688e0b7d31c6a49f52".to_vec()).unwrap()
}

/// Returns a configuration file with these nodes, which may be none.
pub(crate) fn file(nodes: impl IntoIterator<Item: Into<NodeConfig>>) -> Config {
    let builder = Config::builder("orders").node(ReplicaId(0), address("unused"));
    let mut config = builder.shared_secret(shared_key()).build().unwrap();
    config.nodes = nodes.into_iter().map(Into::into).collect();
    config
}

/// Returns a configuration file that has only the name and the key.
pub(crate) fn keys_only() -> Config {
    file(Vec::<Member>::new())
}
