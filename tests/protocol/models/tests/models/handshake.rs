//! Checks concurrent handshakes against an attacker who relays every frame.

use std::collections::BTreeSet;
use std::env;

use replink_models::check::{assert_broken, broken};
use replink_models::formulas::{Formulas, Weakness};
use replink_models::frame::{EPHEMERAL, Field, SEALED};
use replink_models::handshake::claims::{ACCEPTED, DIALED, REFUSED, REFUSED_IN_VERSION_1, SECRECY, STRENGTH};
use replink_models::handshake::{Acceptor, Dialer, Scenario};

pub(crate) const BOTH: u8 = EPHEMERAL | SEALED;
/// Key ids. A pair key's id spells its two replicas.
pub(crate) const KEY: &[u8] = &[1];
pub(crate) const PAIR_02: &[u8] = &[2];
pub(crate) const PAIR_12: &[u8] = &[12];
const OLD: u8 = 7;
const NEW: u8 = 8;

/// Replica 0 dials replica 1.
pub(crate) const DIALER: Dialer = Dialer {
    replica: 0,
    incarnation: 1,
    to: 1,
    lane: 1,
    cluster: 0,
    version: 2,
    ring: KEY,
    offers: BOTH,
    requires: 0,
};
pub(crate) const ACCEPTOR: Acceptor = Acceptor {
    replica: 1,
    incarnation: 1,
    cluster: 0,
    lowest_version: 2,
    rings: &[(0, KEY)],
    supports: BOTH,
    requires: 0,
};

/// Replica 1 dials replica 2, which also accepts replica 0.
const SECOND_DIALER: Dialer = Dialer { replica: 1, to: 2, ..DIALER };
const LAST_ACCEPTOR: Acceptor = Acceptor { replica: 2, rings: &[(0, KEY), (1, KEY)], ..ACCEPTOR };

pub(crate) fn scenario(dialers: &[Dialer], acceptors: &[Acceptor]) -> Scenario {
    // One changed field per frame finds every known attack. `just models-protocol 2` searches further.
    let changes = env::var("REPLINK_MODEL_CHANGES").map_or(1, |changes| changes.parse().expect("a number"));
    Scenario { dialers: dialers.to_vec(), acceptors: acceptors.to_vec(), changes, ..Scenario::default() }
}

/// Two concurrent handshakes between the same two replicas.
fn twice() -> Scenario {
    scenario(&[DIALER; 2], &[ACCEPTOR; 2])
}

/// Three replicas, of which the middle one both dials and accepts.
fn three() -> Scenario {
    scenario(&[DIALER, SECOND_DIALER], &[ACCEPTOR, LAST_ACCEPTOR])
}

fn version_1() -> Scenario {
    let dialers = [DIALER, SECOND_DIALER].map(|dialer| Dialer { version: 1, ..dialer });
    scenario(&dialers, &[ACCEPTOR, LAST_ACCEPTOR].map(|acceptor| Acceptor { lowest_version: 1, ..acceptor }))
}

fn both_versions() -> Scenario {
    scenario(&[DIALER, Dialer { version: 1, ..DIALER }], &[Acceptor { lowest_version: 1, ..ACCEPTOR }; 2])
}

/// Two clusters share a secret and both have a replica with the acceptor's id.
fn two_clusters() -> Scenario {
    scenario(&[DIALER], &[ACCEPTOR, Acceptor { cluster: 1, ..ACCEPTOR }])
}

/// The attacker controls replica 0, while replica 1 dials replica 2 with `ring`.
fn owned(ring: &'static [u8], rings: &'static [(u8, &'static [u8])], leaked: &[u8]) -> Scenario {
    let scenario =
        scenario(&[Dialer { ring, ..SECOND_DIALER }; 2], &[Acceptor { rings, ..LAST_ACCEPTOR }; 2]);
    Scenario { leaked: leaked.to_vec(), owned: Some(0), ..scenario }
}

/// During a rotation: the dialer has both keys, one acceptor only the old key, and the other both.
fn rotating() -> Scenario {
    let acceptors =
        [Acceptor { rings: &[(0, &[OLD])], ..ACCEPTOR }, Acceptor { rings: &[(0, &[NEW, OLD])], ..ACCEPTOR }];
    scenario(&[Dialer { ring: &[NEW, OLD], ..DIALER }], &acceptors)
}

/// After a rotation, with the old key leaked. The arguments say which keys each end still has.
fn rotated(dialer: &'static [u8], acceptor: &'static [(u8, &'static [u8])]) -> Scenario {
    let scenario =
        scenario(&[Dialer { ring: dialer, ..DIALER }], &[Acceptor { rings: acceptor, ..ACCEPTOR }; 2]);
    Scenario { leaked: vec![OLD], ..scenario }
}

#[test]
fn version_2_holds() {
    let policies = scenario(
        &[Dialer { requires: SEALED, ..DIALER }, Dialer { offers: EPHEMERAL, ..DIALER }],
        &[Acceptor { supports: EPHEMERAL, ..ACCEPTOR }, Acceptor { requires: SEALED, ..ACCEPTOR }],
    );
    for (name, scenario) in [
        ("two concurrent handshakes, and all secrets leak later", Scenario { leaks_later: true, ..twice() }),
        ("three replicas", three()),
        ("two clusters with one secret", two_clusters()),
        ("policies that differ", policies),
        ("while a key is rotated", rotating()),
        ("after a rotation, with the old key leaked", rotated(&[NEW], &[(0, &[NEW])])),
        (
            "pair secrets, with one replica compromised",
            owned(PAIR_12, &[(0, PAIR_02), (1, PAIR_12)], PAIR_02),
        ),
    ] {
        assert_eq!(broken(name, scenario), BTreeSet::new(), "{name}");
    }
}

#[test]
fn version_1_authenticates_both_ends_but_not_rejects() {
    assert_eq!(broken("version 1", version_1()), BTreeSet::from([REFUSED_IN_VERSION_1]));
    let both = broken("both versions at once", both_versions());
    assert_eq!(both, BTreeSet::from([REFUSED_IN_VERSION_1]));
}

/// These attacks are documented in `docs/security.md`.
#[test]
fn documented_attacks_are_found() {
    let offers = Dialer { offers: SEALED, ..DIALER };
    let recorded = Scenario { leaks_later: true, ..scenario(&[offers], &[ACCEPTOR]) };
    assert_eq!(broken("a recording without flag 4", recorded), BTreeSet::from([SECRECY]));

    let shared = || owned(KEY, &[(0, KEY), (1, KEY)], KEY);
    assert_broken("a member with the shared key, as dialer", shared(), ACCEPTED);
    assert_broken("a member with the shared key, as acceptor", shared(), DIALED);

    let accepted = || rotated(&[NEW], &[(0, &[NEW, OLD])]);
    assert_broken("an acceptor that still accepts the old key", accepted(), ACCEPTED);
    let offered = || rotated(&[NEW, OLD], &[(0, &[NEW])]);
    assert_broken("a dialer that still falls back to the old key", offered(), DIALED);
}

/// Each MAC input and each rule is necessary: removing it allows an attack.
#[test]
fn each_weakness_breaks_a_claim() {
    use Weakness::{AnyLateReject, AnyVersion, NoDirection, Omits};
    let later = Scenario { leaks_later: true, ..twice() };
    for (weakness, scenario, claim) in [
        (Omits(Field::Cluster), two_clusters(), ACCEPTED),
        (Omits(Field::Release), twice(), ACCEPTED),
        (Omits(Field::Replica), three(), ACCEPTED),
        (Omits(Field::Nonce), twice(), ACCEPTED),
        (Omits(Field::Nonce), version_1(), ACCEPTED),
        (Omits(Field::Status), twice(), REFUSED),
        // A reject passes as a challenge that selects no flags.
        (Omits(Field::Status), twice(), STRENGTH),
        (Omits(Field::Flags), twice(), STRENGTH),
        (Omits(Field::Flags), twice(), ACCEPTED),
        (Omits(Field::Flags), twice(), DIALED),
        // A reject from the attempt with one key is replayed in the attempt with the other.
        (Omits(Field::Key), rotating(), REFUSED),
        (Omits(Field::Share), later, SECRECY),
        (Omits(Field::Incarnation), twice(), ACCEPTED),
        (Omits(Field::Lane), twice(), DIALED),
        // The acceptor's own MAC is reflected back to it.
        (NoDirection, version_1(), ACCEPTED),
        (AnyVersion, both_versions(), STRENGTH),
        (AnyLateReject, twice(), REFUSED),
    ] {
        assert_broken(
            &format!("{weakness:?}"),
            Scenario { formulas: Formulas { weakness: Some(weakness) }, ..scenario },
            claim,
        );
    }
}

/// In version 2 the direction and the command are redundant, because the MAC inputs already differ in their
/// number of frames, their flags or their key.
#[test]
fn redundant_mac_inputs_can_be_removed() {
    for weakness in [Weakness::NoDirection, Weakness::Omits(Field::Command)] {
        for scenario in [three(), rotating()] {
            let scenario = Scenario { formulas: Formulas { weakness: Some(weakness) }, ..scenario };
            assert_eq!(broken(&format!("{weakness:?}"), scenario), BTreeSet::new());
        }
    }
}
