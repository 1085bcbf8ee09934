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
    /// The endpoint uses the roster to know which ids may link, and to reserve slots for their addresses.
    ///
    /// Use one endpoint, or its clones, for all connections, because it counts those that are pending in
    /// `blocking::accept`.
    ///
    /// # Limits without a node
    ///
    /// `allow`, `max_pending` and `max_pending_per_address` apply in `blocking::accept`, and to a `TcpStream`
    /// in compio's `LinkEndpoint`. They count the connections of all clones of the endpoint. An endpoint
    /// resolves no host name, so a peer with a host name in the roster gets no reserved slots. In
    /// `blocking::accept`, the caller's `availability` decides when to answer `busy`.
    ///
    /// tokio's `Acceptor` and a `Gate` apply the terms that the caller gives them. If those terms admit an
    /// address outside `allow`, that address can link, and the endpoint logs a warning. It warns only once of
    /// limits that are not applied.
    ///
    /// Wherever `allow` applies, a reload closes an accepted link whose address `allow` now excludes. A
    /// caller that drives a `LiveLink` tells it that address with `accepted_from`. A link from the peer's own
    /// IP address in the roster stays: `LinkEndpoint` refuses such a reload, and the other APIs keep the
    /// link.
    ///
    /// # Deadlines without a node
    ///
    /// | The call | Its time limit |
    /// |---|---|
    /// | `blocking::accept` | `handshake_timeout`, or the caller's deadline if that is earlier |
    /// | Those of `LinkEndpoint`, and tokio's `accept` | `handshake_timeout` |
    /// | tokio's `Acceptor`, and `Accepting::admitted` | The `handshake_timeout` of the caller's terms |
    /// | `Accepting::new`, and a dial with `blocking` or `Dialing` | Only the caller's deadline |
    ///
    /// # Other settings without a node
    ///
    /// - `driver`, `busy_poll`, `bulk_rate` and `reconnect_min` have no effect.
    /// - A link on a lane beyond `lanes` causes one warning. A node would refuse it.
    /// - `link_max_age` causes one warning, and the link stays up. Only with renewal does it apply as on a
    ///   node.
    /// - `reconnect_max` matters only on compio. There it is the least age at which a link is renewed, and it
    ///   sets how long `Monitor::for_endpoint` counts a lane as down.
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
