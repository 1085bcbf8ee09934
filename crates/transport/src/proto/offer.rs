//! [`Offer`]: what a dialer changes from one connection to the next, after the peer has refused its Hello.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use replink_frame::ReplicaId;
use replink_handshake::DialTarget;

/// What the Hello of one connection offers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Offer {
    /// The key with this index among the configured keys ([K-2](crate::protocol#k-2)).
    Key(usize),
    /// The same, and encryption although the connection is inside TLS ([S-6](crate::protocol#s-6)).
    KeyAndSealing(usize),
    /// No key, while a cluster turns authentication on ([H-12](crate::protocol#h-12)).
    NoKey,
}

/// `initiate` runs one handshake on its caller's connection, and cannot open a second one. If the peer
/// refuses its Hello, for example because of the key, this remembers what the next call should offer.
///
/// Anyone can forge most refusals, and a forged one must not cause a lasting downgrade. So each offer serves
/// only the next attempt for its peer and lane.
#[derive(Default, Debug)]
pub(crate) struct NextOffers(Mutex<BTreeMap<(ReplicaId, u16), NextOffer>>);

#[derive(Debug)]
struct NextOffer {
    /// The key with which the caller asked to begin.
    key_index: usize,
    offer: Offer,
}

impl NextOffers {
    pub(crate) fn insert(&self, refused: DialTarget, offer: Offer) {
        self.lock().insert((refused.peer, refused.lane), NextOffer { key_index: refused.key_index, offer });
    }

    /// Removes the offer for the peer and lane of `target`. Returns it unless the caller has since chosen
    /// another key itself.
    pub(crate) fn take(&self, target: DialTarget) -> Option<Offer> {
        let next = self.lock().remove(&(target.peer, target.lane))?;
        (next.key_index == target.key_index).then_some(next.offer)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<(ReplicaId, u16), NextOffer>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
