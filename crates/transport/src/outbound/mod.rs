//! Frames in, bytes out: the sending codec of an established link.
//! Frames that are taken back before they are on their way.

mod error;
#[cfg(all(feature = "hand-off", target_os = "linux"))]
mod hand_off;
mod sealer;
mod segments;
mod shared;

use std::collections::VecDeque;
use std::fmt;
use std::io::{self, IoSlice};
use std::sync::Arc;

use bytes::Bytes;
use replink_frame::{ControlFrame, GenericHeader, GoodbyeReason, HEADER_SIZE, ReplicatedHeader};
use replink_handshake::{Peer, Sending, SendingControl};

use crate::memory::{SEND_MAX, SLICES_MAX, SendBatch};
use sealer::Sealing;
use segments::Segments;

pub use error::{SendCause, SendError};
#[cfg(all(feature = "hand-off", target_os = "linux"))]
pub(crate) use hand_off::CarriedOutbound;
#[cfg(all(feature = "hand-off", target_os = "linux"))]
pub(crate) use sealer::SEALED_MAX;
pub use shared::{
    Attention, Flushed, Loan, OutboundStats, QueuedFrame, Sent, SharedOutbound, TakeOutboundError,
};

/// Control frames that may wait beyond the queue's limits. They are small and answer for the
/// link's life, so the embedder's backpressure must not hold them up; but a peer that pings
/// without reading must not make the queue grow either.
const CONTROL_FRAMES_MAX: usize = 64;

/// How much may wait to be written on one link.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[expect(clippy::exhaustive_structs, reason = "whoever sets limits sets each of them")]
pub struct OutboundLimits {
    /// The largest frame, header included, in bytes ([F-1](crate::protocol#f-1)).
    pub frame_size: u32,
    /// Frames in the queue.
    pub queue_frames: u32,
    /// Bytes in the queue. An empty queue takes a frame of any allowed size. It is never more than `isize::MAX`:
    /// 2 GiB where `usize` has 32 bits.
    pub queue_bytes: u64,
}

impl Default for OutboundLimits {
    /// What an empty `[cluster.link]` means.
    fn default() -> Self {
        Self { frame_size: 64 << 20, queue_frames: 1024, queue_bytes: 128 << 20 }
    }
}

/// The sending codec: a bounded queue of frames that is written with gathered writes. On a sealed link what is
/// written at once is sealed before, in records (section 5): so what is lent and written is counted in bytes of
/// records, and what waits in bytes of frames.
///
/// It moves no byte itself: it lends what is to be written, to be written at once ([`Outbound::slices`],
/// [`Outbound::advance`]) or by operations that end later ([`Outbound::lend`], [`Outbound::take_back`]).
///
/// Making one takes the [`Sending`] half of a session, so there is none for a link that has not finished the
/// handshake.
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
/// use replink_transport::{Outbound, OutboundLimits};
///
/// let (sending, _) = one_direction(); // halves of two sessions, of a handshake
/// let limits = OutboundLimits { queue_frames: 2, ..OutboundLimits::default() };
/// let mut outbound = Outbound::new(sending, limits);
///
/// let header = GenericHeader::new(h::cluster_id("orders"), Command::PREPARE, 5);
/// outbound.push(&header, "first")?;
/// outbound.push(&header, "other")?;
/// // It is full: the frame comes back, to be pushed once some of this is written.
/// let refused = outbound.push(&header, "third").expect_err("two are waiting");
/// assert!(refused.is_backpressure());
/// assert_eq!((outbound.queued_frames(), outbound.queued_bytes()), (2, 2 * (256 + 5)));
/// # Ok(())
/// # }
/// ```
///
/// [`Inbound`](crate::Inbound) has an example with both.
pub struct Outbound {
    sending: SendingControl,
    /// On a sealed link: what seals the records, and those that are not written.
    sealing: Option<Box<Sealing>>,
    limits: OutboundLimits,
    segments: Segments,
    /// Bytes of frames ever queued and ever written; their difference waits.
    queued: u64,
    written: u64,
    /// For each waiting frame, `queued` as it was right after it: when `written` gets there, the
    /// frame is out.
    ends: VecDeque<u64>,
    /// Frames ever queued.
    ever_queued: u64,
    /// `queued` as it was right after the last frame that is out.
    last_end: u64,
    /// How many of `ends` are of frames that were withdrawn: each has the end of the one before it.
    withdrawn: usize,
    /// Whether somebody has what is to be written ([`Outbound::lend`]).
    lent: bool,
}

/// Frames that were withdrawn while one before them waits, until no other is taken. A small one may keep its bytes for as
/// long as one beside it waits: 5 MiB in all.
const WITHDRAWN_MAX: usize = 4096;

impl Outbound {
    /// A codec for the link that `sending` is proof of.
    pub fn new(sending: Sending, mut limits: OutboundLimits) -> Self {
        // One body that is queued many times takes no more memory, and is counted each time.
        limits.queue_bytes = limits.queue_bytes.min(isize::MAX as u64);
        let (sending, sealer) = sending.into_parts();
        Self {
            sending,
            sealing: sealer.map(Sealing::new).map(Box::new),
            limits,
            segments: Segments::default(),
            queued: 0,
            written: 0,
            ends: VecDeque::new(),
            ever_queued: 0,
            last_end: 0,
            withdrawn: 0,
            lent: false,
        }
    }

    /// The other end.
    pub fn peer(&self) -> &Peer {
        self.sending.peer()
    }

    /// Queues a frame. The header goes out as it is: the embedder has set its `size`, `cluster`
    /// and checksums, and left `reserved_frame` zero.
    ///
    /// # Errors
    ///
    /// [`SendError`] gives the frame back: with [`SendCause::Backpressure`] when the queue is full,
    /// with another cause when no link could carry the frame.
    pub fn push(&mut self, header: &GenericHeader, body: impl Into<Bytes>) -> Result<(), SendError> {
        let mut body = body.into();
        self.enqueue(header, &mut body).map_err(|cause| SendError::new(*header, body, cause))
    }

    /// Queues a frame. A body that was copied is left, to be dropped where that may take its time, and so is that of a
    /// frame that is refused.
    fn enqueue(&mut self, header: &GenericHeader, body: &mut Bytes) -> Result<(), SendCause> {
        self.check(header, body.len())?;
        self.segments.push(header.bytes(), body);
        self.count(header.size.get());
        Ok(())
    }

    /// Queues a frame whose body lies in several pieces, which make one on the wire: large ones go out from where
    /// they are.
    ///
    /// # Errors
    ///
    /// As [`Outbound::push`]; nothing is given back, since only what is queued is cloned.
    pub fn push_fragments(&mut self, header: &GenericHeader, body: &[Bytes]) -> Result<(), SendCause> {
        let len = body.iter().fold(0usize, |len, fragment| len.saturating_add(fragment.len()));
        self.check(header, len)?;
        self.segments.push_fragments(header.bytes(), body);
        self.count(header.size.get());
        Ok(())
    }

    #[inline]
    fn check(&self, header: &GenericHeader, body_len: usize) -> Result<(), SendCause> {
        let version = self.peer().version;
        ReplicatedHeader::check(header, self.sending.cluster(), self.limits.frame_size, version)?;
        let size = header.size.get() as usize;
        if size - HEADER_SIZE != body_len {
            return Err(SendCause::BodyLength { announced: size - HEADER_SIZE, given: body_len });
        }
        let (frames, bytes) = (self.queued_frames(), self.queued_bytes());
        // Withdrawn frames keep their places until the ones before them are out.
        let full = frames >= self.limits.queue_frames as usize
            || self.withdrawn >= WITHDRAWN_MAX
            || bytes.saturating_add(u64::from(header.size.get())) > self.limits.queue_bytes;
        if frames > 0 && full { Err(SendCause::Backpressure { frames, bytes }) } else { Ok(()) }
    }

    /// Queues a `LinkPing`; the counter that its pong will echo, or `None` where the link has no
    /// control frames ([H-13](crate::protocol#h-13)) or too many wait already.
    pub fn ping(&mut self) -> Option<u64> {
        if self.has_room_for_control() {
            let (counter, frame) = self.sending.ping()?;
            self.push_control(&frame);
            Some(counter)
        } else {
            None
        }
    }

    /// Queues the `LinkPong` for the peer's ping with counter `echo`. Dropped where the link has
    /// no control frames, or too many wait already: then the peer does not read.
    pub fn pong(&mut self, echo: u64) {
        if self.has_room_for_control()
            && let Some(frame) = self.sending.pong(echo)
        {
            self.push_control(&frame);
        }
    }

    /// Queues a `LinkGoodbye`, behind all that waits. On a version 1 link there is none ([H-13](crate::protocol#h-13)).
    pub fn goodbye(&mut self, reason: GoodbyeReason) {
        if let Some(frame) = self.sending.goodbye(reason) {
            self.push_control(&frame);
        }
    }

    fn has_room_for_control(&self) -> bool {
        self.queued_frames() < (self.limits.queue_frames as usize).saturating_add(CONTROL_FRAMES_MAX)
    }

    fn push_control(&mut self, frame: &ControlFrame) {
        self.segments.push(frame.header().bytes(), &mut Bytes::new());
        self.count(frame.header().size.get());
    }

    fn count(&mut self, size: u32) {
        self.queued += u64::from(size);
        self.ever_queued += 1;
        self.ends.push_back(self.queued);
    }

    /// Frames that are not wholly written; a record is written when all of it is.
    pub fn queued_frames(&self) -> usize {
        self.ends.len() - self.withdrawn
    }

    /// Bytes of frames that are not written.
    pub fn queued_bytes(&self) -> u64 {
        self.queued - self.written
    }

    /// Whether all that was queued is written.
    pub fn is_empty(&self) -> bool {
        self.queued == self.written
    }

    /// Fills `slices` with what to write next, in order, and returns how many there are: no more than one
    /// write should take, and nothing while it is [lent](Outbound::lend). On a sealed link it is the records that
    /// were not written before, or else new ones ([S-1](crate::protocol#s-1)).
    pub fn slices<'a>(&'a mut self, slices: &mut [IoSlice<'a>]) -> usize {
        if self.lent {
            return 0;
        }
        if !self.seal_next() {
            return 0;
        }
        let Some(sealing) = &self.sealing else { return self.segments.batch().slices(slices, SEND_MAX) };
        let waiting = sealing.waiting();
        match slices.first_mut() {
            Some(slice) if !waiting.is_empty() => {
                *slice = IoSlice::new(waiting);
                1
            }
            _ => 0,
        }
    }

    /// Gives away what is to be written next, by an operation that ends later: `None` if nothing waits, or something is given
    /// away already. [`Outbound::take_back`] has to follow; what is queued meanwhile waits for that, and on a sealed link
    /// so does what was more than one operation should take. So lend again until there is nothing.
    pub fn lend(&mut self) -> Option<SendBatch> {
        if self.lent || self.is_empty() {
            return None;
        }
        if !self.seal_next() {
            return None;
        }
        self.lent = true;
        Some(match &mut self.sealing {
            Some(sealing) => sealing.lend(),
            None => self.segments.take_batch(),
        })
    }

    /// Takes back what was lent, of which the first `written` bytes are written.
    ///
    /// # Panics
    ///
    /// If it had fewer.
    pub fn take_back(&mut self, mut batch: SendBatch, written: usize) {
        assert!(self.lent, "nothing was lent");
        batch.advance(written);
        self.lent = false;
        let completed = if let Some(sealing) = &mut self.sealing {
            sealing.take_back(batch);
            sealing.count_written(written)
        } else {
            self.segments.put_first(batch);
            written
        };
        self.count_written(completed);
    }

    /// Lets all memory go that nothing lies in: for links that are quiet.
    pub fn relax(&mut self) {
        if self.is_empty() {
            self.segments.relax();
            if let Some(sealing) = &mut self.sealing {
                sealing.relax();
            }
            self.ends.shrink_to(CONTROL_FRAMES_MAX);
        }
    }

    /// Whether there can be something to write: not where no record can be sealed any more (S-4).
    fn seal_next(&mut self) -> bool {
        match &mut self.sealing {
            Some(sealing) => sealing.seal_next(self.segments.batch_mut()).is_ok(),
            None => true,
        }
    }

    /// Says that the first `len` bytes of [`Outbound::slices`] are written: as few or as many as
    /// the socket took, across frames or within one.
    ///
    /// # Panics
    ///
    /// If `len` is more than what waits: the caller claims to have written what it was not given.
    pub fn advance(&mut self, len: usize) {
        assert!(!self.lent, "what is written is lent");
        let completed = if let Some(sealing) = &mut self.sealing {
            sealing.advance(len)
        } else {
            self.segments.batch_mut().advance(len);
            len
        };
        self.count_written(completed);
    }

    /// `len` bytes more of frames are written; the number of frames that were completed by that.
    fn count_written(&mut self, len: usize) -> usize {
        self.written += len as u64;
        let mut completed = 0;
        while let Some(&end) = self.ends.front().filter(|&&end| end <= self.written) {
            self.ends.pop_front();
            if std::mem::replace(&mut self.last_end, end) == end {
                self.withdrawn -= 1;
            } else {
                completed += 1;
            }
        }
        completed
    }

    /// Forgets all that waits, and returns its bytes.
    fn clear(&mut self) -> Segments {
        (self.written, self.last_end) = (self.queued, self.queued);
        self.ends.clear();
        self.withdrawn = 0;
        std::mem::take(&mut self.segments)
    }

    /// The number of the frame that was queued last.
    fn last_number(&self) -> FrameNumber {
        FrameNumber(self.ever_queued - 1)
    }

    /// Takes a frame out again, if nobody has begun to write it, or on a sealed link to seal it. `front` goes out
    /// ahead of what is here; `None` where somebody has it. Whether it was taken out.
    fn withdraw(&mut self, frame: FrameNumber, front: Option<&mut Segments>) -> bool {
        let first = self.ever_queued - self.ends.len() as u64;
        let Some(index) = frame.0.checked_sub(first).and_then(|index| usize::try_from(index).ok()) else {
            return false;
        };
        let Some(&end) = self.ends.get(index) else { return false };
        let begin = index.checked_sub(1).map_or(self.last_end, |before| self.ends[before]);
        let (Ok(size), Ok(behind)) = (usize::try_from(end - begin), usize::try_from(self.queued - end))
        else {
            return false;
        };
        if size == 0 || !take_out(&mut self.segments, front, size, behind) {
            return false;
        }
        self.queued -= end - begin;
        for end in self.ends.range_mut(index..) {
            *end -= size as u64;
        }
        self.withdrawn += 1;
        self.forget_withdrawn();
        true
    }

    /// A withdrawn frame keeps its place among the numbers, with a size of 0, for as long as one before it waits.
    fn forget_withdrawn(&mut self) {
        while self.ends.front() == Some(&self.last_end) {
            self.ends.pop_front();
            self.withdrawn -= 1;
        }
    }
}

/// One gathered write of what comes first, as much as goes into one.
fn write_once(batch: &SendBatch, writer: &impl GatherWrite) -> io::Result<usize> {
    if let Some(only) = batch.only() {
        return writer.write_gathered(&[IoSlice::new(&only[..only.len().min(SEND_MAX)])]);
    }
    let mut slices = [IoSlice::new(&[]); SLICES_MAX];
    let count = batch.slices(&mut slices, SEND_MAX);
    writer.write_gathered(&slices[..count])
}

impl fmt::Debug for Outbound {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Outbound")
            .field("peer", self.peer())
            .field("queued_frames", &self.queued_frames())
            .field("queued_bytes", &self.queued_bytes())
            .finish_non_exhaustive()
    }
}

/// Which of the frames that were ever queued on a link, counted from 0.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct FrameNumber(u64);

/// Takes out the `size` bytes of a frame that `behind` bytes are behind of, if they are all here.
fn take_out(segments: &mut Segments, front: Option<&mut Segments>, size: usize, behind: usize) -> bool {
    let here = segments.batch().len();
    if let Some(begin) = here.checked_sub(behind + size) {
        segments.batch_mut().take_out(begin, size);
        return true;
    }
    let (Some(front), Some(behind)) = (front, behind.checked_sub(here)) else { return false };
    let Some(begin) = front.batch().len().checked_sub(behind + size) else { return false };
    front.batch_mut().take_out(begin, size);
    true
}

/// What bytes are written to: a `Link`, or whatever an embedder or a test puts in its place.
pub trait GatherWrite {
    /// Writes the slices' bytes in order, as many as are taken at once, and returns how many.
    ///
    /// # Errors
    ///
    /// [`WouldBlock`](io::ErrorKind::WouldBlock) when nothing is taken now,
    /// [`Interrupted`](io::ErrorKind::Interrupted) when the call is to be made again; any other
    /// error is the end of the link.
    fn write_gathered(&self, slices: &[IoSlice<'_>]) -> io::Result<usize>;
}

impl<W: GatherWrite + ?Sized> GatherWrite for &W {
    fn write_gathered(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        (**self).write_gathered(slices)
    }
}

impl<W: GatherWrite + ?Sized> GatherWrite for Arc<W> {
    fn write_gathered(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        (**self).write_gathered(slices)
    }
}
