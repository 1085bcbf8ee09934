//! What comes behind the handshake, and around it: records, who seals them, what goes to the next process, and the way to a
//! first key.

use std::collections::BTreeSet;

use replink_models::check::{assert_broken, broken};
use replink_models::migration::{self, Migration};
use replink_models::owners::{self, Owners};
use replink_models::records::{self, Records};
use replink_models::tickets::{self, Tickets};

const RECORDS: Records = Records { frames: 3, owns_second: true, flaw: None };
const OWNERS: Owners = Owners { records: 5, flaw: None };
const MIGRATION: Migration = Migration { stranger: true, on_path: false, flaw: None };

#[test]
fn records_come_out_as_they_went_in() {
    assert_eq!(broken("records of two links", RECORDS), BTreeSet::new());
}

#[test]
fn records_that_lack_one_thing_are_broken() {
    use records::Flaw::{
        NoNumber, NotSealed, OneKeyForAllLinks, OneKeyForBothDirections, SkipsNumbers, StepWithoutSecret,
    };
    use records::{IN_ORDER, ONCE, SECRET};
    for (flaw, claim) in [
        (OneKeyForBothDirections, IN_ORDER), // reflected
        (OneKeyForAllLinks, IN_ORDER),       // from another link
        (OneKeyForAllLinks, SECRET),
        (NoNumber, IN_ORDER), // repeated
        (NoNumber, ONCE),
        (StepWithoutSecret, IN_ORDER),
        (StepWithoutSecret, ONCE),
        (StepWithoutSecret, SECRET),
        (SkipsNumbers, IN_ORDER), // dropped
        // What sealed = "off" means: frames are put in, and read.
        (NotSealed, IN_ORDER),
        (NotSealed, SECRET),
    ] {
        assert_broken(&format!("{flaw:?}"), Records { flaw: Some(flaw), ..RECORDS }, claim);
    }
}

#[test]
fn no_number_is_used_twice_whoever_seals() {
    assert_eq!(broken("a direction that is given away", OWNERS), BTreeSet::new());
}

#[test]
fn who_breaks_a_rule_of_s_4_uses_a_number_twice() {
    use owners::Flaw::{Copied, GoesOn, SameNumber, SealsAnew, TakesBack};
    // A copy of a process is nothing that the protocol could see: docs/security.md says what an embedder must not do.
    for flaw in [SealsAnew, TakesBack, GoesOn, SameNumber, Copied] {
        for claim in [owners::ONCE, owners::IN_ORDER] {
            assert_broken(&format!("{flaw:?}"), Owners { flaw: Some(flaw), ..OWNERS }, claim);
        }
    }
}

#[test]
fn a_ticket_is_for_one_link_as_it_is_now() {
    assert_eq!(broken("two links through three processes", Tickets::default()), BTreeSet::new());
}

#[test]
fn a_ticket_that_leaves_one_thing_out_is_good_for_more() {
    use tickets::Part::{Fields, Index, Nonce, Socket, State};
    use tickets::{AS_IT_WAS, Flaw, ITS_OWN};
    for (flaw, claim) in [
        (Flaw::LeavesOut(Nonce), AS_IT_WAS), // repeated to the process after next
        (Flaw::LeavesOut(Index), AS_IT_WAS), // repeated to the same process
        (Flaw::LeavesOut(Socket), ITS_OWN),
        (Flaw::LeavesOut(Fields), ITS_OWN),
        (Flaw::LeavesOut(State), ITS_OWN),
        // Where authentication is disabled nothing is proved, here either.
        (Flaw::Disabled, ITS_OWN),
        (Flaw::Disabled, AS_IT_WAS),
    ] {
        assert_broken(&format!("{flaw:?}"), Tickets { flaw: Some(flaw) }, claim);
    }
}

#[test]
fn replicas_migrate_with_a_link_all_the_time() {
    assert_eq!(broken("migration, with a stranger who connects", MIGRATION), BTreeSet::new());
    // Who is on the path can have a migrating dialer go without its key, and can do no more.
    let on_path = Migration { on_path: true, ..MIGRATION };
    assert_eq!(broken("migration, with somebody on the path", on_path), BTreeSet::from([migration::PROVED]));
}

#[test]
fn a_migration_that_lacks_one_thing_is_broken() {
    use migration::Flaw::{FirstWins, LatestWins, LetsIn, NeverWithout, OffersNone, Remembers};
    use migration::{CLOSED, LINKED, PROVED, STAYS};
    for (flaw, claim) in [
        (LatestWins, STAYS),
        (FirstWins, LINKED), // a stranger was there before
        (LetsIn, CLOSED),
        (Remembers, PROVED),
        (OffersNone, PROVED),
        (NeverWithout, LINKED),
    ] {
        assert_broken(&format!("{flaw:?}"), Migration { flaw: Some(flaw), ..MIGRATION }, claim);
    }
}
