//! Bookkeeping for the gate's limits: how sources are grouped, how slots are divided, and which addresses are
//! exempt.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::time::{Duration, Instant};

use super::Terms;

/// The unit to which the per-address limit applies.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Source {
    /// A single address.
    Address(IpAddr),
    /// An IPv6 /64, identified by its first address.
    Network(Ipv6Addr),
}

impl Source {
    /// Groups an unknown address. One host may own a whole /64, so all of it counts as one source. `address`
    /// must be canonical.
    pub(crate) fn of_unknown(address: IpAddr) -> Self {
        match address {
            IpAddr::V4(_) => Self::Address(address),
            IpAddr::V6(v6) => Self::Network(Ipv6Addr::from_bits(v6.to_bits() >> 64 << 64)),
        }
    }
}

/// The maximum number of slots reserved for one roster address. It leaves capacity for a replica's next dial,
/// for stalled connections and for a probe.
///
/// Reserved slots total at most half of `max_pending`, or one per address if that is more. None are reserved
/// unless `max_pending` exceeds the number of addresses.
pub const KEPT_BACK_PER_ADDRESS: u32 = 4;

/// The division of a gate's slots into reserved and shared ones.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Shares {
    /// The number of slots reserved for each roster address.
    pub(super) reserved: u32,
    /// The number of slots that any source may use.
    pub(super) shared: u32,
}

impl Shares {
    pub(super) fn new(terms: &Terms, roster_addresses: usize) -> Self {
        let addresses = u32::try_from(roster_addresses).unwrap_or(u32::MAX);
        if addresses == 0 || addresses >= terms.max_pending {
            return Self { reserved: 0, shared: terms.max_pending };
        }
        let half = (terms.max_pending / 2 / addresses).max(1);
        let reserved = KEPT_BACK_PER_ADDRESS.min(terms.max_pending_per_address).min(half);
        Self { reserved, shared: terms.max_pending - reserved * addresses }
    }

    /// Returns how many shared slots may be in use before unknown sources are rejected as `busy`.
    pub(super) fn high_water(self) -> u32 {
        self.shared - self.shared / 4
    }
}

/// The IPv6 networks that one customer may own, as pairs of a prefix length and a multiplier. All unknown
/// sources in such a network together get that multiple of `max_pending_per_address`. A /64 counts as one
/// address.
pub const NETWORKS: [(u8, u32); 2] = [(56, 4), (48, 8)];

/// The number of slots that unknown sources hold in each of the [`NETWORKS`]. Has at most two entries per
/// slot.
#[derive(Default, Debug)]
pub(super) struct Networks(BTreeMap<(u8, Ipv6Addr), u32>);

impl Networks {
    pub(super) fn add(&mut self, source: Source) {
        for (network, _) in enclosing_networks(source) {
            *self.0.entry(network).or_default() += 1;
        }
    }

    pub(super) fn remove(&mut self, source: Source) {
        for (network, _) in enclosing_networks(source) {
            if let Some(count) = self.0.get_mut(&network) {
                *count -= 1;
                if *count == 0 {
                    self.0.remove(&network);
                }
            }
        }
    }

    /// Returns the slot count of a network that contains `source` and has reached its limit.
    pub(super) fn full(&self, source: Source, max_pending_per_address: u32) -> Option<u32> {
        enclosing_networks(source).find_map(|(network, multiplier)| {
            let count = self.0.get(&network).copied().unwrap_or(0);
            (count >= max_pending_per_address.saturating_mul(multiplier)).then_some(count)
        })
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }
}

/// Iterates over the networks that contain `source`, each with its multiplier. Empty for a single address.
fn enclosing_networks(source: Source) -> impl Iterator<Item = ((u8, Ipv6Addr), u32)> {
    let first = match source {
        Source::Network(first) => Some(first),
        Source::Address(_) => None,
    };
    first.into_iter().flat_map(|first| {
        NETWORKS.into_iter().map(move |(prefix, multiplier)| {
            let host_bits = 128 - u32::from(prefix);
            ((prefix, Ipv6Addr::from_bits(first.to_bits() >> host_bits << host_bits)), multiplier)
        })
    })
}

/// The maximum number of authenticated addresses that are remembered. The oldest is evicted first.
pub const PROVEN_MAX: usize = 1024;

/// How long an address stays exempt from the per-address limit after a successful handshake.
pub const PROVEN_FOR: Duration = Duration::from_hours(1);

/// The time of the last successful handshake from each address. Only a holder of the key can add an entry.
#[derive(Default, Debug)]
pub(super) struct RecentPeers(BTreeMap<IpAddr, Instant>);

impl RecentPeers {
    pub(super) fn contains(&self, address: IpAddr, now: Instant) -> bool {
        self.0.get(&address).is_some_and(|&at| is_fresh(at, now))
    }

    pub(super) fn insert(&mut self, address: IpAddr, now: Instant) {
        self.0.retain(|_, at| is_fresh(*at, now));
        self.0.insert(address, now);
        if self.0.len() > PROVEN_MAX {
            let oldest = self.0.iter().min_by_key(|&(_, at)| at).map(|(address, _)| *address);
            oldest.map(|address| self.0.remove(&address));
        }
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }
}

fn is_fresh(at: Instant, now: Instant) -> bool {
    now.saturating_duration_since(at) < PROVEN_FOR
}
