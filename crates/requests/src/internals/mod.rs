//! The message layer as a state machine. `Messenger` and `replink_tokio::Cluster` are shells around it. This
//! module may change in any release.
//!
//! ```text
//!   send, request, reply ─► Queue ─► Outbox ─► Transmitter ─► link
//!                                      ▲ credit
//!   poll_delivery ◄─ Inbox ◄─┬─ Peer ◄─ Session ◄─ handle_frame
//!   poll_reply, poll_part ◄──┴─ Calls, Streams
//! ```
//!
//! A [`Layer`] has no socket, clock, lock or waker. After every call, its shell must:
//!
//! 1. call [`Layer::flush`] soon if [`Layer::needs_flush`], and at [`Layer::timeout`];
//! 2. write the links from [`Layer::poll_unwritten`];
//! 3. retry the operations whose tokens [`Layer::poll_ready`] returns.
//!
//! Section 8 of the protocol has the rules that the code cites.
#![allow(
    clippy::exhaustive_structs,
    clippy::exhaustive_enums,
    reason = "the module is not a stable interface"
)]
#![allow(clippy::missing_errors_doc, reason = "the shells document the errors")]

mod batching;
mod calls;
mod context;
mod credit;
mod inbox;
mod item;
mod lanes;
mod loss;
mod open_requests;
mod options;
mod outbox;
mod pacer;
mod peer;
mod phase;
mod probe;
mod queue;
mod reassembly;
mod remote;
mod session;
mod streams;
mod throttle;
mod transmitter;
mod usage;
mod window;
mod wire;

use std::sync::Arc;
use std::task::{Poll, ready};
use std::time::{Duration, Instant};

use bytes::Bytes;
use replink_frame::{GenericHeader, ReplicaId};
use replink_transport::internals::{Host, LinkQueue};
use replink_transport::mesh::{DownReason, LinkId, Role};
#[cfg(feature = "node")]
use replink_transport::node::Event;

use crate::{ErrorKind, PeerError};
use batching::Batching;
use context::Context;
use inbox::Entry;
use item::{Item, Kind, cost_of};
use options::URGENT_PAYLOAD_MAX;
use outbox::QueueId;
use peer::Peer;
use session::Session;

pub use calls::{CallOptions, Mode, deadline_after};
pub use context::Token;
pub use item::{COMMAND, Class};
pub use lanes::Turn;
pub use open_requests::Reason;
pub use options::Options;
pub use phase::Phase;
pub use throttle::Throttle;
pub use usage::Usage;
pub use wire::is_layer_command;

/// An entry of the inbox.
#[derive(Debug)]
pub enum Delivery {
    /// A message, and its sender.
    Message(ReplicaId, Bytes),
    /// A request. The application must reply to it, stream a reply, or refuse it.
    Request(Token, Mode, Bytes),
    /// The peer has a session.
    Up(ReplicaId),
    /// The peer's session has ended, and items in both directions may be lost.
    Down(ReplicaId),
}

/// The messages, requests and streams between one shard and its peers.
#[derive(Debug)]
pub struct Layer {
    cx: Context,
    settings_version: u64,
    /// Indexed by replica ID.
    peers: Vec<Option<Box<Slot>>>,
    /// The peers that [`Layer::flush`] must serve.
    changed: Vec<ReplicaId>,
    /// The peers with an item that should be written at once.
    immediate: Vec<ReplicaId>,
}

#[derive(Debug)]
struct Slot {
    peer: Peer,
    batching: Batching,
    /// Whether the peer is in `Layer::changed`.
    has_changed: bool,
}

impl Layer {
    /// Creates a layer whose ordered items use `main_lane`. `random` must differ between the layers of a replica,
    /// including those of other processes.
    pub fn new(host: Box<dyn Host>, options: Options, main_lane: u16, random: u64, now: Instant) -> Self {
        let settings_version = host.settings_version();
        let cx = Context::new(host, options, main_lane, random);
        let mut layer =
            Self { cx, settings_version, peers: Vec::new(), changed: Vec::new(), immediate: Vec::new() };
        layer.apply_roster(now);
        if let Some(deadline) = layer.cx.settings.shutdown_by {
            layer.shutdown(deadline, now);
        }
        layer
    }

    // The node's events.

    /// Handles an event of the shard. Returns it unless it is a frame of this layer.
    #[cfg(feature = "node")]
    #[inline]
    pub fn handle_event<'a>(&mut self, event: Event<'a>, now: Instant) -> Option<Event<'a>> {
        match event {
            Event::Frame { link, peer, lane, frame } if is_layer_command(frame.header().command) => {
                let header = *frame.header();
                self.handle_frame((peer, lane, link), &header, frame.into_body(), now);
                return None;
            }
            Event::Up(ref up) => self.handle_up((up.peer.replica, up.peer.lane, up.link), now),
            Event::Adopted { link, peer, .. } => {
                // A link that has been replaced meanwhile gets its session with its first frame.
                if let Some(queue) = self.cx.host.link(link) {
                    self.handle_up((peer, queue.lane(), link), now);
                }
            }
            Event::Renewed { link, peer, lane, by, .. } => self.handle_renewed((peer, lane, link), by, now),
            Event::Down(ref down) => self.handle_down(down.peer.replica, down.link, Some(down.reason), now),
            Event::Released { link, peer, .. } => self.handle_down(peer, link, None, now),
            Event::Drained { peer, .. } => self.handle_drained(peer),
            Event::Reloaded(_) => self.refresh(now),
            Event::Stopped => self.stop(now),
            _ => {}
        }
        Some(event)
    }

    /// Handles a link that has come up.
    pub fn handle_up(&mut self, (id, lane, link): (ReplicaId, u16, LinkId), now: Instant) {
        self.refresh(now); // The peer may just have been added.
        if self.cx.phase != Phase::Stopped {
            let (peer, cx) = self.change(id);
            peer.handle_up(lane, link, cx, now);
        }
    }

    /// Handles the replacement of a link by the link `by`.
    pub fn handle_renewed(&mut self, (id, lane, link): (ReplicaId, u16, LinkId), by: LinkId, now: Instant) {
        let (peer, cx) = self.change(id);
        if !peer.lanes.get(lane).is_some_and(|lane| lane.is_on(link) && lane.handle_renewed(by)) {
            peer.handle_down(link, None, cx, now);
        }
    }

    /// Handles the end of a link. `reason` is `None` if the link has moved to another shard.
    pub fn handle_down(&mut self, id: ReplicaId, link: LinkId, reason: Option<DownReason>, now: Instant) {
        let (peer, cx) = self.change(id);
        peer.handle_down(link, reason, cx, now);
    }

    /// Handles a send queue that has become empty.
    pub fn handle_drained(&mut self, id: ReplicaId) {
        self.change(id);
    }

    /// Handles a frame.
    #[inline]
    pub fn handle_frame(
        &mut self,
        route: (ReplicaId, u16, LinkId),
        header: &GenericHeader,
        body: Bytes,
        now: Instant,
    ) {
        let (id, lane, link) = route;
        if self.change(id).0.lanes.session(lane).is_none() {
            self.handle_up((id, lane, link), now);
        }
        let (peer, cx) = self.change(id);
        peer.handle_frame(lane, header, body, cx, now);
    }

    /// Adopts the node's latest roster and settings. [`Layer::flush`] does this too.
    #[inline]
    pub fn refresh(&mut self, now: Instant) {
        let version = self.cx.host.settings_version();
        if std::mem::replace(&mut self.settings_version, version) != version {
            self.cx.settings = self.cx.host.settings();
            self.apply_roster(now);
            if let Some(deadline) = self.cx.settings.shutdown_by {
                self.shutdown(deadline, now);
            }
        }
    }

    fn apply_roster(&mut self, now: Instant) {
        let learned = self.cx.settings.learned.iter().copied();
        let members: Vec<_> = self.members().map(|(id, _)| id).chain(learned).collect();
        for &id in &members {
            self.change(id);
        }
        self.change_all(|peer, cx| peer.set_member(members.contains(&peer.lanes.peer), cx, now));
        self.cx.has_changed = true;
    }

    // Outputs.

    /// Runs the timers, passes frames to the links, and ends a drain that is over.
    pub fn flush(&mut self, now: Instant) {
        self.refresh(now);
        // No `Drained` event arrives during a pause.
        if self.cx.timeout.take_if(|timeout| *timeout <= now).is_some() || self.cx.phase.is_paused() {
            self.change_all(|_, _| {});
        }
        self.flush_immediate(now);
        loop {
            while let Some(id) = self.changed.pop() {
                if let Some(slot) = self.peers[usize::from(id.0)].as_deref_mut() {
                    slot.has_changed = false;
                    slot.batching.end_batch();
                    slot.peer.flush(&mut self.cx, now);
                }
            }
            let Some(next) = self.next_phase(now) else { break };
            self.enter(next, now);
        }
        self.cx.phase.deadline().into_iter().for_each(|deadline| self.cx.wake_at(deadline));
    }

    /// Returns whether [`Layer::flush`] has work now.
    #[inline]
    pub fn needs_flush(&self) -> bool {
        !self.changed.is_empty() || self.needs_immediate_flush()
    }

    /// Returns whether an item was accepted that is likely to stay alone, and so should not wait for the shard.
    #[inline]
    pub fn needs_immediate_flush(&self) -> bool {
        !self.immediate.is_empty()
    }

    /// Passes those items to the links.
    #[inline]
    pub fn flush_immediate(&mut self, now: Instant) {
        for id in self.immediate.drain(..) {
            if let Some(slot) = self.peers[usize::from(id.0)].as_deref_mut() {
                slot.peer.flush(&mut self.cx, now);
            }
        }
    }

    /// Returns when [`Layer::flush`] must be called at the latest.
    #[inline]
    pub fn timeout(&self) -> Option<Instant> {
        self.cx.timeout
    }

    /// Returns whether an immediate flush or any of the next three methods has work.
    #[inline]
    pub fn has_outputs(&self) -> bool {
        let Context { unwritten, ready, has_changed, .. } = &self.cx;
        self.needs_immediate_flush() || !unwritten.is_empty() || !ready.is_empty() || *has_changed
    }

    /// Takes the links that have new frames.
    #[inline]
    pub fn poll_unwritten(&mut self) -> impl ExactSizeIterator<Item = Arc<dyn LinkQueue>> + '_ {
        self.cx.unwritten.drain(..)
    }

    /// Takes the tokens whose operations may now complete, in the order in which that happened.
    #[inline]
    pub fn poll_ready(&mut self) -> impl ExactSizeIterator<Item = Token> + '_ {
        self.cx.ready.drain(..)
    }

    /// Returns whether the phase, the roster or a peer's link has changed since the last call.
    #[inline]
    pub fn poll_changed(&mut self) -> bool {
        std::mem::take(&mut self.cx.has_changed)
    }

    // Sending.

    /// Queues a message, and takes `payload` if that succeeds. Without a `turn`, a full queue is an error.
    #[inline]
    pub fn poll_send(
        &mut self,
        id: ReplicaId,
        class: Class,
        payload: &mut Bytes,
        turn: Option<&mut Turn>,
    ) -> Poll<Result<(), PeerError>> {
        let len = payload.len();
        let offered = self.open(id, Kind::Message, class, len).map(|(peer, cx)| {
            let lane = peer.lanes.select(class == Class::Bulk, cx);
            let item = || Item::message(std::mem::take(payload));
            let offered = peer.lanes.offer((lane, QueueId::of(class)), len, item, turn, cx);
            if let Some(session) = peer.lanes.session_mut(lane).filter(|_| lane != cx.main_lane) {
                session.note_message();
            }
            offered.map_ok(|()| class != Class::Bulk)
        });
        self.after_offer(id, offered.unwrap_or_else(|kind| Poll::Ready(Err(kind))))
    }

    /// Queues a message without waiting.
    #[inline]
    pub fn try_send(&mut self, id: ReplicaId, class: Class, mut payload: Bytes) -> Result<(), PeerError> {
        match self.poll_send(id, class, &mut payload, None) {
            Poll::Ready(result) => result,
            Poll::Pending => Err(PeerError::undelivered(id, ErrorKind::QueueFull)),
        }
    }

    /// Queues a message for every peer in the roster without waiting. Returns the errors.
    #[inline]
    pub fn broadcast(&mut self, class: Class, payload: &Bytes) -> Vec<PeerError> {
        let mut errors = Vec::new();
        for index in 0..self.cx.settings.members.len() {
            let (id, _) = self.cx.settings.members[index];
            if id != self.cx.replica
                && let Err(error) = self.try_send(id, class, payload.clone())
            {
                errors.push(error);
            }
        }
        errors
    }

    /// Starts a request. The application must [close](Layer::close) it, unless it takes a single reply.
    #[inline]
    pub fn request(
        &mut self,
        id: ReplicaId,
        payload: Bytes,
        options: &CallOptions,
        now: Instant,
    ) -> Result<Token, PeerError> {
        let CallOptions { class, mode, .. } = *options;
        let started = self.open(id, Kind::Request, class, payload.len()).and_then(|(peer, cx)| {
            let lane = peer
                .lanes
                .select(class == Class::Bulk || class == Class::Ordered && mode != Mode::Single, cx);
            let (calls, _, mut around) = peer.split(cx);
            calls.start(lane, payload, options, &mut around, now)
        });
        let token = started.map_err(|kind| self.undelivered_error(id, kind))?;
        self.note_item(id, class != Class::Bulk);
        Ok(token)
    }

    /// Returns a token that no operation has, for [`CallOptions::notifies`].
    pub fn group_token(&mut self) -> Token {
        self.cx.token(self.cx.replica)
    }

    /// Waits until the queue has accepted a request with a stream.
    pub fn poll_accepted(&mut self, call: Token) -> Poll<Result<(), PeerError>> {
        self.peer(call.peer()).0.calls.poll_accepted(call)
    }

    /// Takes the result of a request with [`Mode::Single`], if it has ended.
    #[inline]
    pub fn take_reply(&mut self, call: Token) -> Option<Result<Bytes, PeerError>> {
        self.peer(call.peer()).0.calls.take_result(call)
    }

    /// Waits for the result of a request with [`Mode::Push`], under its time limit.
    pub fn poll_push_reply(&mut self, call: Token, now: Instant) -> Poll<Result<Bytes, PeerError>> {
        let (peer, cx) = self.peer(call.peer());
        peer.calls.set_waiting(call, true, cx, now);
        peer.calls.take_result(call).map_or(Poll::Pending, Poll::Ready)
    }

    /// Cancels a request of this replica, or closes a stream.
    #[inline]
    pub fn close(&mut self, token: Token) {
        let (peer, cx) = self.peer(token.peer());
        let (calls, _, mut around) = peer.split(cx);
        let is_quiet = calls.cancel(token, &mut around) && !calls.has_waiters();
        if !is_quiet || peer.is_draining(cx) {
            let (peer, cx) = self.change(token.peer());
            peer.streams.close(token, &mut peer.lanes, cx);
        }
    }

    /// Gives up the place of a sender that was waiting.
    pub fn leave(&mut self, turn: &mut Turn) {
        if let Some(token) = turn.0.take() {
            self.change(token.peer()).0.lanes.leave(token);
        }
    }

    // Receiving and replying.

    /// Returns whether [`Layer::poll_delivery`] has an entry.
    #[inline]
    pub fn has_deliveries(&self) -> bool {
        !self.cx.inbox.is_empty()
    }

    /// Takes the next entry of the inbox, and returns its credit.
    #[expect(clippy::inline_always, reason = "otherwise every item is copied through the stack")]
    #[inline(always)]
    pub fn poll_delivery(&mut self) -> Option<Delivery> {
        let (id, arrival) = match self.cx.inbox.pop()? {
            (id, Entry::Item(arrival)) => (id, arrival),
            (id, Entry::Up) => return Some(Delivery::Up(id)),
            (id, Entry::Down) => return Some(Delivery::Down(id)),
        };
        let (account, cost) = (arrival.class.into(), cost_of(arrival.payload.len()));
        if self.peer(id).0.lanes.get(arrival.lane).is_some_and(|lane| lane.credit.count_taken(account, cost))
        {
            self.change(id);
        }
        Some(match arrival.request {
            None => Delivery::Message(id, arrival.payload),
            Some(token) => Delivery::Request(token, arrival.mode, arrival.payload),
        })
    }

    /// Discards all messages and refuses all requests from now on, because the application takes no more.
    pub fn close_inbox(&mut self) {
        self.cx.inbox.close();
        while let Some(delivery) = self.poll_delivery() {
            if let Delivery::Request(request, ..) = delivery {
                self.refuse(request, Reason::Unavailable);
            }
        }
    }

    /// Queues the reply to a request, and takes `payload` if that succeeds. Otherwise the request stays open.
    #[inline]
    pub fn poll_reply(
        &mut self,
        request: Token,
        payload: &mut Bytes,
        turn: Option<&mut Turn>,
    ) -> Poll<Result<(), PeerError>> {
        let offered = match self.check_may_continue(Kind::Reply) {
            Ok(()) => {
                let (peer, cx) = self.peer(request.peer());
                peer.requests.poll_reply(request, payload, turn, &mut peer.lanes, cx)
            }
            Err(kind) => Poll::Ready(Err(kind)),
        };
        self.after_offer(request.peer(), offered)
    }

    /// Tells the caller that a request gets no reply. Does nothing if it has had one.
    pub fn refuse(&mut self, request: Token, reason: Reason) {
        let (peer, cx) = self.change(request.peer());
        peer.requests.refuse(request, reason, &mut peer.lanes, cx);
    }

    /// Returns how long the caller of an open request will still wait at most, if it has said so.
    pub fn remaining(&mut self, request: Token, now: Instant) -> Option<Duration> {
        self.peer(request.peer()).0.requests.remaining(request, now)
    }

    /// Starts the streamed reply to a request. The application must [close](Layer::close) the stream.
    pub fn stream_reply(&mut self, request: Token) -> Result<(), PeerError> {
        let started = self.check_may_continue(Kind::Reply).and_then(|()| {
            let (peer, cx) = self.peer(request.peer());
            let (_, requests, mut around) = peer.split(cx);
            requests.stream_reply(request, &mut around)
        });
        started.map_err(|kind| PeerError::undelivered(request.peer(), kind))
    }

    /// Starts to read the body of a request. The application must [close](Layer::close) the stream.
    pub fn read_body(&mut self, request: Token) -> Result<(), PeerError> {
        let started = self.check_may_continue(Kind::Reply).and_then(|()| {
            let (peer, cx) = self.change(request.peer());
            let (_, requests, mut around) = peer.split(cx);
            requests.read_body(request, &mut around)
        });
        started.map_err(|kind| PeerError::unanswered(request.peer(), kind))
    }

    // Streams.

    /// Takes the next part of a streamed reply or of a body. Returns `None` after the last.
    pub fn poll_read(&mut self, stream: Token, now: Instant) -> Poll<Result<Option<Bytes>, PeerError>> {
        let (peer, cx) = self.peer(stream.peer());
        let (polled, has_granted) = peer.streams.poll_part(stream, &mut peer.lanes, cx, now);
        if polled.is_pending() {
            peer.calls.set_waiting(stream, true, cx, now);
        } else if has_granted {
            self.change(stream.peer());
        }
        polled
    }

    /// Queues the next part of a streamed reply or of a body or, with `None`, its end.
    pub fn poll_write(
        &mut self,
        stream: Token,
        part: Option<&Bytes>,
        turn: &mut Turn,
        now: Instant,
    ) -> Poll<Result<(), PeerError>> {
        let (peer, cx) = self.change(stream.peer());
        if let Some(error) = peer.calls.error(stream) {
            return Poll::Ready(Err(error));
        }
        let written = peer.streams.poll_write(stream, part, turn, &mut peer.lanes, cx);
        let is_body = peer.calls.set_waiting(stream, written.is_pending(), cx, now);
        // The peer may have the request of a body, and may have answered it.
        let error = if is_body { PeerError::unanswered } else { PeerError::undelivered };
        written.map_err(|kind| error(stream.peer(), kind))
    }

    // The lifecycle.

    /// Returns the stage of the layer's life.
    #[inline]
    pub fn phase(&self) -> Phase {
        self.cx.phase
    }

    /// Starts a graceful shutdown, or brings the deadline of one forward.
    pub fn shutdown(&mut self, deadline: Instant, now: Instant) {
        self.enter(self.cx.phase.after_shutdown(deadline), now);
    }

    /// Like [`Layer::shutdown`], for the layers of all shards.
    pub fn shutdown_all(&mut self, deadline: Instant, now: Instant) {
        self.cx.host.announce_shutdown(deadline);
        self.refresh(now);
    }

    /// Starts a pause, unless the layer is pausing or stopping already.
    pub fn pause(&mut self, deadline: Instant, now: Instant) {
        if self.cx.phase == Phase::Running {
            self.enter(Phase::Pausing(deadline), now);
        }
    }

    /// Ends a pause.
    pub fn resume(&mut self, now: Instant) {
        if matches!(self.cx.phase, Phase::Pausing(_) | Phase::Paused) {
            self.enter(Phase::Running, now);
        }
    }

    /// Stops accepting messages and requests, before the node's hand-off starts. Returns `false` unless paused.
    pub fn begin_hand_off(&mut self, now: Instant) -> bool {
        let is_paused = self.cx.phase == Phase::Paused;
        if is_paused {
            self.enter(Phase::HandingOff { shutdown: None }, now);
        }
        is_paused
    }

    /// Returns whether accepted items wait only for a link or the rate limit, so that a hand-off would lose fewer
    /// of them later.
    pub fn is_writing(&self) -> bool {
        let mut sessions = self.peers.iter().flatten().flat_map(|slot| slot.peer.lanes.sessions());
        sessions.any(Session::is_writing)
    }

    /// Handles the return of the node's hand-off. If it found no successor, the layer continues.
    pub fn end_hand_off(&mut self, now: Instant) {
        if let Phase::HandingOff { shutdown } = self.cx.phase
            && !self.cx.host.is_stopping()
        {
            self.enter(shutdown.map_or(Phase::Running, Phase::Draining), now);
        }
    }

    /// Ends every session and every wait, because the node has stopped.
    pub fn stop(&mut self, now: Instant) {
        self.enter(Phase::Stopped, now);
    }

    /// Returns the phase that follows by itself, if it is time for that.
    #[inline]
    fn next_phase(&mut self, now: Instant) -> Option<Phase> {
        let Self { cx, peers, .. } = self;
        let mut peers = peers.iter_mut().flatten().map(|slot| &mut slot.peer);
        match cx.phase {
            Phase::Pausing(_) | Phase::Paused | Phase::HandingOff { .. } if cx.host.is_stopping() => {
                Some(Phase::Exporting)
            }
            Phase::Pausing(until) if until <= now || peers.all(|peer| peer.poll_drained(cx)) => {
                Some(Phase::Paused)
            }
            Phase::Exporting if !cx.host.has_links() => Some(Phase::Closing),
            Phase::Draining(until) | Phase::Confirming(until) if until <= now => Some(Phase::Closing),
            Phase::Draining(until) if peers.all(|peer| peer.is_idle()) => Some(Phase::Confirming(until)),
            Phase::Confirming(_) if peers.all(|peer| peer.poll_drained(cx)) => Some(Phase::Closing),
            _ => None,
        }
    }

    fn enter(&mut self, phase: Phase, now: Instant) {
        let previous = std::mem::replace(&mut self.cx.phase, phase);
        self.cx.has_changed = true;
        self.cx.wake_at(now); // Even a layer without peers must see whether the phase is over.
        if std::mem::discriminant(&previous) == std::mem::discriminant(&phase) {
            return;
        }
        if previous == Phase::Running || phase == Phase::Running {
            self.change_all(|peer, _| peer.forget_losses());
        }
        match phase {
            Phase::Pausing(_) | Phase::Draining(_) | Phase::Confirming(_) => {
                self.change_all(|peer, _| peer.begin_drain());
            }
            Phase::Exporting => {
                let mut links = Vec::new();
                self.change_all(|peer, cx| links.extend(peer.prepare_export(cx, now)));
                self.cx.host.restrict_hand_off(links);
            }
            Phase::Closing if previous != Phase::Exporting => {
                // The links still deliver what is in their queues, and the peer may still confirm it.
                self.change_all(|peer, cx| {
                    peer.begin_drain();
                    peer.flush(cx, now);
                });
                self.cx.host.shutdown();
            }
            Phase::Stopped => self.change_all(|peer, cx| peer.stop(cx, now)),
            _ => self.change_all(|_, _| {}),
        }
    }

    // Inspection.

    /// Returns this replica's ID, and its role.
    pub fn local(&self) -> (ReplicaId, Role) {
        let role =
            self.cx.settings.members.iter().find(|&&(id, _)| id == self.cx.replica).map(|&(_, role)| role);
        (self.cx.replica, role.unwrap_or(Role::Standby))
    }

    /// Returns the other replicas in the roster, in ascending order.
    #[inline]
    pub fn members(&self) -> impl Iterator<Item = (ReplicaId, Role)> + '_ {
        self.cx.settings.members.iter().copied().filter(|&(id, _)| id != self.cx.replica)
    }

    /// Returns the voters of the committed roster, which may include this replica. There are none without `set_roster`.
    pub fn committed_voters(&self) -> &[ReplicaId] {
        &self.cx.settings.committed_voters
    }

    /// Returns the time on the node's clock.
    pub fn node_time(&self) -> Instant {
        self.cx.host.now()
    }

    /// Returns whether the peer's main lane has a session.
    pub fn is_up(&self, id: ReplicaId) -> bool {
        self.slot(id).is_some_and(|slot| slot.peer.is_up(&self.cx))
    }

    /// Waits until a peer in the roster is up. [`Layer::poll_changed`] says when to ask again.
    pub fn poll_up(&self, id: ReplicaId) -> Poll<Result<(), PeerError>> {
        match self.slot(id).map(|slot| &slot.peer) {
            _ if !self.cx.phase.accepts_replies() => {
                Poll::Ready(Err(PeerError::undelivered(id, ErrorKind::Stopped)))
            }
            Some(peer) if peer.is_member() && peer.is_up(&self.cx) => Poll::Ready(Ok(())),
            Some(peer) if peer.is_member() => Poll::Pending,
            _ => Poll::Ready(Err(self.undelivered_error(id, ErrorKind::UnknownPeer))),
        }
    }

    /// Returns the largest payload that `peer` accepts in a stream.
    pub fn payload_max(&self, id: ReplicaId) -> usize {
        let sessions = self.slot(id).into_iter().flat_map(|slot| slot.peer.lanes.sessions());
        sessions.map(Session::payload_max).min().unwrap_or(self.cx.settings.payload_max)
    }

    /// Returns the peers to which the last drain has not delivered everything for certain, with the number of items.
    pub fn undelivered(&self) -> impl Iterator<Item = (ReplicaId, u64)> + '_ {
        let peers =
            self.peers.iter().flatten().map(|slot| (slot.peer.lanes.peer, slot.peer.undelivered(&self.cx)));
        peers.filter(|&(_, items)| items > 0)
    }

    /// Returns what the layer holds for a peer.
    pub fn usage(&self, id: ReplicaId) -> Usage {
        self.slot(id).map(|slot| slot.peer.usage()).unwrap_or_default()
    }

    /// Panics if the layer's state is inconsistent.
    pub fn check_invariants(&self) {
        self.peers.iter().flatten().for_each(|slot| slot.peer.check_invariants(&self.cx));
    }

    // Peers.

    #[inline]
    fn slot(&self, id: ReplicaId) -> Option<&Slot> {
        self.peers.get(usize::from(id.0))?.as_deref()
    }

    #[inline]
    fn slot_mut(peers: &mut Vec<Option<Box<Slot>>>, id: ReplicaId) -> &mut Slot {
        let index = usize::from(id.0);
        if peers.len() <= index {
            peers.resize_with(index + 1, || None);
        }
        peers[index].get_or_insert_with(|| {
            Box::new(Slot { peer: Peer::new(id), batching: Batching::new(), has_changed: false })
        })
    }

    /// Returns a peer for a change that gives its links nothing to send.
    #[inline]
    fn peer(&mut self, id: ReplicaId) -> (&mut Peer, &mut Context) {
        (&mut Self::slot_mut(&mut self.peers, id).peer, &mut self.cx)
    }

    /// Returns a peer, which the next flush will serve.
    #[inline]
    fn change(&mut self, id: ReplicaId) -> (&mut Peer, &mut Context) {
        let slot = Self::slot_mut(&mut self.peers, id);
        if !std::mem::replace(&mut slot.has_changed, true) {
            self.changed.push(id);
        }
        (&mut slot.peer, &mut self.cx)
    }

    fn change_all(&mut self, mut change: impl FnMut(&mut Peer, &mut Context)) {
        let ids: Vec<_> = self.peers.iter().flatten().map(|slot| slot.peer.lanes.peer).collect();
        for id in ids {
            let (peer, cx) = self.change(id);
            change(peer, cx);
        }
    }

    /// Returns a peer if a new message or request may be sent to it.
    #[inline]
    fn open(
        &mut self,
        id: ReplicaId,
        kind: Kind,
        class: Class,
        len: usize,
    ) -> Result<(&mut Peer, &mut Context), ErrorKind> {
        if !self.cx.may_send(kind) {
            return Err(ErrorKind::NotPermitted);
        }
        if !self.cx.phase.accepts_items() {
            return Err(ErrorKind::Stopped);
        }
        let slot = self
            .peers
            .get_mut(usize::from(id.0))
            .and_then(Option::as_deref_mut)
            .ok_or(ErrorKind::UnknownPeer)?;
        slot.peer.check_open(&self.cx)?;
        if class == Class::Urgent && len > URGENT_PAYLOAD_MAX {
            return Err(ErrorKind::TooLarge);
        }
        Ok((&mut slot.peer, &mut self.cx))
    }

    #[inline]
    fn check_may_continue(&self, kind: Kind) -> Result<(), ErrorKind> {
        match (self.cx.may_send(kind), self.cx.phase.accepts_replies()) {
            (false, _) => Err(ErrorKind::NotPermitted),
            (_, false) => Err(ErrorKind::Stopped),
            _ => Ok(()),
        }
    }

    /// Schedules the flush after an attempt to queue an item. `Ok` holds whether the item goes ahead of bulk.
    #[inline]
    fn after_offer(
        &mut self,
        id: ReplicaId,
        offered: Poll<Result<bool, ErrorKind>>,
    ) -> Poll<Result<(), PeerError>> {
        if offered.is_pending() {
            self.change(id);
        }
        let is_small = ready!(offered).map_err(|kind| self.undelivered_error(id, kind))?;
        self.note_item(id, is_small);
        Poll::Ready(Ok(()))
    }

    #[inline]
    fn note_item(&mut self, id: ReplicaId, is_small: bool) {
        let slot = Self::slot_mut(&mut self.peers, id);
        if slot.batching.count() && is_small && !slot.has_changed && !slot.peer.is_draining(&self.cx) {
            self.immediate.push(id);
        } else {
            self.change(id);
        }
    }

    #[cold]
    fn undelivered_error(&self, id: ReplicaId, kind: ErrorKind) -> PeerError {
        let error = PeerError::undelivered(id, kind);
        if id == self.cx.replica && kind == ErrorKind::UnknownPeer { error.to_self() } else { error }
    }
}
