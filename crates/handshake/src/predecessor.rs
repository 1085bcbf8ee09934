//! How a handshake names its *predecessor*: the link that the new one continues.

use core::fmt;

use replink_frame::Challenge;

use crate::hash::{Mac, keyed_mac};
use crate::key_bytes::with_stack_wipe;
use crate::mac::Direction;
use crate::{App, Key};

/// Identifies a version 2 link ([R-1](crate::protocol#r-1)). Only the two ends of one session have the same
/// name, so two replicas with a man in the middle have different ones.
///
/// A name is no key: it is useless without the secret of the handshake that uses it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct LinkName([u8; 32]);

impl LinkName {
    /// Stands in for the name of an acceptor that has none.
    const NONE: Self = Self([0; 32]);

    /// Derives the name from the control key of the direction from the dialer to the acceptor.
    pub(crate) fn derive(control_key: &[u8; 32]) -> Self {
        let mut name = Self::NONE;
        with_stack_wipe(|| keyed_mac(control_key, &[b"link name"]).write_to(&mut name.0));
        name
    }
}

impl fmt::Debug for LinkName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("LinkName(..)")
    }
}

/// What an end that renews its links knows of the newest link on a lane ([R-2](crate::protocol#r-2)).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum NewestLink {
    /// The lane has had no link, or has lost frames since.
    None,
    /// The new link continues this one, if the peer names it too.
    Named(LinkName),
    /// The same, for a dialed link that is open and has received nothing. The acceptor may not have read its
    /// Finish yet.
    Unconfirmed {
        /// The link's name.
        name: LinkName,
        /// The acceptor's incarnation.
        incarnation: u64,
    },
}

impl NewestLink {
    pub(crate) fn name(self) -> Option<LinkName> {
        match self {
            Self::None => None,
            Self::Named(name) | Self::Unconfirmed { name, .. } => Some(name),
        }
    }
}

/// Computes and checks the tags of one handshake. Use it inside [`with_stack_wipe`].
pub(crate) struct Tags<'a> {
    app: &'a App,
    key: &'a Key,
    acceptor_nonce: [u8; 32],
}

impl<'a> Tags<'a> {
    pub(crate) fn new(app: &'a App, key: &'a Key, challenge: &Challenge) -> Self {
        Self { app, key, acceptor_nonce: challenge.fields().nonce }
    }

    /// Returns the tag that `sender` sends for `name`. An observer cannot tell whether there is a name.
    pub(crate) fn make(&self, sender: Direction, name: Option<LinkName>) -> [u8; 32] {
        let mut tag = [0; 32];
        self.mac(sender, name.unwrap_or(LinkName::NONE)).write_to(&mut tag);
        tag
    }

    /// Returns `name` if it is the one for which `sender` has made `tag`.
    pub(crate) fn verify(
        &self,
        sender: Direction,
        name: Option<LinkName>,
        tag: &[u8; 32],
    ) -> Option<LinkName> {
        name.filter(|&name| self.mac(sender, name).matches(tag))
    }

    fn mac(&self, sender: Direction, name: LinkName) -> Mac {
        let app = self.app.as_str().as_bytes();
        keyed_mac(
            self.key.v2(),
            &[app, b" replica-auth v2 predecessor", &[sender as u8], &self.acceptor_nonce, &name.0],
        )
    }
}
