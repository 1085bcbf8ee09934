//! The handshake properties that must hold against any attacker (`docs/security.md`).

use stateright::Property;

use super::{Accepting, Dialing, FIRST_ACCEPTOR, NEXT_ATTEMPT, Outcome, Scenario, State};
use crate::frame::Frame;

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

/// Guards against a model in which the claims hold only because no link comes up.
pub const LINKED: &str = "a link comes up";

pub(super) fn all() -> Vec<Property<Scenario>> {
    vec![
        Property::sometimes(LINKED, |scenario, state| scenario.links_of_acceptors(state).next().is_some()),
        Property::always(ACCEPTED, accepted),
        Property::always(DIALED, dialed),
        Property::always(REFUSED, |scenario, state| refused(scenario, state, 2)),
        Property::always(REFUSED_IN_VERSION_1, |scenario, state| refused(scenario, state, 1)),
        Property::always(STRENGTH, strength),
        Property::always(SECRECY, secrecy),
    ]
}

fn accepted(scenario: &Scenario, state: &State) -> bool {
    let links: Vec<_> = scenario.links_of_acceptors(state).collect();
    links.iter().all(|(index, hello, challenge)| {
        let matches_dialer = |(dialer, dialing, answer): (usize, Dialing, Frame)| {
            let config = scenario.dialers[dialer];
            (config.replica, config.to) == (hello.replica, scenario.acceptors[*index].replica)
                && (dialing.hello, answer) == (*hello, *challenge)
        };
        let once = links.iter().filter(|(_, other, _)| other == hello).count() == 1;
        once && scenario.links_of_dialers(state).any(matches_dialer)
    })
}

fn dialed(scenario: &Scenario, state: &State) -> bool {
    scenario.links_of_dialers(state).all(|(index, dialing, answer)| {
        let both = scenario.acceptors.iter().zip(&state.acceptors);
        both.filter(|(acceptor, _)| acceptor.replica == scenario.dialers[index].to).any(|(_, accepting)| {
            matches!(accepting, Accepting::Answered(hello, challenge, _) if (*hello, *challenge) == (dialing.hello, answer))
        })
    })
}

fn refused(scenario: &Scenario, state: &State, version: u8) -> bool {
    let of_dialers = state.dialers.iter().enumerate().all(|(index, dialing)| {
        let Outcome::RejectReceived(_, received) = dialing.outcome else { return true };
        let sent_it = |accepting: &Accepting| {
            matches!(accepting, Accepting::Answered(hello, _, Outcome::RejectSent(_, reject)) if (*hello, *reject) == (dialing.hello, received))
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
        let dialer = hello
            .nonce
            .filter(|origin| *origin < FIRST_ACCEPTOR)
            .map(|origin| usize::from(origin % NEXT_ATTEMPT));
        dialer.is_none_or(|dialer| {
            challenge.version == scenario.dialers[dialer].version
                && challenge.flags == scenario.flags_of_both(dialer, index)
        })
    });
    of_dialers && of_acceptors
}

fn secrecy(scenario: &Scenario, state: &State) -> bool {
    let known = scenario.known(state);
    let dialers = scenario.links_of_dialers(state).map(|(_, dialing, challenge)| (dialing.hello, challenge));
    let acceptors = scenario.links_of_acceptors(state).map(|(_, hello, challenge)| (hello, challenge));
    dialers
        .chain(acceptors)
        .filter(|(_, challenge)| challenge.version == 2)
        .all(|(hello, challenge)| !known.derives(&scenario.formulas.session(hello.key, hello, challenge)))
}
