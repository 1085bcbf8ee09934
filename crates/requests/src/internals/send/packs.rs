//! [`Packs`]: small messages at the front of a queue, already in the form that they have on the wire (M-5).
//!
//! A message is copied here when it is accepted. All later work is then done once for each pack.

use std::collections::VecDeque;

use bytes::Bytes;
use replink_transport::internals::BufferPool;

use crate::internals::wire::{self, Item, Kind, cost_of};

/// The largest buffer that is used for one pack after another. A link copies a body of this size in any case.
const REUSED_MAX: usize = 1024;

/// The body of one frame.
#[derive(Debug, Default)]
pub(super) struct Pack {
    pub(super) body: Vec<u8>,
    pub(super) messages: usize,
}

impl Pack {
    #[inline]
    pub(super) fn cost(&self) -> u64 {
        wire::cost_of_messages(self.body.len(), self.messages)
    }

    #[inline]
    fn push(&mut self, payload: &[u8]) {
        self.body.extend_from_slice(&wire::prefix(Kind::Message, payload.len()));
        self.body.extend_from_slice(payload);
        self.messages += 1;
    }

    /// Turns the pack into single messages again.
    pub(super) fn into_items(self) -> impl Iterator<Item = Item> {
        let mut body = Bytes::from(self.body);
        (0..self.messages).map(move |_| Item::message(wire::unpack_message(&mut body)))
    }
}

/// Small messages that were accepted one after another, while an earlier sender was still waiting. They join
/// the packs when it is their turn.
#[derive(Debug)]
pub(super) struct Batch {
    pub(super) pack: Pack,
    len_max: usize,
    pool: BufferPool,
}

impl Batch {
    /// Creates a batch with one message, which must fit in a pack of `len_max` bytes. Its buffer has `room`
    /// bytes, if that is more, and never grows.
    pub(super) fn new(payload: &[u8], room: usize, len_max: usize, pool: &BufferPool) -> Self {
        let len = (wire::PREFIX_SIZE + payload.len()).max(room.min(len_max));
        let mut pack = Pack { body: Vec::with_capacity(len), messages: 0 };
        pack.push(payload);
        Self { pack, len_max, pool: pool.clone() }
    }

    /// Appends a message, unless the buffer is full.
    #[inline]
    pub(super) fn try_push(&mut self, payload: &[u8]) -> bool {
        let body = &self.pack.body;
        let fits = body.len() + wire::PREFIX_SIZE + payload.len() <= body.capacity().min(self.len_max);
        if fits {
            self.pack.push(payload);
        }
        fits
    }
}

#[derive(Debug, Default)]
pub(super) struct Packs {
    full: VecDeque<Pack>,
    /// The pack that takes new messages. It is empty only if there is no other.
    open: Pack,
    messages: usize,
    /// The length of the last pack. It predicts that of the next, so that an idle link keeps no large
    /// buffer.
    last_len: usize,
}

impl Packs {
    #[inline]
    pub(super) fn messages(&self) -> usize {
        self.messages
    }

    /// Returns the length of the first pack, if there is one.
    #[inline]
    pub(super) fn first_len(&self) -> Option<usize> {
        (self.messages > 0).then(|| self.full.front().unwrap_or(&self.open).body.len())
    }

    /// Appends a message, which must fit in a pack of `len_max` bytes. Returns its cost.
    #[inline]
    pub(super) fn push(&mut self, payload: &[u8], len_max: usize, pool: &BufferPool) -> u64 {
        let len = wire::PREFIX_SIZE + payload.len();
        if self.open.body.len() + len > self.open.body.capacity().min(len_max) {
            self.make_room(len, len_max, pool);
        }
        self.open.push(payload);
        self.messages += 1;
        cost_of(payload.len())
    }

    /// Appends the messages of a batch. Returns their cost.
    pub(super) fn append(&mut self, Batch { pack, len_max, pool }: &Batch) -> u64 {
        if self.open.body.len() + pack.body.len() > self.open.body.capacity().min(*len_max) {
            self.make_room(pack.body.len(), *len_max, pool);
        }
        self.open.body.extend_from_slice(&pack.body);
        self.open.messages += pack.messages;
        self.messages += pack.messages;
        pack.cost()
    }

    fn make_room(&mut self, len: usize, len_max: usize, pool: &BufferPool) {
        if self.open.body.len() + len > len_max {
            self.last_len = self.open.body.len();
            self.full.push_back(std::mem::take(&mut self.open));
        }
        let body = &mut self.open.body;
        if self.last_len.max(body.len() + len) >= *BufferPool::SIZES.start() {
            // With the largest size, this pack never grows again, and its buffer suits any later pack.
            let mut largest = pool.buffer(len_max);
            largest.extend_from_slice(body);
            *body = largest;
        } else if body.is_empty() {
            *body = Vec::with_capacity(self.last_len.min(len_max).max(len));
        } else {
            body.reserve_exact(body.len().min(len_max - body.len()).max(len));
        }
    }

    /// Returns the only pack, if its buffer is worth keeping for the next. [`Packs::clear_reusable`] then
    /// removes it.
    #[inline]
    pub(super) fn reusable(&self) -> Option<&Pack> {
        (self.full.is_empty() && self.open.body.capacity() <= REUSED_MAX).then_some(&self.open)
    }

    #[inline]
    pub(super) fn clear_reusable(&mut self) {
        self.last_len = self.open.body.len();
        self.open.body.clear();
        (self.open.messages, self.messages) = (0, 0);
    }

    /// Removes the first pack, which must exist.
    #[inline]
    pub(super) fn pop(&mut self) -> Pack {
        let pack = self.full.pop_front().unwrap_or_else(|| std::mem::take(&mut self.open));
        self.messages -= pack.messages;
        self.last_len = pack.body.len();
        pack
    }

    /// Turns the packs into single messages again.
    pub(super) fn into_items(self) -> impl Iterator<Item = Item> {
        self.full.into_iter().chain([self.open]).flat_map(Pack::into_items)
    }

    pub(super) fn cost(&self) -> u64 {
        self.full.iter().chain([&self.open]).map(Pack::cost).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_packs_reuse_one_buffer_and_show_none_of_its_old_contents() {
        let pool = BufferPool::default();
        let mut packs = Packs::default();
        for count in [15, 5, 9] {
            let payloads: Vec<_> = (0..count).map(|index| vec![count + index; 4096]).collect();
            for payload in &payloads {
                packs.push(payload, wire::CHUNK_SIZE, &pool);
            }
            assert_eq!(pool.free_bytes(), 0);
            let mut body = pool.share(packs.pop().body);
            for payload in &payloads {
                assert_eq!(wire::unpack_message(&mut body), payload);
            }
            assert!(body.is_empty());
            drop(body);
            assert_eq!(pool.free_bytes(), wire::CHUNK_SIZE);
        }
    }

    #[test]
    fn messages_keep_their_order_and_cost_across_packs() {
        let payloads: Vec<_> = (0..40).map(|len| Bytes::from(vec![len; usize::from(len)])).collect();
        let mut packs = Packs::default();
        let pool = BufferPool::default();
        let cost: u64 = payloads.iter().map(|payload| packs.push(payload, 100, &pool)).sum();
        assert_eq!(packs.cost(), cost);
        assert!(packs.full.iter().all(|pack| pack.body.len() <= 100));

        let first = packs.pop();
        let rest: Vec<_> = packs.into_items().map(|item| item.payload).collect();
        assert_eq!(rest, payloads[first.messages..]);
    }
}
