//! Symbolic (Dolev-Yao) terms and the attacker's knowledge. Ciphers, hashes and curves are treated as
//! perfect.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::frame::{ATTACKER, Frame, Origin};

/// A value that is sent or computed.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[expect(clippy::exhaustive_enums, reason = "a closed set of terms")]
pub enum Term {
    /// A public constant string.
    Label(&'static str),
    /// A public id or number.
    Number(u16),
    /// A handshake frame without its MAC, sent in clear.
    Frame(Frame),
    /// A cluster or pair secret, by key id.
    Secret(u8),
    /// A fresh random value.
    Nonce(Origin),
    /// An ephemeral private key.
    Private(Origin),
    /// The public share of an ephemeral private key.
    Share(Origin),
    /// The Diffie-Hellman secret of two private keys.
    Agreed(Origin, Origin),
    /// A one-way hash of several terms. The first is the key or context.
    Hash(Arc<[Term]>),
    /// An AEAD ciphertext: key, nonce and plaintext.
    Sealed(Arc<[Term; 3]>),
}

/// Returns the random values in `frame`: its nonce and its share.
pub fn random_values(frame: &Frame) -> [Option<Term>; 2] {
    [frame.nonce.map(Term::Nonce), frame.share.map(Term::Share)]
}

/// Returns the hash of `terms`, keyed with the first.
pub fn hash<const N: usize>(terms: [Term; N]) -> Term {
    Term::Hash(Arc::new(terms))
}

/// Returns the Diffie-Hellman secret of two private keys, which is the same in either order.
pub fn agreed(one: Origin, other: Origin) -> Term {
    Term::Agreed(one.min(other), one.max(other))
}

/// The terms that the attacker knows.
#[derive(Clone, Debug, Default)]
pub struct Knowledge(BTreeSet<Term>);

impl Knowledge {
    /// Starts with only the attacker's own nonce and private key.
    pub fn new() -> Self {
        Self(BTreeSet::from([Term::Nonce(ATTACKER), Term::Private(ATTACKER)]))
    }

    /// Adds a term that was observed or leaked.
    pub fn learn(&mut self, term: Term) {
        self.0.insert(term);
    }

    /// Returns whether the attacker can construct `term`.
    pub fn derives(&self, term: &Term) -> bool {
        self.0.contains(term)
            || match term {
                Term::Label(_) | Term::Number(_) => true,
                Term::Frame(frame) => random_values(frame).iter().flatten().all(|value| self.derives(value)),
                Term::Secret(_) | Term::Nonce(_) | Term::Private(_) => false,
                Term::Share(origin) => self.derives(&Term::Private(*origin)),
                Term::Agreed(one, other) => [(one, other), (other, one)].iter().any(|(private, share)| {
                    self.derives(&Term::Private(**private)) && self.derives(&Term::Share(**share))
                }),
                Term::Hash(terms) => terms.iter().all(|term| self.derives(term)),
                Term::Sealed(parts) => parts.iter().all(|term| self.derives(term)),
            }
    }

    /// Returns whether the attacker can construct `term` or decrypt it from a known ciphertext.
    pub fn reads(&self, term: &Term) -> bool {
        let opened = |sealed: &Term| match sealed {
            Term::Sealed(parts) => parts[2] == *term && self.derives(&parts[0]),
            _ => false,
        };
        self.derives(term) || self.0.iter().any(opened)
    }
}
