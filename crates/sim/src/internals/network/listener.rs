//! Simulated listening sockets and the failures that can be injected into them.

use std::collections::{BTreeMap, VecDeque};

use crate::internals::ids::{HostId, ProcessId, Registration};

/// A listening socket and its backlog.
#[derive(Debug)]
pub(super) struct Listener {
    number: u64,
    /// The number of processes that have it open: two during a hand-off.
    holders: usize,
    process: Option<ProcessId>,
    pub(super) backlog: VecDeque<u64>,
    pub(super) errors: VecDeque<AcceptError>,
    pub(super) registered_as: Option<Registration>,
}

/// An injected `accept` failure.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AcceptError {
    /// The process has too many open files.
    OutOfFiles,
    /// The connection was closed before it could be accepted.
    Aborted,
}

/// The open listener of each host.
#[derive(Debug, Default)]
pub(crate) struct Listeners {
    by_host: BTreeMap<HostId, Listener>,
    opened: u64,
}

impl Listeners {
    /// Opens a listener at `host`. Returns its number, and the listener that it replaces.
    pub(super) fn open(&mut self, host: HostId, process: Option<ProcessId>) -> (u64, Option<Listener>) {
        self.opened += 1;
        let listener = Listener {
            number: self.opened,
            holders: 1,
            process,
            backlog: VecDeque::new(),
            errors: VecDeque::new(),
            registered_as: None,
        };
        (self.opened, self.by_host.insert(host, listener))
    }

    pub(super) fn get_mut(&mut self, host: HostId) -> Option<&mut Listener> {
        self.by_host.get_mut(&host)
    }

    /// Whether `host` has an open listener.
    pub(super) fn is_listening(&self, host: HostId) -> bool {
        self.by_host.contains_key(&host)
    }

    /// Whether listener `number` is still the one at `host`.
    pub(super) fn is_open(&self, host: HostId, number: u64) -> bool {
        self.by_host.get(&host).is_some_and(|listener| listener.number == number)
    }

    pub(super) fn has_backlog(&self, host: HostId) -> bool {
        self.by_host.get(&host).is_some_and(|listener| !listener.backlog.is_empty())
    }

    /// Registers listener `number`, if it is still open. Returns the registration that this one replaces.
    pub(super) fn register(
        &mut self,
        host: HostId,
        number: u64,
        registration: Registration,
    ) -> Option<Registration> {
        self.get_mut(host).filter(|listener| listener.number == number)?.registered_as.replace(registration)
    }

    /// Removes `registration`, unless another has replaced it.
    pub(super) fn unregister(&mut self, host: HostId, registration: Registration) {
        if let Some(listener) = self.get_mut(host) {
            listener.registered_as.take_if(|current| *current == registration);
        }
    }

    /// Makes the next `times` accepts at `host` fail.
    pub(super) fn break_accept(&mut self, host: HostId, error: AcceptError, times: usize) {
        if let Some(listener) = self.get_mut(host) {
            listener.errors.extend(std::iter::repeat_n(error, times));
        }
    }

    /// Clears all injected accept failures.
    pub(super) fn clear_accept_errors(&mut self) {
        self.by_host.values_mut().for_each(|listener| listener.errors.clear());
    }

    /// Adds a process to the holders of the listener at `host`, and returns the listener's number.
    pub(crate) fn share(&mut self, host: HostId) -> Option<u64> {
        let listener = self.get_mut(host).filter(|listener| listener.process.is_some())?;
        listener.holders += 1;
        Some(listener.number)
    }

    /// Makes `process` the owner of the listener at `host`.
    pub(super) fn pass(&mut self, host: HostId, process: ProcessId) {
        if let Some(listener) = self.get_mut(host) {
            listener.process = Some(process);
        }
    }

    /// Drops one reference to listener `number`. Removes and returns the listener if that was the last.
    pub(super) fn release(&mut self, host: HostId, number: u64) -> Option<Listener> {
        let listener = self.get_mut(host).filter(|listener| listener.number == number)?;
        listener.holders -= 1;
        if listener.holders > 0 { None } else { self.by_host.remove(&host) }
    }

    /// Removes the listener of a killed process, even if it is shared: a successor will never receive it.
    pub(super) fn remove_owned_by(&mut self, process: ProcessId) -> Option<Listener> {
        let (&host, _) = self.by_host.iter().find(|(_, listener)| listener.process == Some(process))?;
        self.by_host.remove(&host)
    }
}
