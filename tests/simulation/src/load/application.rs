//! [`Application`]: the load of one shard. It sends heartbeats, votes, entries and bulk, and answers late.

use std::collections::VecDeque;

use bytes::{Buf, Bytes};
use replink_frame::ReplicaId;
use replink_requests::{Class, ErrorKind};
use replink_sim::internals::network::{HostId, MILLISECOND};

use super::endpoint::{Endpoint, Input};
use super::ledger::{Item, Ledger, URGENT_DELAY_MAX};
use super::plan::{Action, Plan};
use crate::defects::Defect;
use crate::hosts::REPLICAS;
use crate::rules::{Broken, broken};

const HEARTBEAT_INTERVAL: u64 = 80 * MILLISECOND;
const SNAPSHOT_LEN: usize = 12 << 20;
const BULK_LEN: usize = 256 << 10;

/// What an item is for. A payload starts with this, and with the item's number in the ledger.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Purpose {
    /// An urgent message.
    Heartbeat,
    /// An urgent request, which is answered at once.
    Vote,
    /// An ordered request, which is answered late.
    Entry,
    /// A bulk request for a part of the snapshot.
    Block,
    /// A large bulk message.
    Flood,
}

pub(super) struct Surroundings<'a> {
    pub(super) plan: &'a Plan,
    pub(super) ledger: &'a mut Ledger,
    pub(super) now: u64,
}

#[derive(Debug)]
pub(super) struct Application<E: Endpoint> {
    pub(super) endpoint: E,
    /// Whether the process is handing off or shutting down. In the end, every peer goes down for it.
    pub(super) is_leaving: bool,
    host: HostId,
    next_heartbeat: u64,
    next_entry: u64,
    /// When the endpoint last accepted a heartbeat.
    last_heartbeat: u64,
    /// The entries that wait for the disk, and when each is stored.
    writes: VecDeque<(u64, E::Request)>,
}

impl<E: Endpoint> Application<E> {
    /// Creates an application that sends from the time `start` on.
    pub(super) fn new(endpoint: E, host: HostId, start: u64, plan: &Plan) -> Self {
        Self {
            endpoint,
            is_leaving: false,
            host,
            next_heartbeat: start,
            next_entry: if plan.callers.contains(&host) { start } else { u64::MAX },
            last_heartbeat: start,
            writes: VecDeque::new(),
        }
    }

    pub(super) fn stop_sending(&mut self) {
        self.next_heartbeat = u64::MAX;
        self.next_entry = u64::MAX;
    }

    pub(super) fn is_writing(&self) -> bool {
        !self.writes.is_empty()
    }

    /// Returns when [`Application::run`] must be called next.
    pub(super) fn due(&mut self) -> u64 {
        if self.endpoint.thread().shard.is_stopped() {
            return u64::MAX;
        }
        let next_write = self.writes.front().map_or(u64::MAX, |&(stored_at, _)| stored_at);
        let due = self.endpoint.due().min(self.next_heartbeat).min(self.next_entry).min(next_write);
        due.max(self.endpoint.thread().busy_until)
    }

    /// Runs one round of the application's loop.
    pub(super) fn run(&mut self, around: &mut Surroundings<'_>) -> Result<(), Broken> {
        let now = around.now;
        self.endpoint.poll(now);
        while let Some(input) = self.endpoint.recv() {
            self.handle(input, around)?;
        }
        while let Some((_, request)) = self.writes.pop_front_if(|(stored_at, _)| *stored_at <= now) {
            self.endpoint.reply(request, Bytes::new());
        }
        let counterpart = around.plan.counterpart(self.host);
        if self.next_entry <= now {
            self.next_entry = now + around.plan.request_interval();
            self.send(counterpart, Purpose::Entry, around);
        }
        if self.next_heartbeat <= now {
            self.next_heartbeat = now + HEARTBEAT_INTERVAL;
            self.send_heartbeats(around)?;
            if around.plan.flooder == Some(self.host) && self.endpoint.thread().shard.index() == 0 {
                while self.send(counterpart, Purpose::Flood, around) {}
            }
        }
        self.endpoint.wait(now);
        Ok(())
    }

    /// Sends urgent items on each link of the subject. An endpoint that keeps refusing them silences its
    /// replica too.
    fn send_heartbeats(&mut self, around: &mut Surroundings<'_>) -> Result<(), Broken> {
        let host = self.host;
        let subject = around.plan.subject;
        for peer in (0..REPLICAS).map(HostId).filter(|&peer| (peer == subject) != (host == subject)) {
            if self.send(peer, Purpose::Heartbeat, around) {
                self.last_heartbeat = around.now;
            }
            self.send(peer, Purpose::Vote, around);
        }
        if around.ledger.are_healthy(host, subject) && around.now > self.last_heartbeat + URGENT_DELAY_MAX {
            return Err(broken!(
                Urgency,
                "{host:?} has accepted no heartbeat since {} ns",
                self.last_heartbeat
            ));
        }
        Ok(())
    }

    /// Offers the endpoint an item. Returns whether it was accepted.
    pub(super) fn send(&mut self, to: HostId, purpose: Purpose, around: &mut Surroundings<'_>) -> bool {
        let class = match purpose {
            Purpose::Heartbeat | Purpose::Vote => Class::Urgent,
            Purpose::Entry => Class::Ordered,
            Purpose::Block | Purpose::Flood => Class::Bulk,
        };
        let mut payload = vec![0; if purpose == Purpose::Flood { BULK_LEN } else { 100 }];
        payload[0] = purpose as u8;
        payload[1..9].copy_from_slice(&around.ledger.next_number().to_be_bytes());

        let is_misclassified = purpose == Purpose::Vote && around.plan.has(Defect::VotesWaitForBulk);
        let sent_as = if is_misclassified { Class::Bulk } else { class };
        let result = match purpose {
            Purpose::Heartbeat | Purpose::Flood => {
                self.endpoint.send(ReplicaId(to.0), sent_as, payload.into())
            }
            _ => self.endpoint.request(ReplicaId(to.0), sent_as, payload.into()),
        };
        if result.is_ok() {
            around.ledger.accept(Item { from: self.host, to, class, sent_at: around.now });
        }
        result.is_ok()
    }

    fn handle(&mut self, input: Input<E::Request>, around: &mut Surroundings<'_>) -> Result<(), Broken> {
        let Surroundings { plan, ledger, now } = around;
        let host = self.host;
        match input {
            Input::Message(payload) => ledger.deliver((&payload[1..]).get_u64(), *now)?,
            Input::Request(payload, request) => {
                ledger.deliver((&payload[1..]).get_u64(), *now)?;
                if payload[0] == Purpose::Entry as u8 {
                    self.writes.push_back((*now + plan.answer_time, request));
                } else if let Action::Snapshot { blocks } = plan.action
                    && payload[0] == Purpose::Block as u8
                {
                    self.endpoint.reply(request, vec![0; SNAPSHOT_LEN / blocks].into());
                } else {
                    self.endpoint.reply(request, Bytes::new());
                }
            }
            // A hand-off does not keep the peers waiting for the slow answers to its own latest requests.
            Input::Result(Err(error))
                if error.kind() == ErrorKind::Stopped && plan.answer_time > URGENT_DELAY_MAX => {}
            Input::Result(Err(error)) if ledger.are_healthy(host, HostId(error.peer().0)) => {
                return Err(broken!(Calm, "a request of {host:?} failed without a fault: {error}"));
            }
            Input::PeerDown(peer) if !self.is_leaving && ledger.are_healthy(host, HostId(peer.0)) => {
                return Err(broken!(Calm, "{host:?} got PeerDown({peer}) without a fault"));
            }
            Input::Result(_) | Input::PeerDown(_) | Input::Other => {}
        }
        Ok(())
    }
}
