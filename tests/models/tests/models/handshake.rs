//! Handshakes beside each other, with an attacker who carries every frame.

use std::collections::BTreeSet;
use std::env;

use replink_models::check::{assert_broken, broken};
use replink_models::formulas::{Formulas, Weakness};
use replink_models::frame::{EPHEMERAL, Field, SEALED};
use replink_models::handshake::claims::{ACCEPTED, DIALED, REFUSED, REFUSED_IN_VERSION_1, SECRECY, STRENGTH};
use replink_models::handshake::{Acceptor, Dialer, Scene};

const BOTH: u8 = EPHEMERAL | SEALED;
/// Keys by their ids. Those of pairs are named for them.
const KEY: &[u8] = &[1];
const PAIR_02: &[u8] = &[2];
const PAIR_12: &[u8] = &[12];
const OLD: u8 = 7;
const NEW: u8 = 8;

/// Replica 0 dials replica 1.
const DIALER: Dialer =
    Dialer { replica: 0, to: 1, cluster: 0, version: 2, ring: KEY, offers: BOTH, requires: 0 };
const ACCEPTOR: Acceptor =
    Acceptor { replica: 1, cluster: 0, lowest_version: 2, rings: &[(0, KEY)], supports: BOTH, requires: 0 };

/// Replica 1 dials replica 2, which would take replica 0 too.
const SECOND_DIALER: Dialer = Dialer { replica: 1, to: 2, ..DIALER };
const LAST_ACCEPTOR: Acceptor = Acceptor { replica: 2, rings: &[(0, KEY), (1, KEY)], ..ACCEPTOR };

fn scene(dialers: &[Dialer], acceptors: &[Acceptor]) -> Scene {
    // One is enough for every attack that is known. `just models-protocol 2` looks for others.
    let changes = env::var("REPLINK_MODEL_CHANGES").map_or(1, |changes| changes.parse().expect("a number"));
    Scene { dialers: dialers.to_vec(), acceptors: acceptors.to_vec(), changes, ..Scene::default() }
}

/// Two handshakes of the same two replicas at once.
fn twice() -> Scene {
    scene(&[DIALER; 2], &[ACCEPTOR; 2])
}

/// Three replicas, of which the middle one dials and accepts.
fn three() -> Scene {
    scene(&[DIALER, SECOND_DIALER], &[ACCEPTOR, LAST_ACCEPTOR])
}

fn version_1() -> Scene {
    let dialers = [DIALER, SECOND_DIALER].map(|dialer| Dialer { version: 1, ..dialer });
    scene(&dialers, &[ACCEPTOR, LAST_ACCEPTOR].map(|acceptor| Acceptor { lowest_version: 1, ..acceptor }))
}

fn both_versions() -> Scene {
    scene(&[DIALER, Dialer { version: 1, ..DIALER }], &[Acceptor { lowest_version: 1, ..ACCEPTOR }; 2])
}

/// Two clusters with one secret, and a replica of each with the same id.
fn two_clusters() -> Scene {
    scene(&[DIALER], &[ACCEPTOR, Acceptor { cluster: 1, ..ACCEPTOR }])
}

/// Somebody owns replica 0. Replicas 1 and 2 talk to each other, with this ring.
fn owned(ring: &'static [u8], rings: &'static [(u8, &'static [u8])], leaked: &[u8]) -> Scene {
    let scene = scene(&[Dialer { ring, ..SECOND_DIALER }; 2], &[Acceptor { rings, ..LAST_ACCEPTOR }; 2]);
    Scene { leaked: leaked.to_vec(), owned: Some(0), ..scene }
}

/// The dialer has both keys, one acceptor the old one alone, and the other one both.
fn rotating() -> Scene {
    let acceptors =
        [Acceptor { rings: &[(0, &[OLD])], ..ACCEPTOR }, Acceptor { rings: &[(0, &[NEW, OLD])], ..ACCEPTOR }];
    scene(&[Dialer { ring: &[NEW, OLD], ..DIALER }], &acceptors)
}

/// The old key is out. Each end still has it, or no more.
fn rotated(dialer: &'static [u8], acceptor: &'static [(u8, &'static [u8])]) -> Scene {
    let scene = scene(&[Dialer { ring: dialer, ..DIALER }], &[Acceptor { rings: acceptor, ..ACCEPTOR }; 2]);
    Scene { leaked: vec![OLD], ..scene }
}

#[test]
fn version_2_holds() {
    let policies = scene(
        &[Dialer { requires: SEALED, ..DIALER }, Dialer { offers: EPHEMERAL, ..DIALER }],
        &[Acceptor { supports: EPHEMERAL, ..ACCEPTOR }, Acceptor { requires: SEALED, ..ACCEPTOR }],
    );
    for (name, scene) in [
        ("twice at once, and all secrets known later", Scene { leaks_later: true, ..twice() }),
        ("three replicas", three()),
        ("two clusters with one secret", two_clusters()),
        ("policies that differ", policies),
        ("while a key is rotated", rotating()),
        ("after it, with the old key out", rotated(&[NEW], &[(0, &[NEW])])),
        ("pair secrets, with one replica owned", owned(PAIR_12, &[(0, PAIR_02), (1, PAIR_12)], PAIR_02)),
    ] {
        assert_eq!(broken(name, scene), BTreeSet::new(), "{name}");
    }
}

#[test]
fn version_1_proves_both_ends_and_no_reject() {
    assert_eq!(broken("version 1", version_1()), BTreeSet::from([REFUSED_IN_VERSION_1]));
    let both = broken("both versions at once", both_versions());
    assert_eq!(both, BTreeSet::from([REFUSED_IN_VERSION_1]));
}

/// docs/security.md says that these are there.
#[test]
fn attacks_that_are_known_are_found() {
    let offers = Dialer { offers: SEALED, ..DIALER };
    let recorded = Scene { leaks_later: true, ..scene(&[offers], &[ACCEPTOR]) };
    assert_eq!(broken("a recording without flag 4", recorded), BTreeSet::from([SECRECY]));

    let shared = || owned(KEY, &[(0, KEY), (1, KEY)], KEY);
    assert_broken("a member with the shared key, as dialer", shared(), ACCEPTED);
    assert_broken("a member with the shared key, as acceptor", shared(), DIALED);

    let accepted = || rotated(&[NEW], &[(0, &[NEW, OLD])]);
    assert_broken("an acceptor that takes the old key still", accepted(), ACCEPTED);
    let offered = || rotated(&[NEW, OLD], &[(0, &[NEW])]);
    assert_broken("a dialer that goes on to the old key still", offered(), DIALED);
}

/// Each field is there for a reason, and so are the other rules: without it there is an attack.
#[test]
fn a_protocol_that_lacks_one_thing_is_broken() {
    use Weakness::{AnyLateReject, AnyVersion, LeavesOut, NoDirection};
    let later = Scene { leaks_later: true, ..twice() };
    for (weakness, scene, claim) in [
        (LeavesOut(Field::Cluster), two_clusters(), ACCEPTED),
        (LeavesOut(Field::Release), twice(), ACCEPTED),
        (LeavesOut(Field::Replica), three(), ACCEPTED),
        (LeavesOut(Field::Nonce), twice(), ACCEPTED),
        (LeavesOut(Field::Nonce), version_1(), ACCEPTED),
        (LeavesOut(Field::Status), twice(), REFUSED),
        // A reject passes for a challenge that selects nothing.
        (LeavesOut(Field::Status), twice(), STRENGTH),
        (LeavesOut(Field::Flags), twice(), STRENGTH),
        (LeavesOut(Field::Flags), twice(), ACCEPTED),
        (LeavesOut(Field::Flags), twice(), DIALED),
        // A reject of the attempt with the one key passes for one of the attempt with the other.
        (LeavesOut(Field::Key), rotating(), REFUSED),
        (LeavesOut(Field::Share), later, SECRECY),
        (LeavesOut(Field::Incarnation), twice(), ACCEPTED),
        (LeavesOut(Field::Lane), twice(), DIALED),
        // The attacker's own MAC comes back to the acceptor that made it.
        (NoDirection, version_1(), ACCEPTED),
        (AnyVersion, both_versions(), STRENGTH),
        (AnyLateReject, twice(), REFUSED),
    ] {
        assert_broken(
            &format!("{weakness:?}"),
            Scene { formulas: Formulas { weakness: Some(weakness) }, ..scene },
            claim,
        );
    }
}

/// What version 2 has twice: the frames that a MAC covers differ in number, in flags or in their key besides.
#[test]
fn a_protocol_that_lacks_what_is_there_twice_holds() {
    for weakness in [Weakness::NoDirection, Weakness::LeavesOut(Field::Command)] {
        for scene in [three(), rotating()] {
            let scene = Scene { formulas: Formulas { weakness: Some(weakness) }, ..scene };
            assert_eq!(broken(&format!("{weakness:?}"), scene), BTreeSet::new());
        }
    }
}
