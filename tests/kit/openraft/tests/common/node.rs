//! Starts the parts of a simulated node.

use std::collections::BTreeMap;
use std::time::Duration;

use adapter::{Network, Replica};
use replink_tokio::transport::config::{Address, ConfigBuilder};
use replink_tokio::transport::handshake::Secret;
use replink_tokio::turmoil::start_cluster;
use replink_tokio::{Cluster, Config, ReplicaId};
use tokio::time::sleep;
use turmoil::Sim;

use crate::Runtime;
pub(crate) use crate::version::{Disk, Raft, leads, metrics, raft_config};

pub(crate) const SECOND: Duration = Duration::from_secs(1);

/// The time that a message takes in [`simulation`].
pub(crate) const LATENCY: Duration = Duration::from_millis(10);

/// Returns the ID of the `n`th node. It fits neither in a slot nor in 64 bits.
pub(crate) fn node_id(n: u8) -> u128 {
    (1 << 100) + u128::from(n)
}

pub(crate) fn host(n: u8) -> String {
    format!("host-{n}")
}

pub(crate) fn address(n: u8) -> Address {
    format!("{}:7400", host(n)).parse().unwrap()
}

pub(crate) fn replica(n: u8) -> Replica {
    Replica::new(ReplicaId(n), address(n), 0)
}

pub(crate) fn founders(count: u8) -> BTreeMap<u128, Replica> {
    (0..count).map(|n| (node_id(n), replica(n))).collect()
}

pub(crate) fn config(founders: u8) -> ConfigBuilder {
    let config = Config::builder("raft")
        .shared_secret(Secret::new(b"a-secret-for-tests-32-bytes-or-more".to_vec()).unwrap());
    (0..founders).fold(config, |config, n| config.node(ReplicaId(n), address(n)))
}

/// Waits for `condition`. The simulation fails if that takes too long.
pub(crate) async fn until(mut condition: impl FnMut() -> bool) {
    while !condition() {
        sleep(LATENCY).await;
    }
}

/// Returns a simulation with a fixed latency, which fails after three minutes.
pub(crate) fn simulation() -> Sim<'static> {
    turmoil::Builder::new()
        .rng_seed(0)
        .tick_duration(LATENCY / 2)
        .min_message_latency(LATENCY)
        .max_message_latency(LATENCY)
        .simulation_duration(180 * SECOND)
        .build()
}

/// Runs `program` on host `n`. The host stays up afterwards, so that its tasks keep answering.
pub(crate) fn run_host(sim: &mut Sim<'_>, n: u8, program: impl AsyncFnOnce() + 'static) {
    let program = std::cell::Cell::new(Some(program));
    sim.host(host(n), move || {
        let program = program.take().unwrap();
        Runtime::scope(n.into(), async move {
            program().await;
            std::future::pending().await
        })
    });
}

/// Runs `test` on host `n`, and the simulation until it ends.
pub(crate) fn run_test(mut sim: Sim<'_>, n: u8, test: impl AsyncFnOnce() + 'static) {
    sim.client(
        host(n),
        Runtime::scope(n.into(), async move {
            test().await;
            Ok(())
        }),
    );
    sim.run().unwrap();
}

/// Starts the founder `n` with a network that is being served, and waits for its peers.
pub(crate) async fn connect(config: ConfigBuilder, n: u8) -> (Network, Cluster) {
    let (cluster, incoming) = start_cluster(config.build().unwrap(), ReplicaId(n), 0).await.unwrap();
    let network = Network::new(cluster.clone());
    tokio::spawn(network.clone().serve(incoming, drop));
    for peer in cluster.peers() {
        cluster.wait_for_peer(peer.id).await.unwrap();
    }
    (network, cluster)
}
