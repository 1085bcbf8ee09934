//! [`Ledger`]: what the applications of a run have sent and received, and the rules that it must obey.
//!
//! The rules have the numbers of tests/simulation/src/rules.rs.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::rc::Rc;
use std::time::Duration;

use replink_tokio::{Bytes, ErrorKind, PeerError, ReplicaId};

pub(super) type SharedLedger = Rc<RefCell<Ledger>>;

/// An item's index in the ledger. Items get their IDs in the order in which they must take their places.
pub(super) type ItemId = usize;

/// The method with which an item is sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Method {
    Send,
    SendUrgent,
    SendBulk,
    TrySend,
    Broadcast,
    Request,
    RequestUrgent,
    RequestBulk,
    Majority,
    AllReplies,
    Stream,
    Push,
}

impl Method {
    fn order(self) -> Option<Order> {
        match self {
            Self::SendBulk | Self::RequestBulk | Self::Stream | Self::Push => None,
            Self::SendUrgent | Self::RequestUrgent => Some(Order::Urgent),
            _ => Some(Order::Ordinary),
        }
    }
}

/// Items of one order from one replica to another must arrive in the order of their IDs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Order {
    Ordinary,
    Urgent,
}

/// A message or a request, and what its receiver does with it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Item {
    pub(super) from: ReplicaId,
    pub(super) method: Method,
    pub(super) len: usize,
    /// The length of the reply, and of each part of a stream or a body.
    pub(super) part_len: usize,
    /// The number of parts of a stream or a body.
    pub(super) parts: usize,
    /// `None` stands for a limit that no run reaches.
    pub(super) timeout: Option<Duration>,
    /// How long the receiver waits before it answers.
    pub(super) delay: Duration,
    /// Whether the receiver drops the request instead of completing its answer.
    pub(super) is_abandoned: bool,
}

/// What a sender knows about its item to one peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Outcome {
    /// The call has not ended, was dropped, or has failed with an error that allows an arrival.
    Unknown,
    Succeeded,
    NotSent(ErrorKind),
}

/// One item to one peer.
#[derive(Debug)]
struct Delivery {
    outcome: Outcome,
    /// The `PeerDown`s for the receiver that the sender had got when it made the call.
    downs_at_call: usize,
    /// The `PeerDown`s for the sender that the receiver had got when the item arrived. `None` until it
    /// arrives.
    downs_at_arrival: Option<usize>,
}

/// The items from one replica to another.
#[derive(Default)]
struct Path {
    deliveries: BTreeMap<ItemId, Delivery>,
    last_arrivals: BTreeMap<Order, ItemId>,
    downs_at_sender: usize,
    downs_at_receiver: usize,
    /// Set from the receiver's call of `disconnect` until its next `PeerUp`.
    is_disconnected: bool,
}

#[derive(Default)]
pub(super) struct Ledger {
    /// Whether the run has cuts or calls of `disconnect`.
    has_faults: bool,
    items: Vec<Item>,
    /// By sender and receiver.
    paths: BTreeMap<(ReplicaId, ReplicaId), Path>,
    /// The calls and request handlers that have not ended.
    open: BTreeMap<ItemId, usize>,
    /// The first violation of each rule.
    violations: BTreeMap<u8, String>,
    /// Set by the final check. The shutdown that follows causes `PeerDown`s.
    is_checked: bool,
    trace: DefaultHasher,
}

/// Returns the payload of an item if `part` is 0, and otherwise a part of its reply or body. `len` is at
/// least 8.
pub(super) fn payload(id: ItemId, part: usize, len: usize) -> Bytes {
    let word = ((part as u64) << 32) | id as u64;
    // The period is odd, so that a piece at a wrong offset changes the payload.
    let mut bytes = [word.to_le_bytes().as_slice(), &[0xff]].concat().repeat(len.div_ceil(9));
    bytes.truncate(len);
    bytes.into()
}

impl Ledger {
    pub(super) fn new(has_faults: bool) -> Self {
        Self { has_faults, ..Self::default() }
    }

    /// Records an item that the caller is about to send, with no `await` in between.
    pub(super) fn add(&mut self, item: Item, recipients: &[ReplicaId]) -> ItemId {
        let id = self.items.len();
        self.items.push(item);
        for &to in recipients {
            let path = self.path(item.from, to);
            let delivery = Delivery {
                outcome: Outcome::Unknown,
                downs_at_call: path.downs_at_sender,
                downs_at_arrival: None,
            };
            path.deliveries.insert(id, delivery);
        }
        self.trace(("call", id));
        id
    }

    pub(super) fn item(&self, id: ItemId) -> Item {
        self.items[id]
    }

    /// Records the start of a call or a request handler.
    pub(super) fn open(&mut self, id: ItemId) {
        *self.open.entry(id).or_default() += 1;
    }

    pub(super) fn close(&mut self, id: ItemId) {
        let count = self.open.remove(&id).unwrap();
        if count > 1 {
            self.open.insert(id, count - 1);
        }
        self.trace(("end", id));
    }

    /// Returns the oldest item whose call or handler has not ended.
    pub(super) fn oldest_open(&self) -> Option<(ItemId, Item)> {
        self.open.keys().next().map(|&id| (id, self.items[id]))
    }

    /// Records that a message was accepted, or that a request was answered.
    pub(super) fn succeeded(&mut self, id: ItemId, to: ReplicaId) {
        self.set_outcome(id, to, Outcome::Succeeded);
    }

    pub(super) fn failed(&mut self, id: ItemId, error: &PeerError) {
        self.check_cause(id, error);
        if !error.may_have_arrived() {
            self.set_outcome(id, error.peer(), Outcome::NotSent(error.kind()));
        }
    }

    /// Checks that something in the run explains an error of the sender.
    pub(super) fn check_cause(&mut self, id: ItemId, error: &PeerError) {
        let item = self.items[id];
        let has_cause = match error.kind() {
            ErrorKind::PeerDown => self.has_faults,
            ErrorKind::QueueFull => matches!(item.method, Method::TrySend | Method::Broadcast),
            ErrorKind::Timeout => item.timeout.is_some(),
            ErrorKind::Dropped | ErrorKind::StreamClosed => item.is_abandoned,
            _ => false,
        };
        self.require(has_cause, 24, id, ("an error has no cause", error.kind()));
    }

    /// Checks a reply, or a part of a stream or a body. The first has the number 1.
    pub(super) fn check_part(&mut self, id: ItemId, part: usize, bytes: &Bytes) {
        let is_intact = *bytes == payload(id, part, self.items[id].part_len);
        self.require(is_intact, 21, id, ("a reply or part is changed or out of order", part));
        self.trace(("part", id, part));
    }

    /// Checks a stream or a body that has ended without an error.
    pub(super) fn check_complete(&mut self, id: ItemId, parts: usize) {
        let item = self.items[id];
        let is_complete = parts == item.parts && !item.is_abandoned;
        self.require(is_complete, 24, id, ("an incomplete stream has ended without an error", parts));
    }

    /// Records a message or a request that `to` has taken from its `Incoming`.
    pub(super) fn arrived(&mut self, from: ReplicaId, to: ReplicaId, bytes: &Bytes) -> ItemId {
        let id = u32::from_le_bytes(bytes[..4].try_into().unwrap()) as usize;
        let item = self.items[id];
        self.require(*bytes == payload(id, 0, item.len), 21, id, "the payload has changed");

        let path = self.path(from, to);
        let delivery = path.deliveries.get_mut(&id).expect("an item has arrived on the wrong path");
        let is_first = delivery.downs_at_arrival.replace(path.downs_at_receiver).is_none();
        self.require(is_first, 21, id, "it has arrived twice");

        let follows_disconnect = item.method.order().is_some() && self.path(from, to).is_disconnected;
        self.require(!follows_disconnect, 54, id, "it has followed `disconnect` without a PeerUp");

        if let Some(order) = item.method.order()
            && let Some(last) = self.path(from, to).last_arrivals.insert(order, id)
        {
            self.require(
                last <= id,
                21,
                id,
                ("a later item has overtaken it", last, self.items[last].method),
            );
        }
        self.trace(("arrival", id, to.0));
        id
    }

    /// Records that `replica` has called `disconnect(peer)`.
    pub(super) fn disconnected(&mut self, replica: ReplicaId, peer: ReplicaId) {
        self.path(peer, replica).is_disconnected = true;
        self.trace(("disconnect", replica.0, peer.0));
    }

    /// Records that `replica` has taken `PeerUp(peer)` from its `Incoming`.
    pub(super) fn peer_up(&mut self, replica: ReplicaId, peer: ReplicaId) {
        self.path(peer, replica).is_disconnected = false;
    }

    /// Records that `replica` has taken `PeerDown(peer)` from its `Incoming`.
    pub(super) fn peer_down(&mut self, replica: ReplicaId, peer: ReplicaId) {
        self.path(replica, peer).downs_at_sender += 1;
        self.path(peer, replica).downs_at_receiver += 1;
        if !self.has_faults && !self.is_checked {
            self.violations
                .entry(23)
                .or_insert(format!("replica {replica} got PeerDown({peer}) without a fault"));
        }
        self.trace(("down", replica.0, peer.0));
    }

    /// Checks what has arrived against what the senders know. Call this once, when the run is at rest.
    pub(super) fn check_deliveries(&mut self) {
        self.is_checked = true;
        for path in std::mem::take(&mut self.paths).into_values() {
            for (&id, delivery) in &path.deliveries {
                let has_arrived = delivery.downs_at_arrival.is_some();
                match delivery.outcome {
                    Outcome::NotSent(kind) => {
                        self.require(!has_arrived, 25, id, ("it has arrived after an error", kind));
                    }
                    Outcome::Succeeded if !has_arrived => {
                        let is_reported = path.downs_at_sender > delivery.downs_at_call;
                        self.require(is_reported, 22, id, "it is lost, and its sender got no PeerDown");
                        let is_reported = self.is_gap_reported(&path, id);
                        self.require(is_reported, 22, id, "it is lost, and its receiver got no PeerDown");
                    }
                    Outcome::Succeeded | Outcome::Unknown => {}
                }
            }
        }
    }

    /// Returns whether the receiver got a `PeerDown` between the ordinary items before and after a lost one.
    fn is_gap_reported(&self, path: &Path, lost: ItemId) -> bool {
        let is_ordinary = |id: ItemId| self.items[id].method.order() == Some(Order::Ordinary);
        let arrivals = || path.deliveries.iter().filter(|&(&id, _)| is_ordinary(id));
        let before =
            arrivals().filter(|&(&id, _)| id < lost).filter_map(|(_, sent)| sent.downs_at_arrival).max();
        let after =
            arrivals().filter(|&(&id, _)| id > lost).filter_map(|(_, sent)| sent.downs_at_arrival).min();
        !is_ordinary(lost) || after.unwrap_or(path.downs_at_receiver) > before.unwrap_or(0)
    }

    pub(super) fn violations(&self) -> Vec<String> {
        self.violations.iter().map(|(rule, fault)| format!("rule {rule}: {fault}")).collect()
    }

    /// Returns a hash of all events and their times.
    pub(super) fn trace_hash(&self) -> u64 {
        self.trace.finish()
    }

    fn path(&mut self, from: ReplicaId, to: ReplicaId) -> &mut Path {
        self.paths.entry((from, to)).or_default()
    }

    fn set_outcome(&mut self, id: ItemId, to: ReplicaId, outcome: Outcome) {
        self.path(self.items[id].from, to).deliveries.get_mut(&id).unwrap().outcome = outcome;
        self.trace(("outcome", id, to.0, outcome == Outcome::Succeeded));
    }

    fn require(&mut self, holds: bool, rule: u8, id: ItemId, fault: impl Debug) {
        if !holds {
            self.violations.entry(rule).or_insert(format!("item {id}: {fault:?}; {:?}", self.items[id]));
        }
    }

    fn trace(&mut self, event: impl Hash) {
        (turmoil::sim_elapsed(), event).hash(&mut self.trace);
    }
}
