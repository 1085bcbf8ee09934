//! Flow control between two sessions (M-4, M-20, M-21).
//!
//! A receiver never stops reading a link, because replies to its own requests arrive there too. It limits the
//! sender with credit instead. Both ends count the same running totals, and the receiver announces the total
//! at which the sender must stop.

use std::time::{Duration, Instant};

use super::window::Window;
use crate::internals::base::{Options, URGENT_WINDOW};
use crate::internals::wire::{Account, CHUNK_SIZE, INITIAL_CREDIT, Totals};

/// The shortest time over which a window's rate is measured. After a brief stall, a receiver reads a whole
/// window at once. Over one short round trip, that would look like a faster path.
const SAMPLE_PERIOD_MIN: Duration = Duration::from_millis(20);

/// The receiver's totals. They outlive a session, so that reconnecting does not give a peer more credit.
#[derive(Debug)]
pub(crate) struct ReceiveCredit {
    windows: [Window; 4],
    /// The smallest and the largest size of each window.
    bounds: [(u64, u64); 4],
    received: Totals,
    /// The cost of the items that wait for the application.
    queued: Totals,
    /// The limits in the last status.
    announced: Totals,
    /// Whether the session is measuring the round trip of a new link. A pong that waits behind a whole
    /// window of pieces would make the path look long, and double that window. The sender therefore gets
    /// one piece at a time (M-48).
    is_measuring: bool,
    /// `false` if no limit can have grown enough for a status. It saves most flushes from computing the
    /// limits.
    may_have_grown: bool,
}

impl ReceiveCredit {
    pub(crate) fn new(options: &Options) -> Self {
        let items = options.receive_window_bounds();
        let bounds = [items, items, options.piece_window_bounds(), (URGENT_WINDOW, URGENT_WINDOW)];
        Self {
            windows: bounds.map(|(min, _)| Window::new(min)),
            bounds,
            received: Totals::default(),
            queued: Totals::default(),
            announced: Totals::default(),
            is_measuring: false,
            may_have_grown: true,
        }
    }

    #[inline]
    pub(crate) fn set_measuring(&mut self, is_measuring: bool) {
        self.may_have_grown |= self.is_measuring != is_measuring;
        self.is_measuring = is_measuring;
    }

    pub(crate) fn received(&self) -> Totals {
        self.received
    }

    pub(crate) fn queued(&self) -> Totals {
        self.queued
    }

    /// Adopts the totals of a sender whose earlier frames this end has not counted.
    pub(crate) fn synchronize(&mut self, sent: Totals) {
        (self.received, self.announced) = (sent, Totals::default());
        self.may_have_grown = true;
    }

    #[inline]
    pub(crate) fn count_received(&mut self, account: Account, cost: u64) {
        self.received[account] = self.received[account].saturating_add(cost);
        self.may_have_grown = true;
    }

    /// Counts items that have arrived and all go to the inbox. That moves no limit.
    #[inline]
    pub(crate) fn count_received_and_queued(&mut self, account: Account, cost: u64) {
        self.received[account] = self.received[account].saturating_add(cost);
        self.queued[account] += cost;
    }

    /// Counts a piece, which is consumed as it arrives.
    pub(crate) fn count_piece(&mut self, cost: u64) {
        self.count_received(Account::Pieces, cost);
        self.windows[Account::Pieces as usize].consume(cost, 0);
    }

    #[inline]
    pub(crate) fn count_queued(&mut self, account: Account, cost: u64) {
        self.queued[account] += cost;
    }

    /// Counts an item that the application has taken. Returns whether the sender is now due a status.
    #[inline]
    pub(crate) fn count_taken(&mut self, account: Account, cost: u64) -> bool {
        self.queued[account] -= cost;
        self.windows[account as usize].consume(cost, self.queued[account]);
        let has_grown = self.has_grown(account);
        self.may_have_grown |= has_grown;
        has_grown
    }

    /// Returns whether more is queued than a sender that obeys its limits can cause (M-22).
    #[inline]
    pub(crate) fn is_overrun(&self, account: Account, payload_max: usize) -> bool {
        let (_, window_max) = self.bounds[account as usize];
        self.queued[account] > window_max.saturating_add(INITIAL_CREDIT + payload_max as u64)
    }

    /// Returns the credit that the sender has left, once it has the last status.
    pub(crate) fn outstanding(&self, account: Account) -> u64 {
        self.announced[account].saturating_sub(self.received[account])
    }

    #[inline]
    pub(crate) fn window(&self, account: Account) -> u64 {
        let (size, (min, max)) = (self.windows[account as usize].size(), self.bounds[account as usize]);
        let is_held_back = account == Account::Pieces && self.is_measuring && min < max;
        if is_held_back { size.min(CHUNK_SIZE as u64) } else { size }
    }

    /// Returns whether a limit has grown enough for a status.
    #[inline]
    pub(crate) fn poll_update_due(&mut self) -> bool {
        self.may_have_grown = self.may_have_grown && self.has_any_grown();
        self.may_have_grown
    }

    fn has_any_grown(&self) -> bool {
        Account::ALL.into_iter().any(|account| self.has_grown(account))
    }

    pub(crate) fn check_invariants(&self) {
        assert!(self.may_have_grown || !self.has_any_grown(), "a flush would overlook new credit");
    }

    /// Tunes the windows, and returns the limits for a status (M-14, M-21).
    pub(crate) fn announce(&mut self, round_trip: Option<Duration>, now: Instant) -> Totals {
        for account in Account::ALL {
            if let Some(round_trip) = round_trip.filter(|_| !self.is_measuring && self.has_grown(account)) {
                let index = account as usize;
                self.windows[index].tune(self.bounds[index], round_trip, SAMPLE_PERIOD_MIN, now);
            }
            self.announced[account] = self.announced[account].max(self.limit(account));
        }
        self.announced
    }

    /// Returns whether a limit has grown by a quarter of its window since it was announced.
    #[inline]
    fn has_grown(&self, account: Account) -> bool {
        self.limit(account).saturating_sub(self.announced[account]) > self.window(account) / 4
    }

    #[inline]
    fn limit(&self, account: Account) -> u64 {
        self.received[account].saturating_add(self.window(account)).saturating_sub(self.queued[account])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn credit() -> ReceiveCredit {
        ReceiveCredit::new(&Options {
            receive_window: Some(1000),
            bulk_in_flight: Some(100),
            ..Options::default()
        })
    }

    fn limits(credit: &mut ReceiveCredit) -> [u64; 4] {
        credit.announce(None, Instant::now()).0
    }

    #[test]
    fn credit_returns_when_the_application_takes_items() {
        let mut credit = credit();
        limits(&mut credit);
        credit.count_received(Account::Ordered, 1000);
        credit.count_queued(Account::Ordered, 1000);
        assert!(!credit.count_taken(Account::Ordered, 250));
        assert!(credit.count_taken(Account::Ordered, 1));
        assert_eq!(limits(&mut credit), [1251, 1000, 100, URGENT_WINDOW]);
    }

    #[test]
    fn new_session_gets_no_credit_for_items_that_are_still_queued() {
        let mut credit = credit();
        credit.count_received(Account::Bulk, 1200);
        credit.count_queued(Account::Bulk, 1200);
        credit.synchronize(Totals::default());
        assert_eq!(limits(&mut credit), [1000, 0, 100, URGENT_WINDOW]);
    }

    #[test]
    fn totals_from_the_peer_do_not_overflow() {
        let mut credit = credit();
        credit.synchronize(Totals([u64::MAX; 4]));
        credit.count_piece(1);
        assert_eq!(limits(&mut credit), [u64::MAX; 4]);
    }
}
