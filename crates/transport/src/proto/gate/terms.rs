//! [`Terms`], the configurable limits of a gate.

use std::net::IpAddr;
use std::time::Duration;

use ipnet::IpNet;

/// The limits that a gate enforces.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Terms {
    /// The networks that may connect. An empty list allows all.
    pub allow: Vec<IpNet>,
    /// The maximum number of unauthenticated connections in total.
    pub max_pending: u32,
    /// The maximum number of unauthenticated connections from one address.
    pub max_pending_per_address: u32,
    /// The time limit of a whole handshake, capped at [`DURATION_MAX`](crate::DURATION_MAX).
    pub handshake_timeout: Duration,
}

impl Terms {
    /// Returns the defaults of an empty `[cluster.auth]`.
    pub fn new() -> Self {
        Self {
            allow: Vec::new(),
            max_pending: 256,
            max_pending_per_address: 16,
            handshake_timeout: Duration::from_secs(5),
        }
    }

    pub(super) fn allows(&self, address: IpAddr) -> bool {
        allows(&self.allow, address)
    }
}

impl Default for Terms {
    fn default() -> Self {
        Self::new()
    }
}

/// Returns whether `address` is in one of `networks`. An empty list allows every address.
pub fn allows(networks: &[IpNet], address: IpAddr) -> bool {
    let address = address.to_canonical();
    networks.is_empty() || networks.iter().any(|network| network.contains(&address))
}
