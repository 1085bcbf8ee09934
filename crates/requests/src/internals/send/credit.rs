//! [`SendCredit`]: how much more the peer lets this end send (M-4).

use crate::internals::wire::{Account, INITIAL_CREDIT, Totals};

/// The sender's totals.
#[derive(Debug, Default)]
pub(crate) struct SendCredit {
    sent: Totals,
    limits: Totals,
    /// The value of `sent` in the last status.
    announced: Totals,
}

impl SendCredit {
    #[inline]
    pub(crate) fn sent(&self) -> Totals {
        self.sent
    }

    #[inline]
    pub(crate) fn spend(&mut self, account: Account, cost: u64) {
        self.sent[account] += cost;
    }

    pub(crate) fn set_limits(&mut self, limits: Totals) {
        self.limits = limits;
    }

    /// Records that a status has the current totals.
    pub(crate) fn mark_announced(&mut self) {
        self.announced = self.sent;
    }

    /// Returns whether another frame may be sent to a peer that has granted no credit yet (M-2).
    #[inline]
    pub(crate) fn has_initial(&self, account: Account) -> bool {
        self.sent[account] < INITIAL_CREDIT
    }

    /// Returns whether another frame may be sent (M-20). That frame may cross the limit, so no item is too
    /// large.
    #[inline]
    pub(crate) fn is_open(&self, account: Account) -> bool {
        self.sent[account] < self.limits[account]
    }

    pub(crate) fn left(&self, account: Account) -> u64 {
        self.limits[account].saturating_sub(self.sent[account])
    }

    /// Returns whether a window has closed since the last status (M-16). A receiver without the flag
    /// *extended* then needs the totals, because it does not count the items that it discards.
    pub(crate) fn has_run_out(&self) -> bool {
        let has_closed = |account| !self.is_open(account) && self.sent[account] != self.announced[account];
        has_closed(Account::Ordered) || has_closed(Account::Bulk)
    }
}
