//! A model of replicas that replay their logs, or that learn of a commit late (I-12, I-13, I-14).
//!
//! Replica 0 has founded a cluster, and the log is fixed:
//!
//! | Entry | Voters | Change |
//! |---|---|---|
//! | 1 | 0 | the founding |
//! | 2 | 0 | a restore, which begins the present history |
//! | 3 | 0, 1 | |
//! | 4 | 0, 1, 2 | |
//! | 5 | 0, 1, 2 | the removal of a standby |
//!
//! A leader outside the model has all of it, and any replica may lose its disk at any time. A claim is judged
//! in one step, because [`histories`](crate::histories) covers answers that arrive late.

use stateright::{Model, Property};

/// This holds however many replicas replay together.
pub const NO_FALSE_ALARM: &str = "no replica reports a roster of its own log as another history";
/// The sole voter has no other voter to ask.
pub const SOLE_VOTER_KEEPS_LOG: &str = "a sole voter with its whole log never follows a leftover";
/// The joiner replays the entry from before the restore.
pub const HISTORY_KEPT: &str = "a joiner never returns to an earlier history";
/// Guards against a model in which no majority of an old roster replays.
pub const REPLAY_TOGETHER: &str = "both voters of an old roster replay it together";
/// Guards against a model in which no removal is hidden.
pub const REMOVAL_HIDDEN: &str = "voters that have stored a removal refute it";

const REPLICAS: usize = 3;

/// The entry of the restore. Every disk of the founder and of replica 1 starts with a snapshot of it.
const RESTORE: u8 = 2;

/// The replica that has joined, and the entry of its identity. It replays from the first entry.
const JOINER: usize = 2;
const JOINED_IN: u8 = 4;

/// The last entry.
const REMOVAL: u8 = 5;

/// A deliberate defect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "test input")]
pub enum Flaw {
    /// A replica that is catching up confirms its roster.
    ReplayingWitness,
    /// The same, unless it is the sole voter of that roster.
    ReplayingWitnessUnlessAlone,
    /// No sole voter refutes a roster, even with its whole log.
    SoleVoterNeverRefutes,
    /// A refuted removal is reported at once.
    ReportsHiddenRemoval,
    /// A joiner adopts rosters from before its join.
    ReplaysHistory,
}

/// The model: three replicas of one log.
#[derive(Clone, Copy, Debug, Default)]
#[expect(clippy::exhaustive_structs, reason = "test input")]
pub struct Replays {
    /// `None` for the real protocol.
    pub flaw: Option<Flaw>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Replica {
    stored: u8,
    committed: u8,
    is_catching_up: bool,
}

/// The replicas' logs.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct State {
    replicas: [Replica; REPLICAS],
    /// Whether the replicas have only `NodeOptions::roster`, whose arguments do not show the pending
    /// removal.
    hides_removal: bool,
    /// Whether replica 0 runs alone, on a plain copy from the time of the restore. The leader is then a
    /// leftover.
    is_plain_copy: bool,
}

/// A transition of one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "a closed set of transitions")]
pub enum Move {
    /// It stores the next entry.
    Store(usize),
    /// It learns that the next entry has committed.
    Commit(usize),
    /// It loses its disk.
    Wipe(usize),
}

/// Returns how many voters the roster of `entry` has. They are the replicas with the lowest numbers.
fn voter_count(entry: u8) -> usize {
    usize::from(entry.saturating_sub(1)).clamp(1, REPLICAS)
}

impl Replays {
    fn has(self, flaw: Flaw) -> bool {
        self.flaw == Some(flaw)
    }

    /// I-14: returns the entry of the node's committed roster.
    fn roster(self, state: &State, index: usize) -> u8 {
        let committed = state.replicas[index].committed;
        if index == JOINER && !self.has(Flaw::ReplaysHistory) { committed.max(JOINED_IN) } else { committed }
    }

    /// I-12: whether a voter confirms the roster of `entry`.
    fn confirms(self, state: &State, voter: usize, entry: u8) -> bool {
        let Replica { stored, committed, is_catching_up } = state.replicas[voter];
        let is_alone = voter_count(entry) == 1;
        let is_witness = match self.flaw {
            Some(Flaw::ReplayingWitness) => true,
            Some(Flaw::ReplayingWitnessUnlessAlone) => !is_catching_up || !is_alone,
            Some(Flaw::SoleVoterNeverRefutes) => !is_catching_up && !is_alone,
            _ => !is_catching_up,
        };
        let is_hidden = state.hides_removal && committed + 1 == REMOVAL;
        is_witness && committed == entry && (stored == committed || is_hidden)
    }

    /// I-16: whether a replica refutes the leader's roster.
    fn refutes(self, state: &State, index: usize) -> bool {
        let entry = self.roster(state, index);
        let voters = voter_count(entry);
        let confirmations = (0..voters).filter(|&voter| self.confirms(state, voter, entry)).count();
        (1..REMOVAL).contains(&entry) && confirmations > voters / 2
    }

    /// I-13: whether a replica reports the leader's roster as another history.
    fn raises_alarm(self, state: &State, index: usize) -> bool {
        let adds_member = self.roster(state, index) + 1 < REMOVAL;
        self.refutes(state, index) && (adds_member || self.has(Flaw::ReportsHiddenRemoval))
    }
}

impl Model for Replays {
    type State = State;
    type Action = Move;

    fn init_states(&self) -> Vec<State> {
        let late = Replica { stored: REMOVAL, committed: REMOVAL - 1, is_catching_up: false };
        let copy = Replica { stored: RESTORE, committed: RESTORE, is_catching_up: false };
        vec![
            State { replicas: [late; REPLICAS], hides_removal: false, is_plain_copy: false },
            State { replicas: [late; REPLICAS], hides_removal: true, is_plain_copy: false },
            State { replicas: [copy, late, late], hides_removal: false, is_plain_copy: true },
        ]
    }

    fn actions(&self, state: &State, moves: &mut Vec<Move>) {
        for (index, replica) in state.replicas.iter().enumerate() {
            // A replica that refutes the leader's roster may have no link with it.
            if replica.stored < REMOVAL && !self.refutes(state, index) {
                moves.push(Move::Store(index));
            }
            if replica.committed < replica.stored {
                moves.push(Move::Commit(index));
            }
            if !state.is_plain_copy {
                moves.push(Move::Wipe(index));
            }
        }
    }

    fn next_state(&self, state: &State, action: Move) -> Option<State> {
        let mut next = state.clone();
        let (Move::Store(index) | Move::Commit(index) | Move::Wipe(index)) = action;
        let replica = &mut next.replicas[index];
        match action {
            Move::Store(_) => {
                replica.stored += 1;
                replica.is_catching_up &= replica.stored < REMOVAL;
            }
            Move::Commit(_) => replica.committed += 1,
            Move::Wipe(_) => {
                let first = if index == JOINER { 1 } else { RESTORE };
                *replica = Replica { stored: first, committed: first, is_catching_up: true };
            }
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(NO_FALSE_ALARM, |model: &Self, state: &State| {
                state.is_plain_copy || (0..REPLICAS).all(|index| !model.raises_alarm(state, index))
            }),
            Property::always(SOLE_VOTER_KEEPS_LOG, |_, state: &State| {
                !state.is_plain_copy || state.replicas[0].stored == RESTORE
            }),
            Property::always(HISTORY_KEPT, |model: &Self, state: &State| {
                model.roster(state, JOINER) >= RESTORE
            }),
            Property::sometimes(REPLAY_TOGETHER, |_, state: &State| {
                state.replicas[..2].iter().all(|replica| replica.stored == 3 && replica.committed == 3)
            }),
            Property::sometimes(REMOVAL_HIDDEN, |model: &Self, state: &State| {
                state.hides_removal && model.refutes(state, JOINER)
            }),
        ]
    }
}
