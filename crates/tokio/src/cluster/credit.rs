//! Flow control between two sessions (M-4).
//!
//! A receiver never stops reading a link, because replies to its own requests arrive there too. It limits the
//! sender with credit instead. Both ends count the same running totals, and the receiver announces the total
//! at which the sender must stop.

use super::wire::Class;

/// The credit that a sender may use before it has heard from the peer.
pub(super) const INITIAL_CREDIT: u64 = 1 << 20;

/// One of the three quantities that a receiver limits.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Window {
    /// Ordered messages and requests that the application has not taken.
    Ordered = 0,
    /// Bulk messages and requests that the application has not taken.
    Bulk = 1,
    /// Pieces on their way to the receiver. A small message waits behind at most this much.
    Pieces = 2,
}

impl From<Class> for Window {
    fn from(class: Class) -> Self {
        match class {
            Class::Ordered => Self::Ordered,
            Class::Bulk => Self::Bulk,
        }
    }
}

/// The sender's totals.
#[derive(Debug, Default)]
pub(super) struct SendCredit {
    pub(super) sent: [u64; 3],
    pub(super) limits: [u64; 3],
    /// The value of `sent` in the last status frame.
    pub(super) announced: [u64; 3],
}

impl SendCredit {
    /// Returns whether another frame may be sent. That frame may cross the limit, so no item is too large.
    pub(super) fn is_open(&self, window: Window) -> bool {
        self.sent[window as usize] < self.limits[window as usize]
    }

    /// Returns whether a window has closed since the last status frame. The receiver then needs the totals, because
    /// it has not counted any item that was discarded on the way.
    pub(super) fn is_update_due(&self) -> bool {
        let has_closed =
            |window| !self.is_open(window) && self.sent[window as usize] != self.announced[window as usize];
        has_closed(Window::Ordered) || has_closed(Window::Bulk)
    }

    pub(super) fn has_initial_credit(&self, window: Window) -> bool {
        self.sent[window as usize] < INITIAL_CREDIT
    }

    pub(super) fn spend(&mut self, window: Window, cost: u64) {
        self.sent[window as usize] += cost;
    }
}

/// The receiver's totals. They outlive a session, so that reconnecting does not give a peer more credit.
#[derive(Debug)]
pub(super) struct ReceiveCredit {
    sizes: [u64; 3],
    received: [u64; 3],
    /// The cost of the items that wait for the application.
    queued: [u64; 3],
    /// The limits in the last status frame.
    announced: [u64; 3],
}

impl ReceiveCredit {
    pub(super) fn new(receive_window: u64, bulk_in_flight: u64) -> Self {
        let sizes = [receive_window, receive_window, bulk_in_flight];
        Self { sizes, received: [0; 3], queued: [0; 3], announced: [0; 3] }
    }

    /// Adopts the sender's totals, which include anything that it sent to an earlier session.
    pub(super) fn synchronize(&mut self, sent: [u64; 3]) {
        self.received = sent;
    }

    pub(super) fn count_received(&mut self, window: Window, cost: u64) {
        let received = &mut self.received[window as usize];
        *received = received.saturating_add(cost);
    }

    pub(super) fn count_queued(&mut self, window: Window, cost: u64) {
        self.queued[window as usize] += cost;
    }

    pub(super) fn count_taken(&mut self, window: Window, cost: u64) {
        self.queued[window as usize] -= cost;
    }

    /// Returns whether more is queued than a sender that obeys its limits can cause.
    pub(super) fn is_overrun(&self, window: Window, payload_max: usize) -> bool {
        let allowed = self.sizes[window as usize].saturating_add(INITIAL_CREDIT + payload_max as u64);
        self.queued[window as usize] > allowed
    }

    /// Returns whether a limit has grown by a quarter of its window since it was announced.
    pub(super) fn is_update_due(&self) -> bool {
        (0..3).any(|index| self.limit(index).saturating_sub(self.announced[index]) > self.sizes[index] / 4)
    }

    pub(super) fn limits(&self) -> [u64; 3] {
        std::array::from_fn(|index| self.limit(index))
    }

    pub(super) fn mark_announced(&mut self) {
        self.announced = self.limits();
    }

    fn limit(&self, index: usize) -> u64 {
        self.received[index].saturating_add(self.sizes[index]).saturating_sub(self.queued[index])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credit_returns_when_the_application_takes_items() {
        let mut credit = ReceiveCredit::new(1000, 100);
        credit.mark_announced();
        credit.count_received(Window::Ordered, 1000);
        credit.count_queued(Window::Ordered, 1000);
        credit.count_taken(Window::Ordered, 250);
        assert!(!credit.is_update_due());
        credit.count_taken(Window::Ordered, 1);
        assert!(credit.is_update_due());
        assert_eq!(credit.limits(), [1251, 1000, 100]);
    }

    #[test]
    fn new_session_gets_no_credit_for_items_that_are_still_queued() {
        let mut credit = ReceiveCredit::new(1000, 100);
        credit.count_received(Window::Bulk, 1200);
        credit.count_queued(Window::Bulk, 1200);
        credit.synchronize([0; 3]);
        assert_eq!(credit.limits(), [1000, 0, 100]);
    }

    #[test]
    fn totals_from_the_peer_do_not_overflow() {
        let mut credit = ReceiveCredit::new(1000, 100);
        credit.synchronize([u64::MAX; 3]);
        credit.count_received(Window::Pieces, 1);
        assert_eq!(credit.limits(), [u64::MAX; 3]);
    }
}
