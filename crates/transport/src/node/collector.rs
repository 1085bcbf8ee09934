//! Links between two owners: out of their shards' hands, or not yet in them.

use std::fmt;
use std::mem;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use super::link::{OpenLink, SharedLink};
use crate::driver::{Socket, Waker};
use crate::mesh::{DownReason, Loss};
use crate::{Inbound, Link, Outbound};

/// A link out of its shard's hands.
pub(super) struct ExportedLink<S> {
    pub(super) shared: Arc<SharedLink<S>>,
    pub(super) inbound: Inbound,
    pub(super) outbound: Outbound,
}

/// Links that came from another process. Those that nobody takes out end.
#[derive(Default)]
pub(super) struct InheritedLinks(pub(super) Vec<OpenLink<Link>>);

/// Where shards put the links that they surrender, until all are there.
pub(super) struct Collector<S> {
    state: Mutex<Collected<S>>,
    changed: Condvar,
    /// Called when all are there, or those that are not are waited for no more.
    complete: Waker,
    /// Until when they are waited for, where that is known.
    pub(super) until: Option<Instant>,
}

/// One link that a collector waits for. Whoever drops it gives none: a shard that is gone keeps nobody waiting.
pub(super) struct PendingLink<S>(Option<Arc<Collector<S>>>);

struct Collected<S> {
    links: Vec<ExportedLink<S>>,
    /// All links that shards were asked for.
    asked: Vec<Arc<SharedLink<S>>>,
    /// Links that are still to come; `None` until shard 0 has said how many there are.
    missing: Option<usize>,
    /// Whether they were fetched: what comes after that is too late.
    fetched: bool,
}

impl<S> PendingLink<S> {
    pub(super) fn to(collector: &Arc<Collector<S>>) -> Self {
        Self(Some(Arc::clone(collector)))
    }

    /// The same, of this link.
    pub(super) fn of(collector: &Arc<Collector<S>>, link: &Arc<SharedLink<S>>) -> Self {
        collector.lock().asked.push(Arc::clone(link));
        Self::to(collector)
    }
}

impl<S: Socket> PendingLink<S> {
    /// Here it is.
    pub(super) fn give(mut self, link: ExportedLink<S>) {
        if let Some(collector) = self.0.take() {
            collector.put(link);
        }
    }
}

impl<S> Drop for PendingLink<S> {
    fn drop(&mut self) {
        if let Some(collector) = self.0.take() {
            collector.count(collector.lock());
        }
    }
}

impl<S> Collector<S> {
    /// `complete` is called when all are there. They are waited for `until` then.
    pub(super) fn new(complete: Waker, until: Option<Instant>) -> Self {
        Self {
            state: Mutex::new(Collected {
                links: Vec::new(),
                asked: Vec::new(),
                missing: None,
                fetched: false,
            }),
            changed: Condvar::new(),
            complete,
            until,
        }
    }

    /// So many links are to come.
    pub(super) fn expect(&self, links: usize) {
        self.lock().missing = Some(links);
        self.changed.notify_all();
    }

    /// There is one less to come.
    fn count(&self, mut state: MutexGuard<'_, Collected<S>>) {
        let missing = state.missing.map_or(0, |missing| missing.saturating_sub(1));
        state.missing = Some(missing);
        drop(state);
        self.changed.notify_all();
        if missing == 0 {
            (self.complete)();
        }
    }

    /// Whether all are there.
    pub(super) fn is_complete(&self) -> bool {
        self.lock().missing == Some(0)
    }

    /// Whether nobody waits for one any more: a shard that is late keeps the others from nothing.
    pub(super) fn is_over(&self) -> bool {
        let state = self.lock();
        state.fetched || state.missing == Some(0)
    }

    /// All, once they are there; those that are there, when the time is up. And all that shards were asked for.
    pub(super) fn wait(&self, deadline: Instant) -> (Vec<ExportedLink<S>>, Vec<Arc<SharedLink<S>>>) {
        let mut state = self.lock();
        while state.missing != Some(0) {
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                break;
            }
            (state, _) = self.changed.wait_timeout(state, left).unwrap_or_else(PoisonError::into_inner);
        }
        self.fetch(state)
    }

    /// Those that are there now.
    pub(super) fn take(&self) -> Vec<ExportedLink<S>> {
        self.fetch(self.lock()).0
    }

    /// What is asked for is not kept: it would hold connections open that are another process's.
    fn fetch(
        &self,
        mut state: MutexGuard<'_, Collected<S>>,
    ) -> (Vec<ExportedLink<S>>, Vec<Arc<SharedLink<S>>>) {
        let first = !mem::replace(&mut state.fetched, true);
        let fetched = (mem::take(&mut state.links), mem::take(&mut state.asked));
        let are_all = state.missing == Some(0);
        drop(state);
        if first && !are_all {
            (self.complete)();
        }
        fetched
    }

    fn lock(&self) -> MutexGuard<'_, Collected<S>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<S: Socket> Collector<S> {
    fn put(&self, link: ExportedLink<S>) {
        let mut state = self.lock();
        if !state.fetched {
            state.links.push(link);
            return self.count(state);
        }
        let ExportedLink { shared, outbound, .. } = link;
        let _ = shared.failure.set(DownReason::Lost(Loss::Unserved)); // too late
        shared.socket().shutdown();
        self.count(state);
        shared.outbound.drop_taken(outbound);
    }
}

impl<S> fmt::Debug for ExportedLink<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Surrendered").field("peer", self.inbound.peer()).finish_non_exhaustive()
    }
}

impl Drop for InheritedLinks {
    fn drop(&mut self) {
        for link in &self.0 {
            link.socket.shutdown();
        }
    }
}
