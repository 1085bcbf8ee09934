//! [`OpenRequests`]: the requests of one peer whose reply has not begun.

use std::task::{Poll, ready};
use std::time::{Duration, Instant};

use bytes::Bytes;
use rustc_hash::FxHashMap;

use super::calls::{Around, Mode};
use super::context::{Context, Token};
use super::item::{Class, Item, Tag};
use super::lanes::{Lanes, Turn};
use super::options::{PENDING_REQUESTS_MAX, URGENT_PAYLOAD_MAX};
use super::outbox::QueueId;
use super::streams::{Address, Content, STREAM_WINDOW};
use super::wire::CHUNK_SIZE;
use crate::{ErrorKind, PeerError};

/// The most streams that one peer's requests may have. A caller has fewer requests in flight, but may have
/// abandoned some.
const SERVED_STREAMS_MAX: usize = 4 * PENDING_REQUESTS_MAX;

/// Why a request gets no reply. The values are the codes on the wire.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reason {
    /// The application has dropped the request.
    Dropped = 0,
    /// The application never saw it, because it could not be decoded.
    BadRequest = 0x5250_0001,
    /// The application never saw it, because this replica is stopping or overloaded.
    Unavailable = 0x5250_0002,
}

impl Reason {
    /// Returns the caller's error for a code.
    pub(super) fn error(code: u32) -> ErrorKind {
        match code {
            _ if code == Self::BadRequest as u32 => ErrorKind::BadRequest,
            _ if code == Self::Unavailable as u32 => ErrorKind::Refused,
            _ => ErrorKind::Dropped,
        }
    }

    /// Sends the refusal of the request at `address`.
    pub(super) fn send(self, address: Address, lanes: &mut Lanes, cx: &mut Context) {
        lanes.signal(
            address.lane,
            QueueId::Control,
            Item::signal(Tag::Refusal, address.key, self as u32),
            cx,
        );
    }
}

#[derive(Debug)]
struct OpenRequest {
    address: Address,
    class: Class,
    /// The tag and the value with which the request arrived, and the time.
    tag: Tag,
    value: u32,
    arrived: Instant,
}

#[derive(Debug, Default)]
pub(super) struct OpenRequests(FxHashMap<Token, OpenRequest>);

impl OpenRequests {
    /// Registers a request that has arrived, and returns what it streams.
    #[inline]
    pub(super) fn insert(
        &mut self,
        token: Token,
        (lane, class): (u16, Class),
        item: &Item,
        now: Instant,
    ) -> Mode {
        let Item { tag, key, value, .. } = *item;
        self.0.insert(token, OpenRequest { address: Address { lane, key }, class, tag, value, arrived: now });
        match (tag, value) {
            (Tag::StreamRequest, _) | (Tag::Request, 1..) => Mode::Stream,
            (Tag::PushRequest, _) => Mode::Push,
            _ => Mode::Single,
        }
    }

    /// Returns how long the caller will still wait at most, if it has said so (M-13).
    pub(super) fn remaining(&self, token: Token, now: Instant) -> Option<Duration> {
        // The caller has got an error for a request that is gone.
        let Some(request) = self.0.get(&token) else { return Some(Duration::ZERO) };
        let waited = now.saturating_duration_since(request.arrived);
        let is_known = request.tag != Tag::Request && request.value != u32::MAX;
        is_known.then(|| Duration::from_millis(request.value.into()).saturating_sub(waited))
    }

    /// Queues the reply. Returns whether it goes ahead of bulk.
    #[inline]
    pub(super) fn poll_reply(
        &mut self,
        token: Token,
        payload: &mut Bytes,
        turn: Option<&mut Turn>,
        lanes: &mut Lanes,
        cx: &mut Context,
    ) -> Poll<Result<bool, ErrorKind>> {
        let OpenRequest { address: Address { lane, key }, class, .. } =
            *self.0.get(&token).ok_or(ErrorKind::PeerDown)?;
        let queue = match payload.len() {
            ..=URGENT_PAYLOAD_MAX if class == Class::Urgent => QueueId::Control,
            ..=CHUNK_SIZE => QueueId::Replies,
            _ => QueueId::Parts,
        };
        let len = payload.len();
        let item = || Item { tag: Tag::Reply, key, value: 0, payload: std::mem::take(payload) };
        ready!(lanes.offer((lane, queue), len, item, turn, cx))?;
        self.0.remove(&token);
        Poll::Ready(Ok(queue != QueueId::Parts))
    }

    /// Tells the caller that there will be no reply. Does nothing if the request is gone.
    pub(super) fn refuse(&mut self, token: Token, reason: Reason, lanes: &mut Lanes, cx: &mut Context) {
        if let Some(request) = self.0.remove(&token) {
            reason.send(request.address, lanes, cx);
        }
    }

    /// Starts a streamed reply, which takes the request's place.
    pub(super) fn stream_reply(&mut self, token: Token, around: &mut Around<'_>) -> Result<(), ErrorKind> {
        let request = self.0.get(&token).ok_or(ErrorKind::PeerDown)?;
        let (content, limit) = match (request.tag, request.value) {
            (Tag::StreamRequest, _) => (Content::Reply, STREAM_WINDOW),
            (Tag::Request, parts @ 1..) => (Content::ReplyByParts, parts.into()),
            _ => return Err(ErrorKind::StreamClosed),
        };
        check_stream_capacity(request.address, around)?;
        around.streams.write(token, request.address, content, limit);
        self.0.remove(&token);
        Ok(())
    }

    /// Starts to read the request's body. The request stays open.
    pub(super) fn read_body(&self, token: Token, around: &mut Around<'_>) -> Result<(), ErrorKind> {
        let request = self.0.get(&token).ok_or(ErrorKind::PeerDown)?;
        if request.tag != Tag::PushRequest {
            return Err(ErrorKind::StreamClosed);
        }
        check_stream_capacity(request.address, around)?;
        around.streams.read_body(token, request.address, around.lanes, around.cx);
        Ok(())
    }

    /// Handles an item with which the caller continues or ends a stream.
    pub(super) fn handle_stream_item(lane: u16, item: Item, Around { streams, cx, .. }: &mut Around<'_>) {
        // The stream may have ended while the item was in flight.
        let Some(token) = streams.served(Address { lane, key: item.key }) else { return };
        let broken = || Err(PeerError::unanswered(token.peer(), ErrorKind::Dropped));
        match item.tag {
            Tag::Grant | Tag::PartsRead => streams.handle_grant(token, &item, cx),
            Tag::Stop => _ = streams.end_writer(token, ErrorKind::StreamClosed, cx),
            Tag::BodyPart | Tag::LastBodyPart => {
                let is_last = item.tag == Tag::LastBodyPart;
                let payload = Some(item.payload).filter(|payload| !is_last || !payload.is_empty());
                if !streams.handle_part(token, item.value, payload, cx) {
                    streams.end_reader(token, broken(), cx);
                } else if is_last {
                    streams.end_reader(token, Ok(()), cx);
                }
            }
            Tag::BodyAbort => _ = streams.end_reader(token, broken(), cx),
            _ => {}
        }
    }

    /// Forgets the requests on `lane` whose caller no longer waits. With `only_streams`, the others can still be
    /// answered, although their replies are discarded.
    pub(super) fn forget(&mut self, lane: u16, only_streams: bool) {
        let is_single = |request: &OpenRequest| {
            matches!((request.tag, request.value), (Tag::TimedRequest, _) | (Tag::Request, 0))
        };
        self.0.retain(|_, request| request.address.lane != lane || only_streams && is_single(request));
    }

    /// Refuses every request.
    pub(super) fn refuse_all(&mut self, reason: Reason, lanes: &mut Lanes, cx: &mut Context) {
        let mut tokens: Vec<_> = self.0.keys().copied().collect();
        tokens.sort_unstable();
        for token in tokens {
            self.refuse(token, reason, lanes, cx);
        }
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }
}

fn check_stream_capacity(address: Address, around: &Around<'_>) -> Result<(), ErrorKind> {
    let is_free =
        around.streams.served(address).is_none() && around.streams.served_len() < SERVED_STREAMS_MAX;
    if is_free { Ok(()) } else { Err(ErrorKind::StreamClosed) }
}
