//! One replica process. Each of its threads has a compio runtime, a shard, and the groups of that shard.

use std::cell::RefCell;
use std::net::TcpListener;
use std::path::Path;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use compio::runtime::Runtime;
use compio::time::sleep;
use futures_lite::future::or;
use replink_compio::AsyncShard;
use replink_ops::Monitor;
use replink_transport::node::Placement;
use replink_transport::{Config, Handle, Node, NodeOptions, ReplicaId, Shard, incarnation};
use vsr::{Groups, LANES, REPLICAS, Start};

use crate::Failure;
use crate::operations::Operations;
use crate::report::{self, Reporter};

const SHARDS: usize = 2;

/// The wake-ups from other threads that a runtime can hold. It must exceed the number of tasks that other
/// threads may wake.
const SYNC_QUEUE_SIZE: usize = 1024;

/// The time between two ticks of the protocol.
const TICK: Duration = Duration::from_millis(100);

/// Runs the replica until it is shut down, or a shard fails.
pub(crate) fn run(
    config: Config,
    id: ReplicaId,
    start: Start,
    listener: Option<TcpListener>,
    operations: Operations,
) -> Result<(), Failure> {
    // This is the default placement. It is a function only to show where the handshake ran, so a copy can
    // leave it out.
    let placement = Placement::Function(Arc::new(|peer| {
        // If stdout has closed, the shard's next report fails too, and stops the replica.
        let _ = report::authenticated(peer);
        usize::from(peer.lane)
    }));
    let options = NodeOptions::new(id).placement(placement);
    let node = match listener {
        Some(listener) => Node::with_listener(config, options, listener)?,
        None => Node::bind(config, options)?,
    };

    let shards = node.into_shards(SHARDS)?;
    let monitor = Monitor::new(shards[0].handle());
    let _running = operations.start(&monitor, load_config)?;

    let mut threads = Vec::new();
    for shard in shards {
        let groups = Groups::new(id, shard.index(), SHARDS, start);
        let monitor = monitor.clone();
        let builder = thread::Builder::new().name(format!("shard {}", shard.index()));
        threads.push(builder.spawn(move || run_shard(shard, groups, &monitor))?);
    }
    // A shard that fails is dropped, which stops the others.
    for thread in threads {
        thread.join().map_err(|_| "a shard panicked")??;
    }
    Ok(())
}

/// Loads the configuration, at startup and for each reload.
pub(crate) fn load_config(file: &Path) -> Result<Config, Failure> {
    let config = Config::load(file)?;
    if config.link.lanes != LANES {
        return Err(format!("cluster.link.lanes is {}; set it to {LANES}", config.link.lanes).into());
    }
    let is_expected = config.nodes.iter().all(|node| REPLICAS.contains(&node.id));
    if !is_expected || config.nodes.len() != REPLICAS.len() {
        return Err("cluster.nodes must list exactly the replicas 0, 1 and 2".into());
    }
    Ok(config)
}

/// Gives the current thread a runtime, and runs the shard and the timers of its groups on it.
fn run_shard(shard: Shard, groups: Groups, monitor: &Monitor) -> Result<(), Failure> {
    let node = shard.handle();
    let groups = RefCell::new(groups);
    let runtime = Runtime::builder().sync_queue_size(SYNC_QUEUE_SIZE).build()?;
    runtime.block_on(or(drive(shard, &groups, monitor), tick(&node, &groups)))
}

/// Polls the shard whenever it has work, until the node stops.
async fn drive(shard: Shard, groups: &RefCell<Groups>, monitor: &Monitor) -> Result<(), Failure> {
    let node = shard.handle();
    let mut shard = AsyncShard::new(shard)?;
    while !shard.shard().is_stopped() {
        let mut events = shard.poll(None).await?;
        while let Some(event) = events.next() {
            monitor.observe(&event); // Lets `replink status` say why a link has ended.
            report::event(&event)?;
            groups.borrow_mut().handle_event(&event, &node)?;
        }
    }
    Ok(())
}

/// Ticks the groups, and submits operations to them. The frames that this queues wake [`drive`].
async fn tick(node: &Handle, groups: &RefCell<Groups>) -> Result<(), Failure> {
    let mut reporter = Reporter::default();
    // With a random start, the operations of different shards and processes differ.
    let mut operation = incarnation()?;
    loop {
        sleep(TICK).await;
        let mut groups = groups.borrow_mut();
        groups.tick(node)?;
        groups.submit(node, || {
            operation = operation.wrapping_add(1);
            operation
        })?;
        reporter.report_progress(&groups)?;
    }
}
