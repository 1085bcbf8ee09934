//! A model of whom a replica believes (I-9, I-10), across wiped disks and a restore that leaves a process
//! behind.
//!
//! Three voters have one roster, and may commit a successor. Voter 0 examines the hints that reach it.

use stateright::{Model, Property};

/// An answer from before the commit may refute the successor. The replica then hears of it again.
pub const SUCCESSOR_STANDS: &str = "answers given after a successor has committed never refute it";
/// The majority includes the replica that asks.
pub const LEFTOVER_REFUTED: &str = "a leftover is never believed when a settled majority answers";
/// This holds even if no voter answers.
pub const OTHER_HISTORY_IGNORED: &str = "a roster of another named history is never believed";
/// Guards against a model in which the claims hold only because nothing is believed.
pub const CATCHES_UP: &str = "a successor is believed";
/// Guards against a model in which no inquiry succeeds.
pub const REFUTES: &str = "a leftover is refuted";
/// The case that remains by design.
pub const MINORITY_MISLED: &str = "a plain copy that reaches no majority believes a leftover";

const VOTERS: usize = 3;

/// A deliberate defect, or a broken premise.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "test input")]
pub enum Flaw {
    /// A successor commits when one voter has stored it.
    CommitsEarly,
    /// A voter confirms its roster although it has stored a successor.
    ConfirmsWhilePending,
    /// A voter with an empty disk confirms any roster.
    EmptyDiskConfirms,
    /// One voter returns to the roster without its successor, from a backup, and does not know that.
    RollsBack,
    /// One confirmation refutes a hint.
    OneSuffices,
    /// Only all voters together refute a hint.
    NeedsAll,
    /// A hint is believed whatever the voters answer.
    IgnoresVoters,
    /// Versions are compared across histories.
    IgnoresHistory,
}

/// The model: three voters, and at most one restore.
#[derive(Clone, Copy, Debug, Default)]
#[expect(clippy::exhaustive_structs, reason = "test input")]
pub struct Histories {
    /// `None` for the real protocol.
    pub flaw: Option<Flaw>,
}

/// What a voter has on its disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Disk {
    Empty,
    /// The roster, and no successor.
    Settled,
    /// The successor too, without the knowledge that it has committed.
    Pending,
    Ahead,
}

/// A process that still has the successor that a restore has discarded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Leftover {
    SameHistory,
    OtherHistory,
}

/// A voter's answer, with the facts that only the claims may read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Answer {
    confirms: bool,
    was_settled: bool,
    was_committed: bool,
}

/// The hints that voter 0 examines, and the latest answer of each voter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Default)]
struct Inquiry {
    has_successor: bool,
    leftover: Option<Leftover>,
    answers: [Option<Answer>; VOTERS],
}

impl Inquiry {
    fn count(&self, is_counted: impl Fn(&Answer) -> bool) -> usize {
        self.answers.iter().flatten().filter(|answer| is_counted(answer)).count()
    }
}

/// What voter 0 has made of its hints.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Stage {
    Idle,
    Asking(Inquiry),
    Refuted(Inquiry),
    Believed(Inquiry),
}

/// The state of the voters' disks and of the inquiry.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct State {
    disks: [Disk; VOTERS],
    /// Whether the present history has committed the successor.
    is_committed: bool,
    leftover: Option<Leftover>,
    stage: Stage,
}

/// A transition. The voters are numbered from 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "a closed set of transitions")]
pub enum Move {
    /// A voter stores the successor.
    Store(usize),
    /// The successor commits.
    Commit,
    /// A voter learns of the commit. One with an empty disk gets a snapshot.
    Apply(usize),
    /// A voter restarts, and forgets the commit index.
    Restart(usize),
    /// A voter loses its disk.
    Wipe(usize),
    /// A voter alone returns to the roster.
    RollBack(usize),
    /// All voters return to the roster, and keep its history.
    Copy,
    /// All voters return to the roster with a new history, by a deliberate restore or a new founding.
    Restore,
    /// A member of the successor announces it to voter 0.
    AnnounceSuccessor,
    /// The leftover announces its roster to voter 0.
    AnnounceLeftover,
    /// Another voter answers voter 0.
    Answer(usize),
    /// Voter 0 stops waiting for answers.
    Conclude,
}

impl Histories {
    fn has(self, flaw: Flaw) -> bool {
        self.flaw == Some(flaw)
    }

    fn answer(self, state: &State, voter: usize) -> Answer {
        let disk = state.disks[voter];
        let confirms = match disk {
            Disk::Empty => self.has(Flaw::EmptyDiskConfirms),
            Disk::Settled => true,
            Disk::Pending => self.has(Flaw::ConfirmsWhilePending),
            Disk::Ahead => false,
        };
        Answer { confirms, was_settled: disk == Disk::Settled, was_committed: state.is_committed }
    }

    /// Returns the running inquiry, or a new one with the answer of voter 0 itself.
    fn inquiry(self, state: &State) -> Inquiry {
        if let Stage::Asking(inquiry) = state.stage {
            return inquiry;
        }
        Inquiry { answers: [Some(self.answer(state, 0)), None, None], ..Inquiry::default() }
    }

    fn is_refuted(self, inquiry: &Inquiry) -> bool {
        let confirmations = inquiry.count(|answer| answer.confirms);
        match self.flaw {
            Some(Flaw::OneSuffices) => confirmations > 0,
            Some(Flaw::NeedsAll) => confirmations == VOTERS,
            Some(Flaw::IgnoresVoters) => false,
            _ => confirmations > VOTERS / 2,
        }
    }

    fn disk_moves(self, state: &State, moves: &mut Vec<Move>) {
        for (voter, disk) in state.disks.into_iter().enumerate() {
            match disk {
                Disk::Settled => moves.push(Move::Store(voter)),
                Disk::Empty | Disk::Pending if state.is_committed => moves.push(Move::Apply(voter)),
                Disk::Ahead => moves.push(Move::Restart(voter)),
                Disk::Empty | Disk::Pending => {}
            }
            if !state.disks.contains(&Disk::Empty) {
                moves.push(Move::Wipe(voter));
            }
            if self.has(Flaw::RollsBack) {
                moves.push(Move::RollBack(voter));
            }
        }
        let stored = state.disks.iter().filter(|&&disk| disk == Disk::Pending).count();
        let needed = if self.has(Flaw::CommitsEarly) { 1 } else { VOTERS / 2 + 1 };
        if !state.is_committed && stored >= needed {
            moves.push(Move::Commit);
        }
        if state.is_committed && state.leftover.is_none() {
            moves.extend([Move::Copy, Move::Restore]);
        }
    }
}

impl State {
    fn new(leftover: Option<Leftover>) -> Self {
        Self { disks: [Disk::Settled; VOTERS], is_committed: false, leftover, stage: Stage::Idle }
    }

    fn believed(&self) -> Option<Inquiry> {
        if let Stage::Believed(inquiry) = self.stage { Some(inquiry) } else { None }
    }

    fn refuted(&self) -> Option<Inquiry> {
        if let Stage::Refuted(inquiry) = self.stage { Some(inquiry) } else { None }
    }
}

impl Model for Histories {
    type State = State;
    type Action = Move;

    fn init_states(&self) -> Vec<State> {
        vec![State::new(None)]
    }

    fn actions(&self, state: &State, moves: &mut Vec<Move>) {
        self.disk_moves(state, moves);
        // Only a replica that has the roster as its committed one examines hints.
        if !matches!(state.disks[0], Disk::Settled | Disk::Pending) {
            return;
        }
        if state.is_committed {
            moves.push(Move::AnnounceSuccessor);
        }
        if state.leftover.is_some() {
            moves.push(Move::AnnounceLeftover);
        }
        if matches!(state.stage, Stage::Asking(_)) {
            moves.extend((1..VOTERS).map(Move::Answer));
            moves.push(Move::Conclude);
        }
    }

    fn next_state(&self, state: &State, action: Move) -> Option<State> {
        let mut next = state.clone();
        let mut inquiry = self.inquiry(state);
        match action {
            Move::Store(voter) | Move::Restart(voter) => next.disks[voter] = Disk::Pending,
            Move::Commit => next.is_committed = true,
            Move::Apply(voter) => next.disks[voter] = Disk::Ahead,
            Move::Wipe(voter) => next.disks[voter] = Disk::Empty,
            Move::RollBack(voter) => next.disks[voter] = Disk::Settled,
            Move::Copy => next = State::new(Some(Leftover::SameHistory)),
            Move::Restore => next = State::new(Some(Leftover::OtherHistory)),
            Move::AnnounceSuccessor => next.stage = Stage::Asking(Inquiry { has_successor: true, ..inquiry }),
            Move::AnnounceLeftover => {
                if state.leftover == Some(Leftover::OtherHistory) && !self.has(Flaw::IgnoresHistory) {
                    return None; // I-9
                }
                next.stage = Stage::Asking(Inquiry { leftover: state.leftover, ..inquiry });
            }
            Move::Answer(voter) => {
                inquiry.answers[voter] = Some(self.answer(state, voter));
                next.stage = Stage::Asking(inquiry);
            }
            Move::Conclude if self.is_refuted(&inquiry) => next.stage = Stage::Refuted(inquiry), // I-10
            Move::Conclude => next.stage = Stage::Believed(inquiry),
        }
        // An inquiry ends with its process, and with the roster that it is about.
        if matches!(action, Move::Apply(0) | Move::Wipe(0) | Move::RollBack(0)) {
            next.stage = Stage::Idle;
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(SUCCESSOR_STANDS, |_, state: &State| {
                let refuted = state.refuted().filter(|inquiry| inquiry.has_successor);
                refuted.is_none_or(|inquiry| {
                    inquiry.count(|answer| answer.confirms && !answer.was_committed) > 0
                })
            }),
            Property::always(LEFTOVER_REFUTED, |_, state: &State| {
                let believed = state.believed().filter(|inquiry| inquiry.leftover.is_some());
                believed.is_none_or(|inquiry| inquiry.count(|answer| answer.was_settled) <= VOTERS / 2)
            }),
            Property::always(OTHER_HISTORY_IGNORED, |_, state: &State| {
                state.believed().is_none_or(|inquiry| inquiry.leftover != Some(Leftover::OtherHistory))
            }),
            Property::sometimes(CATCHES_UP, |_, state: &State| {
                state.believed().is_some_and(|inquiry| inquiry.has_successor)
            }),
            Property::sometimes(REFUTES, |_, state: &State| {
                state.refuted().is_some_and(|inquiry| inquiry.leftover.is_some())
            }),
            Property::sometimes(MINORITY_MISLED, |_, state: &State| {
                state.believed().is_some_and(|inquiry| inquiry.leftover == Some(Leftover::SameHistory))
            }),
        ]
    }
}
