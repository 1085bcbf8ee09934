//! `replink serve`: runs one replica that acknowledges every Prepare.
//!
//! The main thread starts the node and then waits for signals. Each shard runs a `ShardHandler` on its own
//! thread. `replink_ops` provides reloads, metrics and the systemd watchdog, on one thread each.

pub(crate) mod event;
mod handler;
mod printer;
mod reload;

use std::io;
use std::process::ExitCode;

use replink_ops::{MetricsServer, Monitor, Reloader, RunningReloader, RunningServer, Systemd};
use replink_transport::config::Config;
use replink_transport::frame::ReplicaId;
use replink_transport::node::{BindError, Node, NodeOptions, Placement, Shard};

use crate::arguments::ServeOptions;
use crate::command_policy::command_policy;
use crate::exit::{fail, fail_with, print_problem};
use crate::output::{FLUSH_MAX, Output, Text};
use crate::shard_threads::ShardThreads;
use crate::signals::Signals;
use crate::{configuration, dns, log, process_memory};
use event::{Line, kinds};
use handler::ShardHandler;
use printer::Printer;
use reload::ConfigurationFile;

/// The exit code when the replica port or the metrics port cannot be bound.
const CANNOT_LISTEN: u8 = 3;

pub(crate) fn run(options: &ServeOptions) -> ExitCode {
    // Install the handlers first: no signal may be missed, and an early SIGHUP must not kill the process.
    // `Signals` unblocks SIGHUP, which the reloader then checks.
    let (reloader, signals) =
        match Signals::new().and_then(|signals| Ok((Reloader::new().on_sighup()?, signals))) {
            Ok(handlers) => handlers,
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
    let code = serve(options, config, replica, &printer, signals, reloader);
    printer.output().flush(FLUSH_MAX);
    code
}

fn serve(
    options: &ServeOptions,
    config: Config,
    replica: ReplicaId,
    printer: &Printer,
    signals: Signals,
    reloader: Reloader,
) -> ExitCode {
    let systemd = Systemd::from_environment();
    let bind = |address| MetricsServer::bind(&*dns::resolve(address)?);
    let metrics = match options.metrics.as_ref().map(|address| (address, bind(address))) {
        Some((_, Ok(server))) => Some(server),
        Some((address, Err(error))) => {
            print_problem(Text::line(format_args!("can't serve metrics on {address}: {error}")));
            return ExitCode::from(CANNOT_LISTEN);
        }
        None => None,
    };
    // A backlog of acknowledgements moves from a link to its successor, so a peer's links must share a shard.
    let node_options = NodeOptions::new(replica).commands(command_policy()).placement(Placement::ByPeer);
    let node = match Node::bind(config, node_options) {
        Ok(node) => node,
        Err(error @ BindError::Listen { .. }) => {
            print_problem(Text::line(error));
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
    let events = printer.output().clone();
    let monitor = Monitor::new(handle.clone())
        .with_dropped_events(move || events.dropped())
        .with_dropped_log_lines(|| log::output().map_or(0, Output::dropped));
    let started = ShardThreads::start(handle, shards, |shard| {
        ShardHandler::new(shard, printer.clone(), monitor.clone(), options.print_frames)
    });
    let threads = match started {
        Ok(threads) => threads,
        Err(error) => return fail(format_args!("can't start a thread: {error}")),
    };
    let _running = match start_operations(options, &monitor, &systemd, reloader, metrics, printer) {
        Ok(running) => running,
        Err(error) => return fail(format_args!("can't start a thread: {error}")),
    };
    signals.until_stopped();
    systemd.stopping();
    threads.stop();
    ExitCode::SUCCESS
}

/// Starts the threads for reloads, metrics and the watchdog, and tells systemd that the replica is ready.
fn start_operations(
    options: &ServeOptions,
    monitor: &Monitor,
    systemd: &Systemd,
    reloader: Reloader,
    metrics: Option<MetricsServer>,
    printer: &Printer,
) -> io::Result<(RunningReloader, Option<RunningServer>)> {
    let file =
        ConfigurationFile { path: options.config.clone(), sets_replica_id: options.replica_id.is_none() };
    let reload_printer = printer.clone();
    let reloader = if options.watch { reloader.on_file_change() } else { reloader };
    let reloader = reloader
        .with_systemd(systemd)
        .with_failure_handler(move |problem| reload_printer.warn(kinds::NOT_RELOADED, problem))
        .start(monitor, move |handle| file.reload(handle))?;
    if let Some(message) = &metrics.as_ref().and_then(MetricsServer::warning) {
        printer.print(&Line::Warning { kind: kinds::METRICS_ADDRESS, message });
    }
    let metrics = metrics.map(|metrics| metrics.start(monitor)).transpose()?;
    systemd.start(monitor.handle())?;
    Ok((reloader, metrics))
}
