//! Links that come to a shard, and go from it.

use std::mem;
use std::sync::Arc;

use replink_handshake::ControlMessage;

use super::Shard;
use crate::driver::{Driver, Socket, Token};
use crate::mesh::{DownReason, LinkId, Loss};
use crate::node::collector::{Owed, Surrendered};
use crate::node::event::{Event, LinkDown, LinkUp};
use crate::node::inbox::{Ending, Message, Report};
use crate::node::link::{OwnedLink, Phase, SharedLink};
use crate::{SendCause, TakeOutboundError};

/// What is done once the embedder has taken all events: else another shard's could hear of it before.
pub(super) enum Parting<S> {
    /// A link goes to another shard.
    Move { link: Arc<SharedLink<S>>, to: usize },
    /// It was told that a link is down: whichever comes next of the same peer and lane has its turn (C-3).
    Quiet(LinkId),
}

impl<D: Driver> Shard<D> {
    pub(super) fn adopt(&mut self, link: OwnedLink<D::Socket>, from: Option<usize>) {
        if matches!(link.phase, Phase::Held | Phase::Delivering) {
            let (id, peer, address) = (link.shared.id(), *link.shared.peer(), link.shared.address);
            self.events.push_back(match from {
                Some(from) => Event::Adopted { link: id, peer: peer.replica, from },
                None => Event::Up(LinkUp { link: id, peer, address }),
            });
        }
        self.take_in(link);
    }

    /// What other links of the peer and lane had to deliver is through: this one's turn has come (C-3).
    pub(super) fn deliver(&mut self, shared: &Arc<SharedLink<D::Socket>>) {
        let Some(index) = self.links.index_of(shared.id()) else { return };
        let Some(link) = self.links.at_mut(index).filter(|link| link.phase == Phase::Held) else { return };
        link.phase = Phase::Delivering;
        let goes_to = link.goes_to.take();
        if mem::take(&mut link.has_held) {
            self.looking.push_back(index);
        }
        if let Some(to) = goes_to {
            self.part_with(Arc::clone(shared), to);
        }
    }

    pub(super) fn take_in(&mut self, mut link: OwnedLink<D::Socket>) {
        let shared = Arc::clone(&link.shared);
        let id = shared.id();
        shared.place.take_in(self.shared.nanos(self.driver.now()));
        // What its owner before was to do for it, and did not get to, is done below.
        shared.place.take_attention();
        let registered = self.driver.register(Token(id.0), shared.socket());
        let registered = registered.map(|registration| link.registration = Some(registration));
        // What it was given to carry is looked at before anything is received.
        let place = self.links.insert(id, link);
        self.looking.push_back(place);
        if let Err(error) = registered {
            tracing::warn!(peer = %shared.peer().replica, address = %shared.address, "link lost, for the system would not watch it: {error}");
            return self.end(id, DownReason::Lost(Loss::Unserved));
        }
        self.flush(id);
    }

    /// Has a link go to shard `to`, once the embedder has taken what was said of it so far.
    pub(super) fn part_with(&mut self, shared: Arc<SharedLink<D::Socket>>, to: usize) {
        // The last order counts.
        self.parting
            .retain(|parting| !matches!(parting, Parting::Move { link, .. } if Arc::ptr_eq(link, &shared)));
        if to == self.index {
            if let Some(link) = self.links.get_mut(shared.id()) {
                link.goes_to = None;
            }
            return;
        }
        if to >= self.shared.post.shards() {
            return;
        }
        if self.links.index_of(shared.id()).is_some() {
            self.parting.push_back(Parting::Move { link: shared, to });
        } else if self.shared.routes.contains(&shared) && shared.outbound.ended().is_none() {
            // It was given to this shard, and is about to be taken in.
            self.local.push_back(Message::Move { link: shared, to });
        }
    }

    /// Does the next thing that comes behind the events, if there is one. Every event was taken.
    pub(super) fn let_part(&mut self) -> bool {
        match self.parting.pop_front() {
            None => return false,
            Some(Parting::Quiet(link)) => self.report(link, Report::Quiet),
            Some(Parting::Move { link, to }) => match link.place.owner() {
                owner if owner == self.index => self.give_away(&link, to),
                owner => self.shared.post.send(owner, Message::Move { link, to }),
            },
        }
        true
    }

    fn give_away(&mut self, shared: &Arc<SharedLink<D::Socket>>, to: usize) {
        let (id, peer) = (shared.id(), shared.peer().replica);
        match self.links.get_mut(id) {
            Some(link) if link.phase == Phase::Delivering => {}
            Some(link) if link.phase == Phase::Held => {
                link.goes_to = Some(to);
                return;
            }
            _ => return, // it is down meanwhile, and ends here
        }
        let Some(mut link) = self.take_out(id) else { return };
        if !self.release(&mut link) {
            return self.lose(&link, DownReason::Lost(Loss::Unserved));
        }
        match self.shared.post.give(to, Box::new(link), Some(self.index)) {
            Ok(()) => self.events.push_back(Event::Released { link: id, peer, to }),
            // That shard is gone: the link stays.
            Err(link) => self.take_in(*link),
        }
    }

    /// Lets a link go to another process, with all that has not been yielded or written.
    pub(super) fn surrender(&mut self, shared: Arc<SharedLink<D::Socket>>, owed: Owed<D::Socket>) {
        let id = shared.id();
        let mut link = self.take_out(id).filter(|link| link.phase != Phase::Discarding);
        let can_go = link.as_mut().is_some_and(|link| self.release(link));
        let outbound = match link {
            // What has come from here on is the other process's to yield.
            Some(mut link) if can_go => {
                // Shard 0 has yet to hear of it, and the link is not its any more: the other process finds it.
                if let Some(reason) = link.last_said.take() {
                    link.inbound.find_again(ControlMessage::Goodbye(reason));
                }
                link.phase = Phase::Silenced;
                self.links.insert(id, link);
                shared.outbound.take_for_hand_off()
            }
            // It is over, or the peer is at fault, and what it has sent since was thrown away; or it can't go on.
            _ => {
                shared.outbound.close();
                Err(TakeOutboundError::Ended(SendCause::Closed))
            }
        };
        if !matches!(outbound, Err(TakeOutboundError::Busy)) {
            shared.room.wake(); // who waits for room learns that there is none any more
        }
        match outbound {
            // A thread is writing; it does not take long, for the stream does not block.
            Err(TakeOutboundError::Busy) => {
                self.local.push_back(Message::Surrender { link: shared, owed });
            }
            Ok(outbound) => {
                if let Some(OwnedLink { inbound, .. }) = self.take_out(id) {
                    owed.give(Surrendered { shared, inbound, outbound });
                }
            }
            Err(error) => {
                if let TakeOutboundError::Ended(SendCause::Failed(kind)) = error {
                    let _ = shared.ended.set(DownReason::Lost(Loss::of(kind))); // which nobody has reported yet
                }
                drop(self.take_out(id));
                shared.socket().shutdown();
            }
        }
    }

    /// Shard 0 is gone, and with it whatever decides about links: all of this shard's end.
    pub(super) fn abandon(&mut self) {
        let mut ids: Vec<_> = self.links.ids().collect();
        ids.sort_unstable();
        for id in ids {
            let Some(link) = self.take_out(id) else { continue };
            link.shared.sever();
            self.shared.routes.remove(&link.shared);
            if matches!(link.phase, Phase::Delivering | Phase::Held) {
                self.take_down(&link.shared, Ending::Down(DownReason::Lost(Loss::Unserved)));
            }
        }
        self.stopped = true;
        self.events.push_back(Event::Stopped);
    }

    pub(super) fn take_down(&mut self, link: &Arc<SharedLink<D::Socket>>, end: Ending) {
        if let Some(owned) = self.links.get_mut(link.id()) {
            if owned.phase == Phase::Silenced {
                // Somebody writes on it still: what becomes of that says whether it goes to another process.
                return self.local.push_back(Message::Down { link: Arc::clone(link), end });
            }
            if matches!(owned.phase, Phase::Delivering | Phase::Held) {
                owned.phase = Phase::Draining;
            }
            if mem::take(&mut owned.has_held) {
                self.looking.extend(self.links.index_of(link.id()));
            }
        }
        let (id, peer, address) = (link.id(), *link.peer(), link.address);
        let end = match end {
            // No other process has it where it had ended when it was asked for, or this shard was late.
            Ending::Down(DownReason::HandedOver) => {
                let was_late = link.outbound.ended() == Some(SendCause::Closed);
                let lost = was_late.then_some(DownReason::Lost(Loss::Unserved));
                Ending::Down(link.ended.get().copied().or(lost).unwrap_or(DownReason::HandedOver))
            }
            end => end,
        };
        self.events.push_back(match end {
            Ending::Renewed(by) => Event::Renewed { link: id, peer: peer.replica, lane: peer.lane, by },
            Ending::Down(reason) => {
                // What waits on a link that is left still goes out, or is told of later.
                let goes_on = end.is_in_peace() || reason == DownReason::HandedOver;
                let undelivered = if goes_on { 0 } else { link.outbound.undelivered() };
                Event::Down(LinkDown { link: id, peer, address, reason, undelivered })
            }
        });
        self.parting.push_back(Parting::Quiet(id));
    }

    /// Ends what the driver has under way for a link that goes elsewhere. Whether it can go on there: not where a kernel
    /// without memory has lost what became of an operation, and with it what that was given.
    fn release(&mut self, link: &mut OwnedLink<D::Socket>) -> bool {
        if let Some(registration) = link.registration.take() {
            let released = self.driver.release(registration);
            self.put_back(link, released);
        }
        !link.inbound.is_lent() && !link.shared.outbound.is_lent()
    }
}
