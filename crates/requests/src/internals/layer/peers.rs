//! [`Peers`]: the table of peers, and which of them the next flush must serve.

use std::time::Instant;

use replink_frame::ReplicaId;

use super::batching::Batching;
use crate::internals::context::Context;
use crate::internals::peer::Peer;

/// A peer is *dirty* if something has happened that may give its links a frame to send. A flush serves only
/// those.
#[derive(Debug, Default)]
pub(super) struct Peers {
    /// Indexed by replica ID.
    entries: Vec<Option<Box<PeerEntry>>>,
    dirty: Vec<ReplicaId>,
    /// The peers with an item that should be written at once.
    immediate: Vec<ReplicaId>,
}

#[derive(Debug)]
struct PeerEntry {
    peer: Peer,
    batching: Batching,
    /// Whether the peer is in `Peers::dirty`.
    is_dirty: bool,
}

impl PeerEntry {
    /// Counts a message that waits for the next flush. Returns whether its sender should write the batch
    /// instead.
    #[inline]
    fn fills_batch(&mut self, len: usize, cx: &Context) -> bool {
        self.batching.count_bytes(len) && !self.peer.is_draining(cx)
    }
}

impl Peers {
    #[inline]
    pub(super) fn get(&self, id: ReplicaId) -> Option<&Peer> {
        Some(&self.entries.get(usize::from(id.0))?.as_ref()?.peer)
    }

    /// Returns a peer, which is added if it is new. If the caller gives it something to send, it must also
    /// call [`Peers::mark_dirty`].
    #[inline]
    pub(super) fn get_or_insert(&mut self, id: ReplicaId) -> &mut Peer {
        &mut Self::entry(&mut self.entries, id).peer
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Peer> {
        self.entries.iter().flatten().map(|entry| &entry.peer)
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Peer> {
        self.entries.iter_mut().flatten().map(|entry| &mut entry.peer)
    }

    /// Accepts an ordered message by copying it, if it is small and can go straight into a pack.
    #[expect(clippy::inline_always, reason = "the call would add a fifth to the cost of packing a message")]
    #[inline(always)]
    pub(super) fn try_pack(&mut self, id: ReplicaId, payload: &[u8], can_wait: bool, cx: &Context) -> bool {
        let Some(Some(entry)) = self.entries.get_mut(usize::from(id.0)) else { return false };
        if !entry.peer.try_pack(payload, can_wait, cx) {
            return false;
        }
        if entry.is_dirty {
            entry.batching.count();
            if entry.fills_batch(payload.len(), cx) {
                self.immediate.push(id);
            }
        } else {
            self.schedule_item(id, true, cx);
        }
        true
    }

    /// Counts the bytes of an ordered message that a queue has accepted without [`Peers::try_pack`].
    pub(super) fn count_message(&mut self, id: ReplicaId, len: usize, cx: &Context) {
        let entry = Self::entry(&mut self.entries, id);
        if entry.is_dirty && entry.fills_batch(len, cx) {
            self.immediate.push(id);
        }
    }

    /// Passes input to a peer. `handle` returns whether a flush must follow.
    #[inline]
    pub(super) fn serve(&mut self, id: ReplicaId, handle: impl FnOnce(&mut Peer) -> bool) {
        let entry = Self::entry(&mut self.entries, id);
        if handle(&mut entry.peer) {
            self.mark_dirty(id);
        } else if !entry.is_dirty {
            entry.batching.end_batch();
        }
    }

    /// Makes the next flush serve a peer, which is added if it is new.
    #[inline]
    pub(super) fn mark_dirty(&mut self, id: ReplicaId) {
        let entry = Self::entry(&mut self.entries, id);
        if !entry.is_dirty {
            entry.is_dirty = true;
            self.dirty.push(id);
        }
    }

    pub(super) fn mark_all_dirty(&mut self) {
        for entry in self.entries.iter_mut().flatten().filter(|entry| !entry.is_dirty) {
            entry.is_dirty = true;
            self.dirty.push(entry.peer.id());
        }
    }

    /// Schedules the flush for an item that a queue has accepted. `is_small` says that it goes ahead of bulk.
    #[inline]
    pub(super) fn schedule_item(&mut self, id: ReplicaId, is_small: bool, cx: &Context) {
        let entry = Self::entry(&mut self.entries, id);
        let is_likely_alone = entry.batching.count();
        if is_likely_alone && is_small && !entry.is_dirty && !entry.peer.is_draining(cx) {
            self.immediate.push(id);
        } else {
            self.mark_dirty(id);
        }
    }

    #[inline]
    pub(super) fn has_dirty(&self) -> bool {
        !self.dirty.is_empty()
    }

    #[inline]
    pub(super) fn has_immediate(&self) -> bool {
        !self.immediate.is_empty()
    }

    #[inline]
    pub(super) fn flush_immediate(&mut self, cx: &mut Context, now: Instant) {
        for &id in &self.immediate {
            Self::entry(&mut self.entries, id).peer.flush(cx, now);
        }
        self.immediate.clear();
    }

    #[inline]
    pub(super) fn flush_dirty(&mut self, cx: &mut Context, now: Instant) {
        while let Some(id) = self.dirty.pop() {
            let entry = Self::entry(&mut self.entries, id);
            entry.is_dirty = false;
            entry.batching.end_batch();
            entry.peer.flush(cx, now);
        }
    }

    #[inline]
    fn entry(entries: &mut Vec<Option<Box<PeerEntry>>>, id: ReplicaId) -> &mut PeerEntry {
        let index = usize::from(id.0);
        if !matches!(entries.get(index), Some(Some(_))) {
            Self::insert(entries, id);
        }
        entries[index].as_mut().expect("the peer was just inserted")
    }

    #[cold]
    fn insert(entries: &mut Vec<Option<Box<PeerEntry>>>, id: ReplicaId) {
        let index = usize::from(id.0);
        if entries.len() <= index {
            entries.resize_with(index + 1, || None);
        }
        entries[index] =
            Some(Box::new(PeerEntry { peer: Peer::new(id), batching: Batching::new(), is_dirty: false }));
    }
}
