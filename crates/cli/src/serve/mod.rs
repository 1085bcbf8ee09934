//! `replink serve`: runs one replica that acknowledges every Prepare.
//!
//! The main thread starts the node and then waits for signals. Each shard runs a `ShardHandler` on its own
//! thread. Reloads, metrics and the systemd watchdog have one thread each.

mod event;
mod handler;
mod printer;
mod reload;
mod supervisor;

use std::process::ExitCode;

use replink_transport::config::Config;
use replink_transport::frame::ReplicaId;
use replink_transport::node::{BindError, Node, NodeOptions, Placement, Shard};

use crate::arguments::ServeOptions;
use crate::command_policy::command_policy;
use crate::exit::{fail, fail_with};
use crate::metrics::{ActiveConfig, FailureLog, MetricsServer, SharedConfig};
use crate::output::FLUSH_MAX;
use crate::shard_threads::ShardThreads;
use crate::signals::Signals;
use crate::{configuration, process_memory};
use event::Line;
use handler::ShardHandler;
use printer::Printer;
use reload::{ConfigurationFile, Reloader};
use supervisor::Supervisor;

/// The exit code when the replica port or the metrics port cannot be bound.
const CANNOT_LISTEN: u8 = 3;

pub(crate) fn run(options: &ServeOptions) -> ExitCode {
    // Install the handlers first: no signal may be missed, and an early SIGHUP must not kill the process.
    let signals = match Signals::new() {
        Ok(signals) => signals,
        Err(error) => return fail(format_args!("can't listen for signals: {error}")),
    };
    if process_memory::lock() {
        tracing::info!("memory is locked and will not be swapped out");
    }
    let config = match configuration::load(&options.config) {
        Ok(config) => config,
        Err(errors) => return fail_with(configuration::describe(&errors)),
    };
    let Some(replica) = options.replica_id.map(ReplicaId).or(config.replica_id) else {
        return fail("no replica ID; pass --replica-id or set cluster.replica_id");
    };
    let printer = match Printer::new(options.events, replica) {
        Ok(printer) => printer,
        Err(error) => return fail(format_args!("can't write events: {error}")),
    };
    let code = serve(options, config, replica, &printer, signals);
    printer.output().flush(FLUSH_MAX);
    code
}

fn serve(
    options: &ServeOptions,
    config: Config,
    replica: ReplicaId,
    printer: &Printer,
    signals: Signals,
) -> ExitCode {
    let supervisor = Supervisor::from_environment();
    let metrics = match options.metrics.as_ref().map(|address| (address, MetricsServer::bind(address))) {
        Some((_, Ok(server))) => Some(server),
        Some((address, Err(error))) => {
            fail(format_args!("can't serve metrics on {address}: {error}"));
            return ExitCode::from(CANNOT_LISTEN);
        }
        None => None,
    };
    let shared_config = SharedConfig::new(ActiveConfig::new(&config, replica));
    // A backlog of acknowledgements moves from a link to its successor, so a peer's links must share a shard.
    let node_options = NodeOptions::new(replica).commands(command_policy()).placement(Placement::ByPeer);
    let node = match Node::bind(config, node_options) {
        Ok(node) => node,
        Err(error @ BindError::Listen { .. }) => {
            fail(error);
            return ExitCode::from(CANNOT_LISTEN);
        }
        Err(error) => return fail(error),
    };
    let address = node.local_address();
    let shards = match node.into_shards(options.shards.into()) {
        Ok(shards) => shards,
        Err(error) => return fail(format_args!("can't start: {error}")),
    };
    let Some(handle) = shards.first().map(Shard::handle) else {
        return fail("a replica needs a shard");
    };
    signals.started();
    printer.print(&Line::Listening { address });
    printer.warn_of_security(&handle);
    let failures = FailureLog::default();
    failures.set_peers(&handle.stats().peers);
    let started = ShardThreads::start(handle, shards, |shard| {
        ShardHandler::new(shard, printer.clone(), failures.clone(), options.print_frames)
    });
    let threads = match started {
        Ok(threads) => threads,
        Err(error) => return fail(format_args!("can't start a thread: {error}")),
    };
    let handle = threads.handle();
    if let Some(metrics) = metrics {
        if let Some(warning) = metrics.warning() {
            printer.warn("metrics_address", &warning);
        }
        let events = printer.output().clone();
        if let Err(error) = metrics.start(handle.clone(), shared_config.clone(), failures, events) {
            return fail(format_args!("can't start a thread: {error}"));
        }
    }
    let started = supervisor.watch(handle.clone(), shared_config.clone()).and_then(|()| {
        let file =
            ConfigurationFile { path: options.config.clone(), sets_replica_id: options.replica_id.is_none() };
        Reloader::start(file, handle.clone(), printer.clone(), shared_config, supervisor.clone())
    });
    let reloader = match started {
        Ok(reloader) => reloader,
        Err(error) => return fail(format_args!("can't start a thread: {error}")),
    };
    supervisor.ready();
    signals.until_stopped(|| reloader.request());
    supervisor.stopping();
    threads.stop();
    ExitCode::SUCCESS
}
