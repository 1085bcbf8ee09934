//! A model of two replicas that migrate from no authentication to a key (H-12, D-9), while links come and go,
//! an intruder without a key connects, and an on-path attacker forges rejects.

use stateright::{Model, Property};

/// An unauthenticated Hello never replaces an authenticated link.
pub const STAYS: &str = "an unauthenticated link never replaces an authenticated one";
/// The replies to requests from a closing authenticated link never go to an unauthenticated successor.
pub const INHERITS_NOTHING: &str = "an unauthenticated link never succeeds an authenticated one";
/// A node that has finished migrating admits no peer without a key.
pub const CLOSED: &str = "a migrated node admits no peer without a key";
/// The operator can switch the replicas one at a time, and they can connect at every stage.
pub const LINKED: &str = "two attempts are enough for a link";
/// If both ends have a key they use it, except on the one connection that follows a reject from before the
/// acceptor had its key.
pub const PROVED: &str = "two ends with a key use it";
/// Guards against a model in which the claims hold only because the migration never finishes.
pub const ARRIVES: &str = "both ends finish the migration";

/// A deliberate protocol defect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "test input")]
pub enum Flaw {
    /// The newest link wins, authenticated or not.
    LatestWins,
    /// Only an authenticated link that is up keeps unauthenticated ones out, not one that is closing.
    IgnoresClosing,
    /// An existing link is never replaced, even by an authenticated one.
    FirstWins,
    /// A dialer that fell back to no key keeps dialing without it.
    KeepsFallback,
    /// A migrating dialer never offers its key.
    OffersNone,
    /// A node that has finished migrating still admits Hellos without a key.
    AdmitsWithoutKey,
    /// A migrating dialer never falls back to no key.
    NeverFallsBack,
}

/// A replica's authentication settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[expect(clippy::exhaustive_enums, reason = "a closed set of modes")]
pub enum Mode {
    /// `enabled = false`
    Off,
    /// A key, and `migrating = true`.
    Migrating,
    /// A key, and no `migrating`.
    On,
}

/// The model: one dialer, one acceptor, and the attackers that are present.
#[derive(Clone, Copy, Debug)]
#[expect(clippy::exhaustive_structs, reason = "test input")]
pub struct Migration {
    /// Whether an intruder without a key connects to the acceptor under the dialer's id.
    pub intruder: bool,
    /// Whether an on-path attacker forges rejects.
    pub on_path: bool,
    /// `None` for the real protocol.
    pub flaw: Option<Flaw>,
}

/// The link that the acceptor has up for the dialer's replica id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[expect(clippy::exhaustive_enums, missing_docs, reason = "a closed set of states")]
pub enum Link {
    None,
    /// The intruder's. The dialer has no link.
    Intruder,
    Unauthenticated,
    Authenticated,
}

/// The settings and links of both replicas, and the violations seen so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[expect(
    clippy::exhaustive_structs,
    clippy::struct_excessive_bools,
    missing_docs,
    reason = "plain state, read by the claims"
)]
pub struct State {
    pub dialer: Mode,
    pub acceptor: Mode,
    pub link: Link,
    /// Whether the acceptor also has an authenticated link that is closing gracefully (C-3).
    pub closing: bool,
    /// Whether the dialer's next connection omits the key, because it got a reject that suggests the
    /// acceptor has none.
    pub omits_key: bool,
    /// Whether that reject was genuine, from an acceptor without a key.
    pub acceptor_had_no_key: bool,
    /// The number of consecutive failed dials with no other move in between.
    pub failed: u8,
    /// This and the following flags each record a violation of one claim.
    pub displaced: bool,
    pub inherited: bool,
    pub admitted_without_key: bool,
    pub downgraded: bool,
}

/// A transition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "a closed set of transitions")]
pub enum Move {
    /// The operator moves the dialer to its next mode.
    SwitchDialer,
    /// The operator moves the acceptor to its next mode.
    SwitchAcceptor,
    /// The dialer connects without interference.
    Dial,
    /// The link ends immediately.
    End,
    /// The acceptor starts closing the authenticated link gracefully, which frees its lane.
    BeginClose,
    /// The closing link ends with `superseded`, so the link that is up becomes its successor (D-13).
    FinishClose,
    /// The intruder sends a Hello without a key under the dialer's id.
    Intrude,
    /// The dialer connects and receives a forged reject.
    Forged,
}

impl Mode {
    fn next(self) -> Self {
        if self == Self::Off { Self::Migrating } else { Self::On }
    }
}

impl Migration {
    /// Whether the dialer offers its key on its next connection.
    fn offers(self, state: &State) -> bool {
        match state.dialer {
            Mode::Off => false,
            Mode::Migrating => !state.omits_key && self.flaw != Some(Flaw::OffersNone),
            Mode::On => true,
        }
    }

    /// Returns the link that the acceptor creates for a Hello, or `None` if it refuses it.
    fn admit(self, state: &State, authenticated: bool) -> Option<Link> {
        let is_allowed = if authenticated {
            state.acceptor != Mode::Off
        } else {
            state.acceptor != Mode::On || self.flaw == Some(Flaw::AdmitsWithoutKey)
        };
        let replaces = match self.flaw {
            Some(Flaw::LatestWins) => true,
            Some(Flaw::FirstWins) => state.link == Link::None,
            Some(Flaw::IgnoresClosing) => authenticated || state.link != Link::Authenticated,
            _ => authenticated || (state.link != Link::Authenticated && !state.closing),
        };
        (is_allowed && replaces).then_some(if authenticated {
            Link::Authenticated
        } else {
            Link::Unauthenticated
        })
    }

    fn connect(self, state: &mut State, authenticated: bool) -> bool {
        let Some(link) = self.admit(state, authenticated) else { return false };
        state.displaced |= state.link == Link::Authenticated && link == Link::Unauthenticated;
        state.admitted_without_key |= link == Link::Unauthenticated && state.acceptor == Mode::On;
        state.link = link;
        true
    }

    fn receive_reject(self, state: &mut State) {
        let migrating = state.dialer == Mode::Migrating && self.flaw != Some(Flaw::NeverFallsBack);
        // The fallback applies to the next connection only.
        state.omits_key = migrating && (!state.omits_key || self.flaw == Some(Flaw::KeepsFallback));
        state.acceptor_had_no_key = false;
    }
}

impl Model for Migration {
    type State = State;
    type Action = Move;

    fn init_states(&self) -> Vec<State> {
        vec![State {
            dialer: Mode::Off,
            acceptor: Mode::Off,
            link: Link::None,
            closing: false,
            omits_key: false,
            acceptor_had_no_key: false,
            failed: 0,
            displaced: false,
            inherited: false,
            admitted_without_key: false,
            downgraded: false,
        }]
    }

    fn actions(&self, state: &State, moves: &mut Vec<Move>) {
        // The procedure gives every replica a key before any of them turns `migrating` off.
        let may =
            |mine: Mode, other: Mode| mine == Mode::Off || mine == Mode::Migrating && other != Mode::Off;
        if may(state.dialer, state.acceptor) {
            moves.push(Move::SwitchDialer);
        }
        if may(state.acceptor, state.dialer) {
            moves.push(Move::SwitchAcceptor);
        }
        if matches!(state.link, Link::None | Link::Intruder) {
            moves.push(Move::Dial);
            if self.on_path {
                moves.push(Move::Forged);
            }
        }
        if state.link != Link::None {
            moves.push(Move::End);
        }
        if state.closing {
            moves.push(Move::FinishClose);
        } else if state.link == Link::Authenticated {
            moves.push(Move::BeginClose);
        }
        if self.intruder {
            moves.push(Move::Intrude);
        }
    }

    fn next_state(&self, state: &State, action: Move) -> Option<State> {
        let mut next = *state;
        if action != Move::Dial {
            next.failed = 0;
        }
        match action {
            Move::SwitchDialer => next.dialer = state.dialer.next(),
            Move::SwitchAcceptor => next.acceptor = state.acceptor.next(),
            Move::End => next.link = Link::None,
            Move::BeginClose => (next.link, next.closing) = (Link::None, true),
            Move::FinishClose => {
                next.closing = false;
                next.inherited |= matches!(state.link, Link::Intruder | Link::Unauthenticated);
            }
            Move::Intrude => {
                if self.connect(&mut next, false) {
                    next.link = Link::Intruder;
                }
            }
            Move::Forged => self.receive_reject(&mut next),
            Move::Dial => {
                let authenticated = self.offers(state);
                if self.connect(&mut next, authenticated) {
                    next.failed = 0;
                    next.omits_key &= self.flaw == Some(Flaw::KeepsFallback);
                    let keys = state.dialer != Mode::Off && state.acceptor != Mode::Off;
                    next.downgraded |= !authenticated && keys && !state.acceptor_had_no_key;
                    next.acceptor_had_no_key = false;
                } else {
                    next.failed = state.failed + 1;
                    self.receive_reject(&mut next);
                    next.acceptor_had_no_key = next.omits_key && state.acceptor == Mode::Off;
                }
            }
        }
        Some(next)
    }

    fn within_boundary(&self, state: &State) -> bool {
        state.failed < 4
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::sometimes(ARRIVES, |_: &Self, state: &State| {
                (state.dialer, state.acceptor, state.link) == (Mode::On, Mode::On, Link::Authenticated)
            }),
            Property::always(STAYS, |_: &Self, state: &State| !state.displaced),
            Property::always(INHERITS_NOTHING, |_: &Self, state: &State| !state.inherited),
            Property::always(CLOSED, |_: &Self, state: &State| !state.admitted_without_key),
            Property::always(LINKED, |_: &Self, state: &State| state.failed < 2),
            Property::always(PROVED, |_: &Self, state: &State| !state.downgraded),
        ]
    }
}
