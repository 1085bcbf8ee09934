//! Checks for setups that are valid on paper but are unlikely to work.

use std::fmt;
use std::net::{IpAddr, SocketAddr, UdpSocket};

use replink_frame::ReplicaId;

use crate::config::{Address, Config};

/// A replica's listener does not receive connections made to its address in `cluster.nodes`.
///
/// The `Display` text explains the mismatch and how to fix it.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct AddressMismatch {
    /// The address that the replica listens on.
    pub listener: SocketAddr,
    /// The replica's address in `cluster.nodes`, which its peers dial.
    pub advertised: Address,
    /// The socket addresses that `advertised` resolves to.
    pub resolved: Vec<SocketAddr>,
}

/// Checks that peers can reach `replica` at its address in `cluster.nodes`, given where it would listen.
///
/// `resolve` returns the addresses of a host name, or `None` if the lookup failed. A running node makes the
/// same check on its own.
///
/// `cluster.listen` may differ from the roster address when a NAT or a proxy forwards connections. This
/// function therefore reports only the differences that forwarding rarely explains: the listener has the
/// wrong address family, it is bound to loopback, or the roster address belongs to this machine.
pub fn check_own_address(
    config: &Config,
    replica: ReplicaId,
    resolve: &dyn Fn(&Address) -> Option<Vec<SocketAddr>>,
) -> Option<AddressMismatch> {
    let addresses = |address: &Address| match address {
        Address::Ip(address) => Some(vec![*address]),
        name => resolve(name),
    };
    // Without `cluster.listen` the replica binds its roster address.
    let listener = *addresses(config.listen.as_ref()?)?.first()?;
    let advertised = &config.node(replica)?.address;
    AddressMismatch::find(listener, advertised, &addresses(advertised)?, true)
}

impl AddressMismatch {
    /// Compares a listener with the addresses that peers dial.
    ///
    /// `may_be_forwarded` is false if the listener was bound to the roster address itself. Any difference
    /// then means that the name has moved.
    pub(super) fn find(
        listener: SocketAddr,
        advertised: &Address,
        resolved: &[SocketAddr],
        may_be_forwarded: bool,
    ) -> Option<Self> {
        let bound = listener.ip().to_canonical();
        let is_reachable = |dialed: &SocketAddr| {
            let ip = dialed.ip().to_canonical();
            let is_dual_stack = bound.is_ipv6() && bound.is_unspecified();
            if !is_dual_stack && bound.is_ipv4() != ip.is_ipv4() {
                return false;
            }
            let is_direct = (bound.is_unspecified() || bound == ip) && listener.port() == dialed.port();
            // A loopback address in the roster with another listener is how local proxies are set up.
            is_direct || may_be_forwarded && (ip.is_loopback() || !bound.is_loopback() && !is_local(ip))
        };
        (!resolved.is_empty() && !resolved.iter().any(is_reachable)).then(|| Self {
            listener,
            advertised: advertised.clone(),
            resolved: resolved.to_vec(),
        })
    }
}

/// Returns whether `ip` belongs to this machine. Nothing is sent.
fn is_local(ip: IpAddr) -> bool {
    UdpSocket::bind((ip, 0)).is_ok()
}

impl fmt::Display for AddressMismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { listener, advertised, resolved } = self;
        write!(f, "this replica listens on {listener}, but its peers dial {advertised}")?;
        if !matches!(advertised, Address::Ip(_)) {
            let ips: Vec<_> = resolved.iter().map(|address| address.ip().to_string()).collect();
            write!(f, ", which resolves to {}", ips.join(" and "))?;
        }
        write!(
            f,
            "; they cannot reach it unless something forwards their connections: set cluster.listen to \
             \"[::]:{}\" (all IPv4 and IPv6 addresses) and restart, or correct its address in cluster.nodes",
            advertised.port()
        )
    }
}
