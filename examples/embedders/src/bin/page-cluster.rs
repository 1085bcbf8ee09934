//! The server in the README of `replink-tokio`. Run it as `page-cluster ID METRICS_ADDRESS`, beside a
//! `cluster.toml`.
#![expect(clippy::print_stdout, reason = "printing stands in for the server's work")]

use std::{collections::HashMap, env, error::Error, time::Duration};

use replink_ops::{MetricsServer, Monitor, Observer, Reloader, disable_core_dumps};
use replink_tokio::{Bytes, Cluster, ClusterOptions, Config, Incoming, Received, ReplicaId};
use tokio::signal::unix::{SignalKind, signal};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error + Send + Sync>> {
    tracing_subscriber::fmt().log_internal_errors(false).init();
    disable_core_dumps()?; // They would contain the key.
    let id = ReplicaId(env::args().nth(1).ok_or("pass a replica id")?.parse()?);
    let metrics_address = env::args().nth(2).ok_or("pass an address for the metrics")?;
    let metrics = MetricsServer::bind(metrics_address.as_str())?;
    let mut terminate = signal(SignalKind::terminate())?;
    // This comes before the file is loaded, so that no change is missed.
    let reloader = Reloader::new().on_file_change().on_sighup()?;

    let observer = Observer::default();
    let observing = observer.clone();
    let options = ClusterOptions::new(id).on_event(move |event| observing.observe(event));
    let (cluster, incoming) = Cluster::start(Config::load("cluster.toml")?, options).await?;

    let node = cluster.handle().ok_or("a simulated cluster has no node")?;
    let monitor = Monitor::new(node.clone()).with_observer(observer);
    let running = cluster.clone();
    let _reloader = reloader.start(&monitor, move |_| Ok(running.reload(Config::load("cluster.toml")?)?))?;
    let _metrics = metrics.start(&monitor)?;

    let mut receiving = tokio::spawn(receive(cluster.clone(), incoming));
    tokio::select! {
        _ = terminate.recv() => cluster.shutdown(Duration::from_secs(3)).await,
        _ = &mut receiving => return Err("the cluster or its receiving task has failed".into()),
    }
    Ok(receiving.await?)
}

/// Never waits to send, because the peer may be waiting for this task to receive.
async fn receive(cluster: Cluster, mut incoming: Incoming) {
    let mut senders = HashMap::new();
    while let Some(received) = incoming.recv().await {
        match received {
            Received::PeerUp(peer) => {
                senders.insert(peer, tokio::spawn(send(cluster.clone(), peer)));
            }
            Received::PeerDown(peer) => {
                if let Some(sender) = senders.remove(&peer) {
                    sender.abort();
                }
            }
            Received::Message(peer, message) => println!("replica {peer} sent {message:?}"),
            _ => {}
        }
    }
}

/// Starts again at each `PeerUp`. Your server would begin at the first entry that `peer` has not
/// acknowledged.
async fn send(cluster: Cluster, peer: ReplicaId) {
    for number in 0..u64::MAX {
        let entry = Bytes::from(format!("entry {number}"));
        // This waits while the peer is slow. Skipping a refused entry would leave a gap, and not every
        // refusal is followed by the `PeerDown` that ends this task.
        while let Err(error) = cluster.send(peer, &entry).await {
            println!("entry {number} must wait: {error}");
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}
