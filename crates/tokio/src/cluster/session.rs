//! The state of one lane to one peer, from the time a link comes up until it is lost.
//!
//! A session continues on the new link after a renewal, so a key rotation loses no message or request.

use std::time::Instant;

use bytes::Bytes;
use replink_requests::{
    AnswerLimits, Answers, Asked, PartError, Question, Reply, RequestId, Requests, Route, Stray, StreamId,
    Terms, Unsent,
};
use replink_transport::frame::{ClusterId, GenericHeader};
use replink_transport::{LinkId, SendCause};
use tokio::sync::{mpsc, oneshot};

use super::ErrorKind;
use super::credit::{ReceiveCredit, Window};
use super::inbox::Arrival;
use super::node::{AnySender, Write};
use super::outbox::{Blocked, Outbox, PeerSupport, Queue};
use super::wire::{CHUNK_SIZE, Class, Item, Kind, Malformed, Piece, REQUEST_COMMANDS, Reassembly, Status};

/// The number of requests that may await a reply on one session. Further requests wait.
const PENDING_REQUESTS_MAX: usize = 4096;

/// The number of parts of a streamed reply that may be sent but not yet read.
const STREAM_WINDOW: u32 = 8;

/// The queued cost above which senders wait.
const WAIT_THRESHOLD: u64 = 256 * 1024;

/// The queued cost above which senders that cannot wait are refused.
const QUEUE_MAX: u64 = 8 << 20;

/// The reason code in a refusal (M-7).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Refusal {
    Dropped = 0,
    BadRequest = 0x5250_0001,
    Unavailable = 0x5250_0002,
}

impl Refusal {
    fn error(code: u32) -> ErrorKind {
        match code {
            _ if code == Self::BadRequest as u32 => ErrorKind::BadRequest,
            _ if code == Self::Unavailable as u32 => ErrorKind::Refused,
            _ => ErrorKind::Dropped,
        }
    }
}

/// The channel to the future that awaits a reply.
#[derive(Debug)]
pub(super) enum Waiter {
    Single(oneshot::Sender<Result<Bytes, ErrorKind>>),
    /// [`STREAM_WINDOW`] bounds this channel. It closes after the last part or an error.
    Stream(mpsc::UnboundedSender<Result<Bytes, ErrorKind>>),
}

impl Waiter {
    /// Delivers the last result. The future may have been dropped just now, so a failure is ignored.
    fn finish(self, result: Result<Bytes, ErrorKind>) {
        match self {
            Self::Single(sender) => drop(sender.send(result)),
            Self::Stream(sender) => drop(sender.send(result)),
        }
    }
}

/// How a sender treats a queue that is filling up.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum WhenFull {
    Wait,
    Fail,
}

/// The fixed parameters of a session.
#[derive(Clone, Copy, Debug)]
pub(super) struct SessionSettings {
    /// A nonzero number that no other session of this replica has.
    pub(super) id: u64,
    pub(super) cluster: ClusterId,
    pub(super) payload_max: usize,
}

pub(super) struct Session {
    settings: SessionSettings,
    /// The route of the first link. `requests` and `answers` always use it, so they need not handle renewals.
    route: Route,
    /// The current link.
    link: LinkId,
    /// `None` if the link had already been replaced when its `Up` event was handled.
    sender: Option<Box<dyn AnySender>>,
    outbox: Outbox,
    reassembly: Reassembly,
    requests: Requests<Waiter>,
    answers: Answers,
    /// The number of received requests whose reply has not begun.
    open_questions: usize,
    /// The last status from the peer.
    peer_status: Option<Status>,
    /// Whether a request or reply that is not a bulk transfer has been queued since the last flush.
    is_caller_waiting: bool,
    /// Whether a status must be sent even if no limit has grown.
    is_status_due: bool,
    /// Whether this process is about to hand off its links (M-8).
    is_handing_off: bool,
}

impl Session {
    pub(super) fn new(settings: SessionSettings, route: Route, sender: Option<Box<dyn AnySender>>) -> Self {
        Self {
            settings,
            route,
            link: route.link,
            sender,
            outbox: Outbox::new(settings.cluster, settings.payload_max, route.lane == 0),
            reassembly: Reassembly::default(),
            requests: Requests::new(REQUEST_COMMANDS, settings.cluster, settings.id, PENDING_REQUESTS_MAX),
            answers: Answers::new(REQUEST_COMMANDS, AnswerLimits::default()),
            open_questions: 0,
            peer_status: None,
            is_caller_waiting: false,
            is_status_due: true,
            is_handing_off: false,
        }
    }

    /// Returns the route that identifies this session.
    pub(super) fn route(&self) -> Route {
        self.route
    }

    pub(super) fn link(&self) -> LinkId {
        self.link
    }

    pub(super) fn payload_max(&self) -> usize {
        self.settings.payload_max
    }

    /// Continues on the link that has replaced the current one.
    pub(super) fn renew(&mut self, link: LinkId, sender: Option<Box<dyn AnySender>>, payload_max: usize) {
        (self.link, self.sender, self.settings.payload_max) = (link, sender, payload_max);
        self.outbox.set_payload_max(payload_max);
    }

    /// Returns whether nothing is queued and no request is in flight in either direction.
    pub(super) fn is_idle(&self) -> bool {
        let awaits_peer =
            self.is_handing_off && self.peer_status.is_some_and(|status| !status.ready_for_hand_off);
        let in_flight = self.requests.pending() + self.open_questions + self.answers.streams();
        self.outbox.is_empty() && in_flight == 0 && !awaits_peer
    }

    pub(super) fn is_caller_waiting(&self) -> bool {
        self.is_caller_waiting
    }

    pub(super) fn set_handing_off(&mut self, is_handing_off: bool) {
        (self.is_handing_off, self.is_status_due) = (is_handing_off, true);
        if let Some(status) = &mut self.peer_status {
            status.ready_for_hand_off = false;
        }
    }

    /// Gives up the work that a hand-off's grace period did not finish.
    #[cfg(target_os = "linux")]
    pub(super) fn abandon_for_hand_off(&mut self) {
        if self.outbox.queued(Queue::Ordered) + self.outbox.queued(Queue::Bulk) > 0 {
            // M-8: without the flag, the peer reports the successor's session as a reconnect.
            self.set_handing_off(false);
        }
        self.abort_requests(ErrorKind::Stopped);
    }

    /// Fails every request that awaits a reply, and aborts every streamed reply.
    pub(super) fn abort_requests(&mut self, error: ErrorKind) {
        self.requests.cancel_all().into_iter().for_each(|(_, waiter)| waiter.finish(Err(error)));
        let enqueue = enqueue_control(&mut self.outbox, Queue::BulkReplies, self.settings.payload_max);
        self.answers.break_off_all(Refusal::Dropped as u32, enqueue);
    }

    // Sending.

    /// Passes the status and as many queued items as possible to the link.
    ///
    /// If the link is [`Blocked`], its next event is `Drained`, `Renewed` or `Down`, and the caller tries again.
    pub(super) fn flush(&mut self, credit: &mut ReceiveCredit, write: Write) -> Result<(), Blocked> {
        self.is_caller_waiting = false;
        self.requests.flush(enqueue_control(&mut self.outbox, Queue::Replies, self.settings.payload_max));
        // M-1: the status goes first, because a request before it would tell the peer that this end is no cluster.
        self.flush_status(credit, write)?;
        let (was_ready, sender) = (self.is_ready_for_hand_off(), self.sender.as_deref());
        let flushed =
            self.outbox.flush(&mut |header: &GenericHeader, body| transmit(sender, header, body, write));
        self.is_status_due |= was_ready != self.is_ready_for_hand_off();
        flushed.and_then(|()| self.flush_status(credit, write))
    }

    fn flush_status(&mut self, credit: &mut ReceiveCredit, write: Write) -> Result<(), Blocked> {
        let needs_credit = self.outbox.support == PeerSupport::Full && self.outbox.credit.is_update_due();
        if self.is_status_due || needs_credit || (self.peer_status.is_some() && credit.is_update_due()) {
            let status = Status {
                session: self.settings.id,
                echo: self.peer_status.map_or(0, |status| status.session),
                sent: self.outbox.credit.sent,
                limits: credit.limits(),
                handing_off: self.is_handing_off,
                ready_for_hand_off: self.is_ready_for_hand_off(),
            };
            transmit(self.sender.as_deref(), &status.header(self.settings.cluster), Bytes::new(), write)?;
            credit.mark_announced();
            self.outbox.credit.announced = status.sent;
            self.is_status_due = false;
        }
        Ok(())
    }

    /// M-8: returns whether the peer's successor will get only frames that it understands.
    fn is_ready_for_hand_off(&self) -> bool {
        self.outbox.support == PeerSupport::HandingOff && !self.outbox.is_mid_transfer()
    }

    /// Checks that `queue` can take a payload of `len` bytes now.
    #[inline]
    fn check_capacity(&self, queue: Queue, len: usize, when_full: WhenFull) -> Result<(), ErrorKind> {
        let limit = if when_full == WhenFull::Wait { WAIT_THRESHOLD } else { QUEUE_MAX };
        match self.outbox.queued(queue) {
            _ if len > self.settings.payload_max => Err(ErrorKind::TooLarge),
            queued if queued >= limit => Err(ErrorKind::QueueFull),
            _ => Ok(()),
        }
    }

    /// Queues a message, and takes `payload` if that succeeds.
    #[inline]
    pub(super) fn send(
        &mut self,
        queue: Queue,
        payload: &mut Bytes,
        when_full: WhenFull,
    ) -> Result<(), ErrorKind> {
        self.check_capacity(queue, payload.len(), when_full)?;
        self.outbox.push(queue, Item::message(std::mem::take(payload)));
        Ok(())
    }

    /// Queues a request, and takes `waiter` if that succeeds. The caller cancels the request at `deadline`.
    pub(super) fn request(
        &mut self,
        queue: Queue,
        payload: &Bytes,
        deadline: Instant,
        waiter: &mut Option<Waiter>,
    ) -> Result<RequestId, ErrorKind> {
        self.check_capacity(queue, payload.len(), WhenFull::Wait)?;
        let taken = waiter.take().expect("a request is queued only once");
        let window = if matches!(taken, Waiter::Stream(_)) { STREAM_WINDOW } else { 0 };
        let mut header = self.blank_header();
        match self.requests.start(self.route, &mut header, Terms::until(deadline).parts(window), taken) {
            Ok(request) => {
                self.outbox.push(queue, Item::marked(&header, payload.clone()));
                self.is_caller_waiting |= queue == Queue::Ordered;
                Ok(request)
            }
            Err(too_many) => {
                *waiter = Some(too_many.0);
                Err(ErrorKind::QueueFull)
            }
        }
    }

    pub(super) fn cancel(&mut self, request: RequestId) {
        self.requests.cancel(request);
    }

    /// Reports that the application has read one part of a streamed reply.
    pub(super) fn consume_part(&mut self, request: RequestId) {
        self.requests.consumed(request);
    }

    // Replying.

    /// Queues a reply, and takes `question` if that succeeds.
    pub(super) fn reply(
        &mut self,
        question: &mut Option<Question>,
        payload: &Bytes,
    ) -> Result<(), ErrorKind> {
        let queue = if payload.len() > CHUNK_SIZE { Queue::BulkReplies } else { Queue::Replies };
        self.check_capacity(queue, payload.len(), WhenFull::Wait)?;
        let question = question.take().expect("a request is answered only once");
        self.open_questions -= 1;
        self.is_caller_waiting |= queue == Queue::Replies;
        let (header, enqueue) = (self.blank_header(), enqueue(&mut self.outbox, queue));
        let answered = self.answers.answer(question, header, payload.clone(), enqueue);
        debug_assert!(answered.is_ok(), "the outbox accepts every reply");
        Ok(())
    }

    pub(super) fn refuse(&mut self, question: Question, reason: Refusal) {
        self.open_questions -= 1;
        let enqueue = enqueue_control(&mut self.outbox, Queue::Replies, self.settings.payload_max);
        // If the peer is not reading, the refusal is dropped and its request times out.
        let _ = self.answers.refuse(question, reason as u32, enqueue);
    }

    /// Starts a streamed reply, and takes `question` if that succeeds.
    pub(super) fn start_stream(&mut self, question: &mut Option<Question>) -> Result<StreamId, ErrorKind> {
        let taken = question.take().expect("a request is answered only once");
        let stream = self.answers.stream(taken).map_err(|returned| {
            *question = Some(returned);
            ErrorKind::StreamClosed
        })?;
        self.open_questions -= 1;
        Ok(stream)
    }

    /// Queues a part of a streamed reply. `None` ends the stream.
    pub(super) fn send_part(&mut self, stream: StreamId, payload: Option<&Bytes>) -> Result<(), ErrorKind> {
        let body = payload.cloned().unwrap_or_default();
        self.check_capacity(Queue::BulkReplies, body.len(), WhenFull::Wait)?;
        let (header, enqueue) = (self.blank_header(), enqueue(&mut self.outbox, Queue::BulkReplies));
        self.answers.part(stream, header, body, payload.is_none(), enqueue).map_err(|error| match error {
            PartError::Wait(_) => ErrorKind::QueueFull,
            _ => ErrorKind::StreamClosed,
        })
    }

    pub(super) fn abort_stream(&mut self, stream: StreamId) {
        let enqueue = enqueue_control(&mut self.outbox, Queue::BulkReplies, self.settings.payload_max);
        let _ = self.answers.break_off(stream, Refusal::Dropped as u32, enqueue);
    }

    /// Returns a header for `replink-requests` to write its command and mark into.
    fn blank_header(&self) -> GenericHeader {
        GenericHeader::new(self.settings.cluster, REQUEST_COMMANDS.request(), 0)
    }

    // Receiving.

    /// Handles a status. Returns `true` if the peer has lost frames, so that the link counts as failed.
    pub(super) fn handle_status(&mut self, status: Status, credit: &mut ReceiveCredit) -> bool {
        let previous = self.peer_status.replace(status);
        let is_new_session = previous.is_none_or(|previous| previous.session != status.session);
        // M-3: the peer saw a link fail that this end saw renewed.
        let was_reset = is_new_session && previous.is_some_and(|previous| !previous.handing_off);
        if was_reset {
            for (_, waiter) in self.requests.link_down(self.route.link) {
                waiter.finish(Err(ErrorKind::PeerDown));
            }
            self.answers.link_down(self.route.link);
        }
        if is_new_session {
            self.reassembly = Reassembly::default();
            self.outbox.restart_transfer();
        }
        credit.synchronize(status.sent);
        self.outbox.credit.limits = if status.echo == self.settings.id { status.limits } else { [0; 3] };
        let support = if status.handing_off { PeerSupport::HandingOff } else { PeerSupport::Full };
        self.is_status_due |= is_new_session || support != self.outbox.support;
        self.outbox.support = support;
        was_reset
    }

    /// Handles a piece, and returns its item if it is now complete.
    pub(super) fn handle_piece(
        &mut self,
        piece: Piece,
        credit: &mut ReceiveCredit,
    ) -> Result<Option<Item>, Malformed> {
        credit.count_received(Window::Pieces, piece.cost());
        self.reassembly.push(piece, self.settings.payload_max)
    }

    /// Handles an item, and returns it if it is for the application's inbox.
    #[inline]
    pub(super) fn handle_item(&mut self, item: Item) -> Option<Arrival> {
        match item.kind {
            Kind::Message => Some(Arrival { payload: item.payload, question: None }),
            Kind::Request | Kind::Reply => self.handle_marked(item),
        }
    }

    #[inline(never)] // Keeps the path of a message short.
    fn handle_marked(&mut self, item: Item) -> Option<Arrival> {
        if self.outbox.support == PeerSupport::Unknown {
            self.outbox.support = PeerSupport::Plain; // M-2
        }
        let header = item.header(self.settings.cluster, Class::Ordered);
        if item.kind == Kind::Reply {
            self.handle_reply(&header, item.payload);
            return None;
        }
        // The table itself handles window updates and stops.
        let Ok(Asked::Question(question)) = self.answers.take(self.route, &header) else { return None };
        self.open_questions += 1;
        Some(Arrival { payload: item.payload, question: Some(Box::new(question)) })
    }

    fn handle_reply(&mut self, header: &GenericHeader, payload: Bytes) {
        match self.requests.take(self.route, header) {
            Ok(Reply::Part { waiter: Waiter::Stream(parts), .. }) => drop(parts.send(Ok(payload))),
            // M-7: an empty last part only ends the stream.
            Ok(Reply::Last { .. }) if payload.is_empty() => {}
            Ok(Reply::Whole(waiter) | Reply::Last { waiter, .. }) => waiter.finish(Ok(payload)),
            Ok(Reply::Refused { reason, waiter }) => waiter.finish(Err(Refusal::error(reason))),
            Ok(Reply::Broken { waiter }) => waiter.finish(Err(ErrorKind::Dropped)),
            // The reply is for an earlier session or for the process before a hand-off.
            Err(Stray::Foreign) => self.requests.disown(self.route, header),
            // The request was cancelled or has timed out.
            Ok(_) | Err(_) => {}
        }
    }
}

fn transmit(
    sender: Option<&dyn AnySender>,
    header: &GenericHeader,
    body: Bytes,
    write: Write,
) -> Result<(), Blocked> {
    match sender.ok_or(Blocked)?.transmit(header, body, write) {
        Ok(()) => Ok(()),
        // A reload has lowered the frame limit or changed this replica's role since the item was queued. The
        // frame can never be sent.
        Err(error) if error.is_misuse() => {
            tracing::error!("{error}");
            Ok(())
        }
        Err(_) => Err(Blocked),
    }
}

/// Returns a function with which `replink-requests` adds a frame to `queue`. The caller has checked the capacity.
fn enqueue(
    outbox: &mut Outbox,
    queue: Queue,
) -> impl FnMut(Route, &GenericHeader, Bytes) -> Result<(), Unsent> {
    move |_, header, body| {
        outbox.push(queue, Item::marked(header, body));
        Ok(())
    }
}

/// Like [`enqueue`], for refusals and flow-control frames. They cannot wait, so they have a higher limit, which
/// only a peer that has stopped reading reaches.
fn enqueue_control(
    outbox: &mut Outbox,
    queue: Queue,
    payload_max: usize,
) -> impl FnMut(Route, &GenericHeader, Bytes) -> Result<(), Unsent> {
    move |route, header, body| match outbox.queued(queue) {
        bytes if bytes > QUEUE_MAX + payload_max as u64 => {
            Err(Unsent::Refused(SendCause::Backpressure { frames: 0, bytes }))
        }
        _ => enqueue(outbox, queue)(route, header, body),
    }
}
