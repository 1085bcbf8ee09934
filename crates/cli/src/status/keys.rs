//! What `--config` asks of a replica: the keys of that file, and no others.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use crate::arguments::OwnFile;
use crate::configuration;
use crate::credentials::Credentials;
use crate::output::Text;
use crate::scrape::ReplicaMetrics;

const USUAL_CAUSES: [&str; 2] = [
    "the replica may not have reloaded, may have refused the file, or may read an old copy: a systemd \
     credential, or a file that is mounted alone, changes only at a restart",
    "key IDs also differ if this command lacks the replica's cluster.auth.app or its REPLINK_CLUSTER_* variables",
];

/// What a replica does with a key that it holds.
#[derive(Clone, Copy, PartialEq, Eq)]
enum KeyUse {
    Offered,
    OnlyAccepted,
}

impl KeyUse {
    fn new(is_offered: bool) -> Self {
        if is_offered { Self::Offered } else { Self::OnlyAccepted }
    }
}

/// The keys that a configuration file gives a replica. It keeps only their IDs, which are not secret.
pub(super) struct FileKeys<'a> {
    path: &'a Path,
    by_id: BTreeMap<String, KeyUse>,
    /// Whether the file refuses peers without a key.
    requires_key: bool,
}

impl<'a> FileKeys<'a> {
    pub(super) fn load(path: &'a Path, own: &OwnFile) -> Result<Self, Text> {
        let credentials = Credentials::outside_unit(path, configuration::sources());
        let mut loader = configuration::loader(own).optional_nodes();
        if let Some(credentials) = &credentials {
            loader = loader.sources(credentials);
        }
        let config = loader.load(path).map_err(|errors| configuration::describe(&errors))?;
        let mut by_id = BTreeMap::new();
        if let Some(keys) = &config.auth.keys {
            by_id.extend(keys.ids().map(|id| (id.to_string(), KeyUse::new(keys.is_offered(id)))));
        }
        let requires_key = config.auth.enabled && !config.auth.migrating;
        Ok(Self { path, by_id, requires_key })
    }

    /// Returns a line for each difference between the replica and the file, followed by the usual causes.
    pub(super) fn differences(&self, metrics: &ReplicaMetrics) -> Vec<String> {
        let path = self.path.display();
        let running: BTreeMap<_, _> =
            metrics.keys.iter().map(|key| (&key.id, KeyUse::new(key.is_offered == Some(true)))).collect();
        let ids: BTreeSet<_> = self.by_id.keys().chain(running.keys().copied()).collect();

        let mut lines = Vec::new();
        for id in ids {
            let actual = running.get(id).copied();
            let wanted = self.by_id.get(id).copied();
            if actual != wanted {
                lines.push(format!(
                    "key {id}: the replica {}, but {path} {}",
                    describe(actual),
                    describe(wanted)
                ));
            }
        }
        // The last step of a migration changes no key, and could otherwise pass with the port still open.
        if self.requires_key && metrics.requires_key == Some(false) {
            lines.push(format!("the replica still accepts peers without a key, but {path} requires one"));
        }
        if !lines.is_empty() {
            lines.extend(USUAL_CAUSES.map(str::to_owned));
        }
        lines
    }
}

fn describe(key_use: Option<KeyUse>) -> &'static str {
    match key_use {
        Some(KeyUse::Offered) => "offers it",
        Some(KeyUse::OnlyAccepted) => "accepts it without offering it",
        None => "lacks it",
    }
}
