//! Bookkeeping for the limits of the gate.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::time::{Duration, Instant};

use super::Terms;

/// What connections are counted by.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Source {
    /// An address of its own.
    Address(IpAddr),
    /// An IPv6 network of 64 bits, by its first address.
    Network(Ipv6Addr),
}

impl Source {
    /// One host may own a whole /64, so strangers in it count as one. `address` is canonical.
    pub(crate) fn of_stranger(address: IpAddr) -> Self {
        match address {
            IpAddr::V4(_) => Self::Address(address),
            IpAddr::V6(v6) => Self::Network(Ipv6Addr::from_bits(v6.to_bits() >> 64 << 64)),
        }
    }
}

/// Most slots that are kept back for one address of the roster. A replica dials one connection
/// after another, so this leaves room for those that hang, and for a probe.
///
/// All kept-back slots together are at most half of `max_pending`, or one for each address where
/// that is more. Where `max_pending` is not above the number of addresses, none are kept back.
pub const KEPT_BACK_PER_ADDRESS: u32 = 4;

/// How the slots of a gate are divided.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Shares {
    /// Kept back for each address of the roster.
    pub(super) kept_back: u32,
    /// For everyone.
    pub(super) shared: u32,
}

impl Shares {
    pub(super) fn new(terms: &Terms, roster_addresses: usize) -> Self {
        let addresses = u32::try_from(roster_addresses).unwrap_or(u32::MAX);
        if addresses == 0 || addresses >= terms.max_pending {
            return Self { kept_back: 0, shared: terms.max_pending };
        }
        let half = (terms.max_pending / 2 / addresses).max(1);
        let kept_back = KEPT_BACK_PER_ADDRESS.min(terms.max_pending_per_address).min(half);
        Self { kept_back, shared: terms.max_pending - kept_back * addresses }
    }

    /// Shared slots that may be taken before strangers are told `busy`.
    pub(super) fn high_water(self) -> u32 {
        self.shared - self.shared / 4
    }
}

/// IPv6 networks that one customer may own, by the length of their prefix, and how often `max_pending_per_address` all
/// strangers of one may have. A /64 counts as one address.
pub const NETWORKS: [(u8, u32); 2] = [(56, 4), (48, 8)];

/// The slots that strangers in such networks have. No more entries than two for each slot.
#[derive(Default, Debug)]
pub(super) struct Networks(BTreeMap<(u8, Ipv6Addr), u32>);

impl Networks {
    pub(super) fn add(&mut self, source: Source) {
        for (network, _) in around(source) {
            *self.0.entry(network).or_default() += 1;
        }
    }

    pub(super) fn remove(&mut self, source: Source) {
        for (network, _) in around(source) {
            if let Some(count) = self.0.get_mut(&network) {
                *count -= 1;
                if *count == 0 {
                    self.0.remove(&network);
                }
            }
        }
    }

    /// How many slots a network around `source` has, if those are as many as it may have.
    pub(super) fn full(&self, source: Source, max_pending_per_address: u32) -> Option<u32> {
        around(source).find_map(|(network, times)| {
            let count = self.0.get(&network).copied().unwrap_or(0);
            (count >= max_pending_per_address.saturating_mul(times)).then_some(count)
        })
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }
}

/// The networks around a stranger, and how often as many slots as an address they may have.
fn around(source: Source) -> impl Iterator<Item = ((u8, Ipv6Addr), u32)> {
    let first = match source {
        Source::Network(first) => Some(first),
        Source::Address(_) => None,
    };
    first.into_iter().flat_map(|first| {
        NETWORKS.into_iter().map(move |(prefix, times)| {
            let host_bits = 128 - u32::from(prefix);
            ((prefix, Ipv6Addr::from_bits(first.to_bits() >> host_bits << host_bits)), times)
        })
    })
}

/// Addresses that are remembered for a valid handshake; beyond, the oldest one is forgotten.
pub const PROVEN_MAX: usize = 1024;

/// How long an address is remembered after its last valid handshake.
pub const PROVEN_FOR: Duration = Duration::from_secs(60 * 60);

/// The addresses that a valid handshake came from, and when. Only who holds the key gets in.
#[derive(Default, Debug)]
pub(super) struct Proven(BTreeMap<IpAddr, Instant>);

impl Proven {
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
