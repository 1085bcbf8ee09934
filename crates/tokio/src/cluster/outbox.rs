//! The items that wait to be sent on one link, and the order in which they become frames.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};
use replink_transport::frame::{ClusterId, GenericHeader};

use super::credit::{SendCredit, Window};
use super::wire::{CHUNK_SIZE, Class, Item, Kind, PACK_OVERHEAD, pack_header};

/// The largest payload that is copied into a pack. Above this, a header of its own adds little.
const PACKED_PAYLOAD_MAX: usize = 4096;

/// One of an outbox's queues. Replies have their own, because they need no credit and must not wait for it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Queue {
    Replies,
    Ordered,
    /// Large replies, and all parts of streamed replies.
    BulkReplies,
    Bulk,
}

impl Queue {
    fn class(self) -> Class {
        match self {
            Self::Replies | Self::Ordered => Class::Ordered,
            Self::BulkReplies | Self::Bulk => Class::Bulk,
        }
    }

    fn window(self) -> Option<Window> {
        match self {
            Self::Replies | Self::BulkReplies => None,
            Self::Ordered | Self::Bulk => Some(self.class().into()),
        }
    }
}

/// The frames that the peer is known to understand (M-2).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum PeerSupport {
    /// The peer has sent nothing yet.
    Unknown,
    /// The peer is not a cluster, so it grants no credit and gets one item per frame.
    Plain,
    /// The peer is handing off to a program that may not be a cluster. Messages wait for that program's status.
    HandingOff,
    /// Packs, pieces and credit.
    Full,
}

/// The error for a frame that the link cannot take now.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Blocked;

/// A function that passes a frame to the link.
pub(super) trait Transmit: FnMut(&GenericHeader, Bytes) -> Result<(), Blocked> {}

impl<F: FnMut(&GenericHeader, Bytes) -> Result<(), Blocked>> Transmit for F {}

/// The unsent items of one session.
#[derive(Debug)]
pub(super) struct Outbox {
    cluster: ClusterId,
    chunk_size: usize,
    /// Whether bulk items share the link with small ones, and so must be sent in pieces.
    splits_bulk: bool,
    queues: [Fifo; 4],
    /// The queue whose first item is being sent in pieces, and the offset of the next piece.
    transfer: Option<(Queue, usize)>,
    /// The bulk queue to try first. The two take turns.
    bulk_turn: Queue,
    pub(super) support: PeerSupport,
    pub(super) credit: SendCredit,
}

impl Outbox {
    pub(super) fn new(cluster: ClusterId, payload_max: usize, splits_bulk: bool) -> Self {
        Self {
            cluster,
            chunk_size: payload_max.clamp(1, CHUNK_SIZE),
            splits_bulk,
            queues: Default::default(),
            transfer: None,
            bulk_turn: Queue::BulkReplies,
            support: PeerSupport::Unknown,
            credit: SendCredit::default(),
        }
    }

    /// Applies the frame limit of a new link to items that are not yet packed or split.
    pub(super) fn set_payload_max(&mut self, payload_max: usize) {
        self.chunk_size = payload_max.clamp(1, CHUNK_SIZE);
    }

    /// Returns the total cost of the items in `queue`.
    #[inline]
    pub(super) fn queued(&self, queue: Queue) -> u64 {
        self.queues[queue as usize].cost
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queues.iter().all(|queue| queue.cost == 0)
    }

    /// Returns whether some but not all pieces of an item have been sent.
    pub(super) fn is_mid_transfer(&self) -> bool {
        self.transfer.is_some()
    }

    /// Sends the current item from its first piece again, because the peer has lost the earlier ones.
    pub(super) fn restart_transfer(&mut self) {
        self.transfer = None;
    }

    /// Adds an item. The caller enforces the queue's limit.
    #[inline]
    pub(super) fn push(&mut self, queue: Queue, item: Item) {
        let (fifo, packed_len) = (&mut self.queues[queue as usize], item.payload.len() + PACK_OVERHEAD);
        let is_small = item.payload.len() <= PACKED_PAYLOAD_MAX && packed_len <= self.chunk_size;
        // The first item is not copied into a pack until a second one joins it, because it often stays alone.
        let is_packed =
            is_small && fifo.cost > 0 && queue.class() == Class::Ordered && self.support == PeerSupport::Full;
        if !is_packed || fifo.pack.len() + packed_len > self.chunk_size {
            fifo.close_pack();
        }
        fifo.cost += item.cost();
        if is_packed {
            if fifo.pack.is_empty() {
                fifo.open_pack(packed_len, self.chunk_size);
            }
            fifo.add_to_pack(&item);
        } else {
            fifo.entries.push_back(Entry::Item(item));
        }
    }

    /// Transmits every frame that the peer's credit allows, small items first.
    pub(super) fn flush(&mut self, transmit: &mut impl Transmit) -> Result<(), Blocked> {
        while self.transmit_first(Queue::Replies, transmit)? {}
        while self.transmit_first(Queue::Ordered, transmit)? {}
        while self.transmit_bulk(transmit)? {}
        Ok(())
    }

    /// Makes one step in the bulk queues. Returns `false` if there is none to make.
    fn transmit_bulk(&mut self, transmit: &mut impl Transmit) -> Result<bool, Blocked> {
        if let Some((queue, offset)) = self.transfer {
            return self.transmit_piece(queue, offset, transmit);
        }
        for _ in 0..2 {
            let queue = self.bulk_turn;
            self.bulk_turn = if queue == Queue::Bulk { Queue::BulkReplies } else { Queue::Bulk };
            if self.transmit_first(queue, transmit)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Transmits the first entry of `queue`, or its first piece. Returns `false` if there is none or it must
    /// wait.
    fn transmit_first(&mut self, queue: Queue, transmit: &mut impl Transmit) -> Result<bool, Blocked> {
        if self.queued(queue) == 0 || !self.has_credit(queue) {
            return Ok(false);
        }
        let (fifo, is_full_peer) = (&mut self.queues[queue as usize], self.support == PeerSupport::Full);
        let holds_messages = match self.support {
            PeerSupport::Unknown => queue == Queue::Bulk, // It may need to go in pieces.
            PeerSupport::HandingOff => true,
            PeerSupport::Plain | PeerSupport::Full => false,
        };
        if fifo.entries.is_empty() {
            fifo.close_pack();
        }
        if !is_full_peer {
            fifo.unpack_first();
        }
        match &fifo.entries[0] {
            Entry::Pack { body, .. } => transmit(&pack_header(self.cluster, body.len()), body.clone())?,
            Entry::Item(item) if item.kind == Kind::Message && holds_messages => return Ok(false),
            Entry::Item(_) if queue.class() == Class::Bulk && self.splits_bulk && is_full_peer => {
                return self.transmit_piece(queue, 0, transmit);
            }
            Entry::Item(item) => transmit(&item.header(self.cluster, queue.class()), item.payload.clone())?,
        }
        self.remove_first(queue);
        Ok(true)
    }

    fn transmit_piece(
        &mut self,
        queue: Queue,
        offset: usize,
        transmit: &mut impl Transmit,
    ) -> Result<bool, Blocked> {
        if !self.credit.is_open(Window::Pieces) {
            return Ok(false);
        }
        let Entry::Item(item) = &self.queues[queue as usize].entries[0] else {
            unreachable!("bulk items are not packed");
        };
        let (header, body) = item.piece(self.cluster, queue.class(), offset, self.chunk_size);
        let end = offset + body.len();
        transmit(&header, body)?;
        self.credit.spend(Window::Pieces, header.size.get().into());
        self.transfer = (end < item.payload.len()).then_some((queue, end));
        if self.transfer.is_none() {
            self.remove_first(queue);
        }
        Ok(true)
    }

    fn has_credit(&self, queue: Queue) -> bool {
        queue.window().is_none_or(|window| match self.support {
            PeerSupport::Unknown => self.credit.has_initial_credit(window),
            PeerSupport::Plain | PeerSupport::HandingOff => true,
            PeerSupport::Full => self.credit.is_open(window),
        })
    }

    fn remove_first(&mut self, queue: Queue) {
        let cost = self.queues[queue as usize].pop();
        if let Some(window) = queue.window() {
            self.credit.spend(window, cost);
        }
    }
}

/// One queue: complete entries, followed by the pack that is being filled.
#[derive(Debug, Default)]
struct Fifo {
    entries: VecDeque<Entry>,
    pack: BytesMut,
    pack_cost: u64,
    last_pack_len: usize,
    /// The cost of all items, including those in `pack`. It is 0 only if the queue is empty.
    cost: u64,
}

#[derive(Debug)]
enum Entry {
    Item(Item),
    Pack { body: Bytes, cost: u64 },
}

impl Fifo {
    /// Starts a pack that has space for `packed_len` more bytes. If the last entry is a small item, and the pack
    /// stays within `chunk_size`, moves that item into it.
    fn open_pack(&mut self, packed_len: usize, chunk_size: usize) {
        // Packs tend to have the size of the last one. Growing step by step would copy them.
        self.pack.reserve(self.last_pack_len.max(packed_len));
        let fits = |len| len <= PACKED_PAYLOAD_MAX && len + PACK_OVERHEAD + packed_len <= chunk_size;
        match self.entries.pop_back() {
            Some(Entry::Item(last)) if fits(last.payload.len()) => self.add_to_pack(&last),
            last => self.entries.extend(last),
        }
    }

    #[inline]
    fn add_to_pack(&mut self, item: &Item) {
        self.pack_cost += item.cost();
        item.pack_into(&mut self.pack);
    }

    fn close_pack(&mut self) {
        if !self.pack.is_empty() {
            self.last_pack_len = self.pack.len();
            let (body, cost) = (self.pack.split().freeze(), std::mem::take(&mut self.pack_cost));
            self.entries.push_back(Entry::Pack { body, cost });
        }
    }

    /// If the first entry is a pack, replaces it by its items.
    fn unpack_first(&mut self) {
        let Some(Entry::Pack { body, .. }) = self.entries.front() else { return };
        let mut body = body.clone();
        let items: Vec<_> = std::iter::from_fn(|| Item::unpack_from(&mut body).ok()).collect();
        self.entries.pop_front();
        items.into_iter().rev().for_each(|item| self.entries.push_front(Entry::Item(item)));
    }

    /// Removes the first entry and returns its cost.
    fn pop(&mut self) -> u64 {
        let cost = match self.entries.pop_front().expect("the entry was just transmitted") {
            Entry::Item(item) => item.cost(),
            Entry::Pack { cost, .. } => cost,
        };
        self.cost -= cost;
        cost
    }
}

#[cfg(test)]
mod tests {
    use replink_transport::frame::Command;

    use super::super::wire::Frame;
    use super::*;

    const CLUSTER: ClusterId = ClusterId([7; 16]);

    fn outbox(limits: [u64; 3]) -> Outbox {
        let mut outbox = Outbox::new(CLUSTER, 1 << 20, true);
        (outbox.support, outbox.credit.limits) = (PeerSupport::Full, limits);
        outbox
    }

    fn item(command: Command, len: usize) -> Item {
        Item::marked(&GenericHeader::new(CLUSTER, command, len), vec![1; len].into())
    }

    fn message(len: usize) -> Item {
        Item::message(vec![1; len].into())
    }

    /// Flushes the outbox and returns the type and body length of each frame.
    fn flush(outbox: &mut Outbox) -> Vec<(&'static str, usize)> {
        let mut frames = Vec::new();
        let mut transmit = |header: &GenericHeader, body| {
            let name = match Frame::decode(header, body).unwrap() {
                Frame::Pack(_) => "pack",
                Frame::Piece(..) => "piece",
                Frame::Item(..) => "item",
                other => panic!("{other:?}"),
            };
            frames.push((name, header.body_len()));
            Ok(())
        };
        outbox.flush(&mut transmit).unwrap();
        frames
    }

    #[test]
    fn small_items_are_packed_in_order() {
        let mut outbox = outbox([u64::MAX; 3]);
        for len in [10, 20, 5000, 30] {
            outbox.push(Queue::Ordered, message(len));
        }
        assert_eq!(flush(&mut outbox), [("pack", 38), ("item", 5000), ("pack", 34)]);
        assert!(outbox.is_empty());
    }

    #[test]
    fn packing_does_not_change_the_credit_that_items_cost() {
        let mut outbox = outbox([u64::MAX; 3]);
        outbox.push(Queue::Ordered, message(10));
        assert_eq!(flush(&mut outbox), [("item", 10)]);
        outbox.push(Queue::Ordered, message(10));
        outbox.push(Queue::Ordered, message(10));
        assert_eq!(flush(&mut outbox), [("pack", 28)]);
        assert_eq!(outbox.credit.sent, [3 * message(10).cost(), 0, 0]);
    }

    #[test]
    fn first_item_is_not_packed_beyond_the_frame_limit() {
        let mut outbox = outbox([u64::MAX; 3]);
        outbox.set_payload_max(100);
        outbox.push(Queue::Ordered, message(60));
        outbox.push(Queue::Ordered, message(60));
        assert_eq!(flush(&mut outbox), [("item", 60), ("pack", 64)]);
    }

    #[test]
    fn small_items_overtake_a_bulk_transfer() {
        let mut outbox = outbox([u64::MAX, u64::MAX, 100_000]);
        outbox.push(Queue::Bulk, message(3 * CHUNK_SIZE + 1));
        assert_eq!(flush(&mut outbox), [("piece", CHUNK_SIZE); 2]);
        outbox.push(Queue::Ordered, message(1));
        outbox.credit.limits[2] = u64::MAX;
        assert_eq!(flush(&mut outbox), [("item", 1), ("piece", CHUNK_SIZE), ("piece", 1)]);
    }

    #[test]
    fn replies_need_no_credit() {
        let mut outbox = outbox([0, 0, u64::MAX]);
        outbox.push(Queue::Ordered, message(1));
        outbox.push(Queue::Bulk, message(2));
        outbox.push(Queue::Replies, item(Command::REPLY, 3));
        outbox.push(Queue::BulkReplies, item(Command::REPLY, 4));
        assert_eq!(flush(&mut outbox), [("item", 3), ("piece", 4)]);
    }

    #[test]
    fn peer_that_is_handing_off_gets_only_whole_requests() {
        let mut outbox = outbox([0; 3]);
        outbox.push(Queue::Ordered, item(Command::REQUEST, 1));
        outbox.push(Queue::Ordered, item(Command::REQUEST, 2));
        outbox.push(Queue::Ordered, message(3));
        outbox.push(Queue::Bulk, item(Command::REQUEST, 2 * CHUNK_SIZE));
        outbox.support = PeerSupport::HandingOff;
        assert_eq!(flush(&mut outbox), [("item", 1), ("item", 2), ("item", 2 * CHUNK_SIZE)]);
        assert!(!outbox.is_empty(), "the message waits");
    }

    #[test]
    fn blocked_frame_stays_queued() {
        let mut outbox = outbox([u64::MAX; 3]);
        outbox.push(Queue::Ordered, message(1));
        assert_eq!(outbox.flush(&mut |_: &GenericHeader, _| Err(Blocked)), Err(Blocked));
        assert_eq!(outbox.credit.sent, [0; 3]);
        assert_eq!(flush(&mut outbox), [("item", 1)]);
    }
}
