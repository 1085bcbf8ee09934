//! Resolves the host names in a configuration for `check --resolve`.

use std::net::SocketAddr;

use replink_transport::config::{Address, Config};

use crate::dns;

/// Each host name with its addresses, or with the reason why the lookup failed.
#[derive(Default)]
pub(super) struct Names(Vec<(Address, Result<Vec<SocketAddr>, String>)>);

impl Names {
    /// Resolves all host names in `config` concurrently.
    pub(super) fn resolve(config: &Config) -> Self {
        let addresses = config.nodes.iter().map(|node| &node.address).chain(&config.listen);
        let mut names: Vec<Address> = Vec::new();
        for name in addresses.filter(|address| matches!(address, Address::Name { .. })) {
            if !names.contains(name) {
                names.push(name.clone());
            }
        }
        let found =
            dns::resolve_all(&names).into_iter().map(|found| found.map_err(|error| error.to_string()));
        Self(names.into_iter().zip(found).collect())
    }

    /// Returns the addresses of `name`, or `None` if its lookup failed.
    pub(super) fn found(&self, name: &Address) -> Option<Vec<SocketAddr>> {
        self.0.iter().find(|(known, _)| known == name).and_then(|(_, found)| found.clone().ok())
    }

    /// Returns a warning for each name that did not resolve. `listen` is the address that the replica binds.
    pub(super) fn warnings(&self, listen: Option<&Address>) -> impl Iterator<Item = String> {
        let errors = self.0.iter().filter_map(|(name, found)| Some((name, found.as_ref().err()?)));
        errors.map(move |(name, error)| {
            let warning = format!("{name} can't be resolved: {error}");
            if listen != Some(name) {
                return warning;
            }
            let port = name.port();
            format!("{warning}; to start before the name resolves, set cluster.listen = \"[::]:{port}\"")
        })
    }
}
