//! [`LiveLinks`]: every link that still exists, so that any thread can find one by its ID.

use std::sync::{Arc, Mutex, Weak};

use crate::node::link::SharedLink;
use crate::os::driver::Socket;
use crate::proto::mesh::LinkId;
use crate::sync::lock;

/// The routes and the closing links would not do. An owner may deliver frames of a link that is in neither,
/// until it sees control's request to close or export that link.
///
/// The references are weak, because a `Handle` that outlives the shards must keep no socket open.
pub(in crate::node) struct LiveLinks<S>(Mutex<Vec<Weak<SharedLink<S>>>>);

impl<S: Socket> LiveLinks<S> {
    pub(super) fn new() -> Self {
        Self(Mutex::default())
    }

    pub(super) fn insert(&self, link: &Arc<SharedLink<S>>) {
        let mut links = lock(&self.0);
        // A node can have thousands of links. So the dropped ones are removed only from a full list, which
        // then gets room for as many links again.
        if links.len() == links.capacity() {
            links.retain(|link| link.strong_count() > 0);
            let live = links.len();
            links.reserve_exact(live);
        }
        links.push(Arc::downgrade(link));
    }

    /// Returns the link `id`, and the links that have inherited from it.
    pub(in crate::node) fn with_successors(&self, id: LinkId) -> Vec<Arc<SharedLink<S>>> {
        // Dropping a link can run the destructors of its bodies, so the filter runs without the lock.
        let mut links: Vec<_> = lock(&self.0).iter().filter_map(Weak::upgrade).collect();
        links.retain(|link| link.is_or_succeeds(id));
        links
    }
}
