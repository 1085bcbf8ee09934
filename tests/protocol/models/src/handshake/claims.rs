//! The handshake properties that must hold against any attacker (`docs/security.md`).
//!
//! The claims about links also cover introductions.

use stateright::Property;

use super::{Accepting, Dialer, Dialing, FIRST_ACCEPTOR, NEXT_ATTEMPT, Outcome, Scenario, State};
use crate::frame::{Frame, INTRODUCTION, SEALED};

/// Every accepted link matches exactly one session of the dialer that it names, with identical frames.
pub const ACCEPTED: &str = "every accepted link matches one dialer session";
/// Every dialed link matches a session of the intended acceptor, with identical frames.
pub const DIALED: &str = "every dialed link matches an acceptor session";
/// A reject that verifies was sent by the peer in this handshake.
pub const REFUSED: &str = "a believed reject was sent by the peer";
/// The same for version 1, where it fails because rejects have no MAC.
pub const REFUSED_IN_VERSION_1: &str = "a believed version 1 reject was sent by the peer";
/// No downgrade: a link has the version that the dialer asked for and every flag that both ends support.
pub const STRENGTH: &str = "no link is downgraded";
/// Only the two ends know a session key, even if all secrets leak later.
pub const SECRECY: &str = "session keys stay secret";
/// Each end completes an introduction if, and only if, the dialer began one.
pub const KIND: &str = "no introduction is taken for a link, and no link for an introduction";
/// An acceptor never authenticates a dialer of its own process.
pub const UNREFLECTED: &str = "no process is introduced to itself";
/// The attacker cannot read the roster that either end of an introduction sends after the handshake.
pub const ROSTER: &str = "rosters stay secret";

/// Guards against a model in which the claims hold only because no link comes up.
pub const LINKED: &str = "a link comes up";
/// The same for introductions, in the scenarios that have them.
pub const INTRODUCED: &str = "an introduction completes";

pub(super) fn all(scenario: &Scenario) -> Vec<Property<Scenario>> {
    let mut claims: Vec<Property<Scenario>> = vec![
        Property::sometimes(LINKED, |scenario, state| scenario.links_of_acceptors(state).next().is_some()),
        Property::always(ACCEPTED, accepted),
        Property::always(DIALED, dialed),
        Property::always(REFUSED, |scenario, state| refused(scenario, state, 2)),
        Property::always(REFUSED_IN_VERSION_1, |scenario, state| refused(scenario, state, 1)),
        Property::always(STRENGTH, strength),
        Property::always(SECRECY, secrecy),
    ];
    if scenario.has_introductions() {
        claims.extend([
            Property::sometimes(INTRODUCED, introduced),
            Property::always(KIND, kind),
            Property::always(UNREFLECTED, unreflected),
            Property::always(ROSTER, roster),
        ]);
    }
    claims
}

/// Returns the index of the dialer whose nonce `hello` has, or `None` if the attacker took the nonce from
/// elsewhere.
fn sender_of(hello: Frame) -> Option<usize> {
    hello.nonce.filter(|origin| *origin < FIRST_ACCEPTOR).map(|origin| usize::from(origin % NEXT_ATTEMPT))
}

/// Iterates over the Hello and the challenge of every link and introduction, once for each end that completed
/// it.
fn transcripts<'a>(scenario: &'a Scenario, state: &'a State) -> impl Iterator<Item = (Frame, Frame)> + 'a {
    let dialers = scenario.links_of_dialers(state).map(|(_, dialing, challenge)| (dialing.hello, challenge));
    dialers.chain(scenario.links_of_acceptors(state).map(|(_, hello, challenge)| (hello, challenge)))
}

fn accepted(scenario: &Scenario, state: &State) -> bool {
    let links: Vec<_> = scenario.links_of_acceptors(state).collect();
    links.iter().all(|(index, hello, challenge)| {
        let matches_dialer = |(dialer, dialing, answer): (usize, Dialing, Frame)| {
            scenario.dialers[dialer].replica == hello.replica
                && scenario.is_intended(dialer, scenario.acceptors[*index].replica)
                && (dialing.hello, answer) == (*hello, *challenge)
        };
        let once = links.iter().filter(|(_, other, _)| other == hello).count() == 1;
        once && scenario.links_of_dialers(state).any(matches_dialer)
    })
}

fn dialed(scenario: &Scenario, state: &State) -> bool {
    scenario.links_of_dialers(state).all(|(index, dialing, answer)| {
        let both = scenario.acceptors.iter().zip(&state.acceptors);
        both.filter(|(acceptor, _)| scenario.is_intended(index, acceptor.replica)).any(|(_, accepting)| {
            let Accepting::Answered(hello, challenge, _) = accepting else { return false };
            (*hello, *challenge) == (dialing.hello, answer)
        })
    })
}

fn refused(scenario: &Scenario, state: &State, version: u8) -> bool {
    let of_dialers = state.dialers.iter().enumerate().all(|(index, dialing)| {
        let Outcome::RejectReceived(_, received) = dialing.outcome else { return true };
        let sent_it = |accepting: &Accepting| {
            let Accepting::Answered(hello, _, Outcome::RejectSent(_, reject)) = accepting else {
                return false;
            };
            (*hello, *reject) == (dialing.hello, received)
        };
        let is_claimed = dialing.hello.version == version && scenario.is_honest(scenario.dialers[index].to);
        !is_claimed || state.acceptors.iter().any(sent_it)
    });
    let of_acceptors = state.acceptors.iter().all(|accepting| {
        let Accepting::Answered(hello, challenge, Outcome::RejectReceived(_, received)) = accepting else {
            return true;
        };
        let sent_it = |dialing: &Dialing| {
            dialing.hello == *hello && dialing.outcome == Outcome::RejectSent(Some(*challenge), *received)
        };
        let is_claimed = hello.version == version && scenario.is_honest(hello.replica);
        !is_claimed || state.dialers.iter().any(sent_it)
    });
    of_dialers && of_acceptors
}

fn strength(scenario: &Scenario, state: &State) -> bool {
    let of_dialers = scenario.links_of_dialers(state).all(|(index, _, challenge)| {
        let acceptor = challenge.nonce.and_then(|origin| origin.checked_sub(FIRST_ACCEPTOR)).map(usize::from);
        let acceptor = acceptor.filter(|acceptor| *acceptor < scenario.acceptors.len());
        challenge.version == scenario.dialers[index].version
            && acceptor.is_none_or(|acceptor| challenge.flags == scenario.flags_of_both(index, acceptor))
    });
    let of_acceptors = scenario.links_of_acceptors(state).all(|(index, hello, challenge)| {
        sender_of(hello).is_none_or(|dialer| {
            challenge.version == scenario.dialers[dialer].version
                && challenge.flags == scenario.flags_of_both(dialer, index)
        })
    });
    of_dialers && of_acceptors
}

fn secrecy(scenario: &Scenario, state: &State) -> bool {
    let known = scenario.known(state);
    transcripts(scenario, state)
        .filter(|(_, challenge)| challenge.version == 2)
        .all(|(hello, challenge)| !known.derives(&scenario.formulas.session(hello.key, hello, challenge)))
}

fn is_introduction(challenge: Frame) -> bool {
    challenge.flags & INTRODUCTION != 0
}

fn introduced(scenario: &Scenario, state: &State) -> bool {
    scenario.links_of_acceptors(state).any(|(_, _, challenge)| is_introduction(challenge))
}

fn kind(scenario: &Scenario, state: &State) -> bool {
    transcripts(scenario, state).all(|(hello, challenge)| {
        sender_of(hello)
            .is_none_or(|dialer| scenario.dialers[dialer].introduces() == is_introduction(challenge))
    })
}

fn unreflected(scenario: &Scenario, state: &State) -> bool {
    scenario.links_of_acceptors(state).all(|(index, hello, _)| {
        let acceptor = scenario.acceptors[index];
        let is_same =
            |dialer: Dialer| (dialer.replica, dialer.incarnation) == (acceptor.replica, acceptor.incarnation);
        sender_of(hello).is_none_or(|dialer| !is_same(scenario.dialers[dialer]))
    })
}

/// The `records` model shows that only the session key opens a sealed frame.
fn roster(scenario: &Scenario, state: &State) -> bool {
    transcripts(scenario, state).filter(|(_, challenge)| is_introduction(*challenge)).all(
        |(hello, challenge)| {
            let session = scenario.formulas.session(hello.key, hello, challenge);
            challenge.flags & SEALED != 0 && !scenario.known(state).derives(&session)
        },
    )
}
