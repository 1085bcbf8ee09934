//! [`Ledger`]: the items that are on their way between healthy replicas, and the time by which each must
//! arrive.

use std::collections::BTreeMap;

use replink_requests::Class;
use replink_sim::internals::network::{HostId, MILLISECOND};

use crate::rules::{Broken, broken};

/// The bound of [`Rule::Urgency`](crate::Rule::Urgency).
pub(super) const URGENT_DELAY_MAX: u64 = 400 * MILLISECOND;

#[derive(Clone, Copy, Debug)]
pub(super) struct Item {
    pub(super) from: HostId,
    pub(super) to: HostId,
    pub(super) class: Class,
    pub(super) sent_at: u64,
}

#[derive(Debug, Default)]
pub(super) struct Ledger {
    next_number: u64,
    in_flight: BTreeMap<u64, Item>,
    /// The replicas that are frozen or shut down. Nothing is expected of them.
    excused: Vec<HostId>,
}

impl Ledger {
    /// Returns the number that the next accepted item carries in its payload.
    pub(super) fn next_number(&self) -> u64 {
        self.next_number
    }

    pub(super) fn accept(&mut self, item: Item) {
        if self.are_healthy(item.from, item.to) {
            self.in_flight.insert(self.next_number, item);
        }
        self.next_number += 1;
    }

    pub(super) fn deliver(&mut self, number: u64, now: u64) -> Result<(), Broken> {
        self.in_flight.remove(&number).map_or(Ok(()), |item| item.check_delay(now))
    }

    pub(super) fn excuse(&mut self, host: HostId) {
        self.excused.push(host);
        self.in_flight.retain(|_, item| item.from != host && item.to != host);
    }

    pub(super) fn are_healthy(&self, one: HostId, other: HostId) -> bool {
        !self.excused.contains(&one) && !self.excused.contains(&other)
    }

    pub(super) fn check_delays(&self, now: u64) -> Result<(), Broken> {
        self.in_flight.values().try_for_each(|item| item.check_delay(now))
    }

    pub(super) fn check_delivered(&self) -> Result<(), Broken> {
        match self.in_flight.values().next() {
            Some(item) => Err(broken!(Drains, "this is lost without a fault: {item:?}")),
            None => Ok(()),
        }
    }
}

impl Item {
    fn check_delay(&self, now: u64) -> Result<(), Broken> {
        let delay = now - self.sent_at;
        if self.class == Class::Urgent && delay > URGENT_DELAY_MAX {
            return Err(broken!(Urgency, "this has waited for {} ms: {self:?}", delay / MILLISECOND));
        }
        Ok(())
    }
}
