//! `replink check`: validates a cluster.toml and reports its effective settings and security warnings.

mod names;
mod report;

use std::io;
use std::process::ExitCode;
use std::time::Instant;

use replink_transport::CipherSpeed;
use replink_transport::config::{Config, ConfigError, ConfigErrors};
use replink_transport::frame::ReplicaId;
use serde_json::{Value, json};

use self::names::Names;
use crate::arguments::CheckOptions;
use crate::exit::{self, fail, fail_with};
use crate::output::{Text, is_colored};
use crate::{configuration, hex};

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

/// Hashes the effective configuration, so that operators can compare replicas.
///
/// Replicas with the same file get the same hash. Secrets enter only as key IDs, so the hash reveals no more
/// about a secret than its key ID does.
pub(crate) fn configuration_hash(config: &Config) -> String {
    // The order of these lists has no meaning. The order of keys does, and is kept.
    let mut config = config.clone();
    config.nodes.sort_by_key(|node| node.id);
    config.auth.allow.sort();
    config.auth.allow.dedup();
    let mut settings = report::configuration(&config, None);
    // The path of the secret can differ between machines.
    settings["auth"]["offered_key_from"].take();
    let settings = settings.to_string();
    hex::encode(&blake3::hash(settings.as_bytes()).as_bytes()[..8])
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

#[cfg(test)]
mod tests {
    use super::*;

    /// systemd gives each replica its key in a different directory.
    #[test]
    fn hash_depends_on_the_key_but_not_on_its_path() {
        let hash = |secret: &str| {
            let directory = tempfile::tempdir().unwrap();
            let text = "[cluster]\nname = \"orders\"\n[cluster.auth]\nshared_secret_file = \"cluster.key\"\n\
                        [[cluster.nodes]]\nid = 0\naddress = \"10.0.0.1:7400\"\n";
            std::fs::write(directory.path().join("cluster.toml"), text).unwrap();
            std::fs::write(directory.path().join("cluster.key"), secret).unwrap();
            let private = std::os::unix::fs::PermissionsExt::from_mode(0o600);
            std::fs::set_permissions(directory.path().join("cluster.key"), private).unwrap();
            configuration_hash(&Config::load(directory.path().join("cluster.toml")).unwrap())
        };
        let one = "a secret for tests, 32 bytes or more";
        assert_eq!(hash(one), hash(one));
        assert_ne!(hash(one), hash("another secret for tests, as long"));
    }

    #[test]
    fn hash_ignores_the_order_of_nodes_and_allow() {
        let hash = |ids: [u8; 2], allow: &str| {
            let nodes = ids.map(|id| format!("[[cluster.nodes]]\nid = {id}\naddress = '10.0.0.{id}:7400'\n"));
            let auth = format!("shared_secret = 'a secret for tests, 32 bytes or more'\nallow = [{allow}]");
            let text = format!("[cluster]\nname = 'orders'\n[cluster.auth]\n{auth}\n{}", nodes.concat());
            configuration_hash(
                &Config::parse(&text, "cluster.toml".as_ref(), configuration::sources()).unwrap(),
            )
        };
        let sorted = hash([1, 2], "'10.0.0.0/8', '::1'");
        assert_eq!(hash([2, 1], "'::1', '10.0.0.0/8', '::1'"), sorted);
        assert_ne!(hash([1, 2], "'10.0.0.0/8'"), sorted);
    }
}
