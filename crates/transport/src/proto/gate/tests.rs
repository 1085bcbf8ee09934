//! Unit tests of the gate, and a randomized comparison with a reference model.

use std::assert_matches;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use replink_frame::{ReplicaId, Status};
use replink_handshake::{Availability, ChannelBinding, DialTarget};

use super::*;
use crate::config::{Config, SystemSources};
use crate::os::entropy::fresh;

const TIMEOUT: Duration = Duration::from_secs(5);

fn terms(max_pending: u32, max_pending_per_address: u32) -> Terms {
    Terms { allow: Vec::new(), max_pending, max_pending_per_address, handshake_timeout: TIMEOUT }
}

fn ip(text: &str) -> IpAddr {
    text.parse().expect("an address")
}

/// Returns a distinct address outside the roster for each number.
fn unknown(number: u32) -> IpAddr {
    IpAddr::from((0xcb00_0000 + number).to_be_bytes())
}

/// Marks the slot's address as authenticated without running a handshake.
fn mark_authenticated(gate: &mut Gate, slot: Slot, now: Instant) {
    let slot = gate.free_slot(slot).unwrap();
    gate.recent_peers.insert(slot.address, now);
}

fn fill(gate: &mut Gate, now: Instant) -> Vec<Slot> {
    (0..).map_while(|number| gate.admit(unknown(number), now).ok()).collect()
}

fn release_all(gate: &mut Gate, slots: impl IntoIterator<Item = Slot>) {
    for slot in slots {
        gate.release(slot);
    }
}

#[test]
fn an_address_that_is_not_allowed_takes_no_slot() {
    let now = Instant::now();
    let allow = vec!["10.0.0.0/8".parse().expect("a network")];
    let mut gate = Gate::new(Terms { allow, ..terms(1, 1) }, [ip("192.0.2.1")]);
    // Being on the roster does not override the allow list.
    let refused = gate.admit(ip("192.0.2.1"), now).unwrap_err();
    assert_eq!((refused, refused.status(), gate.pending()), (Refused::NotAllowed, Status::NOT_ALLOWED, 0));
    let slot = gate.admit(ip("::ffff:10.1.1.1"), now).unwrap();
    // The allow list is checked first, so the reason is the same when the gate is full.
    assert_eq!(gate.admit(ip("192.0.2.1"), now).unwrap_err(), Refused::NotAllowed);
    gate.release(slot);
}

#[test]
fn both_limits_hold_and_released_slots_are_reusable() {
    let now = Instant::now();
    let mut gate = Gate::new(terms(3, 2), []);
    let first = gate.admit(ip("192.0.2.1"), now).unwrap();
    let second = gate.admit(ip("::ffff:192.0.2.1"), now).unwrap();
    let refused = gate.admit(ip("192.0.2.1"), now).unwrap_err();
    assert_eq!((refused, refused.status()), (Refused::Address { pending: 2 }, Status::BUSY));
    let third = gate.admit(ip("192.0.2.2"), now).unwrap();
    assert_eq!(gate.admit(ip("192.0.2.2"), now).unwrap_err(), Refused::Full { pending: 3, kept_back: 0 });
    gate.release(first);
    let fourth = gate.admit(ip("192.0.2.1"), now).unwrap();
    release_all(&mut gate, [second, third, fourth]);
    assert_eq!((gate.pending(), gate.counts.len()), (0, 0));
}

#[test]
fn unknown_addresses_in_one_ipv6_64_share_a_limit() {
    let now = Instant::now();
    let replica = ip("2001:db8::1");
    let mut gate = Gate::new(terms(64, 2), [replica]);
    let _a = gate.admit(ip("2001:db8::a"), now).unwrap();
    let _b = gate.admit(ip("2001:db8::b:b"), now).unwrap();
    assert_eq!(gate.admit(ip("2001:db8::c"), now).unwrap_err(), Refused::Address { pending: 2 });
    let _other = gate.admit(ip("2001:db8:0:1::a"), now).unwrap();
    // A replica in that network is not throttled along with them.
    let _replica = gate.admit(replica, now).unwrap();
}

#[test]
fn a_flood_cannot_take_reserved_slots() {
    let now = Instant::now();
    let replicas = [ip("10.0.0.1"), ip("10.0.0.2"), ip("10.0.0.3")];
    let mut gate = Gate::new(terms(32, 16), replicas);
    assert_eq!((gate.shares.reserved, gate.shares.shared), (4, 20));
    // One replica's address floods first, then many unknown addresses.
    let flood: Vec<_> = (0..16).map(|_| gate.admit(replicas[0], now).unwrap()).collect();
    assert_eq!(gate.admit(replicas[0], now).unwrap_err(), Refused::Address { pending: 16 });
    let unknown_sources = fill(&mut gate, now);
    assert_eq!(unknown_sources.len(), 8);
    assert_eq!(gate.admit(unknown(99), now).unwrap_err(), Refused::Full { pending: 24, kept_back: 8 });
    for replica in [replicas[1], replicas[2]] {
        let reserved: Vec<_> = (0..4).map(|_| gate.admit(replica, now).unwrap()).collect();
        assert_matches!(gate.admit(replica, now).unwrap_err(), Refused::Full { .. });
        release_all(&mut gate, reserved);
    }
    release_all(&mut gate, flood.into_iter().chain(unknown_sources));
    assert_eq!((gate.pending(), gate.reserved_in_use), (0, 0));
}

#[test]
fn small_gates_reserve_fewer_slots() {
    for (max, per_address, roster, kept_back, shared) in [
        (256, 16, 2, 4, 248),
        (256, 16, 0, 0, 256),
        (256, 2, 3, 2, 250),
        (8, 8, 5, 1, 3),
        (6, 6, 5, 1, 1),
        (5, 5, 5, 0, 5), // reserving would leave no slot for other sources
        (1, 1, 1, 0, 1),
        (2, 2, 1, 1, 1),
        (u32::MAX, u32::MAX, 1024, 4, u32::MAX - 4096),
    ] {
        let shares = Shares::new(&terms(max, per_address), roster);
        assert_eq!((shares.reserved, shares.shared), (kept_back, shared), "{max} {per_address} {roster}");
        assert!(shares.high_water() >= 1 && shares.high_water() <= shared);
    }
}

#[test]
fn an_authenticated_address_is_exempt_for_a_limited_time() {
    let start = Instant::now();
    let peer = ip("2001:db8::1");
    let mut gate = Gate::new(terms(64, 1), []);
    let slot = gate.admit(peer, start).unwrap();
    mark_authenticated(&mut gate, slot, start);

    let late = start + Duration::from_secs(60 * 60 - 1);
    let slots: Vec<_> = (0..10).map(|_| gate.admit(peer, late).unwrap()).collect();
    // Other addresses in the same /64 are not exempt.
    let neighbour = gate.admit(ip("2001:db8::2"), late).unwrap();
    assert_eq!(gate.admit(ip("2001:db8::3"), late).unwrap_err(), Refused::Address { pending: 1 });
    gate.release(neighbour);
    release_all(&mut gate, slots);

    let old = start + PROVEN_FOR;
    let slot = gate.admit(peer, old).unwrap();
    assert_eq!(gate.admit(peer, old).unwrap_err(), Refused::Address { pending: 1 });
    gate.release(slot);
    // A failed handshake earns no exemption, and new terms revoke an existing one.
    assert!(!gate.recent_peers.contains(peer, old));
    let slot = gate.admit(peer, old).unwrap();
    mark_authenticated(&mut gate, slot, old);
    gate.replace_terms(terms(64, 1));
    assert!(!gate.recent_peers.contains(peer, old));
}

#[test]
fn exempt_addresses_are_bounded_and_the_oldest_is_evicted() {
    let start = Instant::now();
    let mut gate = Gate::new(terms(1, 1), []);
    for number in 0..=u32::try_from(PROVEN_MAX).unwrap() {
        let now = start + Duration::from_millis(number.into());
        let slot = gate.admit(unknown(number), now).unwrap();
        mark_authenticated(&mut gate, slot, now);
    }
    let now = start + Duration::from_secs(2);
    assert_eq!(gate.recent_peers.len(), PROVEN_MAX);
    assert!(!gate.recent_peers.contains(unknown(0), now) && gate.recent_peers.contains(unknown(1), now));
}

#[test]
fn each_connection_has_its_own_deadline() {
    let start = Instant::now();
    let mut gate = Gate::new(terms(8, 8), []);
    for now in [start, start + Duration::from_secs(1)] {
        assert_eq!(gate.admit(ip("192.0.2.1"), now).unwrap().deadline(), now + TIMEOUT);
    }
}

#[test]
fn unknown_sources_get_busy_above_the_high_water_mark_with_growing_waits() {
    let now = Instant::now();
    let (replica, known) = (ip("10.0.0.1"), ip("192.0.2.1"));
    let mut gate = Gate::new(terms(24, 24), [replica]);
    let slot = gate.admit(known, now).unwrap();
    mark_authenticated(&mut gate, slot, now);
    let (replica, known) = (gate.admit(replica, now).unwrap(), gate.admit(known, now).unwrap());
    let mut waits = Vec::new();
    let mut slots = Vec::new();
    for number in 0..19 {
        slots.push(gate.admit(unknown(number), now).unwrap());
        match gate.availability(&slots[0], now) {
            Availability::Open => assert!(waits.is_empty()),
            Availability::Busy { retry_after_ms } => waits.push(retry_after_ms),
            _ => unreachable!("the gate is not draining"),
        }
        assert_eq!(gate.availability(&replica, now), Availability::Open);
        assert_eq!(gate.availability(&known, now), Availability::Open);
    }
    // There are 20 shared slots, so the 16th exceeds the high-water mark.
    assert_eq!((slots.len(), waits.len()), (19, 5));
    assert!(waits.is_sorted_by(|a, b| a < b) && waits[0] > RETRY_AFTER_MS_MIN);
    assert_eq!(waits[4], RETRY_AFTER_MS_MAX);
    // The gate opens again when the load drops.
    release_all(&mut gate, slots.drain(1..6));
    assert_eq!(gate.availability(&slots[0], now), Availability::Open);
    // An address whose exemption has expired is an unknown source again.
    slots.extend(fill(&mut gate, now));
    assert_matches!(gate.availability(&known, now + PROVEN_FOR), Availability::Busy { .. });
}

#[test]
fn draining_applies_to_every_admitted_connection() {
    let now = Instant::now();
    let replica = ip("10.0.0.1");
    let mut gate = Gate::new(terms(8, 8), [replica]);
    let slot = gate.admit(replica, now).unwrap();
    gate.drain();
    let draining = Availability::Draining { retry_after_ms: RETRY_AFTER_MS_MIN };
    assert_eq!(gate.availability(&slot, now), draining);
    let slots = fill(&mut gate, now);
    let draining = Availability::Draining { retry_after_ms: RETRY_AFTER_MS_MAX };
    assert_eq!(gate.availability(slots.first().unwrap(), now), draining);
    // The limits still apply.
    assert_matches!(gate.admit(unknown(99), now), Err(Refused::Full { .. }));
}

#[test]
fn terms_and_roster_change_without_losing_count() {
    let now = Instant::now();
    let (replica, other) = (ip("2001:db8::1"), ip("2001:db8::2"));
    let mut gate = Gate::new(terms(16, 8), [replica]);
    let mut slots: Vec<_> = (0..8).map(|_| gate.admit(replica, now).unwrap()).collect();
    slots.extend(fill(&mut gate, now));
    assert_eq!((gate.pending(), gate.reserved_in_use), (16, 4));

    gate.replace_terms(Terms { handshake_timeout: TIMEOUT * 2, ..terms(4, 4) });
    assert_eq!((gate.pending(), gate.reserved_in_use, gate.shares.reserved), (16, 2, 2));
    assert_eq!(gate.admit(replica, now).unwrap_err(), Refused::Full { pending: 16, kept_back: 0 });
    assert_matches!(
        gate.availability(&slots[8], now),
        Availability::Busy { retry_after_ms: RETRY_AFTER_MS_MAX }
    );

    // An address removed from the roster now counts with its /64.
    gate.replace_terms(terms(32, 8));
    gate.replace_roster([other]);
    assert_eq!(gate.admit(replica, now).unwrap_err(), Refused::Address { pending: 8 });
    slots.push(gate.admit(other, now).unwrap());
    // An address added to the roster counts on its own.
    gate.replace_roster([ip("::ffff:10.0.0.1"), replica]);
    slots.push(gate.admit(ip("10.0.0.1"), now).unwrap());
    release_all(&mut gate, slots);
    assert_eq!((gate.pending(), gate.reserved_in_use, gate.counts.len()), (0, 0, 0));
}

#[test]
fn releasing_another_gates_slot_has_no_effect() {
    let now = Instant::now();
    let (mut one, mut two) = (Gate::new(terms(8, 8), []), Gate::new(terms(8, 8), []));
    let foreign = one.admit(ip("192.0.2.1"), now).unwrap();
    let own = two.admit(ip("192.0.2.2"), now).unwrap();
    two.release(foreign);
    assert_eq!((one.pending(), two.pending()), (1, 1));
    two.release(own);
}

#[test]
fn the_roster_is_bounded() {
    let addresses = (0..5000).map(unknown);
    assert_eq!(Gate::new(terms(8, 8), addresses).roster.len(), ROSTER_ADDRESSES_MAX);
}

/// Runs a handshake from replica 0 to replica 1 and returns the acceptor's result.
fn handshake() -> Authenticated<()> {
    let text = "[cluster]\nname = 'orders'\n[cluster.auth]\nshared_secret = 'this-is-a-test-and-32-bytes-long'\n\
                [cluster.link]\npost_quantum = 'off'\n\
                [[cluster.nodes]]\nid = 0\naddress = '127.0.0.1:1'\n[[cluster.nodes]]\nid = 1\naddress = '127.0.0.1:2'\n";
    let config = Config::parse(text, "cluster.toml".as_ref(), &SystemSources).unwrap();
    let [dialer, acceptor] = [0, 1].map(|id| config.endpoint(ReplicaId(id), 1, 1).unwrap());
    let (dialer, acceptor) = (&dialer.keyed().unwrap().dialer, &acceptor.keyed().unwrap().acceptor);
    let target = DialTarget::new(ReplicaId(1));
    let (dialing, hello) = dialer.begin((), target, ChannelBinding::None, fresh().unwrap()).unwrap();
    let waiting = acceptor.begin((), ChannelBinding::None);
    let (waiting, challenge) = waiting.receive(hello.bytes(), Availability::Open, fresh().unwrap()).unwrap();
    let (_, finish) = dialing.receive(challenge.bytes()).unwrap();
    waiting.receive(finish.bytes()).unwrap().admit()
}

#[test]
fn only_a_successful_handshake_lifts_the_per_address_limit() {
    let now = Instant::now();
    let peer = ip("192.0.2.1");
    let mut gate = Gate::new(terms(8, 1), []);
    let slot = gate.admit(peer, now).unwrap();
    gate.release(slot);
    let slot = gate.admit(peer, now).unwrap();
    assert_eq!(gate.admit(peer, now).unwrap_err(), Refused::Address { pending: 1 });
    gate.authenticated(slot, &handshake(), now);
    assert_eq!(gate.pending(), 0);
    let _slots = [gate.admit(peer, now).unwrap(), gate.admit(peer, now).unwrap()];
}

/// The owner of a /56 or a /48 has many /64s, but must not get all slots with them.
#[test]
fn ipv6_networks_are_bounded() {
    let now = Instant::now();
    for (prefix, at_most) in [(56, 4 * 4), (48, 8 * 4)] {
        let mut gate = Gate::new(terms(256, 4), [ip("2001:db8:0:ff::1")]);
        let address = |number: u128| {
            let network = 0x2001_0db8_u128 << 96;
            // When testing the /48, use a different /56 for each address.
            let subnet = if prefix == 56 { number } else { number << 8 };
            IpAddr::from(std::net::Ipv6Addr::from_bits(network | subnet << 64 | 7))
        };
        let admitted: Vec<_> = (0..200).map_while(|number| gate.admit(address(number), now).ok()).collect();
        assert_eq!(admitted.len(), at_most, "slots for one /{prefix}");
        let refused = Refused::Address { pending: u32::try_from(at_most).unwrap() };
        assert_eq!(gate.admit(address(201), now).unwrap_err(), refused);
        let _elsewhere = gate.admit(ip("2001:db8:7::1"), now).unwrap();
        let _replica = gate.admit(ip("2001:db8:0:ff::1"), now).unwrap();
        for slot in admitted {
            gate.release(slot);
        }
        let _again = gate.admit(address(201), now).unwrap();
    }
}

/// Each of several replicas on one machine gets the full per-address limit.
#[test]
fn replicas_that_share_an_address_each_get_the_limit() {
    let now = Instant::now();
    let address = ip("10.0.0.1");
    let mut gate = Gate::new(terms(64, 4), [address, address, address]);
    let admitted: Vec<_> = (0..20).map_while(|_| gate.admit(address, now).ok()).collect();
    assert_eq!(admitted.len(), 12);
}

mod model {
    //! Compares the gate, under seeded random operations, with a model that recomputes every count.

    use std::collections::BTreeSet;

    use rand::rngs::Xoshiro256PlusPlus;
    use rand::{RngExt, SeedableRng};

    use super::*;

    /// The limits and the pending connections, with no derived counters.
    struct Model {
        max_pending: u32,
        per_address: u32,
        roster: BTreeSet<IpAddr>,
        open: Vec<(Slot, IpAddr)>,
    }

    impl Model {
        fn same_source(&self, a: IpAddr, b: IpAddr) -> bool {
            match (a, b) {
                (IpAddr::V6(v6), IpAddr::V6(w6))
                    if !self.roster.contains(&a) && !self.roster.contains(&b) =>
                {
                    v6.segments()[..4] == w6.segments()[..4]
                }
                _ => a == b,
            }
        }

        fn count(&self, address: IpAddr) -> u32 {
            u32::try_from(self.open.iter().filter(|(_, other)| self.same_source(address, *other)).count())
                .unwrap()
        }

        fn total(&self) -> u32 {
            u32::try_from(self.open.len()).unwrap()
        }

        fn reserved(&self) -> u32 {
            let addresses = u32::try_from(self.roster.len()).unwrap();
            if addresses == 0 || addresses >= self.max_pending {
                return 0;
            }
            [KEPT_BACK_PER_ADDRESS, self.per_address, (self.max_pending / (2 * addresses)).max(1)]
                .into_iter()
                .min()
                .unwrap()
        }

        /// Whether `address` is within its limits and a slot is free that is not reserved for another
        /// address.
        fn admits(&self, address: IpAddr) -> bool {
            let reserved = self.reserved();
            let for_others: u32 = self
                .roster
                .iter()
                .filter(|other| **other != address)
                .map(|other| reserved.saturating_sub(self.count(*other)))
                .sum();
            let own = self.roster.contains(&address) && self.count(address) < reserved;
            let unknown = !self.roster.contains(&address);
            let within_limit = |(prefix, multiplier): (u8, u32)| {
                let within = |other: IpAddr| match (address, other) {
                    (IpAddr::V6(a), IpAddr::V6(b)) if unknown && !self.roster.contains(&other) => {
                        a.octets()[..usize::from(prefix / 8)] == b.octets()[..usize::from(prefix / 8)]
                    }
                    _ => false,
                };
                let count = self.open.iter().filter(|(_, other)| within(*other)).count();
                u32::try_from(count).unwrap() < multiplier * self.per_address
            };
            self.total() < self.max_pending
                && NETWORKS.into_iter().all(within_limit)
                && self.count(address) < self.per_address
                && (own || self.total() + for_others < self.max_pending)
        }
    }

    #[test]
    fn a_gate_agrees_with_its_model() {
        for seed in 0..64 {
            run(seed);
        }
    }

    fn run(seed: u64) {
        let mut random = Xoshiro256PlusPlus::seed_from_u64(seed);
        let mut now = Instant::now();
        let pool: Vec<IpAddr> = (0..24)
            .map(|number| match number % 3 {
                0 => ip(&format!("10.0.0.{number}")),
                1 => ip(&format!("2001:db8:0:{number:x}00::{number:x}")),
                _ => ip(&format!("2001:db8:0:{number:x}::1")),
            })
            .collect();
        let mut model = Model { max_pending: 16, per_address: 6, roster: BTreeSet::new(), open: Vec::new() };
        let mut gate = Gate::new(terms(16, 6), []);
        // False while connections from before a reload may still occupy reserved slots.
        let mut settled = true;
        for step in 0..400 {
            let context = format!("seed {seed}, step {step}");
            now += Duration::from_millis(random.random_range(0..400));
            match random.random_range(0..100) {
                0..60 => {
                    let address = pool[random.random_range(0..pool.len())];
                    let own = model.roster.contains(&address) && model.count(address) < model.reserved();
                    let expected = model.admits(address);
                    let admitted = gate.admit(address, now);
                    assert_eq!(admitted.is_ok(), expected, "{context}: {address} {admitted:?}");
                    assert!(!settled || !own || expected, "{context}: {address} has a reserved slot");
                    if let Ok(slot) = admitted {
                        model.open.push((slot, address));
                        assert!(model.total() <= model.max_pending, "{context}");
                        assert!(model.count(address) <= model.per_address, "{context}");
                    }
                }
                60..80 if !model.open.is_empty() => {
                    let index = random.random_range(0..model.open.len());
                    gate.release(model.open.swap_remove(index).0);
                }
                80..95 => {
                    for (slot, _) in model.open.extract_if(.., |(slot, _)| slot.deadline() <= now) {
                        gate.release(slot);
                    }
                }
                95..98 => {
                    let size = random.random_range(0..6);
                    model.roster = (0..size).map(|_| pool[random.random_range(0..pool.len())]).collect();
                    gate.replace_roster(model.roster.clone());
                    settled = false;
                }
                98.. => {
                    model.max_pending = random.random_range(1..=32);
                    model.per_address = random.random_range(1..=model.max_pending);
                    gate.replace_terms(terms(model.max_pending, model.per_address));
                    settled = false;
                }
                _ => {}
            }
            let unused: u32 = model
                .roster
                .iter()
                .map(|address| model.reserved().saturating_sub(model.count(*address)))
                .sum();
            let reserved_are_free = model.total() + unused <= model.max_pending;
            assert!(!settled || reserved_are_free, "{context}");
            settled = reserved_are_free;
            assert_eq!(gate.pending(), model.total(), "{context}");
        }
        for (slot, _) in model.open {
            gate.release(slot);
        }
        assert_eq!(
            (gate.pending(), gate.reserved_in_use, gate.counts.len(), gate.networks.len()),
            (0, 0, 0, 0)
        );
    }
}
