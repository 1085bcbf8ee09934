//! Tests of the linearizability checker itself, on small fixed histories.

use std::time::{Duration, Instant};

use super::{Action, Operation, Outcome, Verdict, check};

/// Builds a history for one key, with times in milliseconds.
struct Timeline(Instant, Vec<Operation>);

impl Timeline {
    fn new() -> Self {
        Self(Instant::now(), Vec::new())
    }

    fn push(mut self, from: u64, to: u64, action: Action, outcome: Outcome) -> Self {
        let at = |time| self.0 + Duration::from_millis(time);
        self.1.push(Operation { key: 0, action, outcome, from: at(from), to: at(to) });
        self
    }

    fn put(self, from: u64, to: u64, value: u64) -> Self {
        self.push(from, to, Action::Put(value), Outcome::Written)
    }

    fn lost_put(self, from: u64, to: u64, value: u64) -> Self {
        self.push(from, to, Action::Put(value), Outcome::Unknown)
    }

    fn read(self, from: u64, to: u64, value: Option<u64>) -> Self {
        self.push(from, to, Action::Get, Outcome::Read(value))
    }

    fn is_linearizable(&self) -> bool {
        match check(&self.1) {
            Verdict::Linearizable => true,
            Verdict::Not { .. } => false,
            Verdict::Unknown { .. } => panic!("the checker ran out of steps"),
        }
    }
}

#[test]
fn linearizable_histories_are_accepted() {
    assert!(Timeline::new().is_linearizable());
    assert!(Timeline::new().read(0, 1, None).is_linearizable());
    assert!(Timeline::new().put(0, 1, 7).read(2, 3, Some(7)).is_linearizable());
    // A read concurrent with a write may or may not see it.
    assert!(Timeline::new().put(0, 9, 7).read(2, 3, Some(7)).is_linearizable());
    assert!(Timeline::new().put(0, 9, 7).read(2, 3, None).is_linearizable());
    // Concurrent writes may take effect in either order, as long as all reads agree.
    let two = || Timeline::new().put(0, 9, 1).put(0, 9, 2);
    assert!(two().read(10, 11, Some(1)).read(12, 13, Some(1)).is_linearizable());
    assert!(two().read(10, 11, Some(2)).read(12, 13, Some(2)).is_linearizable());
    let deleted = Timeline::new().put(0, 1, 1).push(2, 3, Action::Delete, Outcome::Written);
    assert!(deleted.read(4, 5, None).is_linearizable());
}

#[test]
fn non_linearizable_histories_are_rejected() {
    // A lost write.
    assert!(!Timeline::new().put(0, 1, 7).read(2, 3, None).is_linearizable());
    // A stale read.
    assert!(!Timeline::new().put(0, 1, 1).put(2, 3, 2).read(4, 5, Some(1)).is_linearizable());
    // A value that was never written.
    assert!(!Timeline::new().put(0, 1, 1).read(2, 3, Some(9)).is_linearizable());
    // A write that is seen and then disappears.
    assert!(!Timeline::new().put(0, 9, 7).read(2, 3, Some(7)).read(4, 5, None).is_linearizable());
    // Reads that disagree about the order of two writes.
    let two = Timeline::new().put(0, 9, 1).put(0, 9, 2);
    let two = two.read(10, 11, Some(1)).read(12, 13, Some(2)).read(14, 15, Some(1));
    assert!(!two.is_linearizable());
    let deleted = Timeline::new().put(0, 1, 1).push(2, 3, Action::Delete, Outcome::Written);
    assert!(!deleted.read(4, 5, Some(1)).is_linearizable());
}

#[test]
fn write_with_unknown_outcome_may_take_effect_later_or_never() {
    assert!(Timeline::new().lost_put(0, 1, 7).read(2, 3, None).is_linearizable());
    assert!(Timeline::new().lost_put(0, 1, 7).read(2, 3, Some(7)).is_linearizable());
    assert!(Timeline::new().lost_put(0, 1, 7).read(2, 3, None).read(8, 9, Some(7)).is_linearizable());
    // But it takes effect at most once, and not before it was sent.
    let seen = Timeline::new().lost_put(0, 1, 7).read(2, 3, Some(7));
    assert!(!seen.read(4, 5, None).read(6, 7, Some(7)).is_linearizable());
    assert!(!Timeline::new().read(0, 1, Some(7)).lost_put(2, 3, 7).is_linearizable());
}

/// In every round, several clients' operations overlap. `is_linearizable` panics if the search runs out of
/// steps.
#[test]
fn long_history_is_checked_within_the_step_limit() {
    let mut timeline = Timeline::new();
    for round in 0..2000 {
        let value = round + 1;
        timeline = timeline.put(10 * round, 10 * round + 8, value);
        for reader in 0..4 {
            timeline = timeline.read(10 * round + 2 + reader, 10 * round + 9, Some(value));
        }
    }
    assert!(timeline.is_linearizable());
    let stale = timeline.read(30_000, 30_001, Some(7));
    assert!(!stale.is_linearizable());
}
