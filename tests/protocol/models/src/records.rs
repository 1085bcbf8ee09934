//! A model of the records of two concurrent sealed links (protocol section 5), relayed by the attacker.

use std::fmt;

use stateright::{Model, Property};

use crate::term::{Knowledge, Term, hash};

/// Each direction delivers its own frames exactly once, in order, and no others.
pub const IN_ORDER: &str = "frames are delivered as sent, in order and without gaps";
/// Two records with the same key and nonce would reveal their contents.
pub const ONCE: &str = "no nonce is used twice with one key";
/// Only the two ends can read a record. An attacker who steals a process's memory can read records from the
/// current key update onwards, but no earlier ones (S-5).
pub const SECRET: &str = "records stay secret";
/// Guards against a model in which the claims hold only because nothing is delivered.
pub const ARRIVES: &str = "all frames can be delivered";

/// The direction recorded for a forged frame.
const FORGED: u8 = u8::MAX;

/// The number of records between key updates. The protocol uses 1024.
const STEP: u8 = 2;

/// A deliberate protocol defect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "test input")]
pub enum Flaw {
    /// Both directions of a link use the same key.
    OneKeyForBothDirections,
    /// The session key does not depend on the handshake.
    OneKeyForAllLinks,
    /// The number is not in the nonce.
    NoNumber,
    /// Numbers restart at each key update, but the secret does not change.
    StepWithoutSecret,
    /// The links are not sealed at all.
    NotSealed,
    /// A receiver accepts a record that verifies with any later number.
    SkipsNumbers,
}

/// The model: two links between the same replicas, with two directions each.
#[derive(Clone, Copy, Debug)]
#[expect(clippy::exhaustive_structs, reason = "test input")]
pub struct Records {
    /// The number of frames that each direction sends, one per record.
    pub frames: u8,
    /// Whether the attacker knows the second link's session key, as the owner of a replica would.
    pub owns_second: bool,
    /// `None` for the real protocol.
    pub flaw: Option<Flaw>,
}

/// The progress of each direction. Directions 0 and 1 belong to the first link, 2 and 3 to the second.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Default)]
#[expect(clippy::exhaustive_structs, missing_docs, reason = "plain state, read by the claims")]
pub struct State {
    pub sent: [u8; 4],
    /// The frames delivered, each as the direction and number with which it was sent.
    pub delivered: [Vec<(u8, u8)>; 4],
    /// The record number that each receiver expects next.
    pub expected_number: [u8; 4],
    /// If the memory of direction 0's sender was stolen, the number of key updates before that.
    pub stolen: Option<u8>,
}

/// A transition.
#[derive(Clone, Copy, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "a closed set of transitions")]
pub enum Move {
    /// A direction seals its next frame.
    Send(u8),
    /// The attacker steals the memory of direction 0's sender. This happens at most once.
    Steal,
    /// The attacker delivers a genuine record to a receiver, and it verifies.
    Deliver {
        /// The direction that sealed the record.
        from: u8,
        /// The record's number in that direction.
        number: u8,
        /// The direction that receives it.
        to: u8,
        /// The number with which it verifies.
        as_number: u8,
    },
    /// The attacker delivers a forged record to a direction's receiver, and it verifies.
    Forge(u8),
}

impl fmt::Debug for Move {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Send(direction) => write!(f, "direction {direction} sends"),
            Self::Steal => write!(f, "the secret of direction 0 is stolen"),
            Self::Deliver { from, number, to, .. } => {
                write!(f, "direction {to} gets record {number} of direction {from}")
            }
            Self::Forge(to) => write!(f, "direction {to} gets a forged record"),
        }
    }
}

impl Records {
    /// Returns the id of a link's session key.
    fn secret_of(self, link: u8) -> u8 {
        if self.flaw == Some(Flaw::OneKeyForAllLinks) { 0 } else { link }
    }

    /// Returns the key and nonce of a record (section 5).
    fn key_and_nonce(self, direction: u8, number: u8) -> [Term; 2] {
        if self.flaw == Some(Flaw::NotSealed) {
            return [Term::Label("public"), Term::Number(0)];
        }
        let (steps, count) = match self.flaw {
            Some(Flaw::NoNumber) => (number / STEP, 0),
            Some(Flaw::StepWithoutSecret) => (0, number % STEP),
            _ => (number / STEP, number),
        };
        [hash([self.secret(direction, steps), Term::Label("record key")]), Term::Number(count.into())]
    }

    /// Returns a direction's secret after `steps` key updates.
    fn secret(self, direction: u8, steps: u8) -> Term {
        let side = if self.flaw == Some(Flaw::OneKeyForBothDirections) { 0 } else { direction % 2 };
        let first = hash([Term::Secret(self.secret_of(direction / 2)), Term::Number(side.into())]);
        (0..steps).fold(first, |secret, _| hash([secret, Term::Label("record next")]))
    }

    fn record(self, direction: u8, number: u8) -> Term {
        let [key, nonce] = self.key_and_nonce(direction, number);
        Term::Sealed([key, nonce, frame(direction, number)].into())
    }

    /// Whether the attacker can construct the record that direction `to` expects next.
    fn can_forge(self, known: &Knowledge, to: u8, state: &State) -> bool {
        let expected_number = state.expected_number[usize::from(to)];
        expected_number < self.frames
            && self.key_and_nonce(to, expected_number).iter().all(|part| known.derives(part))
    }

    fn known(self, state: &State) -> Knowledge {
        let mut known = Knowledge::new();
        if self.owns_second {
            known.learn(Term::Secret(self.secret_of(1)));
        }
        if let Some(steps) = state.stolen {
            let held = if self.flaw == Some(Flaw::StepWithoutSecret) { 0 } else { steps };
            known.learn(self.secret(0, held));
        }
        for direction in 0..4 {
            (0..state.sent[usize::from(direction)])
                .for_each(|number| known.learn(self.record(direction, number)));
        }
        known
    }
}

/// Returns the content of a direction's frame, which the attacker cannot guess.
fn frame(direction: u8, number: u8) -> Term {
    Term::Nonce(direction * 16 + number)
}

impl Model for Records {
    type State = State;
    type Action = Move;

    fn init_states(&self) -> Vec<State> {
        vec![State::default()]
    }

    fn actions(&self, state: &State, moves: &mut Vec<Move>) {
        if state.stolen.is_none() {
            moves.push(Move::Steal);
        }
        let known = self.known(state);
        // Forgery is expected on a direction whose secret was stolen and on the attacker's own link, so skip
        // those.
        let claimed = (0..2).filter(|to| *to != 0 || state.stolen.is_none());
        moves.extend(claimed.filter(|to| self.can_forge(&known, *to, state)).map(Move::Forge));
        for to in 0..4 {
            if state.sent[usize::from(to)] < self.frames {
                moves.push(Move::Send(to));
            }
            let expected_number = state.expected_number[usize::from(to)];
            let last = if self.flaw == Some(Flaw::SkipsNumbers) { self.frames } else { expected_number + 1 };
            for as_number in expected_number..last {
                let expected = self.key_and_nonce(to, as_number);
                for from in 0..4 {
                    let sent = 0..state.sent[usize::from(from)];
                    let fits = sent.filter(|number| self.key_and_nonce(from, *number) == expected);
                    moves.extend(fits.map(|number| Move::Deliver { from, number, to, as_number }));
                }
            }
        }
    }

    fn next_state(&self, state: &State, action: Move) -> Option<State> {
        let mut next = state.clone();
        match action {
            Move::Send(direction) => next.sent[usize::from(direction)] += 1,
            Move::Steal => next.stolen = Some(state.sent[0] / STEP),
            Move::Deliver { from, number, to, as_number } => {
                next.delivered[usize::from(to)].push((from, number));
                next.expected_number[usize::from(to)] = as_number + 1;
            }
            Move::Forge(to) => {
                next.delivered[usize::from(to)].push((FORGED, 0));
                next.expected_number[usize::from(to)] += 1;
            }
        }
        // Bound the state space. A receiver with more frames than were sent has already violated a claim.
        next.delivered.iter().all(|delivered| delivered.len() <= usize::from(self.frames)).then_some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::sometimes(ARRIVES, |model: &Self, state: &State| {
                state.expected_number.iter().all(|next| *next == model.frames)
            }),
            Property::always(IN_ORDER, |_: &Self, state: &State| {
                (0..).zip(&state.delivered).all(|(direction, delivered)| {
                    (0..).zip(delivered).all(|(number, frame)| *frame == (direction, number))
                })
            }),
            Property::always(ONCE, |model: &Self, state: &State| {
                let numbers = |direction: u8| {
                    (0..state.sent[usize::from(direction)]).map(move |number| (direction, number))
                };
                let mut used: Vec<_> = (0..4)
                    .flat_map(numbers)
                    .map(|(side, number)| model.key_and_nonce(side, number))
                    .collect();
                let all = used.len();
                used.sort_unstable();
                used.dedup();
                used.len() == all
            }),
            Property::always(SECRET, |model: &Self, state: &State| {
                let known = model.known(state);
                (0..2).all(|direction| {
                    let secret =
                        state.stolen.filter(|_| direction == 0).map_or(u8::MAX, |steps| steps * STEP);
                    (0..state.sent[usize::from(direction)].min(secret))
                        .all(|number| !known.reads(&frame(direction, number)))
                })
            }),
        ]
    }
}
