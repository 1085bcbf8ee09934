//! What happens to a connection before it is authenticated.
//!
//! A [`Gate`] knows no socket, no clock and no thread: addresses and times come in, decisions go
//! out. An accepted connection asks it for a [`Slot`] before its first byte is read, and gives the
//! slot back when its handshake is over, one way or the other.
//!
//! **Who gets a slot.** There are `max_pending` slots. Some of them are kept back for each address
//! of the roster ([`KEPT_BACK_PER_ADDRESS`]); all connections share the others. A connection from
//! a roster address takes one that is kept back for this very address while there is one. Besides,
//! no address has more than `max_pending_per_address` slots for each replica that is there, unless a handshake from it
//! has succeeded lately ([`PROVEN_FOR`]). So no flood takes the slots that are kept back for a replica,
//! wherever it comes from: elsewhere, many places, or another replica's address.
//!
//! **Which address counts.** An IPv4 address that arrives as `::ffff:…` is the IPv4 address. An
//! IPv6 address counts together with its /64, which one host may own, and with the /56 and the /48 around it, which one
//! customer may own: all of these have at most 4 and 8 times as many slots ([`NETWORKS`]). An address that is on the
//! roster, or that has proved itself, counts alone.
//!
//! **Who is told `busy`.** Only a peer that has a slot is read, and only a peer that was read can
//! be told anything. Beyond the limits connections are closed unread. A stranger, with an address
//! that is not on the roster and has not proved itself lately, is told `busy` while more than
//! three quarters of the shared slots are taken.

mod quota;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use ipnet::IpNet;
use replink_frame::Status;
use replink_handshake::{Authenticated, Authentication, Availability};
use thiserror::Error;

pub(crate) use self::quota::Source;
pub use self::quota::{KEPT_BACK_PER_ADDRESS, NETWORKS, PROVEN_FOR, PROVEN_MAX};
use self::quota::{Networks, Proven, Shares};
use crate::DURATION_MAX;

/// Roster addresses that are looked at. There are 256 replicas, and a name may stand for a few
/// addresses; what is beyond, in the order of addresses, counts as any other address.
pub const ROSTER_ADDRESSES_MAX: usize = 1024;

/// The shortest time after which a peer is told to come back, in milliseconds.
pub const RETRY_AFTER_MS_MIN: u32 = 250;

/// The longest time after which a peer is told to come back, in milliseconds.
pub const RETRY_AFTER_MS_MAX: u32 = 5_000;

/// Decides what happens to connections that are not authenticated, and counts them.
///
/// It remembers at most `max_pending` connections (the largest `max_pending` that it had, until
/// those are over), [`PROVEN_MAX`] addresses and [`ROSTER_ADDRESSES_MAX`].
///
/// ```
/// use std::net::IpAddr;
/// use std::time::Instant;
///
/// use replink_transport::gate::{Gate, Refused, Terms};
/// use replink_transport::handshake::Availability;
///
/// let roster: [IpAddr; 2] = ["10.0.0.1".parse()?, "10.0.0.2".parse()?];
/// let stranger: IpAddr = "192.0.2.1".parse()?;
/// let mut terms = Terms::new();
/// terms.max_pending_per_address = 1;
/// let mut gate = Gate::new(terms, roster);
///
/// let now = Instant::now();
/// let slot = gate.admit(stranger, now).map_err(|_| "refused")?; // may be read, until its deadline
/// assert_eq!(gate.availability(&slot, now), Availability::Open);
/// assert!(matches!(gate.admit(stranger, now), Err(Refused::Address { pending: 1 }))); // is closed unread
/// assert!(gate.admit(roster[0], now).is_ok());
/// gate.release(slot); // its handshake failed
/// assert!(gate.admit(stranger, now).is_ok());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct Gate {
    terms: Terms,
    /// How many replicas are at each address.
    roster: BTreeMap<IpAddr, u32>,
    shares: Shares,
    /// By the id of the slot.
    pending: BTreeMap<u64, Pending>,
    counts: BTreeMap<Source, u32>,
    networks: Networks,
    /// Taken slots out of those that are kept back.
    kept_in_use: u32,
    proven: Proven,
    next_id: u64,
    draining: bool,
}

#[derive(Debug)]
struct Pending {
    address: IpAddr,
    source: Source,
    deadline: Instant,
}

impl Gate {
    /// A gate without connections. `roster` has the addresses of the replicas, looked up: one that several share as
    /// often as there are.
    pub fn new(terms: Terms, roster: impl IntoIterator<Item = IpAddr>) -> Self {
        let mut gate = Self {
            terms,
            roster: BTreeMap::new(),
            shares: Shares::default(),
            pending: BTreeMap::new(),
            counts: BTreeMap::new(),
            networks: Networks::default(),
            kept_in_use: 0,
            proven: Proven::default(),
            next_id: 0,
            draining: false,
        };
        gate.replace_roster(roster);
        gate
    }

    /// Decides whether a connection from `address`, accepted at `now`, may be read.
    ///
    /// # Errors
    ///
    /// [`Refused`]: the connection is to be closed unread.
    pub fn admit(&mut self, address: IpAddr, now: Instant) -> Result<Slot, Refused> {
        let address = address.to_canonical();
        if !self.terms.allows(address) {
            return Err(Refused::NotAllowed);
        }
        let total = self.pending();
        if total >= self.terms.max_pending {
            return Err(Refused::Full { pending: total, kept_back: 0 });
        }
        let source = self.source(address, now);
        let from_source = self.count(source);
        let proven = self.proven.contains(address, now);
        let replicas = self.roster.get(&address).copied().unwrap_or(1);
        if !proven && from_source >= self.terms.max_pending_per_address.saturating_mul(replicas) {
            return Err(Refused::Address { pending: from_source });
        }
        if let Some(pending) = self.networks.full(source, self.terms.max_pending_per_address) {
            return Err(Refused::Address { pending });
        }
        if !self.has_kept_back(source) && self.shared_in_use() >= self.shares.shared {
            return Err(Refused::Full { pending: total, kept_back: self.terms.max_pending - total });
        }
        let id = self.next_id;
        self.next_id += 1;
        let deadline = now + self.terms.handshake_timeout.min(DURATION_MAX);
        self.pending.insert(id, Pending { address, source, deadline });
        self.add(source);
        Ok(Slot { id, address, deadline })
    }

    /// What the Hello of the connection in `slot` is to be answered with, at `now`.
    pub fn availability(&self, slot: &Slot, now: Instant) -> Availability {
        if self.draining {
            return Availability::Draining { retry_after_ms: self.retry_after_ms() };
        }
        let stranger = !self.roster.contains_key(&slot.address) && !self.proven.contains(slot.address, now);
        if stranger && self.shared_in_use() > self.shares.high_water() {
            return Availability::Busy { retry_after_ms: self.retry_after_ms() };
        }
        Availability::Open
    }

    /// The handshake in `slot` has succeeded at `now`. Its address is not throttled for some time,
    /// unless authentication is disabled ([H-12](crate::protocol#h-12)): then nothing was proved.
    pub fn authenticated<L>(&mut self, slot: Slot, link: &Authenticated<L>, now: Instant) {
        let proved = link.peer().authentication != Authentication::Disabled;
        if let Some(slot) = self.take_back(slot).filter(|_| proved) {
            self.proven.insert(slot.address, now);
        }
    }

    /// The connection in `slot` is over without a proof.
    pub fn release(&mut self, slot: Slot) {
        let _taken_back = self.take_back(slot);
    }

    /// Puts other limits and another allow list in force. Pending connections stay, with the
    /// deadlines that they have; above a lowered limit no other one is admitted until they are
    /// over. Addresses have to prove themselves anew: their key may be the one that was dropped.
    pub fn replace_terms(&mut self, terms: Terms) {
        self.terms = terms;
        self.proven = Proven::default();
        self.recount();
    }

    /// Puts another roster in force. Pending connections stay. Where they hold slots that a new
    /// address is to have, it has them when those are over.
    pub fn replace_roster(&mut self, roster: impl IntoIterator<Item = IpAddr>) {
        self.roster.clear();
        for address in roster {
            *self.roster.entry(address.to_canonical()).or_default() += 1;
        }
        while self.roster.len() > ROSTER_ADDRESSES_MAX {
            self.roster.pop_last();
        }
        self.recount();
    }

    /// From here on every peer is told to come back later.
    pub fn drain(&mut self) {
        self.draining = true;
    }

    /// Whether `address` is a replica's.
    pub fn knows(&self, address: IpAddr) -> bool {
        self.roster.contains_key(&address.to_canonical())
    }

    /// Connections that have not authenticated.
    pub fn pending(&self) -> u32 {
        u32::try_from(self.pending.len()).unwrap_or(u32::MAX)
    }

    fn source(&self, address: IpAddr, now: Instant) -> Source {
        if self.roster.contains_key(&address) || self.proven.contains(address, now) {
            Source::Address(address)
        } else {
            Source::of_stranger(address)
        }
    }

    fn count(&self, source: Source) -> u32 {
        self.counts.get(&source).copied().unwrap_or(0)
    }

    fn is_on_roster(&self, source: Source) -> bool {
        matches!(source, Source::Address(address) if self.roster.contains_key(&address))
    }

    /// Whether one more connection from `source` takes a slot that is kept back for it.
    fn has_kept_back(&self, source: Source) -> bool {
        self.is_on_roster(source) && self.count(source) < self.shares.kept_back
    }

    fn shared_in_use(&self) -> u32 {
        self.pending() - self.kept_in_use
    }

    fn add(&mut self, source: Source) {
        self.kept_in_use += u32::from(self.has_kept_back(source));
        *self.counts.entry(source).or_default() += 1;
        self.networks.add(source);
    }

    /// The slot, which is free now; `None` if it is another gate's.
    fn take_back(&mut self, slot: Slot) -> Option<Slot> {
        let ours = |pending: &&Pending| (pending.address, pending.deadline) == (slot.address, slot.deadline);
        let source = self.pending.get(&slot.id).filter(ours)?.source;
        self.pending.remove(&slot.id);
        if let Some(count) = self.counts.get_mut(&source) {
            *count -= 1;
            if *count == 0 {
                self.counts.remove(&source);
            }
        }
        self.networks.remove(source);
        self.kept_in_use -= u32::from(self.has_kept_back(source));
        Some(slot)
    }

    /// Sorts the pending connections anew, under other terms or another roster.
    fn recount(&mut self) {
        self.shares = Shares::new(&self.terms, self.roster.len());
        self.counts.clear();
        self.networks = Networks::default();
        self.kept_in_use = 0;
        let mut pending = std::mem::take(&mut self.pending);
        for connection in pending.values_mut() {
            let source = match connection.address {
                address if self.roster.contains_key(&address) => Source::Address(address),
                address => Source::of_stranger(address),
            };
            connection.source = source;
            self.add(source);
        }
        self.pending = pending;
    }

    /// Grows with the load on the shared slots above the high-water mark.
    fn retry_after_ms(&self) -> u32 {
        let (mark, shared) = (self.shares.high_water(), self.shares.shared);
        let above = u64::from(self.shared_in_use().saturating_sub(mark));
        let room = u64::from((shared - mark).max(1));
        let spread = u64::from(RETRY_AFTER_MS_MAX - RETRY_AFTER_MS_MIN);
        let extra = u32::try_from(spread * above.min(room) / room).unwrap_or(u32::MAX);
        RETRY_AFTER_MS_MIN.saturating_add(extra).min(RETRY_AFTER_MS_MAX)
    }
}

/// The right of one connection to be read. It has to be given back to the gate that it came from,
/// with [`Gate::authenticated`] or
/// [`Gate::release`]; one that is dropped stays taken.
#[derive(Debug)]
#[must_use = "a slot that is not given back stays taken"]
pub struct Slot {
    /// Names it in its gate; never used twice.
    id: u64,
    address: IpAddr,
    deadline: Instant,
}

impl Slot {
    /// When the handshake must be over, all of it.
    pub fn deadline(&self) -> Instant {
        self.deadline
    }
}

/// What a gate goes by.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Terms {
    /// The networks that may connect; empty for any.
    pub allow: Vec<IpNet>,
    /// Most connections that have not authenticated, in all.
    pub max_pending: u32,
    /// The same, from one address.
    pub max_pending_per_address: u32,
    /// The budget of one whole handshake; at most [`DURATION_MAX`](crate::DURATION_MAX).
    pub handshake_timeout: Duration,
}

impl Terms {
    /// What an empty `[cluster.auth]` means.
    pub fn new() -> Self {
        Self {
            allow: Vec::new(),
            max_pending: 256,
            max_pending_per_address: 16,
            handshake_timeout: Duration::from_secs(5),
        }
    }

    fn allows(&self, address: IpAddr) -> bool {
        allows(&self.allow, address)
    }
}

impl Default for Terms {
    fn default() -> Self {
        Self::new()
    }
}

/// Why a connection is closed unread.
#[derive(Error, Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Refused {
    /// Its address is not in the allow list.
    #[error("its address is not in cluster.auth.allow; closed unread")]
    NotAllowed,
    /// `max_pending` is reached, except for what is kept back for other addresses.
    #[error(
        "{pending} connections have not authenticated, which is max_pending less {kept_back} kept for others; \
         closed unread"
    )]
    Full {
        /// Connections that have not authenticated, in all.
        pending: u32,
        /// Slots that are left, for addresses of the roster.
        kept_back: u32,
    },
    /// `max_pending_per_address` is reached.
    #[error(
        "{pending} connections from this address, or from the IPv6 network around it, have not authenticated, which \
         is what max_pending_per_address allows; closed unread"
    )]
    Address {
        /// Connections from this address, or from its /64, /56 or /48, that have not authenticated.
        pending: u32,
    },
}

impl Refused {
    /// What to report. The peer is told nothing.
    pub fn status(&self) -> Status {
        match self {
            Self::NotAllowed => Status::NOT_ALLOWED,
            Self::Full { .. } | Self::Address { .. } => Status::BUSY,
        }
    }
}

/// Whether `address` is in one of `networks`, or there are none.
pub fn allows(networks: &[IpNet], address: IpAddr) -> bool {
    let address = address.to_canonical();
    networks.is_empty() || networks.iter().any(|network| network.contains(&address))
}
