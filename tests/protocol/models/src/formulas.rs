//! The formulas for MACs and session keys (H-4, H-5, K-4), and deliberately weakened variants.

use crate::frame::{EPHEMERAL, Field, Frame};
use crate::term::{Term, agreed, hash};

/// A deliberate protocol defect, used to check that some claim then fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "test input")]
pub enum Weakness {
    /// No MAC covers this field, in any frame.
    Omits(Field),
    /// The dialer's and the acceptor's MACs have no direction label.
    NoDirection,
    /// A dialer accepts a challenge in any version.
    AnyVersion,
    /// A dialer believes a late reject without checking its MAC.
    AnyLateReject,
    /// The dialer of an introduction accepts a challenge from any id, even with a pair secret.
    AnyAcceptor,
    /// The dialer of an introduction does not require flag 16.
    OptionalIntroduction,
    /// An introduction is sealed only if both ends seal their links.
    OptionalSealing,
    /// An acceptor answers an introduction that carries its own incarnation.
    OwnIncarnation,
}

const DIALER: Term = Term::Number(1);
const ACCEPTOR: Term = Term::Number(2);

/// The formulas, optionally weakened.
#[derive(Clone, Copy, Debug, Default)]
#[expect(clippy::exhaustive_structs, reason = "test input")]
pub struct Formulas {
    /// `None` for the real protocol.
    pub weakness: Option<Weakness>,
}

impl Formulas {
    /// Returns the acceptor's MAC for its challenge or reject.
    pub fn acceptor_mac(self, key: u8, hello: Frame, answer: Frame) -> Term {
        if answer.version == 1 {
            return self.version_1_mac(key, hello, answer, ACCEPTOR);
        }
        hash([mac_key(2, key), self.direction(ACCEPTOR), self.covered(hello), self.covered(answer)])
    }

    /// Returns the dialer's MAC for its Finish, or for the reject sent instead (D-12). The challenge's own
    /// MAC is omitted, because it is a function of the other inputs.
    pub fn dialer_mac(self, key: u8, hello: Frame, challenge: Frame, last: Frame) -> Term {
        if challenge.version == 1 {
            return self.version_1_mac(key, hello, challenge, DIALER);
        }
        let frames = [hello, challenge, last].map(|frame| self.covered(frame));
        let [hello, challenge, last] = frames;
        hash([mac_key(2, key), self.direction(DIALER), hello, challenge, last])
    }

    fn version_1_mac(self, key: u8, hello: Frame, challenge: Frame, direction: Term) -> Term {
        // Version 1 covers only the cluster, the ids and the nonces.
        let [hello, challenge] = [hello, challenge].map(|frame| {
            let frame = Frame { status: 0, ..frame.in_version_1() };
            self.covered(frame)
        });
        hash([mac_key(1, key), hello, challenge, self.direction(direction)])
    }

    /// Returns the session key (K-4). It always covers both frames completely, even if the MACs are weakened.
    pub fn session(self, key: u8, hello: Frame, challenge: Frame) -> Term {
        let shared = match (hello.share, challenge.share) {
            (Some(one), Some(other)) if challenge.flags & EPHEMERAL != 0 => agreed(one, other),
            _ => Term::Number(0),
        };
        hash([Term::Label("session"), mac_key(2, key), Term::Frame(hello), Term::Frame(challenge), shared])
    }

    fn covered(self, frame: Frame) -> Term {
        Term::Frame(match self.weakness {
            Some(Weakness::Omits(field)) => frame.without(field),
            _ => frame,
        })
    }

    fn direction(self, direction: Term) -> Term {
        if self.weakness == Some(Weakness::NoDirection) { Term::Number(0) } else { direction }
    }
}

fn mac_key(version: u16, key: u8) -> Term {
    hash([Term::Label("mac key"), Term::Number(version), Term::Secret(key)])
}
