//! A model of record numbering (S-4) for one direction of a link, under partial writes and a hand-off between
//! processes.

use stateright::{Model, Property};

/// Two different records with the same number would reuse a nonce and reveal their contents.
pub const ONCE: &str = "no record number is reused";
/// The peer receives consecutive records, whichever process sealed them.
pub const IN_ORDER: &str = "the peer receives every number once, in order";
/// Guards against a model in which the claims hold only because no hand-off completes.
pub const MOVES: &str = "the second process continues the link";

/// A deliberate defect, or an operator error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "test input")]
pub enum Flaw {
    /// A partly written record is sealed again, together with data queued since.
    Reseals,
    /// The first process resumes the link if the hand-off is not acknowledged.
    Resumes,
    /// The first process keeps sending until the hand-off is acknowledged.
    KeepsSending,
    /// Sealing a record does not advance the number.
    SameNumber,
    /// A running process is copied, by a fork or a machine snapshot.
    Copied,
}

/// The model: one direction of a link, and two processes that may seal its records.
#[derive(Clone, Copy, Debug)]
#[expect(clippy::exhaustive_structs, reason = "test input")]
pub struct Owners {
    /// The maximum number of records sealed.
    pub records: u8,
    /// `None` for the real protocol.
    pub flaw: Option<Flaw>,
}

/// One process's sealing state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[expect(clippy::exhaustive_structs, missing_docs, reason = "plain state, read by the claims")]
pub struct Sealing {
    pub number: u8,
    /// Whether the last record is partly written. The rest is kept as ciphertext.
    pub unfinished: bool,
}

/// The state of both processes and the records sealed so far.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[expect(clippy::exhaustive_structs, missing_docs, reason = "plain state, read by the claims")]
pub struct State {
    pub processes: [Option<Sealing>; 2],
    /// The sealing state in transit from the first process to the second.
    pub ticket: Option<Sealing>,
    /// The state that the first process exported, while it waits for the acknowledgement.
    pub exported: Option<Sealing>,
    /// The number and content of each record, in the order of sealing.
    pub sealed: Vec<(u8, u8)>,
    /// The content of the next record, which differs for every record.
    pub content: u8,
}

/// A transition. The processes are numbered 0 and 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "a closed set of transitions")]
pub enum Move {
    /// A process seals a record and writes all of it.
    Seal(usize),
    /// A process seals a record and writes part of it.
    SealPartially(usize),
    /// A process writes the rest of its record.
    Finish(usize),
    /// The first process exports the link.
    Export,
    /// The second process imports it.
    Import,
    /// The second process dies before importing it.
    Fail,
    /// The acknowledgement reaches the first process.
    Ack,
    /// The acknowledgement is lost, although the second process may have imported the link.
    AckLost,
    /// The second process starts as a copy of the first.
    Copy,
}

impl Model for Owners {
    type State = State;
    type Action = Move;

    fn init_states(&self) -> Vec<State> {
        let first = Sealing { number: 0, unfinished: false };
        vec![State {
            processes: [Some(first), None],
            ticket: None,
            exported: None,
            sealed: Vec::new(),
            content: 0,
        }]
    }

    fn actions(&self, state: &State, moves: &mut Vec<Move>) {
        for (index, sealing) in state.processes.iter().enumerate() {
            match sealing {
                Some(Sealing { unfinished: true, .. }) => moves.push(Move::Finish(index)),
                Some(_) if state.sealed.len() < self.records.into() => {
                    moves.extend([Move::Seal(index), Move::SealPartially(index)]);
                }
                _ => {}
            }
        }
        if state.processes[0].is_some() && state.processes[1].is_none() && state.exported.is_none() {
            moves.push(Move::Export);
            if self.flaw == Some(Flaw::Copied) {
                moves.push(Move::Copy);
            }
        }
        if state.ticket.is_some() {
            moves.extend([Move::Import, Move::Fail]);
        }
        if state.exported.is_some() {
            moves.push(Move::AckLost);
            if state.processes[1].is_some() {
                moves.push(Move::Ack);
            }
        }
    }

    fn next_state(&self, state: &State, action: Move) -> Option<State> {
        let mut next = state.clone();
        match action {
            Move::Seal(index) => next.seal(index, self.flaw != Some(Flaw::SameNumber)),
            Move::SealPartially(index) if self.flaw == Some(Flaw::Reseals) => next.seal(index, false),
            Move::SealPartially(index) => {
                next.seal(index, true);
                next.processes[index].as_mut()?.unfinished = true;
            }
            Move::Finish(index) => next.processes[index].as_mut()?.unfinished = false,
            Move::Export => {
                next.ticket = next.processes[0];
                next.exported = next.processes[0];
                if self.flaw != Some(Flaw::KeepsSending) {
                    next.processes[0] = None;
                }
            }
            Move::Import => next.processes[1] = next.ticket.take(),
            Move::Fail => next.ticket = None,
            Move::Ack => {
                next.exported = None;
                next.processes[0] = None;
            }
            // The first process must drop the link, because the second may be using it.
            Move::AckLost => {
                let had = next.exported.take();
                next.processes[0] = had.filter(|_| self.flaw == Some(Flaw::Resumes));
            }
            Move::Copy => next.processes[1] = next.processes[0],
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::sometimes(MOVES, |_: &Self, state: &State| {
                state.processes[0].is_none() && state.processes[1].is_some_and(|second| second.number > 1)
            }),
            Property::always(ONCE, |_: &Self, state: &State| {
                let twice = |(index, record): (usize, &(u8, u8))| {
                    state.sealed[..index].iter().any(|other| other.0 == record.0 && other.1 != record.1)
                };
                !state.sealed.iter().enumerate().any(twice)
            }),
            Property::always(IN_ORDER, |_: &Self, state: &State| {
                (0..).zip(&state.sealed).all(|(number, record)| record.0 == number)
            }),
        ]
    }
}

impl State {
    fn seal(&mut self, index: usize, advances: bool) {
        let Some(sealing) = &mut self.processes[index] else { return };
        self.sealed.push((sealing.number, self.content));
        self.content += 1;
        sealing.number += u8::from(advances);
    }
}
