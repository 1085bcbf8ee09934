//! [`Ledger`]: every message and request of a run, and the rules for their delivery and their loss.

use std::collections::BTreeMap;
use std::fmt;

use replink_requests::Class;
use replink_requests::internals::Mode;
use replink_sim::internals::network::{HostId, Network, ProcessId};

use super::calls::Call;
use super::payload::{self, Content, ItemId};
use super::rate::RateMeter;
use crate::defects::Defect;
use crate::hosts::REPLICAS;
use crate::rules::{Broken, broken};

/// Orders the ledger's records, many of which have the same virtual time. The first is 1.
type Tick = u64;

/// One value for each replica.
pub(super) type PerReplica<T> = [T; REPLICAS as usize];

#[derive(Debug)]
pub(super) struct Ledger {
    network: Network,
    pub(super) defect: Option<Defect>,
    /// While set, any `PeerDown` fails the run.
    pub(super) is_calm: bool,
    tick: Tick,
    items: Vec<Item>,
    lives: BTreeMap<ProcessId, Life>,
    /// For each receiver and sender, when the receiver last learned that messages may be missing.
    breaks: PerReplica<PerReplica<Tick>>,
}

/// The sender, the receiver and the class of an item.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Route {
    pub(super) from: HostId,
    pub(super) to: HostId,
    pub(super) class: Class,
}

/// A message or a request.
#[derive(Debug)]
struct Item {
    id: ItemId,
    sender: ProcessId,
    route: Route,
    len: usize,
    /// `None` for a message.
    call: Option<Call>,
    offered: Tick,
    accepted: Option<Tick>,
    delivered: Option<Tick>,
    left_behind: Option<LeftBehind>,
    /// Whether the item was reported to its sender as lost.
    is_withdrawn: bool,
    /// Whether a later item has arrived in its place, after a report.
    is_passed: bool,
    /// Whether the receiver closed its inbox, or refused such requests, while the item was in flight.
    is_discardable: bool,
}

/// The moment at which a caller left its request behind (M-63).
#[derive(Clone, Copy, Debug)]
struct LeftBehind {
    at: Tick,
    /// Whether the layer was free to skip the request then.
    is_skippable: bool,
}

impl Item {
    /// Returns whether the layer promises to keep the item in order with the others on its route.
    fn is_ordered(&self) -> bool {
        self.route.class != Class::Bulk && self.call.as_ref().is_none_or(|call| call.mode == Mode::Single)
    }

    /// Returns whether the item must arrive before `other`. The order of senders that wait together is open.
    fn precedes(&self, other: &Self) -> bool {
        self.route == other.route
            && self.is_ordered()
            && self.accepted.is_some_and(|tick| tick < other.offered)
    }

    fn is_interrupted(&self) -> bool {
        self.call.as_ref().is_some_and(|call| call.is_interrupted)
    }

    /// Returns when the layer promised to deliver the item, or else to report its loss at both ends.
    fn promised(&self) -> Option<Tick> {
        if self.call.is_none() || self.is_interrupted() {
            return self.accepted;
        }
        self.left_behind.map(|left| left.at)
    }

    /// Returns whether the receiver should have the item, and has not.
    fn is_missing(&self) -> bool {
        self.promised().is_some() && self.delivered.is_none() && !self.is_discardable
    }
}

/// The reports that one process got about the messages that it sent.
#[derive(Debug, Default)]
pub(super) struct Life {
    /// The last `PeerDown` for each peer.
    downs: PerReplica<Tick>,
    /// `downs` at the start of the current drain. Later ones do not excuse a wrong `undelivered()`.
    downs_before_drain: PerReplica<Tick>,
    /// The start of that drain, if the inbox may have held an earlier `PeerDown`.
    backlog_at: Option<Tick>,
    /// The result of `undelivered()`, once the process has stopped.
    pub(super) undelivered: Option<PerReplica<u64>>,
    /// Whether no loss can be reported: the process or its successor has died, or its inbox is closed.
    pub(super) is_deaf: bool,
    /// Whether the process has begun to export its links, which makes every peer go down for it.
    pub(super) is_exporting: bool,
    /// For each peer, whether the layer may have skipped a request that was left behind.
    pub(super) may_skip: PerReplica<bool>,
    pub(super) successor: Option<ProcessId>,
    pub(super) meter: RateMeter,
}

impl Ledger {
    pub(super) fn new(network: &Network, defect: Option<Defect>) -> Self {
        let (network, items, lives) = (network.clone(), Vec::new(), BTreeMap::new());
        Self { network, defect, is_calm: false, tick: 0, items, lives, breaks: PerReplica::default() }
    }

    pub(super) fn has(&self, defect: Defect) -> bool {
        self.defect == Some(defect)
    }

    pub(super) fn note(&self, what: fmt::Arguments<'_>) {
        self.network.lock().note(what);
    }

    /// Counts a coverage label.
    pub(super) fn count(&self, what: &'static str) {
        self.network.lock().trace.count(what);
    }

    pub(super) fn life(&mut self, process: ProcessId) -> &mut Life {
        self.lives.entry(process).or_default()
    }

    pub(super) fn call(&mut self, item: ItemId) -> &mut Call {
        self.item(item).call.as_mut().expect("the item is a request")
    }

    /// Returns the ID that the next item will have.
    pub(super) fn next_item(&self) -> ItemId {
        ItemId(u32::try_from(self.items.len()).unwrap())
    }

    fn item(&mut self, item: ItemId) -> &mut Item {
        &mut self.items[item.0 as usize]
    }

    fn tick(&mut self) -> Tick {
        self.tick += 1;
        self.tick
    }

    // ---- The sender ----

    /// Records a message or, with a `mode`, a request that is about to be offered to the layer.
    pub(super) fn offer(
        &mut self,
        sender: ProcessId,
        route: Route,
        mode: Option<Mode>,
        len: usize,
    ) -> ItemId {
        let (id, offered) = (self.next_item(), self.tick());
        let Route { to, class, .. } = route;
        self.note(format_args!(
            "process {}: offers {id:?} to {}: {class:?} {mode:?}, {len} B",
            sender.0, to.0
        ));
        self.items.push(Item {
            id,
            sender,
            route,
            len,
            call: mode.map(|mode| Call::new(id, mode)),
            offered,
            accepted: None,
            delivered: None,
            left_behind: None,
            is_withdrawn: false,
            is_passed: false,
            is_discardable: false,
        });
        if class == Class::Bulk {
            let now = self.network.lock().now();
            self.life(sender).meter.offer((id, Content::Item), now);
        }
        id
    }

    pub(super) fn accept(&mut self, item: ItemId) {
        self.item(item).accepted = Some(self.tick());
    }

    /// Records that a request is left behind. One that may be skipped ends the calm, because both ends then
    /// get `PeerDown`.
    pub(super) fn leave_behind(&mut self, item: ItemId, is_skippable: bool) {
        self.item(item).left_behind = Some(LeftBehind { at: self.tick(), is_skippable });
        if is_skippable {
            self.count("a waiting request may be skipped");
            self.is_calm = false;
        }
    }

    /// Records that a request for a quorum has failed with its session. Its caller may reach the quorum
    /// without this peer, so the peer must still get the request, or a `PeerDown` in its place (M-64).
    pub(super) fn interrupt(&mut self, item: ItemId) {
        self.call(item).is_interrupted = true;
    }

    /// Records that the sender got a report that `item` has not arrived and never will.
    pub(super) fn withdraw(&mut self, item: ItemId) -> Result<(), Broken> {
        let item = self.item(item);
        item.is_withdrawn = true;
        match item.delivered {
            Some(_) => Err(broken!(Arrival, "this was reported to its sender as not arrived: {item:?}")),
            None => Ok(()),
        }
    }

    /// Records the start of a pause or a shutdown.
    pub(super) fn begin_drain(&mut self, process: ProcessId, has_deliveries: bool) {
        let (tick, life) = (self.tick(), self.life(process));
        (life.downs_before_drain, life.backlog_at) = (life.downs, has_deliveries.then_some(tick));
    }

    // ---- The receiver ----

    /// Checks a message or request that the application of `receiver` has taken, and returns its ID.
    pub(super) fn deliver(
        &mut self,
        receiver: ProcessId,
        (from, to): (HostId, HostId),
        mode: Option<Mode>,
        payload: &[u8],
    ) -> Result<ItemId, Broken> {
        let found = payload::read(payload).filter(|&(_, content)| content == Content::Item);
        // The items of a broadcast follow the one that its payload names.
        let mut named = found.into_iter().flat_map(|(id, _)| self.items.iter().skip(id.0 as usize).take(2));
        let Some(item) = named.find(|item| item.route.to == to && item.len == payload.len()) else {
            return Err(broken!(Order, "{to:?} got {} bytes from {from:?} that nobody sent", payload.len()));
        };
        let (id, sender) = (item.id, item.sender);
        self.note(format_args!("process {}: takes {id:?}", receiver.0));
        let sent_as = (item.route.from, item.route.to, item.call.as_ref().map(|call| call.mode));
        if sent_as != (from, to, mode) || item.delivered.is_some() {
            return Err(broken!(
                Order,
                "{to:?} got this again, or wrongly as {mode:?} from {from:?}: {item:?}"
            ));
        }
        if item.is_withdrawn || item.accepted.is_none() {
            return Err(broken!(Arrival, "this was reported to its sender as lost: {item:?}"));
        }
        if item.is_ordered() {
            self.check_order(id)?;
        }
        self.item(id).delivered = Some(self.tick());
        let now = self.network.lock().now();
        self.life(sender).meter.arrive((id, Content::Item), payload.len(), now)?;
        Ok(id)
    }

    /// Checks that `id` has not been overtaken, and that any gap before it was reported.
    fn check_order(&mut self, id: ItemId) -> Result<(), Broken> {
        let [item, later @ ..] = &self.items[id.0 as usize..] else { unreachable!() };
        let has_overtaken =
            |other: &&Item| other.delivered.is_some() && other.is_ordered() && item.precedes(other);
        if let Some(other) = later.iter().find(has_overtaken) {
            return Err(broken!(Order, "{:?} has overtaken {item:?}", other.id));
        }
        for index in 0..id.0 as usize {
            let missing = &self.items[index];
            if missing.is_missing() && !missing.is_passed && missing.precedes(&self.items[id.0 as usize]) {
                if !self.is_gap_reported(missing) {
                    return Err(broken!(
                        Silent,
                        "{id:?} arrived without a PeerDown for the gap: {missing:?}"
                    ));
                }
                self.items[index].is_passed = true;
            }
        }
        Ok(())
    }

    /// Returns whether the receiver of `missing` has learned of a loss since it took the items before it.
    fn is_gap_reported(&self, missing: &Item) -> bool {
        let reported = self.breaks[usize::from(missing.route.to.0)][usize::from(missing.route.from.0)];
        let before = self.items[..missing.id.0 as usize].iter().filter(|before| before.precedes(missing));
        before.filter_map(|before| before.delivered).all(|delivered| delivered < reported)
    }

    /// Checks a part that an application has read.
    pub(super) fn read_part(&mut self, item: ItemId, part: &[u8]) -> Result<(), Broken> {
        let (content, now) = (self.call(item).read_part(part)?, self.network.lock().now());
        self.lives.values_mut().try_for_each(|life| life.meter.arrive((item, content), part.len(), now))
    }

    /// Records that the application of `process`, which runs at `host`, has taken a `PeerDown`.
    pub(super) fn report_down(
        &mut self,
        process: ProcessId,
        host: HostId,
        peer: HostId,
    ) -> Result<(), Broken> {
        self.note(format_args!("process {}: PeerDown({})", process.0, peer.0));
        let (tick, life) = (self.tick(), self.life(process));
        if life.is_exporting {
            return Ok(());
        }
        life.downs[usize::from(peer.0)] = tick;
        if !self.has(Defect::GapUnreported) {
            self.add_break(host, peer);
        }
        self.check_disruption(format_args!("{host:?} got PeerDown({})", peer.0))
    }

    /// Fails if the layer reports a disruption although there has been no fault.
    pub(super) fn check_disruption(&self, what: fmt::Arguments<'_>) -> Result<(), Broken> {
        if self.is_calm { Err(broken!(Calm, "without a fault, {what}")) } else { Ok(()) }
    }

    /// Records that the replica at `host` cannot expect the messages of `peer` to continue without a gap.
    pub(super) fn add_break(&mut self, host: HostId, peer: HostId) {
        self.breaks[usize::from(host.0)][usize::from(peer.0)] = self.tick();
    }

    /// Excuses the loss of everything that is in flight to `host`, whose inbox is closed.
    pub(super) fn discard_at(&mut self, host: HostId) {
        self.items
            .iter_mut()
            .filter(|item| item.route.to == host)
            .for_each(|item| item.is_discardable = true);
    }

    /// Excuses the loss of the requests that are in flight from `from` to `to`, which refuses them.
    pub(super) fn refuse_requests(&mut self, from: HostId, to: HostId) {
        self.items
            .iter_mut()
            .filter(|item| item.call.is_some() && (item.route.from, item.route.to) == (from, to))
            .for_each(|item| item.is_discardable = true);
    }

    // ---- Audits ----

    /// Checks that every missing item was reported to its sender. The receiver must know of a missing request
    /// too, even if no later item has arrived.
    pub(super) fn check_losses(&self) -> Result<(), Broken> {
        let mut last =
            self.items.iter().filter(|item| item.call.is_some() && item.is_missing() && !item.is_passed);
        if let Some(item) = last.find(|item| !self.is_gap_reported(item)) {
            return Err(broken!(Silent, "the receiver got no PeerDown, but this is lost: {item:?}"));
        }
        match self.items.iter().find(|item| item.is_missing() && !self.is_reported(item)) {
            Some(item) if self.lives[&item.sender].undelivered.is_some() => {
                Err(broken!(Drains, "undelivered() is zero, but this is lost: {item:?}"))
            }
            Some(item) => Err(broken!(Silent, "the sender got no PeerDown, but this is lost: {item:?}")),
            None => Ok(()),
        }
    }

    fn is_reported(&self, item: &Item) -> bool {
        let (life, to) = (&self.lives[&item.sender], usize::from(item.route.to.0));
        let is_later = |tick: Tick| item.promised().is_some_and(|promised| tick > promised);
        let is_reported = match life.undelivered {
            None => is_later(life.downs[to]) && !self.has(Defect::PeerDownUnreported),
            Some(undelivered) => {
                undelivered[to] > 0
                    || is_later(life.downs_before_drain[to])
                    || life.backlog_at.is_some_and(is_later) && is_later(life.downs[to])
            }
        };
        // The link's queue goes to the successor, and so does the report of its loss.
        let successor_of = |life: &&Life| self.lives.get(&life.successor?);
        let mut successors = std::iter::successors(successor_of(&life), successor_of);
        let is_reported_to_successor = |next: &Life| {
            next.is_deaf
                || next.downs[to] > 0
                || next.undelivered.is_some_and(|undelivered| undelivered[to] > 0)
        };
        is_reported || item.is_interrupted() || life.is_deaf || successors.any(is_reported_to_successor)
    }

    /// Checks that every promised item from `first` on has arrived, if `is_drained` selects its route.
    pub(super) fn check_drained(
        &self,
        first: ItemId,
        is_drained: impl Fn(Route) -> bool,
    ) -> Result<(), Broken> {
        let is_skippable =
            |item: &Item| item.is_interrupted() || item.left_behind.is_some_and(|left| left.is_skippable);
        let is_lost = |item: &&Item| item.is_missing() && !is_skippable(item) && is_drained(item.route);
        match self.items[first.0 as usize..].iter().find(is_lost) {
            Some(item) => Err(broken!(Drains, "a drain had time, but this is lost: {item:?}")),
            None => Ok(()),
        }
    }

    /// Returns the size of the items in flight that the ordered and bulk windows need not cover: urgent ones,
    /// and requests, which a peer may send before it has credit.
    pub(super) fn outside_windows(&self, from: HostId, to: HostId) -> u64 {
        let items = self.items.iter().filter(|item| (item.route.from, item.route.to) == (from, to));
        let outside = items.filter(|item| item.call.is_some() || item.route.class == Class::Urgent);
        outside.filter(|item| item.delivered.is_none()).map(|item| item.len as u64 + 64).sum()
    }
}
