//! An [`Outbound`] that every thread may send on.
//! Frames that wait for others to go out with.
//! Writes that take their time: whoever makes them has the bytes until they have ended.
//! What a node has to know of a queue whose link ends, or goes elsewhere.
//! Taking the queue out of a `SharedOutbound`, to give it to another process.
//! What comes of sending.
//! Why nothing more can be sent.

use std::borrow::Borrow;
use std::io::{self, IoSlice};
use std::ops::{Deref, DerefMut};
use std::sync::PoisonError;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::{fmt, mem};

use bytes::Bytes;
use replink_frame::{GenericHeader, GoodbyeReason, Version};
use replink_handshake::Peer;
use thiserror::Error;

use super::sealer::Sealing;
use super::segments::Segments;
use super::{FrameNumber, GatherWrite, Outbound, SendCause, SendError, write_once};
use crate::memory::SendBatch;
use crate::sync::{Mutex, MutexGuard};

/// Most writes that one call makes before it leaves the rest to others: no sender is kept writing
/// for the others without end. The model checker can follow only a few.
const TURN_WRITES_MAX: u32 = if cfg!(loom) { 2 } else { 8 };

/// The sending side of a link that every thread may send on: a bounded queue, and whoever finds
/// nobody writing writes out all that is queued, the others' frames too. The others return at once.
///
/// Frames never interleave, and those of one thread keep their order. No lock is held while the
/// link's bytes are being written, so queueing a frame never waits for a system call.
///
/// One thread, the *owner*, polls the link, which is to be non-blocking. When the link takes no
/// more, or a sender has written for the others long enough, the owner is asked by way of
/// [`Attention`] to go on with [`SharedOutbound::flush`]. On a blocking link all of this works too,
/// but whoever writes waits for the peer.
///
/// To send one frame on many links, give each the same header and a clone of the same body: large
/// bodies go out from where they are.
///
/// ```
/// # use std::sync::Arc;
/// # use replink_transport::frame::{Command, Flags, GenericHeader, ReplicaId};
/// # use replink_transport::handshake::{self as h, Receiving, Sending};
/// # fn fresh(byte: u8) -> h::Fresh {
/// #     h::Fresh::new(h::Nonce::new([byte; 32]).expect("not zero"), h::EphemeralSecret::new([byte; 32]))
/// # }
/// # fn one_direction() -> (Sending, Receiving) {
/// #     let ring = || {
/// #         let secret = h::Secret::new(vec![7; 32]).expect("long enough");
/// #         Arc::new(h::KeyRing::new(h::Key::derive(&h::App::default(), &secret), []))
/// #     };
/// #     let local = |replica| h::Local::new(h::App::default(), h::cluster_id("orders"), ReplicaId(replica));
/// #     let (flags, roster) = (h::FlagPolicy::new(Flags::NONE, Flags::SEALED), (0..2).map(ReplicaId).collect());
/// #     let dialer = h::Dialer::new(h::DialerConfig::new(local(0), ring()).flags(flags));
/// #     let acceptor = h::Acceptor::new(h::AcceptorConfig::new(local(1), ring(), roster).flags(flags));
/// #     let (target, unbound) = (h::DialTarget::new(ReplicaId(1)), h::ChannelBinding::None);
/// #     let (waiting, hello) = dialer.begin((), target, unbound, fresh(1)).expect("a Hello");
/// #     let answering = acceptor.begin((), h::ChannelBinding::None);
/// #     let (answering, challenge) =
/// #         answering.receive(hello.bytes(), h::Availability::Open, fresh(2)).expect("a challenge");
/// #     let (dialed, finish) = waiting.receive(challenge.bytes()).expect("a Finish");
/// #     let accepted = answering.receive(finish.bytes()).expect("a proof").admit();
/// #     (dialed.into_parts().1.split().1, accepted.into_parts().1.split().0)
/// # }
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use std::io::{self, IoSlice};
/// use std::sync::Mutex;
/// use std::thread;
///
/// use replink_transport::{GatherWrite, Outbound, OutboundLimits, Sent, SharedOutbound};
///
/// /// In the place of a `Link`.
/// #[derive(Default)]
/// struct Wire(Mutex<Vec<u8>>);
///
/// impl GatherWrite for Wire {
///     fn write_gathered(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
///         let mut wire = self.0.lock().map_err(|_| io::ErrorKind::Other)?;
///         let before = wire.len();
///         slices.iter().for_each(|slice| wire.extend_from_slice(slice));
///         Ok(wire.len() - before)
///     }
/// }
///
/// let (sending, _) = one_direction(); // halves of two sessions, of a handshake
/// let outbound = Outbound::new(sending, OutboundLimits::default());
/// let shared = SharedOutbound::new(outbound, Wire::default(), |attention| println!("{attention:?}"));
/// let header = GenericHeader::new(h::cluster_id("orders"), Command::PREPARE, 5);
/// thread::scope(|threads| {
///     for _ in 0..2 {
///         threads.spawn(|| shared.send(&header, "hello").expect("there is room"));
///     }
/// });
/// assert_eq!(shared.send(&header, "hello")?, Sent::Written); // nobody else writes
/// assert!(shared.writer().0.lock().is_ok_and(|wire| wire.len() > 3 * (256 + 5)));
/// assert_eq!(shared.stats().written_frames, 3);
/// # Ok(())
/// # }
/// ```
pub struct SharedOutbound<W> {
    peer: Peer,
    writer: W,
    attention: Box<dyn Fn(Attention) + Send + Sync>,
    queue: Mutex<Queue>,
    id: QueueId,
}

/// What the lock guards; it is held for copies of a few small frames at most, unless an embedder queues many small
/// fragments at once.
struct Queue {
    /// What nobody has begun to write. It also counts what was taken out to be written.
    outbound: Slot,
    /// What goes out ahead of it, while nobody writes: left over from a write that took only part.
    front: Segments,
    role: Writer,
    /// Whether the role is that of who has a [`Loan`].
    lent: bool,
    end: Option<End>,
    /// Whether a goodbye was queued: none is in version 1, nor where the link had ended before.
    #[cfg_attr(not(feature = "node"), allow(dead_code, reason = "only nodes tell what did not go out"))]
    has_goodbye: bool,
    written_frames: u64,
    written_bytes: u64,
    writes: u64,
    dropped_frames: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Writer {
    /// Nobody writes: the next that comes does.
    Idle,
    /// One thread writes. `flush_again` when the owner has wanted to meanwhile: the link may take
    /// bytes although it did not when the writer tried.
    Writing { flush_again: bool },
    /// The link takes no more; the owner goes on.
    Blocked,
}

/// Why a turn of writing ended.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stop {
    Empty,
    Blocked,
    More,
    /// The link was closed or failed.
    Over,
}

/// What a write means for the queue.
enum Counted {
    Written,
    Blocked,
    /// The link was closed meanwhile.
    Over,
    Failed(io::ErrorKind),
}

/// What one write did.
#[derive(Clone, Copy)]
struct Written {
    /// Bytes that the link took.
    taken: usize,
    /// Bytes of frames that are out by that. On a sealed link a record is out as a whole.
    of_frames: usize,
}

/// How a turn of writing ended.
struct Turn {
    stop: Stop,
    /// As [`Outbound::written`].
    written: u64,
}

impl<W: GatherWrite> SharedOutbound<W> {
    /// Shares `outbound`, whose bytes go to `writer`. `attention` is how the owner is asked for
    /// something; it is called by any thread that sends, with no lock held, and should do no more
    /// than wake the owner up. It may be called when there is nothing left to do.
    pub fn new(outbound: Outbound, writer: W, attention: impl Fn(Attention) + Send + Sync + 'static) -> Self {
        let peer = *outbound.peer();
        let queue = Queue {
            outbound: Slot::new(outbound),
            front: Segments::default(),
            role: Writer::Idle,
            lent: false,
            end: None,
            has_goodbye: false,
            written_frames: 0,
            written_bytes: 0,
            writes: 0,
            dropped_frames: 0,
        };
        Self { peer, writer, attention: Box::new(attention), queue: Mutex::new(queue), id: QueueId::next() }
    }

    /// The other end.
    pub fn peer(&self) -> &Peer {
        &self.peer
    }

    /// What the bytes are written to.
    pub fn writer(&self) -> &W {
        &self.writer
    }

    /// Queues a frame, as [`Outbound::push`] does, and writes all that is queued unless another
    /// thread is at it or the link takes no more.
    ///
    /// That the link fails while this call writes is told by [`Attention::Close`]; the frame is
    /// lost like all that waited.
    ///
    /// # Errors
    ///
    /// [`SendError`] gives the frame back: with [`SendCause::Backpressure`] when this link's queue
    /// is full, with [`SendCause::Leaving`], [`SendCause::Closed`], [`SendCause::HandedOff`] or
    /// [`SendCause::Failed`] when the link takes no more frames ever, with another cause when no link could carry the frame.
    ///
    /// # Panics
    ///
    /// If the writer claims to have taken more than it was given, or panics; the link has failed
    /// then.
    pub fn send(&self, header: &GenericHeader, body: impl Into<Bytes>) -> Result<Sent, SendError> {
        let mut body = body.into(); // dropped when the lock is not held: that may free memory
        let mut queue = self.lock();
        let queued = match queue.end {
            Some(end) => Err(end.into()),
            None => queue.outbound.enqueue(header, &mut body),
        };
        match queued {
            Ok(()) => Ok(self.write_or_leave(queue)),
            Err(cause) => {
                drop(queue);
                Err(SendError::new(*header, body, cause))
            }
        }
    }

    /// Sends a `LinkPing`; the counter that its pong will echo, or `None` where the link has no
    /// control frames ([H-13](crate::protocol#h-13)), too many wait already, or nothing goes out any more. It is tried also
    /// where the link took no more the last time, and what waits before it goes out with it.
    ///
    /// # Panics
    ///
    /// As [`SharedOutbound::send`].
    pub fn ping(&self) -> Option<u64> {
        let mut queue = self.lock();
        let counter = if queue.end.is_none() { queue.outbound.ping() } else { None };
        if counter.is_some() {
            // The owner may be at work, and the link long since take bytes again (C-1).
            if queue.role == Writer::Blocked {
                queue.role = Writer::Idle;
            }
            self.write_or_leave(queue);
        }
        counter
    }

    /// Answers the peer's ping with counter `echo`. Dropped where the link has no control frames,
    /// too many wait already, or nothing goes out any more.
    ///
    /// # Panics
    ///
    /// As [`SharedOutbound::send`].
    pub fn pong(&self, echo: u64) {
        let mut queue = self.lock();
        if queue.end.is_none() {
            queue.outbound.pong(echo);
            self.write_or_leave(queue);
        }
    }

    /// Leaves: sends a `LinkGoodbye` behind all that waits, and nothing behind it. On a version 1
    /// link there is no such frame ([H-13](crate::protocol#h-13)), and what waits is the last. When that is written the
    /// owner is asked to [close](Attention::Close). Does nothing if the link has ended, or is
    /// leaving already.
    ///
    /// # Panics
    ///
    /// As [`SharedOutbound::send`].
    pub fn goodbye(&self, reason: GoodbyeReason) {
        let mut queue = self.lock();
        if queue.end.is_none() {
            queue.outbound.goodbye(reason);
            queue.has_goodbye = self.peer.version == Version::V2; // H-13
            queue.end = Some(End::Leaving);
            self.write_or_leave(queue);
        }
    }

    /// Writes what waits: for the owner, when it was asked to, and when the link is writable again.
    ///
    /// # Errors
    ///
    /// The kind of error that ended the link, and `NotConnected` when it was closed or handed off.
    ///
    /// # Panics
    ///
    /// As [`SharedOutbound::send`].
    pub fn flush(&self) -> io::Result<Flushed> {
        let Some(queue) = self.lock_to_write()? else { return Ok(Flushed::Elsewhere) };
        match self.write(queue).stop {
            Stop::Empty => Ok(Flushed::Empty),
            Stop::Blocked => Ok(Flushed::Blocked),
            Stop::More => Ok(Flushed::More),
            Stop::Over => {
                let end = self.lock().end;
                Err(end.and_then(End::error).unwrap_or_else(|| io::ErrorKind::NotConnected.into()))
            }
        }
    }

    /// Ends it at once: what waits is dropped, and later sends give their frame back. A write that
    /// another thread is in the middle of is not waited for; to end that too, shut the link down.
    /// Does nothing if the link has ended already.
    pub fn close(&self) {
        let mut queue = self.lock();
        if queue.end.and_then(End::error).is_none() {
            let dropped = queue.end_with(End::Closed);
            drop(queue);
            drop(dropped); // may free much memory: not while the lock is held
        }
    }

    /// Why nothing more can be sent, once that is so: [`SendCause::Leaving`],
    /// [`SendCause::Closed`], [`SendCause::HandedOff`] or [`SendCause::Failed`].
    pub fn ended(&self) -> Option<SendCause> {
        self.lock().end.map(SendCause::from)
    }

    /// Checks whether a frame with a body of `body_len` bytes would be accepted now, without queueing it.
    /// This lets a caller refuse a frame before it builds or copies the body. Another thread may still fill
    /// the queue before the frame is sent.
    ///
    /// # Errors
    ///
    /// The cause with which [`SharedOutbound::send`] would fail.
    pub fn check(&self, header: &GenericHeader, body_len: usize) -> Result<(), SendCause> {
        let queue = self.lock();
        match queue.end {
            Some(end) => Err(end.into()),
            None => queue.outbound.check(header, body_len),
        }
    }

    /// Whether all that was queued is written.
    pub fn is_empty(&self) -> bool {
        self.lock().outbound.held().is_none_or(Outbound::is_empty)
    }

    /// What waits, and what was done so far.
    pub fn stats(&self) -> OutboundStats {
        let queue = self.lock();
        OutboundStats {
            queued_frames: queue.outbound.held().map_or(0, Outbound::queued_frames),
            queued_bytes: queue.outbound.held().map_or(0, Outbound::queued_bytes),
            written_frames: queue.written_frames,
            written_bytes: queue.written_bytes,
            writes: queue.writes,
            dropped_frames: queue.dropped_frames,
        }
    }

    /// The queue, for an owner who wants to write. `None` where somebody else is at it, who then knows that the owner was here.
    #[inline]
    fn lock_to_write(&self) -> io::Result<Option<MutexGuard<'_, Queue>>> {
        let mut queue = self.lock();
        if let Some(error) = queue.end.and_then(End::error) {
            return Err(error);
        }
        if let Writer::Writing { flush_again } = &mut queue.role {
            *flush_again = true;
            return Ok(None);
        }
        Ok(Some(queue))
    }

    /// After something was queued: writes it, unless that is another's to do.
    fn write_or_leave<'a>(&'a self, queue: MutexGuard<'a, Queue>) -> Sent {
        if queue.role != Writer::Idle {
            return Sent::Queued;
        }
        let end = queue.outbound.queued;
        let turn = self.write(queue);
        match turn.stop {
            Stop::Blocked => (self.attention)(Attention::Writable),
            Stop::More => (self.attention)(Attention::Flush),
            Stop::Empty | Stop::Over => {}
        }
        if turn.stop != Stop::Over && turn.written >= end { Sent::Written } else { Sent::Queued }
    }

    /// One turn as the writer, which nobody else may be.
    fn write<'a>(&'a self, mut queue: MutexGuard<'a, Queue>) -> Turn {
        let mut batch = mem::take(&mut queue.front);
        let mut sealing = queue.outbound.sealing.take();
        let mut writes = 0;
        let stop = loop {
            if !queue.fill(&mut batch, sealing.as_deref()) {
                queue.role = Writer::Idle;
                break Stop::Empty;
            }
            if writes == TURN_WRITES_MAX {
                queue.role = Writer::Idle;
                break Stop::More;
            }
            queue.role = Writer::Writing { flush_again: false };
            drop(queue);
            let result = self.write_batch(&mut batch, sealing.as_deref_mut());
            writes += 1;
            queue = self.lock();
            match queue.count_write(result) {
                Counted::Written => {}
                Counted::Blocked => {
                    // The owner may have come between the socket's answer and here, with news
                    // that are younger than the answer.
                    if queue.role == (Writer::Writing { flush_again: false }) {
                        queue.role = Writer::Blocked;
                        break Stop::Blocked;
                    }
                }
                Counted::Over => break Stop::Over,
                Counted::Failed(kind) => {
                    self.fail(queue, kind);
                    return Turn { stop: Stop::Over, written: 0 };
                }
            }
        };
        let written = queue.outbound.written;
        self.end_turn(queue, batch, sealing, stop);
        Turn { stop, written }
    }

    /// Puts back what a turn has left.
    fn end_turn(
        &self,
        mut queue: MutexGuard<'_, Queue>,
        batch: Segments,
        sealing: Option<Box<Sealing>>,
        stop: Stop,
    ) {
        if stop == Stop::Over {
            drop(queue);
            drop(batch); // may free much memory: not while the lock is held
            return;
        }
        queue.front = batch;
        queue.outbound.sealing = sealing;
        if stop == Stop::Empty {
            self.leave(queue);
        }
    }

    /// All is written: what a goodbye waits for.
    #[inline]
    fn leave(&self, mut queue: MutexGuard<'_, Queue>) {
        let left = queue.end == Some(End::Leaving);
        if left {
            queue.end = Some(End::Left);
        }
        drop(queue);
        if left {
            (self.attention)(Attention::Close);
        }
    }

    fn fail(&self, mut queue: MutexGuard<'_, Queue>, kind: io::ErrorKind) {
        let dropped = queue.end_with(End::Failed(kind));
        drop(queue);
        drop(dropped);
        (self.attention)(Attention::Close);
    }

    fn write_batch(&self, batch: &mut Segments, sealing: Option<&mut Sealing>) -> io::Result<Written> {
        let fail = FailOnPanic(self);
        let result = match sealing {
            Some(sealing) => self.write_records(batch, sealing),
            None => write_once(batch.batch(), &self.writer).and_then(some_bytes).map(|taken| {
                batch.batch_mut().advance(taken);
                Written { taken, of_frames: taken }
            }),
        };
        mem::forget(fail);
        result
    }

    fn write_records(&self, batch: &mut Segments, sealing: &mut Sealing) -> io::Result<Written> {
        sealing.seal_next(batch.batch_mut()).map_err(io::Error::other)?;
        let taken = self.writer.write_gathered(&[IoSlice::new(sealing.waiting())]).and_then(some_bytes)?;
        Ok(Written { taken, of_frames: sealing.advance(taken) })
    }

    /// Queues a frame without writing it, so that many go out together: with the next that is sent, or when
    /// the owner, who is asked to, flushes.
    ///
    /// # Errors
    ///
    /// As [`SharedOutbound::send`].
    pub fn queue(&self, header: &GenericHeader, body: impl Into<Bytes>) -> Result<(), SendError> {
        self.queue_and(header, body.into(), |_| ())
    }

    /// Queues a frame, and looks at the queue with it.
    #[inline]
    fn queue_and<T>(
        &self,
        header: &GenericHeader,
        mut body: Bytes,
        look: impl FnOnce(&Outbound) -> T,
    ) -> Result<T, SendError> {
        let mut queue = self.lock();
        if let Some(end) = queue.end {
            drop(queue);
            return Err(SendError::new(*header, body, end.into()));
        }
        let queued = queue.outbound.enqueue(header, &mut body).map(|()| look(&queue.outbound));
        let idle = queue.role == Writer::Idle;
        drop(queue);
        if queued.is_ok() && idle {
            (self.attention)(Attention::Flush);
        }
        queued.map_err(|cause| SendError::new(*header, body, cause))
    }

    /// Queues a frame, as [`SharedOutbound::queue`] does, that can be [withdrawn](SharedOutbound::withdraw) while
    /// it waits.
    ///
    /// # Errors
    ///
    /// As [`SharedOutbound::send`].
    pub fn queue_withdrawable(
        &self,
        header: &GenericHeader,
        body: impl Into<Bytes>,
    ) -> Result<QueuedFrame, SendError> {
        let number = self.queue_and(header, body.into(), Outbound::last_number)?;
        Ok(QueuedFrame { queue: self.id, number })
    }

    /// Queues a frame whose body lies in several pieces, which make one on the wire: large ones go out from where they
    /// are. Those of up to 1 KiB are copied while the queue is locked: put thousands of them together before.
    ///
    /// # Errors
    ///
    /// The causes of [`SharedOutbound::send`]; nothing is given back, since only what is queued is cloned.
    pub fn queue_fragments(&self, header: &GenericHeader, body: &[Bytes]) -> Result<(), SendCause> {
        let mut queue = self.lock();
        if let Some(end) = queue.end {
            return Err(end.into());
        }
        queue.outbound.push_fragments(header, body)?;
        let idle = queue.role == Writer::Idle;
        drop(queue);
        if idle {
            (self.attention)(Attention::Flush);
        }
        Ok(())
    }

    /// Takes a queued frame back, unless somebody has begun to write it. On a sealed link it can't be taken back once
    /// it is sealed, for no number of a record is used twice ([S-4](crate::protocol#s-4)). Whether it was taken back:
    /// it never arrives then, and counts for nothing. A frame of another link is not taken back here.
    ///
    /// This looks through all that waits.
    pub fn withdraw(&self, frame: QueuedFrame) -> bool {
        let mut queue = self.lock();
        if frame.queue != self.id || queue.end.and_then(End::error).is_some() {
            return false;
        }
        let Queue { outbound, front, role, .. } = &mut *queue;
        let front = (!matches!(role, Writer::Writing { .. })).then_some(front);
        outbound.withdraw(frame.number, front)
    }

    /// Queues frames, as [`SharedOutbound::queue`] does, until there are no more or one is refused. The lock is
    /// taken once for up to 32 of them, which for small frames saves a third of the time.
    ///
    /// What comes behind a refused frame is not taken out of `frames`, so pass it by reference to go on with
    /// it later. While the lock is held, the iterator is asked for its next frame: it must neither send on this link nor
    /// wait for anything, for everybody who needs the queue waits for it.
    ///
    /// # Errors
    ///
    /// As [`SharedOutbound::send`]; the frames before the one that is given back are queued.
    pub fn queue_all<H: Borrow<GenericHeader>, B: Into<Bytes>>(
        &self,
        frames: impl IntoIterator<Item = (H, B)>,
    ) -> Result<(), SendError> {
        let mut frames = frames.into_iter();
        while self.queue_some(&mut frames)? {}
        Ok(())
    }

    /// As many as are queued with the lock taken once. Whether there may be more.
    fn queue_some<H: Borrow<GenericHeader>, B: Into<Bytes>>(
        &self,
        frames: &mut impl Iterator<Item = (H, B)>,
    ) -> Result<bool, SendError> {
        let mut bodies = [const { None }; QUEUED_AT_ONCE]; // to be dropped when the lock is not held
        let mut refused = None;
        let mut queue = self.lock();
        let end = queue.end.map(SendCause::from);
        // Where it went to another process there is no queue any more.
        let queued = |queue: &Queue| queue.outbound.held().map(|outbound| outbound.queued);
        let before = queued(&queue);
        let mut more = true;
        for slot in &mut bodies {
            let Some((header, body)) = frames.next() else {
                more = false;
                break;
            };
            let mut body = body.into();
            let result = end.map_or_else(|| queue.outbound.enqueue(header.borrow(), &mut body), Err);
            if let Err(cause) = result {
                refused = Some(SendError::new(*header.borrow(), body, cause));
                break;
            }
            *slot = Some(body);
        }
        let waits = queue.role == Writer::Idle && queued(&queue) != before;
        drop(queue);
        if waits {
            (self.attention)(Attention::Flush);
        }
        refused.map_or(Ok(more), Err)
    }

    /// As [`SharedOutbound::flush`], for an owner whose writes are operations that end later: gives out
    /// what is to be written next. [`SharedOutbound::take_back`] has to follow, and then another call, until there is
    /// nothing: of what is queued while a batch is out the owner is not told.
    ///
    /// # Errors
    ///
    /// As [`SharedOutbound::flush`].
    pub fn lend(&self) -> io::Result<Loan> {
        let Some(mut queue) = self.lock_to_write()? else { return Ok(Loan::Nothing(Flushed::Elsewhere)) };
        let mut segments = mem::take(&mut queue.front);
        let mut sealing = queue.outbound.sealing.take();
        if !queue.fill(&mut segments, sealing.as_deref()) {
            queue.front = segments;
            queue.outbound.sealing = sealing;
            queue.role = Writer::Idle;
            self.leave(queue);
            return Ok(Loan::Nothing(Flushed::Empty));
        }
        queue.role = Writer::Writing { flush_again: false };
        let batch = match &mut sealing {
            Some(sealing) => {
                drop(queue); // sealing takes its time
                let fail = FailOnPanic(self);
                let sealed = sealing.seal_next(segments.batch_mut());
                mem::forget(fail);
                queue = self.lock();
                if let Err(error) = sealed {
                    self.fail(queue, io::ErrorKind::Other);
                    return Err(io::Error::other(error)); // S-4
                }
                sealing.lend()
            }
            None => segments.take_batch(),
        };
        queue.lent = true;
        if queue.end.and_then(End::error).is_none() {
            queue.outbound.sealing = sealing;
            queue.front = segments; // with the memory that it keeps
        } else {
            drop(queue); // what lies there may be the embedder's, whose `Drop` may do anything
        }
        Ok(Loan::Batch(batch))
    }

    /// As [`SharedOutbound::lend`], for an owner that has no time for it now: what waits stays where others can write it, and
    /// is [`Flushed::More`].
    #[cfg(feature = "node")]
    pub(crate) fn lend_nothing(&self) -> io::Result<Loan> {
        let Some(mut queue) = self.lock_to_write()? else { return Ok(Loan::Nothing(Flushed::Elsewhere)) };
        queue.role = Writer::Idle;
        if !queue.outbound.held().is_none_or(crate::Outbound::is_empty) {
            return Ok(Loan::Nothing(Flushed::More));
        }
        self.leave(queue);
        Ok(Loan::Nothing(Flushed::Empty))
    }

    /// Takes back what was lent: so many bytes of it are written, or none and why. What is left goes out
    /// first the next time, and what was queued meanwhile behind it: that is the caller's to [lend](SharedOutbound::lend) again.
    ///
    /// # Panics
    ///
    /// If it had fewer bytes, which fails the link, or if nothing was lent.
    pub fn take_back(&self, mut batch: SendBatch, result: io::Result<usize>) {
        if let Ok(len) = result {
            let fail = FailOnPanic(self);
            batch.advance(len);
            mem::forget(fail);
        }
        let mut queue = self.lock();
        assert!(mem::take(&mut queue.lent), "nothing was lent");
        let written = result.map(|taken| {
            let sealing = queue.outbound.sealing.as_mut();
            Written { taken, of_frames: sealing.map_or(taken, |sealing| sealing.count_written(taken)) }
        });
        match queue.count_write(written) {
            // The caller goes on, or is told when it is time to.
            Counted::Written | Counted::Blocked => {
                queue.role = Writer::Idle;
                match &mut queue.outbound.sealing {
                    Some(sealing) => sealing.take_back(batch),
                    None => queue.front.put_first(batch),
                }
            }
            Counted::Over => {
                drop(queue);
                drop(batch); // may free much memory: not while the lock is held
            }
            Counted::Failed(kind) => self.fail(queue, kind),
        }
    }

    /// Lets all memory go that nothing lies in: for links that are quiet.
    pub fn relax(&self) {
        let mut queue = self.lock();
        if queue.role == Writer::Idle && queue.end.is_none() {
            queue.front.relax();
            queue.outbound.relax();
        }
    }
}

impl<W> SharedOutbound<W> {
    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether somebody has a [`Loan`](super::Loan).
    #[cfg(feature = "node")]
    pub(crate) fn is_lent(&self) -> bool {
        self.lock().lent
    }

    /// Whether the goodbye is out, and all that was queued before it.
    #[cfg(feature = "node")]
    pub(crate) fn has_left(&self) -> bool {
        self.lock().end == Some(End::Left)
    }

    /// How many frames are not written, or were dropped. A goodbye is the last of them, and does not count.
    #[cfg(feature = "node")]
    pub(crate) fn undelivered(&self) -> u64 {
        let queue = self.lock();
        let queued = queue.outbound.held().map_or(0, Outbound::queued_frames) as u64;
        (queue.dropped_frames + queued).saturating_sub(queue.has_goodbye.into())
    }

    /// What was taken goes to nobody after all: its frames count as dropped here.
    #[cfg(feature = "node")]
    pub(crate) fn drop_taken(&self, outbound: Outbound) {
        self.lock().dropped_frames += outbound.queued_frames() as u64;
        drop(outbound); // may free much memory: not while the lock is held
    }

    /// Takes all that waits, and the right to send, out of here, so that another may send on the link.
    /// Later sends give their frame back with [`SendCause::HandedOff`].
    ///
    /// What was written to the link is not in the result, and all else that was queued is, in order;
    /// its first frame, or on a sealed link its first record, may be written in part.
    ///
    /// # Errors
    ///
    /// [`TakeOutboundError::Busy`] while a thread writes. On a non-blocking link that is over soon; on a
    /// blocking one it may take until the peer reads. [`TakeOutboundError::Ended`] when the link is being
    /// left, is closed, has failed, or was taken before.
    pub fn take_for_hand_off(&self) -> Result<Outbound, TakeOutboundError> {
        let mut queue = self.lock();
        if let Some(end) = queue.end {
            return Err(TakeOutboundError::Ended(end.into()));
        }
        if matches!(queue.role, Writer::Writing { .. }) {
            return Err(TakeOutboundError::Busy);
        }
        let Some(mut outbound) = queue.outbound.0.take() else {
            return Err(TakeOutboundError::Ended(SendCause::HandedOff)); // not without an end
        };
        queue.end = Some(End::HandedOff);
        queue.role = Writer::Idle;
        let mut front = mem::take(&mut queue.front);
        drop(queue);
        outbound.segments.put_first(front.take_batch());
        Ok(outbound)
    }
}

/// Dropped when the writer panics: whether bytes of the batch went out is not known then, so
/// nothing may follow them.
struct FailOnPanic<'a, W>(&'a SharedOutbound<W>);

impl<W> Drop for FailOnPanic<'_, W> {
    fn drop(&mut self) {
        let mut queue = self.0.lock();
        let dropped = queue.end_with(End::Failed(io::ErrorKind::Other));
        drop(queue);
        drop(dropped);
        (self.0.attention)(Attention::Close);
    }
}

/// A link that takes nothing of something takes no more ever.
fn some_bytes(taken: usize) -> io::Result<usize> {
    if taken == 0 { Err(io::ErrorKind::WriteZero.into()) } else { Ok(taken) }
}

impl Queue {
    /// Puts what was queued into `batch`, if that is empty. Whether there is anything to write.
    fn fill(&mut self, batch: &mut Segments, sealing: Option<&Sealing>) -> bool {
        if batch.is_empty() {
            // The emptied one takes what comes next: both keep their memory.
            mem::swap(batch, &mut self.outbound.segments);
        }
        !batch.is_empty() || sealing.is_some_and(|sealing| !sealing.is_empty())
    }

    fn count_write(&mut self, result: io::Result<Written>) -> Counted {
        self.writes += 1;
        if let Ok(Written { taken, .. }) = result {
            self.written_bytes += taken as u64;
        }
        if self.end.and_then(End::error).is_some() {
            return Counted::Over;
        }
        match result.map_err(|error| error.kind()) {
            Ok(Written { of_frames, .. }) => {
                self.written_frames += self.outbound.count_written(of_frames) as u64;
                Counted::Written
            }
            Err(io::ErrorKind::Interrupted) => Counted::Written,
            Err(io::ErrorKind::WouldBlock) => Counted::Blocked,
            Err(kind) => Counted::Failed(kind),
        }
    }

    /// What waits is returned, to be dropped without the lock.
    fn end_with(&mut self, end: End) -> [Segments; 2] {
        self.end = Some(end);
        self.dropped_frames += self.outbound.held().map_or(0, Outbound::queued_frames) as u64;
        [self.outbound.clear(), mem::take(&mut self.front)]
    }
}

impl<W: GatherWrite> fmt::Debug for SharedOutbound<W> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SharedOutbound")
            .field("peer", &self.peer)
            .field("stats", &self.stats())
            .finish_non_exhaustive()
    }
}

/// A frame that was queued, and may be [withdrawn](SharedOutbound::withdraw) from the same queue while it waits.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct QueuedFrame {
    queue: QueueId,
    number: FrameNumber,
}

/// Tells the queues of a process apart: a frame of another link has the same number as one here.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct QueueId(usize);

impl QueueId {
    fn next() -> Self {
        static NEXT: AtomicUsize = AtomicUsize::new(0);
        Self(NEXT.fetch_add(1, Ordering::Relaxed))
    }
}

/// Most frames that are queued while the lock is held once: others that send wait no longer than a microsecond.
const QUEUED_AT_ONCE: usize = 32;

/// What there is to write.
#[derive(Debug)]
#[non_exhaustive]
pub enum Loan {
    /// This. Nobody else writes on the link until it is given back by [`SharedOutbound::take_back`].
    Batch(SendBatch),
    /// Nothing that is the caller's to write.
    Nothing(Flushed),
}

/// Why a queue was not taken.
#[derive(Error, Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum TakeOutboundError {
    /// A thread is in the middle of a write. Nothing has changed: try again.
    #[error("a thread is writing to the link; try again")]
    Busy,
    /// Nothing more can be sent on this link.
    #[error("nothing can be taken over: {0}")]
    Ended(SendCause),
}

/// Where the queue is until it is taken. From then on the end is [`End::HandedOff`], and whoever sees an
/// end does not look here.
struct Slot(Option<Outbound>);

impl Slot {
    fn new(outbound: Outbound) -> Self {
        Self(Some(outbound))
    }

    fn held(&self) -> Option<&Outbound> {
        self.0.as_ref()
    }
}

impl Deref for Slot {
    type Target = Outbound;
    fn deref(&self) -> &Outbound {
        self.0.as_ref().expect("the queue is taken only once the end says so")
    }
}

impl DerefMut for Slot {
    fn deref_mut(&mut self) -> &mut Outbound {
        self.0.as_mut().expect("the queue is taken only once the end says so")
    }
}

/// What became of a frame that was queued.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[expect(clippy::exhaustive_enums, reason = "has to be dealt with whole")]
pub enum Sent {
    /// The link has taken all of it, and all that was queued before it.
    Written,
    /// It waits, and goes out without the sender doing anything more. If the link ends before
    /// that, it is lost.
    Queued,
}

/// What [`flush`](super::SharedOutbound::flush) left.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[expect(clippy::exhaustive_enums, reason = "has to be dealt with whole")]
pub enum Flushed {
    /// Nothing waits.
    Empty,
    /// The link takes no more: flush again once it is writable.
    Blocked,
    /// Some of it: enough for one call. Flush again, after whatever else there is to do.
    More,
    /// Another thread is writing, and will see to what waits. Nothing is to be done.
    Elsewhere,
}

/// What a link's owner is asked to do.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[expect(clippy::exhaustive_enums, reason = "has to be dealt with whole")]
pub enum Attention {
    /// Call [`flush`](super::SharedOutbound::flush) soon.
    Flush,
    /// Call [`flush`](super::SharedOutbound::flush) when the link is writable: it took no more just now.
    Writable,
    /// Close the link: it has failed, or the goodbye is written, the last that goes out.
    /// Asked for once. [`ended`](super::SharedOutbound::ended) has the cause.
    Close,
}

/// What a [`SharedOutbound`](super::SharedOutbound) holds and has done.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
#[non_exhaustive]
pub struct OutboundStats {
    /// Frames that are not wholly written.
    pub queued_frames: usize,
    /// Bytes that are not written.
    pub queued_bytes: u64,
    /// Frames wholly written, control frames included.
    pub written_frames: u64,
    /// Bytes written.
    pub written_bytes: u64,
    /// Calls of [`write_gathered`](crate::GatherWrite::write_gathered), also those that took nothing.
    pub writes: u64,
    /// Frames that were queued when the link ended, and not wholly written; control frames included.
    pub dropped_frames: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum End {
    /// A goodbye is queued.
    Leaving,
    /// It is written.
    Left,
    Closed,
    /// The queue is another's: the slot is empty.
    HandedOff,
    Failed(io::ErrorKind),
}

impl End {
    /// What there is to say where the link is over.
    fn error(self) -> Option<io::Error> {
        match self {
            Self::Leaving | Self::Left => None,
            Self::Closed | Self::HandedOff => Some(io::ErrorKind::NotConnected.into()),
            Self::Failed(kind) => Some(kind.into()),
        }
    }
}

impl From<End> for SendCause {
    fn from(end: End) -> Self {
        match end {
            End::Leaving | End::Left => Self::Leaving,
            End::Closed => Self::Closed,
            End::HandedOff => Self::HandedOff,
            End::Failed(kind) => Self::Failed(kind),
        }
    }
}
