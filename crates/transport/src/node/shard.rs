//! One shard: the links that it owns, and the work of one thread.

#[cfg(all(test, not(loom)))]
mod tests;

use std::collections::{HashMap, VecDeque};
use std::fmt;
use std::hash::BuildHasherDefault;
use std::io;
use std::mem;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, RawFd};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task;
use std::time::{Duration, Instant};

use bytes::Bytes;
use replink_frame::{Command, GenericHeader};
use replink_handshake::{ControlMessage, Peer};

use super::collector::{ExportedLink, PendingLink};
use super::control::Control;
use super::event::{Event, LinkDown, LinkUp};
use super::handle::{Handle, To};
use super::link::{Ending, OwnedLink, Phase, SharedLink};
use super::mailbox::{ControlCommand, LinkReport, Message, ShardCommand};
use super::shared::Shared;
use crate::driver::{Completion, CountedHasher, Driver, Released, Socket, SystemDriver, Token, Waker};
use crate::memory::{BLOCK_SIZE, ReceiveMemory};
use crate::mesh::{DownReason, LinkId, Loss};
use crate::{Flushed, Found, InboundError, Loan, Received, SendCause, SendError, Sent, TakeOutboundError};

/// What is received on links in one [`Shard::poll`], after which timers and messages have their turn.
const RECEIVES_PER_POLL: u32 = 64;

/// One thread's part of a [`Node`](super::Node): it owns some of the links, and yields what comes
/// on them. Shard 0 also lets connections in and dials.
///
/// A shard works only inside [`Shard::poll`] and [`Events::next`]; all shards of a node have to be
/// polled. It starts no thread. Which thread polls it is known when it is polled first: it has to be
/// the same ever after, for an `io_uring` belongs to one.
///
/// To wait for other things as well, wait until its file descriptor is readable, at most for
/// [`Shard::timeout`], then poll with a timeout of zero. Who is told of changes only (edge-triggered) waits for the next
/// one from then on; what was there before was looked at. The wait may be interrupted (`EINTR`), as any may.
///
/// ```no_run
/// # use replink_transport::node::{Event, Shard};
/// # fn of(mut shard: Shard) -> std::io::Result<()> {
/// while !shard.is_stopped() {
///     let mut events = shard.poll(None)?;
///     while let Some(event) = events.next() {
///         if let Event::Frame { peer, frame, .. } = event {
///             println!("{} bytes from replica {peer}", frame.body().len());
///         }
///     }
/// }
/// # Ok(())
/// # }
/// ```
pub struct Shard<D: Driver = SystemDriver> {
    index: usize,
    driver: D,
    shared: Arc<Shared<D::Socket>>,
    control: Option<Box<Control<D>>>,
    links: Links<D::Socket>,
    /// Links whose codec may have a frame, the one that is looked at first.
    looking: VecDeque<Index>,
    receives_left: u32,
    events: VecDeque<Event<'static>>,
    /// What comes behind the events.
    parting: VecDeque<Parting<D::Socket>>,
    /// What this shard tells itself.
    local: VecDeque<Message<D::Socket>>,
    messages: Vec<Message<D::Socket>>,
    arrived: Vec<Token>,
    /// When it was last polled, in nanoseconds of the node's time.
    now: u64,
    /// Whether it is the embedder's turn before the driver waits again.
    embedder_is_next: bool,
    lane: u16,
    stopped: bool,
}

impl<D: Driver> Shard<D> {
    pub(super) fn new(
        index: usize,
        driver: D,
        shared: Arc<Shared<D::Socket>>,
        control: Option<Control<D>>,
    ) -> Self {
        let lanes = usize::from(shared.settings().mesh.lanes);
        Self {
            index,
            driver,
            shared,
            control: control.map(Box::new),
            links: Links::new(),
            looking: VecDeque::new(),
            receives_left: 0,
            events: VecDeque::new(),
            parting: VecDeque::new(),
            local: VecDeque::new(),
            messages: Vec::new(),
            arrived: Vec::new(),
            now: 0,
            embedder_is_next: false,
            lane: u16::try_from(index % lanes).unwrap_or(0),
            stopped: false,
        }
    }

    /// Which of the node's shards it is, from 0.
    pub fn index(&self) -> usize {
        self.index
    }

    /// Waits until something happens, at most for `timeout` (`None`: without end), and returns what
    /// did. Does not wait while there are events that were not taken.
    ///
    /// # Errors
    ///
    /// What the system says of its poller. The shard can be polled again.
    pub fn poll(&mut self, timeout: Option<Duration>) -> io::Result<Events<'_, D>> {
        self.shared.mailboxes.set_polling_thread(self.index);
        self.embedder_is_next = false;
        // What this thread has queued goes out with the wait. Whatever else it was told may have
        // consequences, which don't wait.
        let timeout = if self.take_messages() { Some(Duration::ZERO) } else { timeout };
        // Sends may have ended as they began: as much goes out as the system takes.
        self.take_completions();
        let now = self.driver.now();
        let wait = match timeout {
            Some(Duration::ZERO) => timeout,
            Some(timeout) => Some(self.due(now).map_or(timeout, |due| timeout.min(due))),
            None => self.due(now),
        };
        self.look_in_vain(); // the embedder may not have taken all that there was
        let driver_wait = self.shared.clocks[self.index].begin_wait(self.now, self.shared.nanos(now));
        let mut arrived = mem::take(&mut self.arrived);
        let mut waited = self.driver.wait(wait, &mut arrived);
        for _ in 0..driver_wait.catch_up_polls() {
            waited = waited.and_then(|()| self.driver.wait(Some(Duration::ZERO), &mut arrived));
        }
        self.now = self.shared.nanos(self.driver.now());
        for token in arrived.drain(..) {
            if let Some(link) = self.links.get_mut(LinkId(token.0)) {
                link.shared.activity.input_pending(driver_wait.earliest_arrival(self.now));
            }
        }
        self.arrived = arrived;
        self.shared.clocks[self.index].end_wait(driver_wait, wait, self.now);
        waited?;
        self.embedder_is_next = true;
        self.take_completions();
        self.take_messages();
        if self.control.is_some() {
            self.with_control(Control::turn);
            // What control told this shard.
            self.take_messages();
        }
        self.receives_left = RECEIVES_PER_POLL;
        Ok(Events { shard: self })
    }

    /// How long there is nothing to do unless something happens: zero when there is something now,
    /// `None` when there is no end. What its own thread sends from then on makes the file descriptor readable as well: other
    /// tasks may run there while this one waits.
    pub fn timeout(&self) -> Option<Duration> {
        self.shared.mailboxes.will_wait(self.index);
        if self.driver.is_busy() { Some(Duration::ZERO) } else { self.due(self.driver.now()) }
    }

    /// The same, for a wait of the driver's.
    fn due(&self, now: Instant) -> Option<Duration> {
        let pending = !self.events.is_empty()
            || !self.parting.is_empty()
            || !self.looking.is_empty()
            || !self.local.is_empty()
            || self.shared.mailboxes.has_messages(self.index);
        if pending {
            return Some(Duration::ZERO);
        }
        let due = self.control.as_ref().and_then(|control| control.next_timeout(now));
        due.map(|due| due.saturating_duration_since(now))
    }

    /// Queues a frame, as [`Handle::queue`] does; where `to` says nothing else it goes out on this shard's lane, its
    /// index modulo the number of lanes. The link may be any shard's.
    ///
    /// # Errors
    ///
    /// As [`Handle::queue`].
    pub fn queue(
        &self,
        to: impl Into<To>,
        header: &GenericHeader,
        body: impl Into<Bytes>,
    ) -> Result<(), SendError> {
        self.shared.queue(to.into(), self.lane, header, body.into())
    }

    /// Sends a frame at once, as [`Handle::send`] does, on the lane that [`Shard::queue`] takes.
    ///
    /// # Errors
    ///
    /// As [`Handle::queue`].
    pub fn send(
        &self,
        to: impl Into<To>,
        header: &GenericHeader,
        body: impl Into<Bytes>,
    ) -> Result<Sent, SendError> {
        self.shared.send(to.into(), self.lane, header, body.into())
    }

    /// The lane that frames go out on where nothing else is said.
    pub fn lane(&self) -> u16 {
        self.lane
    }

    /// What any thread may use of the node; sends by it go out on this shard's lane.
    pub fn handle(&self) -> Handle<D::Socket> {
        Handle::new(Arc::clone(&self.shared), self.lane)
    }

    /// Ends [`Shard::poll`], from any thread.
    pub fn waker(&self) -> Waker {
        let (shared, index) = (Arc::clone(&self.shared), self.index);
        Arc::new(move || shared.mailboxes.wake(index))
    }

    /// Wakes `task`, once, when this shard is told something before it is polled the next time; at once if it was
    /// told something already.
    ///
    /// For a task of a runtime: it is woken so by what other tasks of its thread queue without a system call. Others that wait
    /// for the file descriptor don't need it.
    pub fn wake_when_told(&self, task: &task::Waker) {
        self.shared.mailboxes.wake_on_message(self.index, task);
    }

    /// Whether [`Event::Stopped`] was said: there is nothing more to do.
    pub fn is_stopped(&self) -> bool {
        self.stopped && self.events.is_empty()
    }

    fn has_events(&self) -> bool {
        !self.events.is_empty()
    }

    /// The link that [`Shard::find_frame`] has found a frame on.
    fn looked_at(&mut self) -> Option<&mut OwnedLink<D::Socket>> {
        self.links.at_mut(*self.looking.front()?)
    }

    fn with_control(&mut self, work: impl FnOnce(&mut Control<D>, &mut D)) {
        if let Some(control) = &mut self.control {
            work(control, &mut self.driver);
            while let Some(event) = control.poll_event() {
                self.events.push_back(event);
            }
        }
    }

    /// Tells shard 0 what happened on a link.
    pub(super) fn report(&mut self, link: LinkId, report: LinkReport) {
        let command = ControlCommand::Report { link, report };
        if self.index == 0 {
            self.local.push_back(Message::Control(command));
        } else {
            self.shared.mailboxes.send_to_control(command);
        }
    }

    /// The link is of no more use.
    pub(super) fn end(&mut self, id: LinkId, reason: DownReason) {
        if let Some(link) = self.take_out(id) {
            self.lose(&link, reason);
        }
    }

    /// The same of one that was taken out.
    fn lose(&mut self, link: &OwnedLink<D::Socket>, reason: DownReason) {
        link.shared.abort();
        let _ = link.shared.failure.set(reason);
        self.report(link.shared.id(), LinkReport::Disconnected(reason));
    }

    /// Takes a link out of this shard. It stays registered as long as the link lives.
    pub(super) fn take_out(&mut self, id: LinkId) -> Option<OwnedLink<D::Socket>> {
        let (index, link) = self.links.remove(id)?;
        self.looking.retain(|&looking| looking != index);
        Some(link)
    }

    /// Does what this shard was told. Whether that was anything but to write.
    pub(super) fn take_messages(&mut self) -> bool {
        let mut other = false;
        let mut messages = mem::take(&mut self.messages);
        self.shared.mailboxes.take(self.index, &mut messages);
        for message in messages.drain(..) {
            other |= !message.is_flush();
            self.obey(message);
        }
        self.messages = messages;
        other | self.take_local()
    }

    /// What this shard has told itself so far; what it says while it listens is for the next time.
    fn take_local(&mut self) -> bool {
        let mut other = false;
        for _ in 0..self.local.len() {
            let Some(message) = self.local.pop_front() else { break };
            other |= !message.is_flush();
            self.obey(message);
        }
        other
    }

    fn obey(&mut self, message: Message<D::Socket>) {
        match message {
            Message::Shard(command) => self.handle_command(command),
            Message::Control(command) => {
                self.with_control(|control, turn| control.handle_command(command, turn))
            }
        }
    }

    fn handle_command(&mut self, command: ShardCommand<D::Socket>) {
        let Some(command) = self.shared.mailboxes.forward(self.index, command) else { return };
        match command {
            ShardCommand::Adopt { link, from } => self.adopt(*link, from),
            ShardCommand::Flush(place) => {
                place.clear_flush_request();
                self.flush(place.link);
            }
            ShardCommand::Down { link, end } => self.take_down(&link, end),
            ShardCommand::Deliver(link) => self.deliver(&link),
            ShardCommand::Close(link) => drop(self.take_out(link.id())),
            ShardCommand::Move { link, to } => self.part_with(link, to),
            ShardCommand::Export { link, pending } => self.surrender(link, pending),
            ShardCommand::Stop => {
                self.stopped = true;
                self.events.push_back(Event::Stopped);
            }
            ShardCommand::Abort => self.abandon(),
        }
    }

    /// Takes what has come to an end and is quickly done with: all but what was received on links.
    pub(super) fn take_completions(&mut self) {
        for _ in 0..COMPLETIONS_PER_POLL {
            let Some(completion) = self.driver.next() else { return };
            self.complete(completion);
        }
    }

    pub(super) fn complete(&mut self, completion: Completion<D::Socket>) {
        match completion {
            Completion::Received { token, memory, result } => match self.links.index_of(LinkId(token.0)) {
                Some(index) => self.received(index, memory, &result),
                None => self.with_control(|control, turn| {
                    control.handle_completion(Completion::Received { token, memory, result }, turn)
                }),
            },
            Completion::Sent { token, batch, result } => match self.links.get_mut(LinkId(token.0)) {
                Some(link) => {
                    link.shared.outbound.take_back(batch, result);
                    self.flush(LinkId(token.0));
                }
                None => self.with_control(|control, turn| {
                    control.handle_completion(Completion::Sent { token, batch, result }, turn)
                }),
            },
            other => self.with_control(|control, turn| control.handle_completion(other, turn)),
        }
    }

    /// Something has come on a link, or its end.
    fn received(&mut self, index: Index, memory: ReceiveMemory, result: &io::Result<usize>) {
        let Some(link) = self.links.at_mut(index) else { return };
        let is_wanted = !matches!(link.phase, Phase::Left | Phase::Discarding);
        if let Ok(len @ 1..) = *result {
            link.shared.received.count_read(len);
            self.looking.push_back(index);
            if is_wanted {
                link.inbound.take_back(memory, len);
                link.shared.activity.input_pending(self.now);
                return;
            }
        }
        if let Some(block) = memory.into_block() {
            self.driver.recycle(block);
        }
        match result {
            Ok(1..) => {}
            Ok(0) if link.phase == Phase::Left && !link.finished => {
                link.peer_finished = true;
                let id = link.shared.id();
                self.flush(id); // where sending has failed, nobody else ends it
            }
            result => {
                let id = link.shared.id();
                let failed = result.as_ref().err().map(io::Error::kind);
                // Where sending failed first, we have ended it ourselves.
                let failed = failed.or_else(|| match link.shared.outbound.ended() {
                    Some(SendCause::Failed(kind)) => Some(kind),
                    _ => None,
                });
                let loss = failed.map_or(Loss::Ended, Loss::of);
                self.end(id, DownReason::Lost(loss));
            }
        }
    }

    /// Writes what waits, and does what the queue wants done.
    pub(super) fn flush(&mut self, id: LinkId) {
        let Some(link) = self.links.get_mut(id) else { return };
        // On its way to another process: the driver does not know it any more, and would lose what it is lent.
        if link.registration.is_none() {
            return;
        }
        let shared = &link.shared;
        // What a driver has of a link nobody else writes behind: no ping either, while the embedder works (C-1).
        let loan =
            if self.embedder_is_next { shared.outbound.lend_nothing() } else { shared.outbound.lend() };
        match loan {
            Ok(Loan::Batch(batch)) => self.driver.send(Token(id.0), batch),
            Ok(Loan::Nothing(Flushed::More)) => {
                if shared.owner.request_flush() {
                    self.local.push_back(Message::Shard(ShardCommand::Flush(Arc::clone(&shared.owner))));
                }
            }
            Ok(Loan::Nothing(Flushed::Empty)) => {
                // In this order: whoever begins to wait is woken, or says so behind this.
                let drain_requested = shared.drain_requested.swap(false, Ordering::AcqRel);
                shared.capacity_waiters.wake();
                if shared.outbound.has_left() {
                    if !mem::replace(&mut link.finished, true) {
                        // Our goodbye is out: it was the last.
                        shared.socket().finish();
                    }
                    if link.peer_finished {
                        self.end(id, DownReason::Lost(Loss::Ended)); // C-3: both have said it
                    }
                    return;
                }
                // Where the peer has said its last, this end may send on until there is the next link.
                let up = matches!(link.phase, Phase::Held | Phase::Delivering | Phase::Left);
                if drain_requested && up {
                    let peer = shared.peer();
                    let drained = Event::Drained { link: id, peer: peer.replica, lane: peer.lane };
                    self.events.push_back(drained);
                }
            }
            // Whoever writes has the owner look again, if it matters that the queue is empty.
            Ok(Loan::Nothing(_)) => {}
            Err(_) if link.phase == Phase::Left => self.end(id, DownReason::Lost(Loss::Ended)),
            // What the peer has sent comes still, and then the end.
            Err(_) => {
                shared.capacity_waiters.wake();
                shared.socket().shutdown();
            }
        }
    }

    /// Looks at one link after the other until one has a frame for the embedder, which is the first of
    /// `looking` then. Whether one has; not where there is an event, or it is time to poll again.
    #[inline]
    pub(super) fn find_frame(&mut self) -> bool {
        loop {
            while let Some(&index) = self.looking.front() {
                match self.look(index) {
                    Look::Frame => return true,
                    Look::Again => {}
                    Look::Held => {
                        self.looking.pop_front();
                    }
                    Look::Done => {
                        // It may be gone, or be there once more.
                        if self.looking.front() == Some(&index) {
                            self.looking.pop_front();
                            self.looked_through(index);
                            self.receive(index);
                        }
                    }
                }
                if !self.events.is_empty() {
                    return false;
                }
            }
            if self.receives_left == 0 {
                return false;
            }
            self.receives_left -= 1;
            let Some(completion) = self.driver.next_received() else { return false };
            self.complete(completion);
        }
    }

    #[inline]
    fn look(&mut self, index: Index) -> Look {
        let Some(link) = self.links.at_mut(index) else { return Look::Done };
        if matches!(link.phase, Phase::Left | Phase::Discarding | Phase::Silenced) {
            return Look::Done;
        }
        match link.inbound.find() {
            Ok(Some(Found::Frame(command))) if link.phase == Phase::Delivering => {
                if self.shared.restricts_commands()
                    && self.shared.forbids(link.shared.peer().replica, command)
                {
                    return self.deny(index, command);
                }
                link.shared.received.count_frame();
                Look::Frame
            }
            Ok(Some(Found::Frame(_))) if link.phase == Phase::Held => {
                link.has_held = true;
                let (id, life) = (link.shared.id(), link.inbound.take_life());
                let now = self.shared.nanos(self.driver.now());
                if link.shared.activity.frame_held(life, now) {
                    self.report(id, LinkReport::PartialFrame);
                }
                Look::Held
            }
            Ok(Some(Found::Control)) => self.control_frame(index),
            Ok(Some(_)) => {
                let _ = link.inbound.take();
                Look::Again
            }
            Ok(None) => Look::Done,
            Err(error) => self.violated(index, error),
        }
    }

    /// Connections on which something was to be, and nothing was: their peers are as silent as before.
    pub(super) fn look_in_vain(&mut self) {
        while let Some(token) = self.driver.next_in_vain() {
            let index = self.links.index_of(LinkId(token.0));
            // What a link has in its codec is looked through in its turn.
            if let Some(index) = index.filter(|index| !self.looking.contains(index)) {
                self.looked_through(index);
            }
        }
    }

    /// All that had come on a link was looked through: whether there was life in it (C-1), and whether a part of a
    /// frame is left (C-2).
    fn looked_through(&mut self, index: Index) {
        // Not when it was polled: the embedder may have worked on a frame since, for longer than a peer may be silent.
        let now = self.shared.nanos(self.driver.now());
        let Some(link) = self.links.at_mut(index) else { return };
        let (life, whole) = (link.inbound.take_life(), link.inbound.is_at_frame_boundary());
        if link.shared.activity.input_decoded(life, !whole, now) {
            let id = link.shared.id();
            self.report(id, LinkReport::PartialFrame);
        }
    }

    /// Begins to receive on a link that has nothing more to give.
    fn receive(&mut self, index: Index) {
        let Some(link) = self.links.at_mut(index) else { return };
        match link.phase {
            Phase::Silenced => return,
            // To no memory of the link's: it has no more use for any.
            Phase::Left | Phase::Discarding => {
                return self.driver.receive(Token(link.shared.id().0), None, BLOCK_SIZE);
            }
            Phase::Held | Phase::Delivering | Phase::Draining => {}
        }
        let OwnedLink { inbound, shared, .. } = link;
        if let Some(block) = inbound.give_up_block() {
            self.driver.recycle(block);
        }
        let at_most = inbound.receive_max();
        let memory = (!inbound.holds_nothing()).then(|| inbound.lend());
        self.driver.receive(Token(shared.id().0), memory, at_most);
    }

    /// The peer has sent what its role may not.
    #[cold]
    fn deny(&mut self, index: Index, command: Command) -> Look {
        self.condemn(index, DownReason::Denied(command));
        Look::Done
    }

    /// The peer is at fault. Shard 0 has it told so (C-3); what it still sends is for nobody.
    fn condemn(&mut self, index: Index, reason: DownReason) {
        let Some(link) = self.links.at_mut(index) else { return };
        link.phase = Phase::Discarding;
        let _ = link.shared.failure.set(reason);
        let id = link.shared.id();
        self.report(id, LinkReport::PeerFault(reason));
    }

    #[cold]
    fn violated(&mut self, index: Index, error: InboundError) -> Look {
        let Some(link) = self.links.at_mut(index) else { return Look::Done };
        match error {
            InboundError::LateReject(reject) => {
                let id = link.shared.id();
                self.end(id, DownReason::Rejected(reject)); // H-9
            }
            error => {
                if matches!(error, InboundError::Record(_)) {
                    self.shared.counters.broken_records.count(link.shared.peer().replica);
                }
                self.condemn(index, DownReason::Lost(Loss::Violation(error)));
            }
        }
        Look::Done
    }

    fn control_frame(&mut self, index: Index) -> Look {
        let Some(link) = self.links.at_mut(index) else { return Look::Done };
        let id = link.shared.id();
        let Some(Received::Control(control)) = link.inbound.take() else { return Look::Again };
        // A block is the driver's: it is not to be dropped with what the link itself holds.
        if let Some(block) = link.inbound.give_up_block() {
            self.driver.recycle(block);
        }
        match control {
            ControlMessage::Ping { counter } => {
                link.shared.outbound.pong(counter);
                link.relax_if_quiet(self.now); // behind the answer, which is out by now
                self.shared.after_write(&link.shared);
                Look::Again
            }
            ControlMessage::Pong { echo } => {
                link.relax_if_quiet(self.now);
                if link.shared.activity.record_pong(echo) {
                    self.report(id, LinkReport::Pong);
                }
                Look::Again
            }
            ControlMessage::Goodbye(reason) => {
                link.phase = Phase::Left;
                link.last_said = Some(reason);
                self.report(id, LinkReport::Goodbye(reason));
                Look::Done
            }
        }
    }

    /// What a driver had under way for a link that goes elsewhere is the link's again.
    pub(super) fn put_back(&mut self, link: &mut OwnedLink<D::Socket>, released: Released) {
        match released.received {
            // Nobody wants that, and the link may have no room for it.
            Some((memory, _)) if matches!(link.phase, Phase::Left | Phase::Discarding) => {
                if let Some(block) = memory.into_block() {
                    self.driver.recycle(block);
                }
            }
            Some((memory, len)) => {
                if len > 0 {
                    link.shared.received.count_read(len);
                }
                link.inbound.take_back(memory, len);
            }
            None => {}
        }
        if let Some((batch, result)) = released.sent {
            link.shared.outbound.take_back(batch, result);
        }
    }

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
        shared.activity.adopted(self.shared.nanos(self.driver.now()));
        // What its owner before was to do for it, and did not get to, is done below.
        shared.owner.clear_flush_request();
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
        if to >= self.shared.mailboxes.shard_count() {
            return;
        }
        if self.links.index_of(shared.id()).is_some() {
            self.parting.push_back(Parting::Move { link: shared, to });
        } else if self.shared.routes.contains(&shared) && shared.outbound.ended().is_none() {
            // It was given to this shard, and is about to be taken in.
            self.local.push_back(Message::Shard(ShardCommand::Move { link: shared, to }));
        }
    }

    /// Does the next thing that comes behind the events, if there is one. Every event was taken.
    pub(super) fn let_part(&mut self) -> bool {
        match self.parting.pop_front() {
            None => return false,
            Some(Parting::Quiet(link)) => self.report(link, LinkReport::DownSeen),
            Some(Parting::Move { link, to }) => match link.shard() {
                owner if owner == self.index => self.give_away(&link, to),
                owner => self.shared.mailboxes.send(owner, ShardCommand::Move { link, to }),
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
        match self.shared.mailboxes.transfer(to, Box::new(link), Some(self.index)) {
            Ok(()) => self.events.push_back(Event::Released { link: id, peer, to }),
            // That shard is gone: the link stays.
            Err(link) => self.take_in(*link),
        }
    }

    /// Lets a link go to another process, with all that has not been yielded or written.
    pub(super) fn surrender(&mut self, shared: Arc<SharedLink<D::Socket>>, pending: PendingLink<D::Socket>) {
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
            shared.capacity_waiters.wake(); // who waits for room learns that there is none any more
        }
        match outbound {
            // A thread is writing; it does not take long, for the stream does not block.
            Err(TakeOutboundError::Busy) => {
                self.local.push_back(Message::Shard(ShardCommand::Export { link: shared, pending }));
            }
            Ok(outbound) => {
                if let Some(OwnedLink { inbound, .. }) = self.take_out(id) {
                    pending.give(ExportedLink { shared, inbound, outbound });
                }
            }
            Err(error) => {
                if let TakeOutboundError::Ended(SendCause::Failed(kind)) = error {
                    let _ = shared.failure.set(DownReason::Lost(Loss::of(kind))); // which nobody has reported yet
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
            link.shared.abort();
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
                return self
                    .local
                    .push_back(Message::Shard(ShardCommand::Down { link: Arc::clone(link), end }));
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
                Ending::Down(link.failure.get().copied().or(lost).unwrap_or(DownReason::HandedOver))
            }
            end => end,
        };
        self.events.push_back(match end {
            Ending::Renewed(by) => Event::Renewed { link: id, peer: peer.replica, lane: peer.lane, by },
            Ending::Down(reason) => {
                // What waits on a link that is left still goes out, or is told of later.
                let goes_on = end.is_graceful() || reason == DownReason::HandedOver;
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

impl<D: Driver> Drop for Shard<D> {
    /// Ends the links that it owns; and the node, unless that has [stopped](Shard::is_stopped): see
    /// [`Handle::lost_shard`].
    fn drop(&mut self) {
        if let Some(control) = &mut self.control {
            control.yield_nothing();
            control.tell_held_ends();
        }
        let mut links: Vec<_> = self.links.drain().map(|link| link.shared).collect();
        for parting in mem::take(&mut self.parting) {
            if let Parting::Quiet(link) = parting {
                self.shared
                    .mailboxes
                    .send_to_control(ControlCommand::Report { link, report: LinkReport::DownSeen });
            }
        }
        let told: Vec<_> =
            self.shared.mailboxes.close(self.index).into_iter().chain(self.local.drain(..)).collect();
        for message in told {
            match message {
                Message::Control(ControlCommand::HandOff(collector)) => collector.expect(0),
                Message::Control(_) => {}
                Message::Shard(command) => match self.shared.mailboxes.forward(self.index, command) {
                    Some(ShardCommand::Adopt { link, .. }) => links.push(link.shared),
                    Some(ShardCommand::Down { link, .. }) => {
                        self.shared.mailboxes.send_to_control(ControlCommand::Report {
                            link: link.id(),
                            report: LinkReport::DownSeen,
                        })
                    }
                    _ => {}
                },
            }
        }
        // In one order every time, so that a simulation can repeat itself.
        links.sort_unstable_by_key(|link| link.id());
        for link in links {
            self.shared.abort_orphan(&link);
        }
        if !self.stopped {
            self.shared.shard_lost(self.index);
        }
    }
}

impl<D: Driver + AsFd> AsFd for Shard<D> {
    /// Readable when there is something to do besides what [`Shard::timeout`] says. It stays the shard's.
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.driver.as_fd()
    }
}

impl<D: Driver + AsFd> AsRawFd for Shard<D> {
    /// As [`AsFd`], for interfaces that know numbers only: good for as long as the shard is.
    fn as_raw_fd(&self) -> RawFd {
        self.as_fd().as_raw_fd()
    }
}

impl<D: Driver> fmt::Debug for Shard<D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shard")
            .field("index", &self.index)
            .field("links", &self.links.ids().collect::<Vec<_>>())
            .finish_non_exhaustive()
    }
}

/// What is taken before a wait, and once more behind it, besides what was received on links. A send may end as it begins,
/// and before a wait the next one then begins at once: for as long as other threads queue frames there would be no end to it.
const COMPLETIONS_PER_POLL: u32 = 256;

/// What became of one look at a link.
enum Look {
    /// It has a frame for the embedder.
    Frame,
    /// It may have more.
    Again,
    /// It has a frame, and has to wait with it.
    Held,
    /// It has nothing more for now.
    Done,
}

/// What is done once the embedder has taken all events: else another shard's could hear of it before.
pub(super) enum Parting<S> {
    /// A link goes to another shard.
    Move { link: Arc<SharedLink<S>>, to: usize },
    /// It was told that a link is down: whichever comes next of the same peer and lane has its turn (C-3).
    Quiet(LinkId),
}

/// What happened on a shard, one thing after the other. What is not taken is there at the next
/// [`Shard::poll`].
#[derive(Debug)]
pub struct Events<'a, D: Driver = SystemDriver> {
    pub(super) shard: &'a mut Shard<D>,
}

impl<D: Driver> Events<'_, D> {
    /// The next event, or `None`: then it is time to poll again.
    #[expect(clippy::should_implement_trait, reason = "frames are lent, which an iterator can't")]
    pub fn next(&mut self) -> Option<Event<'_>> {
        loop {
            if self.shard.has_events() {
                return self.shard.events.pop_front();
            }
            if self.shard.let_part() {
                continue;
            }
            if self.shard.find_frame() {
                break;
            }
            if !self.shard.has_events() {
                return None;
            }
        }
        let link = self.shard.looked_at()?;
        let Peer { replica: peer, lane, .. } = *link.shared.peer();
        let id: LinkId = link.shared.id();
        match link.inbound.take() {
            Some(Received::Frame(frame)) => Some(Event::Frame { link: id, peer, lane, frame }),
            _ => None,
        }
    }
}

/// All links of a shard. Each has an index, by which it is found for each of its frames; by its id it is
/// looked up once for each wake-up.
pub(super) struct Links<S> {
    indices: HashMap<LinkId, Index, BuildHasherDefault<CountedHasher>>,
    owned: Vec<Option<OwnedLink<S>>>,
    free: Vec<Index>,
}

/// Where a link is, as long as it is there.
pub(super) type Index = usize;

impl<S> Links<S> {
    pub(super) fn new() -> Self {
        Self { indices: HashMap::default(), owned: Vec::new(), free: Vec::new() }
    }

    pub(super) fn insert(&mut self, id: LinkId, link: OwnedLink<S>) -> Index {
        let index = self.free.pop().unwrap_or_else(|| {
            self.owned.push(None);
            self.owned.len() - 1
        });
        self.owned[index] = Some(link);
        self.indices.insert(id, index);
        index
    }

    pub(super) fn remove(&mut self, id: LinkId) -> Option<(Index, OwnedLink<S>)> {
        let index = self.indices.remove(&id)?;
        let link = self.owned[index].take()?;
        self.free.push(index);
        Some((index, link))
    }

    pub(super) fn index_of(&self, id: LinkId) -> Option<Index> {
        self.indices.get(&id).copied()
    }

    pub(super) fn get_mut(&mut self, id: LinkId) -> Option<&mut OwnedLink<S>> {
        self.at_mut(self.index_of(id)?)
    }

    #[inline]
    pub(super) fn at_mut(&mut self, index: Index) -> Option<&mut OwnedLink<S>> {
        self.owned.get_mut(index)?.as_mut()
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = LinkId> {
        self.indices.keys().copied()
    }

    pub(super) fn drain(&mut self) -> impl Iterator<Item = OwnedLink<S>> {
        self.indices.clear();
        self.free.clear();
        self.owned.drain(..).flatten()
    }
}
