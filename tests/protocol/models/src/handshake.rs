//! A model of concurrent handshakes of links and introductions (protocol sections 3 and 9), in which the
//! attacker relays every frame.
//!
//! A transition delivers a frame that its receiver accepts. Frames that would be discarded change nothing and
//! are not modelled.

pub mod claims;

use stateright::{Model, Property};

use crate::formulas::{Formulas, Weakness};
use crate::frame::{ATTACKER, Command, EPHEMERAL, Frame, INTRODUCTION, Origin, PROBE_LANE, SEALED};
use crate::term::{Knowledge, Term, random_values};

/// Origins of random values: acceptor `i` is `FIRST_ACCEPTOR + i`. Dialer `i` is `i`, or `NEXT_ATTEMPT + i`
/// when it retries with its next key.
const FIRST_ACCEPTOR: Origin = 100;
const NEXT_ATTEMPT: Origin = 50;

/// The configuration of one dialing session.
#[derive(Clone, Copy, Debug)]
#[expect(clippy::exhaustive_structs, missing_docs, reason = "test input")]
pub struct Dialer {
    pub replica: u8,
    /// Identifies the process, together with `replica`.
    pub incarnation: u8,
    pub to: u8,
    pub lane: u8,
    pub cluster: u8,
    pub version: u8,
    /// The keys that it offers, in order.
    pub ring: &'static [u8],
    pub offers: u8,
    pub requires: u8,
}

/// The configuration of one accepting session.
#[derive(Clone, Copy, Debug)]
#[expect(clippy::exhaustive_structs, missing_docs, reason = "test input")]
pub struct Acceptor {
    pub replica: u8,
    /// Identifies the process, together with `replica`.
    pub incarnation: u8,
    pub cluster: u8,
    pub lowest_version: u8,
    /// The keys that it accepts from each replica that may dial it.
    pub rings: &'static [(u8, &'static [u8])],
    pub supports: u8,
    pub requires: u8,
}

/// The sessions in a run, and the attacker's abilities.
#[derive(Clone, Debug, Default)]
#[expect(clippy::exhaustive_structs, reason = "test input")]
pub struct Scenario {
    /// Each dials once, with at most one retry for another key.
    pub dialers: Vec<Dialer>,
    /// Each accepts one handshake.
    pub acceptors: Vec<Acceptor>,
    /// Whether the keys are pair secrets. This matters only to introductions (I-2).
    pub pair_secrets: bool,
    /// The keys whose secrets the attacker knows from the start.
    pub leaked: Vec<u8>,
    /// A replica that the attacker controls. The claims do not cover sessions with it.
    pub owned: Option<u8>,
    /// How many fields of a frame the attacker may change at once.
    pub changes: u8,
    /// Whether all secrets leak after the handshakes, to test forward secrecy.
    pub leaks_later: bool,
    /// The MAC and key formulas, possibly weakened.
    pub formulas: Formulas,
}

/// The progress of all sessions.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[expect(clippy::exhaustive_structs, missing_docs, reason = "plain state, read by the claims")]
pub struct State {
    pub dialers: Vec<Dialing>,
    pub acceptors: Vec<Accepting>,
    pub leaked: bool,
}

/// The progress of one dialer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[expect(clippy::exhaustive_structs, missing_docs, reason = "plain state, read by the claims")]
pub struct Dialing {
    pub hello: Frame,
    /// The Hello of the previous attempt, which used another key.
    pub earlier: Option<Frame>,
    pub outcome: Outcome,
}

/// The outcome of a handshake at one end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[expect(clippy::exhaustive_enums, reason = "a closed set of outcomes")]
pub enum Outcome {
    /// The peer has not authenticated yet.
    Open,
    /// The link is up, with this challenge.
    Up(Frame),
    /// This end sent a reject. Holds the challenge, if there was one, and the reject.
    RejectSent(Option<Frame>, Frame),
    /// This end received a reject and believes it. Holds the challenge, if there was one, and the reject.
    RejectReceived(Option<Frame>, Frame),
}

/// The progress of one acceptor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[expect(clippy::exhaustive_enums, reason = "a closed set of states")]
pub enum Accepting {
    /// No Hello has arrived.
    Listening,
    /// Holds the Hello, the challenge built for it, and the outcome.
    Answered(Frame, Frame, Outcome),
}

impl Dialer {
    /// Whether this session dials an introduction (I-1).
    fn introduces(&self) -> bool {
        self.version == 2 && self.lane == PROBE_LANE && self.offers & INTRODUCTION != 0
    }
}

impl Acceptor {
    /// Whether this acceptor takes `hello` for an introduction (I-1).
    fn is_introduction(&self, hello: Frame) -> bool {
        hello.lane == PROBE_LANE && hello.flags & self.supports & INTRODUCTION != 0
    }
}

impl Scenario {
    fn has(&self, weakness: Weakness) -> bool {
        self.formulas.weakness == Some(weakness)
    }

    fn has_introductions(&self) -> bool {
        self.acceptors.iter().any(|acceptor| acceptor.supports & INTRODUCTION != 0)
    }

    /// Returns the acceptor's key for `hello`. Version 1 names no key, so its scenarios use the ring's first.
    fn key_of_acceptor(&self, acceptor: &Acceptor, hello: Frame) -> Option<u8> {
        // I-2: with a shared key, an introduction may come from any id.
        let any_id = acceptor.is_introduction(hello) && !self.pair_secrets;
        let (_, ring) = acceptor.rings.iter().find(|(from, _)| any_id || *from == hello.replica)?;
        if hello.version == 1 {
            ring.first().copied()
        } else {
            ring.iter().copied().find(|key| *key == hello.key)
        }
    }

    /// Whether `replica` is one that the dialer means to reach. With a shared key, any may answer an
    /// introduction (I-2).
    fn is_intended(&self, dialer: usize, replica: u8) -> bool {
        let dialer = self.dialers[dialer];
        replica == dialer.to || dialer.introduces() && !self.pair_secrets
    }

    /// Returns the flag that both ends of an introduction require, whatever their setting for links (I-1).
    fn sealing(&self) -> u8 {
        if self.has(Weakness::OptionalSealing) { 0 } else { SEALED }
    }

    /// Returns the flags that an acceptor selects (D-3, I-1).
    fn select(&self, acceptor: &Acceptor, hello: Frame) -> u8 {
        if acceptor.is_introduction(hello) {
            hello.flags & (acceptor.supports | self.sealing())
        } else {
            hello.flags & acceptor.supports & !INTRODUCTION
        }
    }

    fn hello(&self, index: usize, key: usize) -> Frame {
        let dialer = self.dialers[index];
        let origin = origin(if key == 0 { 0 } else { NEXT_ATTEMPT }, index);
        let frame = Frame {
            command: Command::Hello,
            cluster: dialer.cluster,
            release: 1,
            replica: dialer.replica,
            nonce: Some(origin),
            status: 0,
            version: dialer.version,
            flags: dialer.offers,
            key: dialer.ring[key],
            share: (dialer.offers & crate::frame::EPHEMERAL != 0).then_some(origin),
            incarnation: dialer.incarnation,
            lane: dialer.lane,
        };
        if dialer.version == 1 { frame.in_version_1() } else { frame }
    }

    fn key_of_dialer(&self, index: usize, hello: Frame) -> u8 {
        if hello.version == 1 { self.dialers[index].ring[0] } else { hello.key }
    }

    /// Iterates over the keys of all sessions.
    fn keys(&self) -> impl Iterator<Item = u8> + '_ {
        let accepted = self.acceptors.iter().flat_map(|acceptor| acceptor.rings).flat_map(|(_, ring)| *ring);
        self.dialers.iter().flat_map(|dialer| dialer.ring).chain(accepted).copied()
    }

    /// Returns the attacker's knowledge. Every frame sent so far can be reconstructed from the state.
    pub fn known(&self, state: &State) -> Knowledge {
        let mut known = Knowledge::new();
        for key in self.keys().filter(|key| state.leaked || self.leaked.contains(key)) {
            known.learn(Term::Secret(key));
        }
        let mut observed =
            |frame: Frame| random_values(&frame).into_iter().flatten().for_each(|value| known.learn(value));
        for dialing in &state.dialers {
            observed(dialing.hello);
            dialing.earlier.into_iter().for_each(&mut observed);
        }
        for accepting in &state.acceptors {
            if let Accepting::Answered(_, challenge, _) = accepting {
                observed(*challenge);
            }
        }
        for (index, dialing) in state.dialers.iter().enumerate() {
            let key = self.key_of_dialer(index, dialing.hello);
            let last = match dialing.outcome {
                Outcome::Up(challenge) | Outcome::RejectReceived(Some(challenge), _) => {
                    Some((challenge, finish(dialing.hello, challenge)))
                }
                Outcome::RejectSent(Some(challenge), reject) => Some((challenge, reject)),
                _ => None,
            };
            if let Some((challenge, last)) = last {
                known.learn(self.formulas.dialer_mac(key, dialing.hello, challenge, last));
            }
        }
        for (acceptor, accepting) in self.acceptors.iter().zip(&state.acceptors) {
            let Accepting::Answered(hello, challenge, outcome) = *accepting else { continue };
            let Some(key) = self.key_of_acceptor(acceptor, hello) else { continue };
            let refused_at_once = matches!(outcome, Outcome::RejectSent(None, _));
            if !refused_at_once {
                known.learn(self.formulas.acceptor_mac(key, hello, challenge));
            }
            match outcome {
                Outcome::RejectSent(_, reject) if hello.version == 2 => {
                    known.learn(self.formulas.acceptor_mac(key, hello, reject));
                }
                _ => {}
            }
        }
        known
    }

    /// Adds the moves that can follow an acceptor's challenge.
    fn last_frames(
        &self,
        index: usize,
        hello: Frame,
        challenge: Frame,
        known: &Knowledge,
        moves: &mut Vec<Move>,
    ) {
        let Some(key) = self.key_of_acceptor(&self.acceptors[index], hello) else { return };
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
        let needs_no_mac =
            answer.version == 1 && answer.status != 0 || late && self.has(Weakness::AnyLateReject);
        if needs_no_mac || known.derives(&self.formulas.acceptor_mac(key, dialing.hello, answer)) {
            let found = if answer.status == 0 { Move::Challenge } else { Move::Reject };
            moves.push(found(index, answer));
        }
    }

    fn variations(&self, frames: Vec<Frame>, changes: u8, origins: &[Origin]) -> Vec<Frame> {
        let keys: Vec<u8> = self.keys().collect();
        let mut all = frames;
        for _ in 0..changes {
            let of_kind = all.iter().filter(|frame| frame.version == 2 && self.has_introductions());
            let of_kind = of_kind.flat_map(|frame| frame.variations_of_kind());
            all = all.iter().flat_map(|frame| frame.variations(origins, &keys)).chain(of_kind).collect();
            all.sort_unstable();
            all.dedup();
        }
        all
    }

    /// Returns the acceptor's challenge for a Hello, and the reject to send instead if the Hello is reflected
    /// or lacks a required flag. Returns `None` where the reject would have no MAC, since the attacker
    /// could forge that anyway.
    fn answer(&self, index: usize, hello: Frame) -> Option<(Frame, Option<Frame>)> {
        let acceptor = &self.acceptors[index];
        let is_introduction = acceptor.is_introduction(hello);
        let good = hello.command == Command::Hello
            && hello.version >= acceptor.lowest_version
            && hello.cluster == acceptor.cluster
            && (is_introduction || hello.replica < acceptor.replica) // H-1, I-2
            && hello.nonce.is_some()
            && hello.share.is_some() == (hello.flags & EPHEMERAL != 0);
        self.key_of_acceptor(acceptor, hello).filter(|_| good)?;
        let challenge = challenge(acceptor, index, hello, self.select(acceptor, hello));
        let is_reflected = is_introduction && hello.incarnation == acceptor.incarnation;
        let required = acceptor.requires | if is_introduction { self.sealing() } else { 0 };
        let status = if is_reflected && !self.has(Weakness::OwnIncarnation) {
            Some(DUPLICATE)
        } else {
            (required & !hello.flags != 0).then_some(POLICY)
        };
        Some((challenge, status.map(|status| reject_of_acceptor(challenge, status))))
    }

    /// Whether a dialer gets as far as verifying the MAC of this challenge or reject.
    fn reaches_mac_check(&self, index: usize, dialing: &Dialing, answer: Frame) -> bool {
        let dialer = &self.dialers[index];
        let version = answer.version == dialing.hello.version || self.has(Weakness::AnyVersion);
        let any_id = dialer.introduces() && self.has(Weakness::AnyAcceptor);
        let sender = (any_id || self.is_intended(index, answer.replica)) && answer.cluster == dialer.cluster;
        // A reject may be about a wrong replica or cluster, so these need not match.
        answer.command == Command::Challenge && version && (sender || answer.status != 0)
    }

    /// Whether a dialer accepts a challenge whose MAC verified. Otherwise it sends a reject.
    fn accepts_challenge(&self, index: usize, dialing: &Dialing, challenge: Frame) -> bool {
        let dialer: &Dialer = &self.dialers[index];
        let hello = dialing.hello;
        let repeated = challenge.version == 1 || (challenge.key, challenge.lane) == (hello.key, hello.lane);
        let share = challenge.share.is_some() == (challenge.flags & EPHEMERAL != 0);
        let kind = if self.has(Weakness::OptionalIntroduction) { 0 } else { INTRODUCTION };
        let required = dialer.requires | if dialer.introduces() { kind | self.sealing() } else { 0 };
        repeated && share && challenge.flags & !hello.flags == 0 && required & !challenge.flags == 0
    }

    fn is_honest(&self, replica: u8) -> bool {
        self.owned != Some(replica)
    }

    /// Iterates over the dialers' links and introductions whose challenge names an honest replica, including
    /// those that a late reject ended.
    fn links_of_dialers<'a>(
        &'a self,
        state: &'a State,
    ) -> impl Iterator<Item = (usize, Dialing, Frame)> + 'a {
        state.dialers.iter().enumerate().filter_map(|(index, dialing)| match dialing.outcome {
            Outcome::Up(challenge) | Outcome::RejectReceived(Some(challenge), _) => {
                self.is_honest(challenge.replica).then_some((index, *dialing, challenge))
            }
            _ => None,
        })
    }

    fn links_of_acceptors<'a>(
        &'a self,
        state: &'a State,
    ) -> impl Iterator<Item = (usize, Frame, Frame)> + 'a {
        state.acceptors.iter().enumerate().filter_map(|(index, accepting)| match accepting {
            Accepting::Answered(hello, challenge, Outcome::Up(_)) if self.is_honest(hello.replica) => {
                Some((index, *hello, *challenge))
            }
            _ => None,
        })
    }

    fn flags_of_both(&self, dialer: usize, acceptor: usize) -> u8 {
        self.select(&self.acceptors[acceptor], self.hello(dialer, 0))
    }
}

/// Returns the origin of session `index` in the range that starts at `first`.
fn origin(first: Origin, index: usize) -> Origin {
    first + Origin::try_from(index).expect("a scenario has few sessions")
}

/// Returns the dialer's Finish.
fn finish(hello: Frame, challenge: Frame) -> Frame {
    Frame { command: Command::Finish, nonce: None, share: None, flags: challenge.flags, ..hello }
}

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
        claims::all(self)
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
        let flags = if hello.version == 2 { EPHEMERAL | SEALED | hello.flags & INTRODUCTION } else { 0 };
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

/// Failure statuses. The model only needs them to be nonzero and distinct.
const BAD_FINISH: u8 = 5;
const DUPLICATE: u8 = 11;
const POLICY: u8 = 13;

impl Dialing {
    /// Whether a dialer that has sent its Finish treats this frame as a late reject (H-9, D-7), before
    /// verifying the MAC.
    fn is_late_reject(&self, reject: Frame) -> bool {
        let Outcome::Up(challenge) = self.outcome else { return false };
        reject.status != 0 && reject.version == challenge.version && reject.nonce == challenge.nonce
    }
}

fn challenge(acceptor: &Acceptor, index: usize, hello: Frame, flags: u8) -> Frame {
    let origin = origin(FIRST_ACCEPTOR, index);
    let frame = Frame {
        command: Command::Challenge,
        cluster: acceptor.cluster,
        release: 1,
        replica: acceptor.replica,
        nonce: Some(origin),
        flags,
        share: (flags & EPHEMERAL != 0).then_some(origin),
        incarnation: acceptor.incarnation,
        ..hello
    };
    if hello.version == 1 { frame.in_version_1() } else { frame }
}

/// H-7, H-9: an acceptor's reject is its challenge with a status, and without flags or share.
fn reject_of_acceptor(challenge: Frame, status: u8) -> Frame {
    Frame { status, flags: 0, share: None, ..challenge }
}

/// D-12: the reject that a dialer sends instead of its Finish.
fn reject_of_dialer(hello: Frame) -> Frame {
    Frame { command: Command::Challenge, nonce: None, share: None, flags: 0, status: POLICY, ..hello }
}
