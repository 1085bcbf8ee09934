//! Attaches the network path and the deliberate defects to the simulated network.

use std::any::Any;
use std::io::IoSlice;
use std::net::SocketAddr;

use replink_sim::Random;
use replink_sim::internals::hooks::Hooks;
use replink_sim::internals::network::{EndId, HostId, State, address_of, host_at};

use super::defects::Defect;
use super::path::Path;

/// The hooks of every run.
#[derive(Debug)]
pub(super) struct TestHooks {
    path: Path,
    /// The deliberate defect of this run, if any.
    defect: Option<Defect>,
}

impl TestHooks {
    pub(super) fn new(defect: Option<Defect>) -> Self {
        Self { path: Path::default(), defect }
    }

    fn has(&self, defect: Defect) -> bool {
        self.defect == Some(defect)
    }
}

impl Hooks for TestHooks {
    fn observe_write(&mut self, end: EndId, slices: &[IoSlice<'_>], taken: usize) {
        self.path.observe(end, slices, taken);
    }

    fn observe_arrival(&mut self, from: EndId, len: usize) -> bool {
        self.path.arrived(from, len)
    }

    fn tamper(&mut self, end: EndId, bytes: Vec<u8>, random: &mut Random) -> Vec<u8> {
        let original = self.has(Defect::ChangeUnnoticed).then(|| bytes.clone());
        let changed = self.path.pass(end, bytes, random);
        original.unwrap_or(changed)
    }

    fn has_tampered(&self, connection: u64) -> bool {
        self.path.is_changed(connection)
    }

    fn redirect(&self, address: SocketAddr) -> SocketAddr {
        let is_lost = self.has(Defect::WrongAddress) && host_at(address) == HostId(2);
        if is_lost { address_of(HostId(50)) } else { address }
    }

    fn reported_len(&self, end: EndId, taken: usize) -> usize {
        let again = self.has(Defect::BytesSentAgain) && taken > 1 && self.path.has_records(end);
        taken - usize::from(again)
    }

    fn invents_arrivals(&self) -> bool {
        self.has(Defect::PhantomArrivals)
    }

    fn leaks_blocks(&self) -> bool {
        self.has(Defect::BlocksKept)
    }

    fn leaks_socket(&self, end: EndId) -> bool {
        self.has(Defect::SocketForgotten) && end.connection.is_multiple_of(8)
    }
}

/// Access to the [`TestHooks`] of a network.
pub(super) trait StateExt {
    /// Whether this run has `defect`.
    fn has(&self, defect: Defect) -> bool;

    fn path(&self) -> &Path;

    fn path_mut(&mut self) -> &mut Path;
}

impl StateExt for State {
    fn has(&self, defect: Defect) -> bool {
        hooks_of(self).has(defect)
    }

    fn path(&self) -> &Path {
        &hooks_of(self).path
    }

    fn path_mut(&mut self) -> &mut Path {
        let hooks: &mut dyn Any = &mut *self.hooks;
        &mut hooks.downcast_mut::<TestHooks>().expect("`run` installs the hooks").path
    }
}

fn hooks_of(state: &State) -> &TestHooks {
    let hooks: &dyn Any = &*state.hooks;
    hooks.downcast_ref().expect("`run` installs the hooks")
}
