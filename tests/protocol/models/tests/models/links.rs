//! Checks the models of records, record numbering, hand-off tickets and migration.

use std::collections::BTreeSet;

use replink_models::check::{assert_broken, broken};
use replink_models::migration::{self, Migration};
use replink_models::owners::{self, Owners};
use replink_models::records::{self, Records};
use replink_models::tickets::{self, Tickets};

const RECORDS: Records = Records { frames: 3, owns_second: true, flaw: None };
const OWNERS: Owners = Owners { records: 5, flaw: None };
const MIGRATION: Migration = Migration { intruder: true, on_path: false, flaw: None };

#[test]
fn records_are_delivered_intact_and_stay_secret() {
    assert_eq!(broken("records of two links", RECORDS), BTreeSet::new());
}

#[test]
fn each_record_flaw_breaks_a_claim() {
    use records::Flaw::{
        NoNumber, NotSealed, OneKeyForAllLinks, OneKeyForBothDirections, SkipsNumbers, StepWithoutSecret,
    };
    use records::{IN_ORDER, ONCE, SECRET};
    for (flaw, claim) in [
        (OneKeyForBothDirections, IN_ORDER), // reflected
        (OneKeyForAllLinks, IN_ORDER),       // replayed from another link
        (OneKeyForAllLinks, SECRET),
        (NoNumber, IN_ORDER), // replayed
        (NoNumber, ONCE),
        (StepWithoutSecret, IN_ORDER),
        (StepWithoutSecret, ONCE),
        (StepWithoutSecret, SECRET),
        (SkipsNumbers, IN_ORDER), // dropped
        // With `sealed = "off"`, frames can be injected and read.
        (NotSealed, IN_ORDER),
        (NotSealed, SECRET),
    ] {
        assert_broken(&format!("{flaw:?}"), Records { flaw: Some(flaw), ..RECORDS }, claim);
    }
}

#[test]
fn no_record_number_is_reused_across_a_hand_off() {
    assert_eq!(broken("a direction that is handed off", OWNERS), BTreeSet::new());
}

#[test]
fn each_violation_of_s_4_reuses_a_record_number() {
    use owners::Flaw::{Copied, KeepsSending, Reseals, Resumes, SameNumber};
    // The protocol cannot detect a copied process. `docs/security.md` tells embedders to avoid it.
    for flaw in [Reseals, Resumes, KeepsSending, SameNumber, Copied] {
        for claim in [owners::ONCE, owners::IN_ORDER] {
            assert_broken(&format!("{flaw:?}"), Owners { flaw: Some(flaw), ..OWNERS }, claim);
        }
    }
}

#[test]
fn a_ticket_is_valid_for_one_link_in_its_current_state() {
    assert_eq!(broken("two links through three processes", Tickets::default()), BTreeSet::new());
}

#[test]
fn each_ticket_flaw_breaks_a_claim() {
    use tickets::Part::{Fields, Index, Nonce, Socket, State};
    use tickets::{AS_IT_WAS, Flaw, ITS_OWN};
    for (flaw, claim) in [
        (Flaw::Omits(Nonce), AS_IT_WAS), // replayed to a later process
        (Flaw::Omits(Index), AS_IT_WAS), // replayed to the same process
        (Flaw::Omits(Socket), ITS_OWN),
        (Flaw::Omits(Fields), ITS_OWN),
        (Flaw::Omits(State), ITS_OWN),
        // With authentication disabled, anyone can forge tickets.
        (Flaw::Disabled, ITS_OWN),
        (Flaw::Disabled, AS_IT_WAS),
    ] {
        assert_broken(&format!("{flaw:?}"), Tickets { flaw: Some(flaw) }, claim);
    }
}

#[test]
fn replicas_stay_connected_during_a_migration() {
    assert_eq!(broken("migration, with an unauthenticated client", MIGRATION), BTreeSet::new());
    // An on-path attacker can make a migrating dialer drop its key, but nothing more.
    let on_path = Migration { on_path: true, ..MIGRATION };
    assert_eq!(broken("migration, with an on-path attacker", on_path), BTreeSet::from([migration::PROVED]));
}

#[test]
fn each_migration_flaw_breaks_a_claim() {
    use migration::Flaw::{
        AdmitsWithoutKey, FirstWins, IgnoresClosing, KeepsFallback, LatestWins, NeverFallsBack, OffersNone,
    };
    use migration::{CLOSED, INHERITS_NOTHING, LINKED, PROVED, STAYS};
    for (flaw, claim) in [
        (LatestWins, STAYS),
        (IgnoresClosing, INHERITS_NOTHING),
        (FirstWins, LINKED), // an intruder connected first
        (AdmitsWithoutKey, CLOSED),
        (KeepsFallback, PROVED),
        (OffersNone, PROVED),
        (NeverFallsBack, LINKED),
    ] {
        assert_broken(&format!("{flaw:?}"), Migration { flaw: Some(flaw), ..MIGRATION }, claim);
    }
}
