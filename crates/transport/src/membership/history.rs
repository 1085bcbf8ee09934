//! [`HistoryId`]: tells apart the logs of clusters that have the same name and key.

use std::fmt;
use std::num::NonZeroU64;
use std::str::FromStr;

use thiserror::Error;

use crate::debug::debug_as_display;

/// The identity of one log ([I-9](crate::protocol#i-9)).
///
/// The key shows that a peer belongs to a cluster of this name, but not that it shares this replica's log.
/// Draw an identity when you found a cluster, and commit it to the log. Draw another when you restore the
/// cluster from a backup. A replica ignores the rosters of other histories, so a process that is left over
/// from before cannot mislead it.
///
/// Its text is 16 hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct HistoryId(NonZeroU64);

/// The error returned when a string is not a [`HistoryId`].
#[derive(Error, Clone, Copy, PartialEq, Eq)]
#[error("not the identity of a history, which has 16 hexadecimal digits that are not all 0")]
#[non_exhaustive]
pub struct InvalidHistoryId;

debug_as_display!(InvalidHistoryId);

impl HistoryId {
    /// Draws a new identity.
    ///
    /// # Errors
    ///
    /// Fails if the operating system cannot provide randomness.
    #[cfg(feature = "entropy")]
    pub fn random() -> Result<Self, crate::proto::exchange::EntropyError> {
        crate::os::entropy::incarnation()
            .map(|number| Self(NonZeroU64::new(number).unwrap_or(NonZeroU64::MIN)))
    }

    /// Creates the identity with this number, unless it is 0.
    pub fn new(number: u64) -> Option<Self> {
        NonZeroU64::new(number).map(Self)
    }

    /// Returns the number, which is never 0.
    pub fn get(self) -> u64 {
        self.0.get()
    }
}

impl fmt::Display for HistoryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl fmt::Debug for HistoryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "HistoryId({self})")
    }
}

impl FromStr for HistoryId {
    type Err = InvalidHistoryId;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text.len() != 16 || !text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Err(InvalidHistoryId);
        }
        u64::from_str_radix(text, 16).ok().and_then(Self::new).ok_or(InvalidHistoryId)
    }
}
