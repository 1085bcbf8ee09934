//! The transitions of the handshake model. The attacker delivers a frame that its receiver accepts; frames
//! that would be discarded change nothing and are not modelled.

use stateright::{Model, Property};

use super::checks::{BAD_FINISH, DUPLICATE, reject_of_acceptor, reject_of_dialer};
use super::{
    Accepting, Dialing, FIRST_ACCEPTOR, NEXT_ATTEMPT, Outcome, Scenario, State, claims, finish, origin,
};
use crate::formulas::Weakness;
use crate::frame::{Command, EPHEMERAL, Frame, SEALED};
use crate::term::{ATTACKER, Knowledge, Origin, Term};

/// A transition. The number is the index of the dialer or acceptor in the scenario.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "a closed set of transitions")]
pub enum Move {
    /// An acceptor receives this Hello.
    Hello(usize, Frame),
    /// A dialer receives this challenge, and it verifies.
    Challenge(usize, Frame),
    /// A dialer receives this reject, before or after its Finish, and believes it.
    Reject(usize, Frame),
    /// An acceptor receives a valid Finish.
    Finish(usize),
    /// An acceptor rejects the peer with this status, for an invalid Finish or for another reason.
    Refuse(usize, u8),
    /// An acceptor receives this reject instead of the Finish, and it verifies.
    Refused(usize, Frame),
    /// A dialer receives `unknown_key`, which anyone can forge, and offers its next key (K-2).
    NextKey(usize),
    /// All secrets leak.
    Leak,
}

impl Model for Scenario {
    type State = State;
    type Action = Move;

    fn init_states(&self) -> Vec<State> {
        let indices = 0..self.dialers.len();
        let dialers = indices.map(|index| Dialing {
            hello: self.hello(index, 0),
            earlier: None,
            outcome: Outcome::Open,
        });
        let acceptors = vec![Accepting::Listening; self.acceptors.len()];
        vec![State { dialers: dialers.collect(), acceptors, leaked: false }]
    }

    fn actions(&self, state: &State, moves: &mut Vec<Move>) {
        if state.leaked {
            return;
        }
        let known = self.known(state);
        let origins = origins(state);
        let listening = state.acceptors.contains(&Accepting::Listening);
        let hellos =
            if listening { self.variations(hellos(state), self.changes, &origins) } else { Vec::new() };
        for (index, accepting) in state.acceptors.iter().enumerate() {
            match accepting {
                Accepting::Listening => {
                    let accepted = hellos.iter().filter(|hello| self.answer(index, **hello).is_some());
                    moves.extend(accepted.map(|hello| Move::Hello(index, *hello)));
                }
                Accepting::Answered(hello, challenge, Outcome::Open) => {
                    self.last_frames(index, *hello, *challenge, &known, moves);
                }
                // D-11: an acceptor may still refuse an authenticated peer.
                Accepting::Answered(_, _, Outcome::Up(_)) => moves.push(Move::Refuse(index, DUPLICATE)),
                Accepting::Answered(..) => {}
            }
        }
        for (index, dialing) in state.dialers.iter().enumerate() {
            let open = dialing.outcome == Outcome::Open;
            if open || matches!(dialing.outcome, Outcome::Up(_)) {
                // Without the key the attacker can only replay MACs, and a weakened MAC omits at most one
                // field.
                let key = Term::Secret(self.key_of_dialer(index, dialing.hello));
                let changes = if known.derives(&key) { self.changes } else { self.changes.min(1) };
                for answer in self.variations(answers(state, dialing), changes, &origins) {
                    self.deliver_answer(index, dialing, answer, &known, moves);
                }
            }
            if open && dialing.earlier.is_none() && self.dialers[index].ring.len() > 1 {
                moves.push(Move::NextKey(index));
            }
        }
        if self.leaks_later {
            moves.push(Move::Leak);
        }
    }

    fn next_state(&self, state: &State, action: Move) -> Option<State> {
        let mut next = state.clone();
        match action {
            Move::Hello(index, hello) => {
                let (challenge, reject) = self.answer(index, hello)?;
                let outcome = reject.map_or(Outcome::Open, |reject| Outcome::RejectSent(None, reject));
                next.acceptors[index] = Accepting::Answered(hello, challenge, outcome);
            }
            Move::Challenge(index, challenge) => {
                let dialing = &mut next.dialers[index];
                let refusal = || Outcome::RejectSent(Some(challenge), reject_of_dialer(dialing.hello));
                dialing.outcome = if self.accepts_challenge(index, dialing, challenge) {
                    Outcome::Up(challenge)
                } else {
                    refusal()
                };
            }
            Move::Reject(index, reject) => {
                let outcome = &mut next.dialers[index].outcome;
                let challenge = if let Outcome::Up(challenge) = *outcome { Some(challenge) } else { None };
                *outcome = Outcome::RejectReceived(challenge, reject);
            }
            Move::Finish(index) => next.set_outcome(index, Outcome::Up)?,
            Move::Refuse(index, status) => {
                next.set_outcome(index, |made| {
                    Outcome::RejectSent(Some(made), reject_of_acceptor(made, status))
                })?;
            }
            Move::Refused(index, reject) => {
                next.set_outcome(index, |made| Outcome::RejectReceived(Some(made), reject))?;
            }
            Move::NextKey(index) => {
                let dialing = &mut next.dialers[index];
                *dialing = Dialing {
                    hello: self.hello(index, 1),
                    earlier: Some(dialing.hello),
                    outcome: Outcome::Open,
                };
            }
            Move::Leak => next.leaked = true,
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        claims::all()
    }
}

impl State {
    /// Sets the outcome of an acceptor that has built a challenge.
    fn set_outcome(&mut self, index: usize, with: impl FnOnce(Frame) -> Outcome) -> Option<()> {
        let Accepting::Answered(_, challenge, outcome) = &mut self.acceptors[index] else { return None };
        *outcome = with(*challenge);
        Some(())
    }
}

impl Scenario {
    /// Adds the moves that can follow an acceptor's challenge.
    fn last_frames(
        &self,
        index: usize,
        hello: Frame,
        challenge: Frame,
        known: &Knowledge,
        moves: &mut Vec<Move>,
    ) {
        let Some(key) = self.acceptors[index].key_of(hello) else { return };
        let verifies = |last: Frame| known.derives(&self.formulas.dialer_mac(key, hello, challenge, last));
        if verifies(finish(hello, challenge)) {
            moves.push(Move::Finish(index));
        }
        moves.push(Move::Refuse(index, BAD_FINISH));
        if hello.version == 2 && verifies(reject_of_dialer(hello)) {
            moves.push(Move::Refused(index, reject_of_dialer(hello)));
        }
    }

    /// Adds the move that delivers `answer`, if the attacker can produce a MAC that the dialer accepts.
    fn deliver_answer(
        &self,
        index: usize,
        dialing: &Dialing,
        answer: Frame,
        known: &Knowledge,
        moves: &mut Vec<Move>,
    ) {
        let late = dialing.is_late_reject(answer);
        if !self.reaches_mac_check(index, dialing, answer) || dialing.outcome != Outcome::Open && !late {
            return;
        }
        let key = self.key_of_dialer(index, dialing.hello);
        // Version 1 rejects have no MAC.
        let needs_no_mac = answer.version == 1 && answer.status != 0
            || late && self.formulas.weakness == Some(Weakness::AnyLateReject);
        if needs_no_mac || known.derives(&self.formulas.acceptor_mac(key, dialing.hello, answer)) {
            let found = if answer.status == 0 { Move::Challenge } else { Move::Reject };
            moves.push(found(index, answer));
        }
    }

    fn variations(&self, frames: Vec<Frame>, changes: u8, origins: &[Origin]) -> Vec<Frame> {
        let keys: Vec<u8> = self.keys().collect();
        let mut all = frames;
        for _ in 0..changes {
            all = all.into_iter().flat_map(|frame| frame.variations(origins, &keys)).collect();
            all.sort_unstable();
            all.dedup();
        }
        all
    }
}

/// Returns the answers that the attacker starts from: those sent, one of its own, and each of these turned
/// into a reject.
fn answers(state: &State, dialing: &Dialing) -> Vec<Frame> {
    let hello = dialing.hello;
    let share = (hello.flags & EPHEMERAL != 0).then_some(ATTACKER);
    let own = Frame { command: Command::Challenge, nonce: Some(ATTACKER), share, ..hello };
    let mut all = vec![own];
    for accepting in &state.acceptors {
        if let Accepting::Answered(_, challenge, outcome) = accepting {
            all.push(*challenge);
            if let Outcome::RejectSent(_, reject) = outcome {
                all.push(*reject);
            }
        }
    }
    let rejects: Vec<Frame> = all.iter().map(|frame| reject_of_acceptor(*frame, DUPLICATE)).collect();
    all.extend(rejects);
    all
}

/// Returns the Hellos that the attacker starts from: those sent, and copies with its own nonce and share.
fn hellos(state: &State) -> Vec<Frame> {
    let sent = state.dialers.iter().flat_map(|dialing| [Some(dialing.hello), dialing.earlier]).flatten();
    let mut all: Vec<Frame> = sent.collect();
    let own = all.iter().map(|hello| {
        let share = (hello.version == 2).then_some(ATTACKER);
        let flags = if hello.version == 2 { EPHEMERAL | SEALED } else { 0 };
        Frame { nonce: Some(ATTACKER), share, flags, ..*hello }
    });
    let own: Vec<Frame> = own.collect();
    all.extend(own);
    all
}

/// Returns the origins of all nonces and shares that the attacker has seen.
fn origins(state: &State) -> Vec<Origin> {
    let mut origins = vec![ATTACKER];
    for (index, dialing) in state.dialers.iter().enumerate() {
        origins.push(origin(0, index));
        origins.extend(dialing.earlier.map(|_| origin(NEXT_ATTEMPT, index)));
    }
    let asked =
        state.acceptors.iter().enumerate().filter(|(_, accepting)| **accepting != Accepting::Listening);
    origins.extend(asked.map(|(index, _)| origin(FIRST_ACCEPTOR, index)));
    origins
}
