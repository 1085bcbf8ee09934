//! [`Class`]: how an item is scheduled.

/// How a message or request is scheduled. Each class has its own queue and its own window.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
#[non_exhaustive]
pub enum Class {
    /// Arrives in the order in which it was queued.
    #[default]
    Ordered = 0,
    /// For large payloads. It delays no small item, and is not ordered.
    Bulk = 1,
    /// For votes and heartbeats of at most 16 KiB. It overtakes the other classes, and is ordered within its
    /// own.
    Urgent = 2,
}
