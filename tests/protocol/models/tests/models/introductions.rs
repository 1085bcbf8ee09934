//! Checks introductions, beside links and probes, against an attacker who relays every frame.

use std::collections::BTreeSet;

use replink_models::check::{assert_broken, broken};
use replink_models::formulas::{Formulas, Weakness};
use replink_models::frame::{EPHEMERAL, Field, INTRODUCTION, PROBE_LANE, SEALED};
use replink_models::handshake::claims::{ACCEPTED, DIALED, KIND, ROSTER, SECRECY, UNREFLECTED};
use replink_models::handshake::{Acceptor, Dialer, Scenario};

use crate::handshake::{ACCEPTOR, BOTH, DIALER, KEY, PAIR_02, PAIR_12, scenario};

/// Replica 1 has opted in, and replica 0 is the only other one in its roster.
const MEMBER: Acceptor = Acceptor { supports: BOTH | INTRODUCTION, ..ACCEPTOR };

/// Replica 2 introduces itself to replica 1, which H-1 forbids for a link.
const UNLISTED: Dialer =
    Dialer { replica: 2, incarnation: 2, lane: PROBE_LANE, offers: BOTH | INTRODUCTION, ..DIALER };
const UNLISTED_ACCEPTS: Acceptor = Acceptor { replica: 2, incarnation: 2, ..MEMBER };

/// Replica 0 introduces itself to replica 1, which would also accept its links.
const LOWER: Dialer = Dialer { replica: 0, incarnation: 3, ..UNLISTED };

/// The attacker can pass one Hello to two sessions of the acceptor.
fn replayed() -> Scenario {
    scenario(&[UNLISTED], &[MEMBER; 2])
}

/// The attacker can pass the Hello to the dialer's own acceptor.
fn reflected() -> Scenario {
    scenario(&[UNLISTED], &[MEMBER, UNLISTED_ACCEPTS])
}

/// An introduction and a probe between the same replicas, which differ only in flag 16.
fn beside_a_probe() -> Scenario {
    scenario(&[LOWER, Dialer { offers: BOTH, ..LOWER }], &[MEMBER])
}

/// An introduction, and a link that offers flag 16 on another lane.
fn beside_a_link() -> Scenario {
    scenario(&[LOWER, Dialer { lane: 1, ..LOWER }], &[MEMBER])
}

/// One of the acceptors has not opted in.
fn released() -> Scenario {
    scenario(&[LOWER], &[MEMBER, ACCEPTOR])
}

/// The acceptor does not seal its links.
fn unsealed() -> Scenario {
    scenario(&[UNLISTED], &[Acceptor { supports: EPHEMERAL | INTRODUCTION, ..MEMBER }])
}

/// The attacker controls replica 0, and replica 2 introduces itself both to it and to replica 1.
fn pair_secrets() -> Scenario {
    const PAIR_01: &[u8] = &[1];
    let dialers = [Dialer { ring: PAIR_12, ..UNLISTED }, Dialer { to: 0, ring: PAIR_02, ..UNLISTED }];
    let scenario = scenario(&dialers, &[Acceptor { rings: &[(0, PAIR_01), (2, PAIR_12)], ..MEMBER }]);
    Scenario { pair_secrets: true, leaked: [PAIR_01, PAIR_02].concat(), owned: Some(0), ..scenario }
}

#[test]
fn introductions_hold() {
    for (name, scenario) in [
        ("two acceptor sessions, and all secrets leak later", Scenario { leaks_later: true, ..replayed() }),
        ("a replica that both dials and accepts", reflected()),
        ("beside a probe", beside_a_probe()),
        ("beside a link", beside_a_link()),
        ("an acceptor that has not opted in", released()),
        ("an acceptor that does not seal its links", unsealed()),
        ("pair secrets, with one replica compromised", pair_secrets()),
    ] {
        assert_eq!(broken(name, scenario), BTreeSet::new(), "{name}");
    }
}

/// These attacks are documented in `docs/security.md`.
#[test]
fn documented_attacks_are_found() {
    let shared = Scenario { leaked: KEY.to_vec(), ..scenario(&[UNLISTED], &[MEMBER]) };
    assert_broken("a holder of the shared key", shared, ROSTER);

    let dialer = Dialer { offers: SEALED | INTRODUCTION, ..UNLISTED };
    let recorded = Scenario { leaks_later: true, ..scenario(&[dialer], &[MEMBER]) };
    assert_eq!(broken("a recording without flag 4", recorded), BTreeSet::from([ROSTER, SECRECY]));
}

/// Each rule of I-1 and I-2 is necessary, and so is the MAC over the fields that it reads.
#[test]
fn each_weakness_breaks_a_claim() {
    use Weakness::{AnyAcceptor, Omits, OptionalIntroduction, OptionalSealing, OwnIncarnation};
    for (weakness, scenario, claim) in [
        (Omits(Field::Nonce), replayed(), ACCEPTED),
        // Replica 0 answers with its own pair secret, and claims to be replica 1.
        (AnyAcceptor, pair_secrets(), DIALED),
        (Omits(Field::Flags), beside_a_probe(), KIND),
        (OptionalIntroduction, released(), KIND),
        (OwnIncarnation, reflected(), UNREFLECTED),
        (Omits(Field::Incarnation), reflected(), UNREFLECTED),
        (OptionalSealing, unsealed(), ROSTER),
        (Omits(Field::Share), Scenario { leaks_later: true, ..replayed() }, ROSTER),
    ] {
        assert_broken(
            &format!("{weakness:?}"),
            Scenario { formulas: Formulas { weakness: Some(weakness) }, ..scenario },
            claim,
        );
    }
}
