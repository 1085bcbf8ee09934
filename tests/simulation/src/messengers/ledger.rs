//! [`Ledger`]: every message and request of a run, and the rules for their delivery and their loss.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use replink_requests::Class;
use replink_sim::internals::network::{HostId, Network, ProcessId};

use crate::defects::Defect;
use crate::messages::payload::{self, Content, ItemId};
use crate::rules::{Broken, broken};

/// The messenger of one shard.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Endpoint {
    pub(super) host: HostId,
    pub(super) process: ProcessId,
    pub(super) shard: usize,
    /// The number of shards of the process.
    pub(super) shards: usize,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    Message,
    Request,
}

/// The items of one class that a messenger sends to one peer between two `PeerDown`s.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Stream {
    from: Endpoint,
    to: HostId,
    class: Class,
    /// The number of `PeerDown`s that the sender had taken before.
    downs: u32,
}

/// A message or a request that a messenger has accepted.
#[derive(Debug)]
struct Item {
    id: ItemId,
    stream: Stream,
    kind: Kind,
    /// The receiver, and the number of `PeerDown`s for the sender that it had taken before.
    delivery: Option<(Endpoint, u32)>,
    /// Whether the item was reported to its sender as not arrived.
    is_withdrawn: bool,
    is_answered: bool,
}

impl Item {
    fn is_missing(&self) -> bool {
        self.kind == Kind::Message && self.delivery.is_none()
    }
}

#[derive(Debug)]
pub(super) struct Ledger {
    network: Network,
    defect: Option<Defect>,
    lanes: u16,
    /// While set, no fault is active and every link is on the shard that its lane gives.
    pub(super) is_calm: bool,
    /// Whether a link has been asked to move, so that the items of one sender may reach several shards.
    pub(super) has_moves: bool,
    items: Vec<Item>,
    /// The number of `PeerDown`s that each messenger has taken for each peer.
    downs: BTreeMap<(Endpoint, HostId), u32>,
    /// Each messenger and peer for which the last report was `PeerUp`.
    up: BTreeSet<(Endpoint, HostId)>,
    /// The processes that have ended, and therefore cannot learn of a loss.
    pub(super) ended: BTreeSet<ProcessId>,
}

impl Ledger {
    pub(super) fn new(network: &Network, lanes: u16, defect: Option<Defect>) -> Self {
        Self {
            network: network.clone(),
            defect,
            lanes,
            is_calm: false,
            has_moves: false,
            items: Vec::new(),
            downs: BTreeMap::new(),
            up: BTreeSet::new(),
            ended: BTreeSet::new(),
        }
    }

    pub(super) fn has(&self, defect: Defect) -> bool {
        self.defect == Some(defect)
    }

    pub(super) fn note(&self, at: Endpoint, what: fmt::Arguments<'_>) {
        self.network.lock().note(format_args!("process {} shard {}: {what}", at.process.0, at.shard));
    }

    /// Counts a coverage label.
    pub(super) fn count(&self, what: &'static str) {
        self.network.lock().trace.count(what);
    }

    /// Returns the ID that the next accepted item will have.
    pub(super) fn next_item(&self) -> ItemId {
        ItemId(u32::try_from(self.items.len()).unwrap())
    }

    fn downs(&self, at: Endpoint, peer: HostId) -> u32 {
        self.downs.get(&(at, peer)).copied().unwrap_or(0)
    }

    // ---- The sender ----

    /// Records that a messenger has accepted the [next item](Ledger::next_item).
    pub(super) fn accept(&mut self, from: Endpoint, to: HostId, class: Class, kind: Kind) {
        let id = self.next_item();
        self.note(from, format_args!("sends {id:?} to {}: {class:?} {kind:?}", to.0));
        let stream = Stream { from, to, class, downs: self.downs(from, to) };
        self.items.push(Item { id, stream, kind, delivery: None, is_withdrawn: false, is_answered: false });
    }

    /// Records that the sender got a report that `id` has not arrived and never will.
    pub(super) fn withdraw(&mut self, id: ItemId) -> Result<(), Broken> {
        let item = &mut self.items[id.0 as usize];
        item.is_withdrawn = true;
        match item.delivery {
            Some(_) => Err(broken!(Arrival, "this was reported to its sender as not arrived: {item:?}")),
            None => Ok(()),
        }
    }

    pub(super) fn check_reply(&self, id: ItemId, reply: &[u8]) -> Result<(), Broken> {
        let item = &self.items[id.0 as usize];
        let found = payload::read(reply);
        if item.is_answered && found == Some((id, Content::Reply)) {
            return Ok(());
        }
        Err(broken!(Requests, "{item:?} got the reply {found:?}"))
    }

    // ---- The receiver ----

    /// Checks a message or request that the application has taken, and returns its ID.
    pub(super) fn deliver(
        &mut self,
        at: Endpoint,
        from: HostId,
        kind: Kind,
        payload: &[u8],
    ) -> Result<ItemId, Broken> {
        let found = payload::read(payload).filter(|&(_, content)| content == Content::Item);
        let Some(item) = found.and_then(|(id, _)| self.items.get(id.0 as usize)) else {
            return Err(broken!(Order, "{at:?} got {} bytes that {from:?} has not sent", payload.len()));
        };
        let Item { id, stream, .. } = *item;
        self.note(at, format_args!("takes {id:?}"));
        if (stream.from.host, stream.to, item.kind) != (from, at.host, kind) || item.delivery.is_some() {
            return Err(broken!(Order, "{at:?} got this again, or as {kind:?} from {from:?}: {item:?}"));
        }
        if item.is_withdrawn {
            return Err(broken!(Arrival, "this was reported to its sender as lost: {item:?}"));
        }
        if self.is_calm && self.lanes > 1 && at.shard != stream.from.shard % at.shards {
            return Err(broken!(Order, "{at:?} is the wrong shard for {item:?}"));
        }
        let delivery = (at, self.downs(at, from));
        if stream.class != Class::Bulk {
            if !self.up.contains(&(at, from)) {
                return Err(broken!(Silent, "{at:?} got this while its sender was down: {item:?}"));
            }
            self.check_order(item, delivery)?;
        }
        self.items[id.0 as usize].delivery = Some(delivery);
        Ok(id)
    }

    /// Checks that `item` has not been overtaken at its receiver, and that any gap before it was reported
    /// there.
    fn check_order(&self, item: &Item, (at, downs): (Endpoint, u32)) -> Result<(), Broken> {
        // Without moves, a sender reaches the same shard after a reconnect, so that shard must report the gap
        // too.
        let spans_reconnects = !self.has_moves && self.lanes > 1;
        let stream = self.items.iter().filter(|other| {
            other.stream == item.stream
                || spans_reconnects && Stream { downs: item.stream.downs, ..other.stream } == item.stream
        });
        let is_here = |other: &&Item| other.delivery.is_some_and(|(receiver, _)| receiver == at);
        let Some(previous) = stream.clone().rfind(is_here) else { return Ok(()) };
        if previous.id > item.id {
            return Err(broken!(Order, "{:?} has overtaken {item:?}", previous.id));
        }
        let mut between = stream.filter(|other| previous.id < other.id && other.id < item.id);
        match between.find(|other| other.is_missing()) {
            Some(missing) if previous.delivery == Some((at, downs)) => {
                Err(broken!(Silent, "{:?} arrived without a PeerDown for the gap: {missing:?}", item.id))
            }
            _ => Ok(()),
        }
    }

    pub(super) fn answer(&mut self, id: ItemId) {
        self.items[id.0 as usize].is_answered = true;
    }

    pub(super) fn report_up(&mut self, at: Endpoint, peer: HostId) {
        self.note(at, format_args!("PeerUp({})", peer.0));
        self.up.insert((at, peer));
    }

    pub(super) fn report_down(&mut self, at: Endpoint, peer: HostId) {
        self.up.remove(&(at, peer));
        self.note(at, format_args!("PeerDown({})", peer.0));
        *self.downs.entry((at, peer)).or_default() += 1;
    }

    // ---- Audits ----

    /// Fails if a messenger reports a disruption although there has been no fault.
    pub(super) fn check_disruption(&self, what: fmt::Arguments<'_>) -> Result<(), Broken> {
        if self.is_calm { Err(broken!(Calm, "without a fault, {what}")) } else { Ok(()) }
    }

    /// Checks that every missing message was reported to its sender.
    pub(super) fn check_losses(&self) -> Result<(), Broken> {
        let is_reported = |Stream { from, to, downs, .. }: Stream| {
            self.ended.contains(&from.process)
                || self.downs(from, to) > downs && !self.has(Defect::ShardIgnoresPeerDown)
        };
        match self.items.iter().find(|item| item.is_missing() && !is_reported(item.stream)) {
            Some(item) => Err(broken!(Silent, "the sender got no PeerDown, but this is lost: {item:?}")),
            None => Ok(()),
        }
    }

    /// Checks that every message from `first` on has arrived.
    pub(super) fn check_drained(&self, first: ItemId) -> Result<(), Broken> {
        match self.items[first.0 as usize..].iter().find(|item| item.is_missing()) {
            Some(item) => Err(broken!(Drains, "every drain had time, but this is lost: {item:?}")),
            None => Ok(()),
        }
    }
}
