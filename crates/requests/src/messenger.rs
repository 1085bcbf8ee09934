//! [`Messenger`]: the message layer for the links of one shard.

use std::collections::VecDeque;
use std::task::Poll;
use std::time::{Duration, Instant};

use bytes::Bytes;
use replink_frame::ReplicaId;
use replink_transport::driver::Driver;
use replink_transport::node::{Event, Events, Shard};

use crate::internals::{
    COMMAND, CallOptions, Class, Delivery, Layer, Mode, Options, Reason, Token, deadline_after,
};
use crate::{PeerError, RequestId};

/// The bytes after which [`Messenger::handle_events`] lets the application run. The application then takes the payloads
/// while they are in the cache, and the allocator reuses their memory.
const RECEIVE_BATCH_BYTES: usize = 64 * 1024;

/// The most full batches in a row that delay a request's timeout, because its reply may be in the input behind them.
const CATCH_UP_BATCHES: u32 = 64;

/// Messages, requests and broadcasts with flow control, for a thread-per-core server. It speaks the same wire as
/// `replink_tokio::Cluster`, and gives the same promise: an accepted message arrives once and in its order, or both
/// ends get [`Received::PeerDown`].
///
/// Create one for each shard that has links. It serves the links that its shard owns, and takes no lock of its own.
/// It sends on the shard's [default lane](Shard::lane). A link that moves between shards counts as a reconnect.
///
/// It has no streams. A caller that asks for a streamed reply gets one part, and a request with a streamed body fails
/// with `BadRequest`.
///
/// ```no_run
/// use replink_requests::{Messenger, Received};
/// use replink_transport::Shard;
///
/// fn echo(mut shard: Shard) -> std::io::Result<()> {
///     let mut messenger = Messenger::new(&mut shard);
///     while !shard.is_stopped() {
///         let events = shard.poll(messenger.flush())?;
///         messenger.handle_events(events, |_other_event| {});
///         while let Some(received) = messenger.recv() {
///             if let Received::Request(payload, request) = received {
///                 let _ = messenger.reply(request, payload); // If it fails, so does the caller's request.
///             }
///         }
///     }
///     Ok(())
/// }
/// ```
#[derive(Debug)]
pub struct Messenger {
    layer: Layer,
    /// The requests that have ended, and the peers that have capacity again.
    ready: VecDeque<Token>,
    /// The time of the last flush that found no input left over from the poll before it.
    last_flush: Option<Instant>,
    /// Whether a batch was full since the last flush, so that input may be left over.
    is_batch_full: bool,
    /// The number of flushes since `last_flush`.
    full_batches: u32,
}

/// An item from [`Messenger::recv`].
#[derive(Debug)]
#[non_exhaustive]
pub enum Received {
    /// A one-way message, and the replica that sent it.
    Message(ReplicaId, Bytes),
    /// A request, to be passed to [`Messenger::reply`] or [`Messenger::refuse`].
    Request(Bytes, OpenRequest),
    /// The result of a [`Messenger::request`]. Every request gets exactly one.
    Reply(RequestId, Result<Bytes, PeerError>),
    /// A link to the peer is up. It may have restarted, or missed messages while it was down.
    PeerUp(ReplicaId),
    /// The link to the peer is down. Messages in either direction may have been lost.
    PeerDown(ReplicaId),
    /// A queue for the peer that was full has capacity again.
    Drained(ReplicaId),
}

/// The right to answer one request. Until it is used, the caller waits, and so does a shutdown.
#[derive(PartialEq, Eq, Debug)]
#[must_use = "the caller is waiting for a reply"]
pub struct OpenRequest(Token);

impl OpenRequest {
    /// Returns the replica that sent the request.
    pub fn peer(&self) -> ReplicaId {
        self.0.peer()
    }
}

impl Messenger {
    /// Creates the messenger of `shard`. Call this before the shard is first polled.
    pub fn new<D: Driver>(shard: &mut Shard<D>) -> Self {
        let options = Options::default();
        let host = shard.handle().attach_layer(COMMAND, options.removal_grace);
        let now = host.now();
        Self {
            layer: Layer::new(host, options, shard.lane(), shard.random(), now),
            ready: VecDeque::new(),
            last_flush: None,
            is_batch_full: false,
            full_batches: 0,
        }
    }

    /// Handles the events of one poll, and passes to `on_event` those that [`Messenger::handle_event`] returns.
    ///
    /// It stops after 64 KiB of frames, so that [`Messenger::recv`] yields the payloads while they are in the cache.
    /// The next poll returns the other events without waiting.
    #[inline]
    pub fn handle_events<D: Driver>(
        &mut self,
        mut events: Events<'_, D>,
        mut on_event: impl FnMut(Event<'_>),
    ) {
        let mut received = 0;
        while received < RECEIVE_BATCH_BYTES {
            let Some(event) = events.next() else { return };
            if let Event::Frame { frame, .. } = &event {
                received += frame.header().size.get() as usize;
            }
            if let Some(event) = self.handle_event(event) {
                on_event(event);
            }
        }
        self.is_batch_full = true;
    }

    /// Handles one event of the shard. The messenger must get every event, in order. [`Messenger::handle_events`] is
    /// faster under load.
    ///
    /// Returns the event, unless it is a frame with the command `REQUEST`, `REPLY` or 247. Other commands remain
    /// free for your own frames.
    #[inline]
    pub fn handle_event<'a>(&mut self, event: Event<'a>) -> Option<Event<'a>> {
        self.layer.handle_event(event, self.layer.node_time())
    }

    /// Takes the next item. A peer can send about one window more than has been taken, and then waits.
    #[inline]
    pub fn recv(&mut self) -> Option<Received> {
        self.ready.extend(self.layer.take_ready());
        while let Some(token) = self.ready.pop_front() {
            if token == Token::capacity(token.peer()) {
                return Some(Received::Drained(token.peer()));
            }
            if let Some(result) = self.layer.take_result(token) {
                return Some(Received::Reply(RequestId(token.number()), result));
            }
        }
        loop {
            return Some(match self.layer.take_delivery()? {
                Delivery::Message(peer, payload) => Received::Message(peer, payload),
                // A reply would tell the caller that its body has been read.
                Delivery::Request(token, Mode::Push, _) => {
                    self.layer.refuse(token, Reason::BadRequest);
                    continue;
                }
                Delivery::Request(token, _, payload) => Received::Request(payload, OpenRequest(token)),
                Delivery::Up(peer) => Received::PeerUp(peer),
                Delivery::Down(peer) => Received::PeerDown(peer),
            });
        }
    }

    /// Passes the queued items to the shard, and runs the timers. Call this before each poll of the shard.
    ///
    /// Returns the longest time for which that poll may wait. It is zero if there are new results to receive.
    pub fn flush(&mut self) -> Option<Duration> {
        let (now, had_deliveries) = (self.layer.node_time(), self.layer.has_deliveries());
        self.record_input_read(now);
        self.layer.flush(now);
        self.layer.take_unwritten().for_each(|link| link.request_write());
        self.layer.take_deferred().run();
        let count = self.ready.len();
        self.ready.extend(self.layer.take_ready());
        if self.ready.len() > count || self.layer.has_deliveries() && !had_deliveries {
            return Some(Duration::ZERO);
        }
        self.layer.timeout().map(|timeout| timeout.saturating_duration_since(now))
    }

    /// Tells the layer that the polls since `last_flush` have read what had arrived by then, unless input is left over.
    fn record_input_read(&mut self, now: Instant) {
        if std::mem::take(&mut self.is_batch_full) && self.full_batches < CATCH_UP_BATCHES {
            self.full_batches += 1;
            return;
        }
        self.full_batches = 0;
        self.layer.handle_input_read(self.last_flush.replace(now));
    }

    /// Queues a message.
    ///
    /// # Errors
    ///
    /// Fails if the peer is down or not in the roster, or if the message cannot be sent at all. If 8 MiB of its
    /// class already wait for the peer, it fails with `QueueFull`, and [`Received::Drained`] or
    /// [`Received::PeerDown`] follows.
    #[inline]
    pub fn send(&mut self, peer: ReplicaId, class: Class, message: Bytes) -> Result<(), PeerError> {
        self.layer.try_send(peer, class, message)
    }

    /// Queues a message for every peer in the roster. Returns the error of each peer that will not get it.
    ///
    /// A peer whose link belongs to another shard counts as down.
    pub fn broadcast(&mut self, class: Class, message: &Bytes) -> Vec<PeerError> {
        self.layer.broadcast(class, message)
    }

    /// Queues a request. Its result arrives as [`Received::Reply`] with the returned ID, within `timeout`.
    ///
    /// # Errors
    ///
    /// The same as [`Messenger::send`]. The queue is also full while 4,096 requests to the peer are in flight.
    #[inline]
    pub fn request(
        &mut self,
        peer: ReplicaId,
        class: Class,
        request: Bytes,
        timeout: Duration,
    ) -> Result<RequestId, PeerError> {
        let options = CallOptions { class, mode: Mode::Single, timeout, waits: false, notifies: None };
        let token = self.layer.request(peer, request, &options, self.layer.node_time())?;
        Ok(RequestId(token.number()))
    }

    /// Queues the reply to a request.
    ///
    /// # Errors
    ///
    /// Fails if the link has gone down since the request arrived, if 8 MiB of replies already wait, or if the reply
    /// cannot be sent at all. The caller then gets an error.
    #[inline]
    #[expect(clippy::needless_pass_by_value, reason = "a request is answered only once")]
    pub fn reply(&mut self, request: OpenRequest, mut reply: Bytes) -> Result<(), PeerError> {
        without_waiter(self.layer.poll_send_reply(request.0, &mut reply, None))
            .inspect_err(|_| self.layer.refuse(request.0, Reason::Dropped))
    }

    /// Tells the caller that a request gets no reply.
    #[expect(clippy::needless_pass_by_value, reason = "a request is answered only once")]
    pub fn refuse(&mut self, request: OpenRequest) {
        self.layer.refuse(request.0, Reason::Dropped);
    }

    /// Delivers what the messengers of all shards have accepted, for at most `grace`, and then shuts the node down.
    ///
    /// One call on any shard is enough. Keep running each loop until its shard has stopped.
    pub fn shutdown(&mut self, grace: Duration) {
        let now = self.layer.node_time();
        self.layer.shutdown_all(deadline_after(now, grace), now);
    }
}

#[inline]
fn without_waiter(polled: Poll<Result<(), PeerError>>) -> Result<(), PeerError> {
    let Poll::Ready(result) = polled else { unreachable!("only a sender with a waiter waits") };
    result
}
