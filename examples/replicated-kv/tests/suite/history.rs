//! The history of client operations that the linearizability checker examines.

use std::sync::{Mutex, PoisonError};
use std::time::Instant;

/// What a client does to a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Action {
    Put(u64),
    Delete,
    Get,
}

/// The outcome that the client observed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Outcome {
    /// A write was acknowledged.
    Written,
    /// A read returned this value.
    Read(Option<u64>),
    /// The operation may have taken effect, or may do so later.
    Unknown,
}

/// One client operation, with its start and end times.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Operation {
    pub(crate) key: u32,
    pub(crate) action: Action,
    pub(crate) outcome: Outcome,
    pub(crate) from: Instant,
    pub(crate) to: Instant,
}

/// The operations of all clients.
#[derive(Default)]
pub(crate) struct History(Mutex<Vec<Operation>>);

impl History {
    pub(crate) fn add(&self, operation: Operation) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).push(operation);
    }

    pub(crate) fn operations(&self) -> Vec<Operation> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Counts the acknowledged writes that started at or after `from`.
    pub(crate) fn written_since(&self, from: Instant) -> usize {
        let all = self.operations();
        all.iter().filter(|done| done.outcome == Outcome::Written && done.from >= from).count()
    }
}
