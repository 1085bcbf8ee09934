//! `replink check`: validates a cluster.toml and reports its effective settings and security warnings.

mod names;
mod report;

use std::io;
use std::process::ExitCode;
use std::time::Instant;

use replink_transport::CipherSpeed;
use replink_transport::config::{ConfigError, ConfigErrors};
use replink_transport::frame::ReplicaId;
use serde_json::{Value, json};

use self::names::Names;
use crate::arguments::CheckOptions;
use crate::configuration;
use crate::exit::{self, fail, fail_with};
use crate::output::{Text, is_colored};

pub(crate) fn run(options: &CheckOptions) -> ExitCode {
    let config = match configuration::loader(&options.own.keys).load(&options.config) {
        Ok(config) => config,
        Err(errors) if options.json => {
            return invalid(&json_errors(&errors));
        }
        Err(errors) => return fail_with(configuration::describe(&errors)),
    };
    // A file of pair secrets belongs to one replica, which implies the replica ID.
    let holder = config.auth.pairwise.as_ref().map(|pairwise| pairwise.replica);
    let replica = options.replica_id.map(ReplicaId).or(config.replica_id).or(holder);
    if let Some(replica) = replica {
        // Run the checks that a starting replica runs. The incarnation does not affect them.
        if let Err(error) = config.endpoint(replica, None, 1) {
            if options.json {
                let file = config.path.as_ref().map(|file| file.display().to_string());
                let error = json!({
                    "file": file,
                    "line": null,
                    "key": null,
                    "problem": error.to_string(),
                    "cure": null,
                });
                return invalid(&[error]);
            }
            return fail(error);
        }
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
