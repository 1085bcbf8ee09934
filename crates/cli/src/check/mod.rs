//! `replink check`: validates a cluster.toml and reports its effective settings and security warnings.

mod names;
mod report;

use std::io;
use std::process::ExitCode;
use std::time::Instant;

use replink_transport::CipherSpeed;
use replink_transport::config::{Config, ConfigError, ConfigErrors};
use replink_transport::frame::ReplicaId;
use replink_transport::membership::internals::Joiner;
use serde_json::{Value, json};

use self::names::Names;
use crate::arguments::CheckOptions;
use crate::configuration;
use crate::exit::{self, fail, fail_with};
use crate::output::{Text, is_colored};

pub(crate) fn run(options: &CheckOptions) -> ExitCode {
    let config = match configuration::loader(&options.own.keys).optional_nodes().load(&options.config) {
        Ok(config) => config,
        Err(errors) if options.json => {
            return invalid(&json_errors(&errors));
        }
        Err(errors) => return fail_with(configuration::describe(&errors)),
    };
    // A file of pair secrets belongs to one replica, which implies the replica ID.
    let holder = config.auth.pairwise.as_ref().map(|pairwise| pairwise.replica);
    let replica = options.replica_id.map(ReplicaId).or(config.replica_id).or(holder);
    if let Err(problem) = check_start(&config, replica) {
        if !options.json {
            return fail(problem);
        }
        let file = config.path.as_ref().map(|file| file.display().to_string());
        return invalid(&[
            json!({"file": file, "line": null, "key": null, "problem": problem, "cure": null}),
        ]);
    }
    let names = options.resolve.then(|| Names::resolve(&config));
    let mut report = report::report(&config, replica, names.as_ref(), CipherSpeed::measure(Instant::now));
    if options.replica_id.is_some() {
        report["origins"]["cluster.replica_id"] = "--replica-id".into();
    }
    let text =
        if options.json { Text::line(report) } else { report::text(&report, is_colored(&io::stdout())) };
    exit::report(&text, ExitCode::SUCCESS)
}

/// Runs the checks that a starting replica runs. The incarnation does not affect them.
fn check_start(config: &Config, replica: Option<ReplicaId>) -> Result<(), String> {
    // An endpoint logs the warnings that the report has too.
    let _silence = tracing::subscriber::set_default(tracing::subscriber::NoSubscriber::new());
    match replica {
        _ if is_for_joiner(config, replica) => {
            Joiner::endpoint_of(config, 1).map(drop).map_err(|error| error.to_string())
        }
        Some(replica) => config.endpoint(replica, None, 1).map(drop).map_err(|error| error.to_string()),
        None => Ok(()),
    }
}

/// Returns whether `config` suits `replica` only if that replica joins, or has its roster in a log.
///
/// A roster that lacks `replica` counts only beside `cluster.listen`. Otherwise the ID is more likely mistyped.
fn is_for_joiner(config: &Config, replica: Option<ReplicaId>) -> bool {
    let has_foreign_secrets =
        config.auth.pairwise.as_ref().is_some_and(|pairwise| Some(pairwise.replica) != replica);
    let is_unlisted = replica.is_some_and(|replica| config.node(replica).is_none());
    !has_foreign_secrets && (config.nodes.is_empty() || is_unlisted && config.listen.is_some())
}

fn invalid(errors: &[Value]) -> ExitCode {
    exit::report(&Text::line(json!({"valid": false, "errors": errors})), ExitCode::FAILURE)
}

fn json_errors(errors: &ConfigErrors) -> Vec<Value> {
    let json = |error: &ConfigError| {
        json!({
            "file": error.file.as_ref().map(|file| file.display().to_string()),
            "line": error.line,
            "key": error.key,
            "problem": error.problem,
            "cure": error.cure,
        })
    };
    errors.iter().map(json).collect()
}
