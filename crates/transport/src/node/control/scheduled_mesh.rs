//! [`ScheduledMesh`]: the mesh, with a cache of its next timeout.

use std::ops::{Deref, DerefMut};
use std::time::Instant;

use crate::proto::mesh::{Action, Mesh};

/// A [`Mesh`] that caches its next timeout until it is next borrowed mutably.
///
/// Computing that timeout visits every link, and shard 0 needs it in every loop iteration.
pub(super) struct ScheduledMesh {
    mesh: Mesh,
    timeout: CachedTimeout,
}

#[derive(Clone, Copy)]
pub(super) enum CachedTimeout {
    Stale,
    Valid(Option<Instant>),
}

impl ScheduledMesh {
    pub(super) fn new(mesh: Mesh) -> Self {
        Self { mesh, timeout: CachedTimeout::Stale }
    }

    pub(super) fn next_timeout(&self) -> Option<Instant> {
        match self.timeout {
            CachedTimeout::Stale => self.mesh.next_timeout(),
            CachedTimeout::Valid(timeout) => timeout,
        }
    }

    /// Like [`Mesh::next_action`], but keeps the cache: taking an action does not change the timeout.
    pub(super) fn next_action(&mut self) -> Option<Action> {
        self.mesh.next_action()
    }

    pub(super) fn cache_timeout(&mut self) {
        self.timeout = CachedTimeout::Valid(self.next_timeout());
    }
}

impl Deref for ScheduledMesh {
    type Target = Mesh;

    fn deref(&self) -> &Mesh {
        &self.mesh
    }
}

impl DerefMut for ScheduledMesh {
    fn deref_mut(&mut self) -> &mut Mesh {
        self.timeout = CachedTimeout::Stale;
        &mut self.mesh
    }
}
