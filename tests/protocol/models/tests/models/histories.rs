//! Checks the model of histories and inquiries.

use std::collections::BTreeSet;

use replink_models::check::{assert_broken, broken};
use replink_models::histories::{Flaw, Histories, LEFTOVER_REFUTED, OTHER_HISTORY_IGNORED, SUCCESSOR_STANDS};

#[test]
fn voters_refute_a_leftover_and_never_a_successor() {
    assert_eq!(broken("three voters and a restore", Histories::default()), BTreeSet::new());
}

#[test]
fn each_history_flaw_breaks_a_claim() {
    for (flaw, claim) in [
        (Flaw::CommitsEarly, SUCCESSOR_STANDS),
        (Flaw::ConfirmsWhilePending, SUCCESSOR_STANDS),
        (Flaw::EmptyDiskConfirms, SUCCESSOR_STANDS),
        // The protocol cannot detect this. The refutation lasts until that voter has stored the successor
        // again.
        (Flaw::RollsBack, SUCCESSOR_STANDS),
        (Flaw::OneSuffices, SUCCESSOR_STANDS),
        (Flaw::NeedsAll, LEFTOVER_REFUTED),
        (Flaw::IgnoresVoters, LEFTOVER_REFUTED),
        (Flaw::IgnoresHistory, OTHER_HISTORY_IGNORED),
    ] {
        assert_broken(&format!("{flaw:?}"), Histories { flaw: Some(flaw) }, claim);
    }
}
