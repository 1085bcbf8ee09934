//! Checks the model of replayed logs and late commits.

use std::collections::BTreeSet;

use replink_models::check::{assert_broken, broken};
use replink_models::replays::{Flaw, HISTORY_KEPT, NO_FALSE_ALARM, Replays, SOLE_VOTER_KEEPS_LOG};

#[test]
fn a_replica_that_replays_its_log_never_rejects_it() {
    assert_eq!(broken("three replicas that replay", Replays::default()), BTreeSet::new());
}

#[test]
fn each_replay_flaw_breaks_a_claim() {
    for (flaw, claim) in [
        (Flaw::ReplayingWitness, NO_FALSE_ALARM),
        (Flaw::ReplayingWitnessUnlessAlone, NO_FALSE_ALARM),
        (Flaw::SoleVoterNeverRefutes, SOLE_VOTER_KEEPS_LOG),
        (Flaw::ReportsHiddenRemoval, NO_FALSE_ALARM),
        (Flaw::ReplaysHistory, HISTORY_KEPT),
    ] {
        assert_broken(&format!("{flaw:?}"), Replays { flaw: Some(flaw) }, claim);
    }
}
