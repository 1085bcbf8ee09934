//! A model of concurrent handshakes (protocol section 3) in which the attacker relays every frame.

mod checks;
pub mod claims;
mod moves;

use crate::formulas::Formulas;
use crate::frame::{Command, Frame};
use crate::term::{Knowledge, Origin, Term};

pub use self::moves::Move;

/// Origins of random values: acceptor `i` is `FIRST_ACCEPTOR + i`. Dialer `i` is `i`, or `NEXT_ATTEMPT + i`
/// when it retries with its next key.
const FIRST_ACCEPTOR: Origin = 100;
const NEXT_ATTEMPT: Origin = 50;

/// The configuration of one dialing session.
#[derive(Clone, Copy, Debug)]
#[expect(clippy::exhaustive_structs, missing_docs, reason = "test input")]
pub struct Dialer {
    pub replica: u8,
    pub to: u8,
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

impl Acceptor {
    /// Returns the key for `hello`. Version 1 names no key, so its scenarios use the ring's first.
    fn key_of(&self, hello: Frame) -> Option<u8> {
        let (_, ring) = self.rings.iter().find(|(from, _)| *from == hello.replica)?;
        if hello.version == 1 {
            ring.first().copied()
        } else {
            ring.iter().copied().find(|key| *key == hello.key)
        }
    }
}

impl Scenario {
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
            incarnation: 1,
            lane: 1,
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
            |frame: Frame| frame.random_values().into_iter().flatten().for_each(|value| known.learn(value));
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
            let Some(key) = acceptor.key_of(hello) else { continue };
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
}

/// Returns the origin of session `index` in the range that starts at `first`.
fn origin(first: Origin, index: usize) -> Origin {
    first + Origin::try_from(index).expect("a scenario has few sessions")
}

/// Returns the dialer's Finish.
fn finish(hello: Frame, challenge: Frame) -> Frame {
    Frame { command: Command::Finish, nonce: None, share: None, flags: challenge.flags, ..hello }
}
