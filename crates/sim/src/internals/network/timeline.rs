//! The virtual clock and the events that are scheduled on it.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::event::NetEvent;

/// The current time, in nanoseconds, and the events that lie ahead.
#[derive(Debug)]
pub(super) struct Timeline {
    now: u64,
    /// The instant that stands for time 0.
    base: Instant,
    /// The events by time, and then in the order in which they were scheduled.
    events: BTreeMap<(u64, u64), NetEvent>,
    scheduled: u64,
}

impl Timeline {
    pub(super) fn new() -> Self {
        Self { now: 0, base: Instant::now(), events: BTreeMap::new(), scheduled: 0 }
    }

    pub(super) fn now(&self) -> u64 {
        self.now
    }

    pub(super) fn instant(&self) -> Instant {
        self.base + Duration::from_nanos(self.now)
    }

    pub(super) fn set_now(&mut self, now: u64) {
        assert!(now >= self.now, "time must not go backwards");
        self.now = now;
    }

    pub(super) fn schedule(&mut self, at: u64, event: NetEvent) {
        self.scheduled += 1;
        self.events.insert((at, self.scheduled), event);
    }

    /// Returns the time of the next event.
    pub(super) fn next(&self) -> Option<u64> {
        self.events.first_key_value().map(|(&(at, _), _)| at)
    }

    /// Removes and returns the earliest event that is due.
    pub(super) fn take_due(&mut self) -> Option<NetEvent> {
        Some(self.events.first_entry().filter(|entry| entry.key().0 <= self.now)?.remove())
    }
}
