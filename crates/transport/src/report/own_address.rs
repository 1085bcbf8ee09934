//! Checks that a replica listens where its peers dial it.

use std::fmt;
use std::mem;
use std::net::{IpAddr, SocketAddr, TcpListener, UdpSocket};
use std::time::{Duration, Instant};

use replink_frame::ReplicaId;

use crate::config::{Address, Config};

/// How often a running node resolves its own name.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(10);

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
    AddressMismatch::find(
        ListenAddress { address: listener, ipv6_only: false },
        advertised,
        &addresses(advertised)?,
        true,
    )
}

/// Where a listener receives connections.
#[derive(Clone, Copy)]
struct ListenAddress {
    address: SocketAddr,
    /// Whether `IPV6_V6ONLY` is set, which only happens on a listener that the node did not open.
    ipv6_only: bool,
}

/// Repeats the check while a node runs, because its own name may move to another address.
pub(crate) struct OwnAddressWatch {
    listener: ListenAddress,
    next_lookup: Option<Instant>,
    /// The mismatch that was last reported, while it lasts.
    reported: Option<AddressMismatch>,
}

impl OwnAddressWatch {
    pub(crate) fn new(listener: &TcpListener, address: SocketAddr) -> Self {
        let ipv6_only = address.is_ipv6() && socket2::SockRef::from(listener).only_v6().unwrap_or(false);
        Self { listener: ListenAddress { address, ipv6_only }, next_lookup: None, reported: None }
    }

    /// Starts over for a new configuration, so that a lasting mismatch is reported again.
    pub(crate) fn reset(&mut self, advertised: &Address, now: Instant) {
        self.reported = None;
        self.next_lookup = matches!(advertised, Address::Name { .. }).then(|| now + LOOKUP_INTERVAL);
    }

    pub(crate) fn next_timeout(&self) -> Option<Instant> {
        self.next_lookup
    }

    /// Returns whether it is time to resolve the replica's own name again.
    pub(crate) fn poll_lookup(&mut self, now: Instant) -> bool {
        let is_due = self.next_lookup.is_some_and(|due| due <= now);
        if is_due {
            self.next_lookup = Some(now + LOOKUP_INTERVAL);
        }
        is_due
    }

    /// Returns the mismatch with the `resolved` roster address, unless there is none or it has been reported.
    pub(crate) fn check(
        &mut self,
        advertised: &Address,
        resolved: &[SocketAddr],
        may_be_forwarded: bool,
    ) -> Option<AddressMismatch> {
        let mismatch = AddressMismatch::find(self.listener, advertised, resolved, may_be_forwarded);
        let previous = mem::replace(&mut self.reported, mismatch.clone());
        mismatch.filter(|mismatch| previous.as_ref() != Some(mismatch))
    }
}

impl AddressMismatch {
    /// Compares a listener with the addresses that peers dial.
    ///
    /// `may_be_forwarded` is false if the listener was bound to the roster address itself. Any difference
    /// then means that the name has moved.
    fn find(
        listener: ListenAddress,
        advertised: &Address,
        resolved: &[SocketAddr],
        may_be_forwarded: bool,
    ) -> Option<Self> {
        let ListenAddress { address: listener, ipv6_only } = listener;
        let bound = listener.ip().to_canonical();
        let is_reachable = |dialed: &SocketAddr| {
            let ip = dialed.ip().to_canonical();
            let is_dual_stack = bound.is_ipv6() && bound.is_unspecified() && !ipv6_only;
            if !is_dual_stack && bound.is_ipv4() != ip.is_ipv4() {
                return false;
            }
            let is_direct = (bound.is_unspecified() || bound == ip) && listener.port() == dialed.port();
            // A loopback address in the roster with another listener is how local proxies are set up.
            is_direct || may_be_forwarded && (ip.is_loopback() || !bound.is_loopback() && !is_local(ip))
        };
        if resolved.is_empty() || resolved.iter().any(is_reachable) {
            return None;
        }
        let mut resolved = resolved.to_vec();
        resolved.sort_unstable(); // Name servers rotate the order.
        Some(Self { listener, advertised: advertised.clone(), resolved })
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
