//! The hidden `demo-replica` command: one child process of the demo, either the primary or a backup.

mod backup;
mod node;
mod parent;
mod primary;
mod replication;

use std::process::ExitCode;

use replink_transport::Config;

use crate::arguments::DemoReplicaOptions;
use crate::configuration;
use crate::exit::{fail, fail_with};
use crate::signals::Signals;
use parent::{exit_with_parent, failed, report};

pub(crate) fn run(options: &DemoReplicaOptions) -> ExitCode {
    if let Err(error) = exit_with_parent() {
        return fail(format_args!("can't watch the demo's process: {error}"));
    }
    // No overrides: the environment may be set up for a real cluster.
    let config = match Config::load(&options.config) {
        Ok(config) => config,
        Err(errors) => return fail_with(configuration::describe(&errors)),
    };
    let signals = match Signals::new() {
        Ok(signals) => signals,
        Err(error) => return fail(format_args!("can't listen for signals: {error}")),
    };
    let started = match (&options.input, &options.output) {
        (Some(input), None) => primary::send(options, config, input),
        (None, Some(output)) => backup::receive(options, config, output),
        _ => return fail("give either --input or --output"),
    };
    match started {
        Ok(threads) => {
            // Not earlier: the primary blocks until it has sent the whole file, and must stay killable.
            signals.started();
            signals.until_stopped();
            threads.stop();
            ExitCode::SUCCESS
        }
        Err(message) => {
            report(&failed(&message));
            ExitCode::FAILURE
        }
    }
}
