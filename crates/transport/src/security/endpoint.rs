//! [`Config::endpoint`], which gives links without a node the safeguards that a node applies to its own.
//!
//! The method is here because this module imports `config`, so `config` cannot import it without a cycle.

use replink_frame::ReplicaId;

use super::SecurityStatus;
use crate::config::{Address, Config, UnusableConfig};
use crate::proto::endpoint::Endpoint;
use crate::proto::gate::{EndpointGate, Terms};
use crate::proto::lanes_and_age::LanesAndAge;

impl Config {
    /// Creates the endpoint with which `replica` dials and accepts handshakes, and logs the configuration's
    /// [warnings](SecurityStatus) through `tracing`.
    ///
    /// `release`, if given, overrides [`Config::release`]. `incarnation` is the random number that identifies
    /// this process.
    ///
    /// Use one endpoint, or its clones, for all connections, because it counts those that are pending in
    /// `blocking::accept`.
    ///
    /// # Errors
    ///
    /// See [`UnusableConfig`].
    pub fn endpoint(
        &self,
        replica: ReplicaId,
        release: impl Into<Option<u32>>,
        incarnation: u64,
    ) -> Result<Endpoint, UnusableConfig> {
        let endpoint = self.bare_endpoint(replica, release.into(), incarnation)?;
        let with_release = Self { release: endpoint.local().release, ..self.clone() };
        SecurityStatus::of(&with_release, Some(replica)).log(replica);

        // A lookup could block, so a peer with a host name gets no reserved slots.
        let peers = self.nodes.iter().filter(|node| node.id != replica);
        let addresses = peers.filter_map(|node| match &node.address {
            Address::Ip(address) => Some((node.id, address.ip().to_canonical())),
            Address::Name { .. } => None,
        });
        let gate = EndpointGate::new(Terms::from(&self.auth), addresses.collect());
        let lanes_and_age =
            LanesAndAge::new(replica, self.link.lanes, self.link.link_max_age, self.link.reconnect_max);
        Ok(endpoint.with_safeguards(gate, lanes_and_age))
    }
}
