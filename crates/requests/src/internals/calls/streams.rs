//! [`Streams`]: the streamed replies and request bodies of one peer, in both directions (M-12).

use std::collections::{BTreeMap, VecDeque};
use std::task::{Poll, ready};
use std::time::{Duration, Instant};

use bytes::Bytes;

use crate::internals::base::{Token, TokenMap, shrink_table};
use crate::internals::context::Context;
use crate::internals::lanes::{Destination, Lanes, Waiter};
use crate::internals::recv::Window;
use crate::internals::send::QueueId;
use crate::internals::session::Session;
use crate::internals::wire::{Item, PART_WINDOW, Tag, cost_of};
use crate::mark::Key;
use crate::{ErrorKind, PeerError};

/// The window with which a stream starts, in bytes.
pub(crate) const STREAM_WINDOW: u64 = 256 * 1024;

/// The time after which the reader of a body grants credit for any part that is read (M-46). The caller's
/// time limit starts again with each grant, and a quarter of a grown window can take a slow reader much
/// longer.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

/// What a stream carries.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Content {
    /// A reply, with a window in bytes.
    Reply,
    /// A reply, with a window in parts.
    ReplyByParts,
    /// The body of a request.
    Body,
}

impl Content {
    fn cost(self, payload_len: usize) -> u64 {
        if self == Self::ReplyByParts { 1 } else { cost_of(payload_len) }
    }
}

/// Identifies a request, and its stream, on the wire.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct WireId {
    pub(crate) lane: u16,
    pub(crate) key: Key,
}

#[derive(Debug)]
struct Reader {
    wire_id: WireId,
    content: Content,
    parts: VecDeque<Bytes>,
    next_index: u32,
    /// How the stream has ended. The application gets this after the parts.
    end: Option<Result<(), PeerError>>,
    window: Window,
    /// Running totals of cost. The writer starts a part only while `received` is below `granted`.
    received: u64,
    consumed: u64,
    granted: u64,
    /// When a part that was read last caused a grant.
    granted_at: Option<Instant>,
}

impl Reader {
    /// Returns the part of the peer's budget for growth that this stream has.
    fn growth(&self) -> u64 {
        self.window.size().saturating_sub(STREAM_WINDOW)
    }

    fn is_grant_due(&self, now: Instant) -> bool {
        (self.consumed + self.window.size()).saturating_sub(self.granted) > self.window.size() / 4
            || self.content == Content::Body && self.granted_at.is_none_or(|at| at + PROGRESS_INTERVAL <= now)
    }

    /// Returns the item that lets the writer fill the window.
    fn grant(&mut self) -> Item {
        let more = u32::try_from((self.consumed + self.window.size()).saturating_sub(self.granted))
            .unwrap_or(u32::MAX);
        self.granted += u64::from(more);
        #[expect(clippy::cast_possible_truncation, reason = "the total wraps around on the wire")]
        let (tag, value) = match self.content {
            Content::Reply => (Tag::Grant, more),
            Content::ReplyByParts => (Tag::PartsRead, self.consumed as u32),
            Content::Body => (Tag::BodyGrant, more),
        };
        Item::signal(tag, self.wire_id.key, value)
    }
}

#[derive(Debug)]
struct Writer {
    wire_id: WireId,
    content: Content,
    next_index: u32,
    /// Running totals of cost.
    sent: u64,
    limit: u64,
    /// The value of the last `PartsRead`.
    parts_read: u32,
    /// The writer's last place in a wait queue. The end of the stream wakes it there too.
    place: Option<Token>,
    /// `Ok` once the last part is queued, or the reason why no more parts are taken.
    end: Option<Result<(), ErrorKind>>,
}

/// Each stream has the token of its request, and stays until the application closes it.
#[derive(Debug, Default)]
pub(crate) struct Streams {
    readers: TokenMap<Reader>,
    writers: TokenMap<Writer>,
    /// The streams that belong to the peer's requests: readers of bodies, and writers of replies.
    served: BTreeMap<WireId, Token>,
    /// The sum of [`Reader::growth`].
    growth: u64,
}

impl Streams {
    // Opening and closing.

    /// Opens the reader for a streamed reply. The request implies the first window.
    pub(crate) fn read_reply(&mut self, call: Token, wire_id: WireId) {
        self.insert_reader(call, wire_id, Content::Reply).granted = STREAM_WINDOW;
    }

    /// Makes the reader of a reply count its window in parts, and not in bytes. A responder whose status
    /// lacks the flag *extended* understands only that (M-9).
    pub(crate) fn window_by_parts(&mut self, call: Token) {
        if let Some(reader) = self.readers.get_mut(&call) {
            self.growth -= reader.growth();
            (reader.content, reader.granted) = (Content::ReplyByParts, PART_WINDOW.into());
            reader.window = Window::new(reader.granted);
        }
    }

    /// Opens the reader for the body of a peer's request, and lets the peer start.
    pub(crate) fn read_body(&mut self, request: Token, wire_id: WireId, lanes: &mut Lanes, cx: &mut Context) {
        self.served.insert(wire_id, request);
        let grant = self.insert_reader(request, wire_id, Content::Body).grant();
        lanes.signal(wire_id.lane, QueueId::Control, grant, cx);
    }

    fn insert_reader(&mut self, token: Token, wire_id: WireId, content: Content) -> &mut Reader {
        self.readers.entry(token).or_insert(Reader {
            wire_id,
            content,
            parts: VecDeque::new(),
            next_index: 0,
            end: None,
            window: Window::new(STREAM_WINDOW),
            received: 0,
            consumed: 0,
            granted: 0,
            granted_at: None,
        })
    }

    /// Opens a writer whose first window is `limit`.
    pub(crate) fn write(&mut self, token: Token, wire_id: WireId, content: Content, limit: u64) {
        if content != Content::Body {
            self.served.insert(wire_id, token);
        }
        self.writers.insert(
            token,
            Writer { wire_id, content, next_index: 0, sent: 0, limit, parts_read: 0, place: None, end: None },
        );
    }

    /// Returns the stream of the peer's request at `wire_id`.
    pub(crate) fn served(&self, wire_id: WireId) -> Option<Token> {
        self.served.get(&wire_id).copied()
    }

    pub(crate) fn served_len(&self) -> usize {
        self.served.len()
    }

    /// Ends a reader, unless it has ended. Returns whether its writer is known to have begun.
    pub(crate) fn end_reader(&mut self, token: Token, end: Result<(), PeerError>, cx: &mut Context) -> bool {
        let Some(reader) = self.readers.get_mut(&token).filter(|reader| reader.end.is_none()) else {
            return false;
        };
        reader.end = Some(end);
        cx.wake(token);
        reader.next_index > 0 || reader.content == Content::Body
    }

    /// Ends a writer, unless it has ended. Returns whether the reader may be waiting for its parts.
    pub(crate) fn end_writer(&mut self, token: Token, error: ErrorKind, cx: &mut Context) -> bool {
        let Some(writer) = self.writers.get_mut(&token).filter(|writer| writer.end.is_none()) else {
            return false;
        };
        writer.end = Some(Err(error));
        cx.wake(token);
        if let Some(place) = writer.place.take() {
            cx.wake(place);
        }
        writer.limit > 0
    }

    /// Wakes the application's reader or writer of a stream, whatever it waits for.
    pub(crate) fn wake(&self, token: Token, cx: &mut Context) {
        cx.wake(token);
        if let Some(place) = self.writers.get(&token).and_then(|writer| writer.place) {
            cx.wake(place);
        }
    }

    /// Forgets a stream that the application has dropped, and tells the peer if it belongs to the peer's
    /// request.
    pub(crate) fn close(&mut self, token: Token, lanes: &mut Lanes, cx: &mut Context) {
        self.abort_served(token, ErrorKind::Dropped, lanes, cx);
        shrink_table(&mut self.readers);
        shrink_table(&mut self.writers);
        let reader = self.readers.remove(&token).inspect(|reader| self.growth -= reader.growth());
        let wire_id =
            reader.map(|reader| reader.wire_id).or(self.writers.remove(&token).map(|writer| writer.wire_id));
        if let Some(wire_id) = wire_id.filter(|&wire_id| self.served(wire_id) == Some(token)) {
            self.served.remove(&wire_id);
        }
    }

    /// Ends the stream of a peer's request with `error`, and tells the peer.
    fn abort_served(&mut self, token: Token, error: ErrorKind, lanes: &mut Lanes, cx: &mut Context) {
        if let Some(&Reader { wire_id, content: Content::Body, .. }) = self.readers.get(&token)
            && self.end_reader(token, Err(PeerError::unanswered(token.peer(), error)), cx)
        {
            lanes.signal(wire_id.lane, QueueId::Control, Item::signal(Tag::BodyStop, wire_id.key, 0), cx);
        }
        if let Some(writer) = self.writers.get(&token).filter(|writer| writer.content != Content::Body) {
            let wire_id = writer.wire_id;
            if self.end_writer(token, error, cx) {
                // The refusal follows the parts, so that the caller gets them first.
                lanes.signal(wire_id.lane, QueueId::Parts, Item::signal(Tag::Refusal, wire_id.key, 0), cx);
            }
        }
    }

    /// Ends the streams of the peer's requests on `lane`, and tells the peer if the lane has a session.
    pub(crate) fn abort_all_served(
        &mut self,
        lane: u16,
        error: ErrorKind,
        lanes: &mut Lanes,
        cx: &mut Context,
    ) {
        let range = WireId { lane, key: Key::FIRST }..=WireId { lane, key: Key::LAST };
        let served: Vec<_> = self.served.range(range).map(|(&wire_id, &token)| (wire_id, token)).collect();
        for (wire_id, token) in served {
            self.abort_served(token, error, lanes, cx);
            self.served.remove(&wire_id);
        }
    }

    // Reading.

    /// Adds a part or, with `None`, only checks the index of a last part without a payload. Returns `false`
    /// if the part is out of order or beyond the window, or the stream has ended (M-42).
    pub(crate) fn handle_part(
        &mut self,
        token: Token,
        index: u32,
        payload: Option<Bytes>,
        cx: &mut Context,
    ) -> bool {
        let Some(reader) = self.readers.get_mut(&token).filter(|reader| reader.end.is_none()) else {
            return false;
        };
        if index != reader.next_index || reader.received >= reader.granted {
            return false;
        }
        reader.next_index = index.wrapping_add(1);
        if let Some(payload) = payload {
            reader.received += reader.content.cost(payload.len());
            reader.parts.push_back(payload);
            if reader.parts.len() == 1 {
                cx.wake(token);
            }
        }
        true
    }

    /// Takes the next part, or returns how the stream has ended. The flag says whether a grant was queued.
    pub(crate) fn poll_part(
        &mut self,
        token: Token,
        lanes: &mut Lanes,
        cx: &mut Context,
        now: Instant,
    ) -> (Poll<Result<Option<Bytes>, PeerError>>, bool) {
        let Some(reader) = self.readers.get_mut(&token) else {
            return (Poll::Ready(Err(PeerError::unanswered(token.peer(), ErrorKind::PeerDown))), false);
        };
        let Some(part) = reader.parts.pop_front() else {
            return (reader.end.clone().map_or(Poll::Pending, |end| Poll::Ready(end.map(|()| None))), false);
        };
        let cost = reader.content.cost(part.len());
        reader.consumed += cost;
        reader.window.consume(cost, reader.received - reader.consumed);
        // After its last part, the sender of a body takes grants as signs of progress.
        let needs_grants =
            reader.end.as_ref().is_none_or(|end| end.is_ok() && reader.content == Content::Body);
        let is_grant_due = needs_grants && reader.is_grant_due(now);
        if is_grant_due {
            reader.granted_at = Some(now);
            if reader.content != Content::ReplyByParts {
                self.growth -= reader.growth();
                let max = STREAM_WINDOW.saturating_add(cx.options().window_max.saturating_sub(self.growth));
                reader.window.grow_to(max.min(2 * cost)); // The writer can then send one part while one is read.
                if let Some(round_trip) = lanes.session(reader.wire_id.lane).and_then(Session::round_trip) {
                    reader.window.tune((reader.window.size(), max), round_trip, Duration::ZERO, now);
                }
                self.growth += reader.growth();
            }
            lanes.signal(reader.wire_id.lane, QueueId::Control, reader.grant(), cx);
        }
        (Poll::Ready(Ok(Some(part))), is_grant_due)
    }

    // Writing.

    /// Handles a `Grant`, a `BodyGrant` or a `PartsRead`.
    pub(crate) fn handle_grant(&mut self, token: Token, item: &Item, cx: &mut Context) {
        let Some(writer) = self.writers.get_mut(&token) else { return };
        let more = match (item.tag, writer.content) {
            (Tag::Grant, Content::Reply) | (Tag::BodyGrant, Content::Body) => item.value,
            (Tag::PartsRead, Content::ReplyByParts) => {
                item.value.wrapping_sub(std::mem::replace(&mut writer.parts_read, item.value))
            }
            _ => return,
        };
        if writer.sent >= writer.limit {
            cx.wake(token);
        }
        writer.limit = writer.limit.saturating_add(more.into());
    }

    /// Queues a part or, with `None`, the end of the stream (M-41). Ending it again does nothing.
    pub(crate) fn poll_write(
        &mut self,
        token: Token,
        payload: Option<&Bytes>,
        waiter: &mut Waiter,
        lanes: &mut Lanes,
        cx: &mut Context,
    ) -> Poll<Result<(), ErrorKind>> {
        let writer = self.writers.get_mut(&token).ok_or(ErrorKind::StreamClosed)?;
        match writer.end {
            None if !cx.phase().accepts_replies() => return Poll::Ready(Err(ErrorKind::Stopped)),
            None => {}
            Some(Ok(())) if payload.is_some() => return Poll::Ready(Err(ErrorKind::StreamClosed)),
            Some(end) => return Poll::Ready(end),
        }
        if writer.sent >= writer.limit {
            waiter.wait_for(token);
            return Poll::Pending;
        }
        let tag = match (writer.content, payload) {
            (Content::Body, Some(_)) => Tag::BodyPart,
            (Content::Body, None) => Tag::LastBodyPart,
            (_, Some(_)) => Tag::Part,
            (_, None) => Tag::LastPart,
        };
        let (WireId { lane, key }, value, len) =
            (writer.wire_id, writer.next_index, payload.map_or(0, Bytes::len));
        let item = || Item { tag, key, value, payload: payload.cloned().unwrap_or_default() };
        let offered =
            lanes.offer(Destination { lane, queue: QueueId::Parts }, len, item, Some(&mut *waiter), cx);
        writer.place = waiter.token();
        ready!(offered)?;
        writer.next_index = value.wrapping_add(1);
        writer.sent += writer.content.cost(len);
        writer.end = payload.is_none().then_some(Ok(()));
        Poll::Ready(Ok(()))
    }

    // Inspection.

    /// Returns whether a writer is open, and waits neither for credit nor in a wait queue.
    pub(crate) fn is_writable(&self, token: Token, lanes: &Lanes) -> bool {
        self.writers.get(&token).is_some_and(|writer| {
            let queue = lanes.queue(Destination { lane: writer.wire_id.lane, queue: QueueId::Parts });
            let is_waiting =
                queue.zip(writer.place).is_some_and(|(queue, place)| queue.is_notified(place) == Some(false));
            writer.end.is_none() && writer.sent < writer.limit && !is_waiting
        })
    }

    /// Returns the streamed replies that this replica has not finished.
    pub(crate) fn replies(&self) -> impl Iterator<Item = Token> {
        let open =
            self.writers.iter().filter(|(_, writer)| writer.end.is_none() && writer.content != Content::Body);
        open.map(|(&token, _)| token)
    }

    pub(crate) fn len(&self) -> usize {
        self.readers.len() + self.writers.len()
    }

    /// Returns the size of the parts that the application has not read.
    pub(crate) fn buffered(&self) -> u64 {
        self.readers.values().flat_map(|reader| &reader.parts).map(|part| cost_of(part.len())).sum()
    }

    pub(crate) fn check_invariants(&self, cx: &Context) {
        assert_eq!(self.growth, self.readers.values().map(Reader::growth).sum::<u64>());
        assert!(self.growth <= cx.options().window_max, "the streams of a peer share one budget");
        let exists = |token| self.readers.contains_key(token) || self.writers.contains_key(token);
        assert!(self.served.values().all(exists), "only open streams are indexed");
    }
}
