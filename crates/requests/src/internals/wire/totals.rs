//! The running totals that flow control counts (M-4).

use std::ops::{Index, IndexMut};

use crate::Class;

/// The credit that a sender may use while the peer sends no status (M-2).
pub(crate) const INITIAL_CREDIT: u64 = 1 << 20;

/// One of the four quantities that a receiver limits.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Account {
    /// Ordered messages and requests that the application has not taken. `Bulk` and `Urgent` are alike.
    Ordered = 0,
    Bulk = 1,
    /// Pieces on their way to the receiver. A small message waits behind at most this much.
    Pieces = 2,
    Urgent = 3,
}

impl Account {
    pub(crate) const ALL: [Self; 4] = [Self::Ordered, Self::Bulk, Self::Pieces, Self::Urgent];
}

impl From<Class> for Account {
    #[inline]
    fn from(class: Class) -> Self {
        match class {
            Class::Ordered => Self::Ordered,
            Class::Bulk => Self::Bulk,
            Class::Urgent => Self::Urgent,
        }
    }
}

/// One number of bytes for each [`Account`].
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct Totals(pub(crate) [u64; 4]);

impl Index<Account> for Totals {
    type Output = u64;

    #[inline]
    fn index(&self, account: Account) -> &u64 {
        &self.0[account as usize]
    }
}

impl IndexMut<Account> for Totals {
    #[inline]
    fn index_mut(&mut self, account: Account) -> &mut u64 {
        &mut self.0[account as usize]
    }
}
