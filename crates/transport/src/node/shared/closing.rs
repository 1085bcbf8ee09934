//! [`ClosingLinks`]: the links that accept no more frames and have not finished, for the statistics and a
//! hand-off.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use crate::node::link::SharedLink;
use crate::os::driver::Socket;
use crate::proto::mesh::LinkId;

/// A `Handle` that outlives control must keep no socket open.
type Table<S> = BTreeMap<LinkId, Weak<SharedLink<S>>>;

/// Change it only under the lock of the totals, so that a snapshot counts each frame once.
pub(in crate::node) struct ClosingLinks<S>(Mutex<Table<S>>);

impl<S: Socket> ClosingLinks<S> {
    pub(super) fn new() -> Self {
        Self(Mutex::default())
    }

    pub(super) fn insert(&self, link: &Arc<SharedLink<S>>) {
        self.lock().insert(link.id(), Arc::downgrade(link));
    }

    pub(super) fn remove(&self, id: LinkId) {
        self.lock().remove(&id);
    }

    pub(in crate::node) fn all(&self) -> Vec<Arc<SharedLink<S>>> {
        self.lock().values().filter_map(Weak::upgrade).collect()
    }

    fn lock(&self) -> MutexGuard<'_, Table<S>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
