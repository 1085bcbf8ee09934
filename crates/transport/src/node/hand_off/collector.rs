//! The meeting point of a hand-off: shards put their exported links here, and the caller waits for them.

use std::fmt;
use std::mem;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use crate::node::link::{OpenLink, SharedLink};
use crate::os::driver::{Socket, Waker};
use crate::os::link::Link;
use crate::proto::codec::{Inbound, Outbound};
use crate::proto::mesh::{DownReason, Loss, UnfinishedLanes};

/// A link that its shard has given up, with both codecs.
pub(in crate::node) struct ExportedLink<S> {
    pub(in crate::node) shared: Arc<SharedLink<S>>,
    pub(in crate::node) inbound: Inbound,
    pub(in crate::node) outbound: Outbound,
    /// Whether an older link of its lane has not delivered its frames. This link's connection must then end
    /// before the successor reads it. The successor still gets the link, so that its embedder sees a
    /// `Down` before any later frame.
    pub(in crate::node) follows_gap: bool,
}

impl<S> fmt::Debug for ExportedLink<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ExportedLink").field("peer", self.inbound.peer()).finish_non_exhaustive()
    }
}

/// Collects the exported links of all shards.
///
/// Control announces their number with [`Collector::set_expected`], and sends each owner a [`PendingLink`].
pub(in crate::node) struct Collector<S> {
    state: Mutex<State<S>>,
    changed: Condvar,
    /// Called when all links are there, or when the caller stops waiting for the rest.
    on_done: Waker,
    /// When the caller will stop waiting, if that is known.
    pub(in crate::node) deadline: Option<Instant>,
}

/// What a [`Collector`] has gathered.
pub(in crate::node) struct Collected<S> {
    pub(in crate::node) exported: Vec<ExportedLink<S>>,
    /// Every link that a shard was asked to export.
    pub(in crate::node) requested: Vec<Arc<SharedLink<S>>>,
    pub(in crate::node) unfinished: UnfinishedLanes,
}

impl<S> Default for Collected<S> {
    fn default() -> Self {
        Self { exported: Vec::new(), requested: Vec::new(), unfinished: UnfinishedLanes::new() }
    }
}

struct State<S> {
    collected: Collected<S>,
    /// How many links are still to come. `None` until control has announced the number.
    outstanding: Option<usize>,
    /// Whether the caller has taken the links. Any that come later are closed.
    taken: bool,
}

impl<S> Collector<S> {
    pub(in crate::node) fn new(on_done: Waker, deadline: Option<Instant>) -> Self {
        let state = State { collected: Collected::default(), outstanding: None, taken: false };
        Self { state: Mutex::new(state), changed: Condvar::new(), on_done, deadline }
    }

    /// Announces how many [`PendingLink`]s to wait for.
    pub(in crate::node) fn set_expected(&self, links: usize) {
        self.lock().outstanding = Some(links);
        self.changed.notify_all();
    }

    /// Records the lanes that lose frames if the caller takes the links now.
    pub(in crate::node) fn set_unfinished(&self, lanes: UnfinishedLanes) {
        self.lock().collected.unfinished = lanes;
    }

    /// Returns whether every expected link has been delivered or given up.
    pub(in crate::node) fn is_complete(&self) -> bool {
        self.lock().outstanding == Some(0)
    }

    /// Returns whether the caller waits for no more links. A late shard does not keep the others from
    /// stopping.
    pub(in crate::node) fn is_over(&self) -> bool {
        let state = self.lock();
        state.taken || state.outstanding == Some(0)
    }

    /// Waits for all links until `deadline`.
    pub(in crate::node) fn wait(&self, deadline: Instant) -> Collected<S> {
        let timeout = deadline.saturating_duration_since(Instant::now());
        let waited =
            self.changed.wait_timeout_while(self.lock(), timeout, |state| state.outstanding != Some(0));
        self.finish(waited.unwrap_or_else(PoisonError::into_inner).0)
    }

    /// Takes the links that have been exported so far, without waiting.
    pub(in crate::node) fn take(&self) -> Collected<S> {
        self.finish(self.lock())
    }

    /// Empties the collector. A link left here would keep a connection open that now belongs to the
    /// successor.
    fn finish(&self, mut state: MutexGuard<'_, State<S>>) -> Collected<S> {
        let gives_up = !mem::replace(&mut state.taken, true) && state.outstanding != Some(0);
        let mut collected = mem::take(&mut state.collected);
        drop(state);
        if gives_up {
            (self.on_done)();
        }
        for link in &mut collected.exported {
            link.follows_gap =
                collected.unfinished.values().any(|&renewal| renewal == Some(link.shared.owner.link));
            if link.follows_gap {
                link.inbound.discard_input();
            }
        }
        collected
    }

    fn count_down(&self, mut state: MutexGuard<'_, State<S>>) {
        let outstanding = state.outstanding.map_or(0, |outstanding| outstanding.saturating_sub(1));
        state.outstanding = Some(outstanding);
        drop(state);
        self.changed.notify_all();
        if outstanding == 0 {
            (self.on_done)();
        }
    }

    fn lock(&self) -> MutexGuard<'_, State<S>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<S: Socket> Collector<S> {
    /// Returns whether a link that a shard was asked to export still accepts frames.
    pub(in crate::node) fn awaits_open_link(&self) -> bool {
        let requested = self.lock().collected.requested.clone(); // Each link has a lock of its own.
        requested.iter().any(|link| link.outbound.ended().is_none())
    }
}

/// One link that a collector waits for. Dropping it counts as "no link", so a lost shard causes no wait.
pub(in crate::node) struct PendingLink<S>(Option<Arc<Collector<S>>>);

impl<S: Socket> PendingLink<S> {
    /// Keeps `collector` waiting until the result is dropped.
    pub(in crate::node) fn new(collector: &Arc<Collector<S>>) -> Self {
        Self(Some(Arc::clone(collector)))
    }

    /// Like [`PendingLink::new`], and records that `link` was requested.
    pub(in crate::node) fn for_link(collector: &Arc<Collector<S>>, link: &Arc<SharedLink<S>>) -> Self {
        collector.lock().collected.requested.push(Arc::clone(link));
        Self::new(collector)
    }

    /// Gives the link to the collector, or closes it if the collector has stopped waiting or the embedder has
    /// just ended the link.
    pub(in crate::node) fn deliver(mut self, link: ExportedLink<S>) {
        let collector = self.0.take().expect("only `deliver` and `drop` take the collector");
        let mut state = collector.lock();
        if !state.taken && link.shared.claim_for_hand_off() {
            state.collected.exported.push(link);
            return collector.count_down(state);
        }
        let ExportedLink { shared, outbound, .. } = link;
        shared.record_failure(DownReason::Lost(Loss::Unserved));
        shared.socket().shutdown();
        collector.count_down(state);
        shared.outbound.drop_taken(outbound);
    }
}

impl<S> Drop for PendingLink<S> {
    fn drop(&mut self) {
        if let Some(collector) = self.0.take() {
            collector.count_down(collector.lock());
        }
    }
}

/// Links received from another process. Any that the node never brings up are shut down on drop.
#[derive(Default)]
pub(in crate::node) struct InheritedLinks(pub(in crate::node) Vec<OpenLink<Link>>);

impl Drop for InheritedLinks {
    fn drop(&mut self) {
        for link in &self.0 {
            link.socket.shutdown();
        }
    }
}
