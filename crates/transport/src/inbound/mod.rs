//! Bytes in, frames out: the receiving codec of an established link.
//! Memory to receive into: lent, and taken back with what has come.

mod buffer;
mod frame;
#[cfg(all(feature = "hand-off", target_os = "linux"))]
mod hand_off;

use std::sync::Arc;
use std::{fmt, mem};

use replink_frame::{Command, CommandClass, FrameError, GenericHeader, HEADER_SIZE, ReplicatedHeader};
use replink_handshake::{
    ControlError, ControlMessage, Peer, PeerReject, Receiving, ReceivingControl, RecordError,
};
use thiserror::Error;

use crate::memory::{BLOCK_SIZE, Block, BodyMemory, FrameMemory, Piece, ReceiveMemory};
use buffer::{ArrivedRecords, Next, ReadAhead, Spare};

pub use frame::{Admitted, OwnedFrame};
#[cfg(all(feature = "hand-off", target_os = "linux"))]
pub(crate) use hand_off::CarriedInbound;

/// Bodies from this size on, in bytes, that have not wholly arrived get memory of their own,
/// which the rest is received into without a copy. Smaller ones wait in the read-ahead.
const DIRECT_BODY_MIN: usize = 16 * 1024;

/// Where a body of this size has come, in bytes, the next one is expected to be large as well, and no more
/// than its header is received ahead of it.
const LARGE_BODY_MIN: usize = 48 * 1024;

/// The receiving codec: it takes bytes in chunks of any size and yields frames.
///
/// It moves no byte itself. Bytes are received into memory that it lends, at once
/// ([`Inbound::room`], [`Inbound::received`]) or by operations that end later ([`Inbound::lend`],
/// [`Inbound::take_back`]); then [`Inbound::next`] gives one frame after the other, until there is no whole
/// one any more.
///
/// Making one takes the [`Receiving`] half of a session, so there is none for a link that has not finished
/// the handshake. On a sealed link the bytes are records, which are opened on the way (section 5). What it
/// holds is bounded by one [block](crate::memory::BLOCK_SIZE), on a sealed link by two, one frame of at most the
/// frame limit, and the memory of one body of at most 1 MiB that nobody took. Once nothing lies in it, it holds
/// nothing after [`Inbound::relax`].
///
/// Here what [`Outbound`](crate::Outbound) gives goes straight into it, a few bytes at a time:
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
/// use std::io::IoSlice;
///
/// use replink_transport::{Inbound, Outbound, OutboundLimits, Received};
///
/// let (sending, receiving) = one_direction(); // halves of two sessions, of a handshake
/// let limits = OutboundLimits::default();
/// let mut outbound = Outbound::new(sending, limits);
/// let mut inbound = Inbound::new(receiving, limits.frame_size);
///
/// let cluster = h::cluster_id("orders");
/// outbound.push(&GenericHeader::new(cluster, Command::PREPARE, 5), "hello")?;
/// while !outbound.is_empty() {
///     let mut slices = [IoSlice::new(&[]); 4];
///     let count = outbound.slices(&mut slices);
///     let wire: Vec<u8> = slices[..count].iter().flat_map(|slice| slice.iter().copied()).take(100).collect();
///     let [first, second] = inbound.room();
///     let in_first = wire.len().min(first.len());
///     first[..in_first].copy_from_slice(&wire[..in_first]);
///     second[..wire.len() - in_first].copy_from_slice(&wire[in_first..]);
///     inbound.received(wire.len());
///     outbound.advance(wire.len()); // a socket takes as much as it likes
/// }
/// let Some(Received::Frame(frame)) = inbound.next()? else { panic!("no frame") };
/// assert_eq!((frame.header().command, frame.body()), (Command::PREPARE, &b"hello"[..]));
/// assert!(inbound.next()?.is_none());
/// # Ok(())
/// # }
/// ```
pub struct Inbound {
    receiving: ReceivingControl,
    frame_limit: u32,
    /// On a sealed link: what has come, and is not opened.
    records: Option<Box<ArrivedRecords>>,
    /// Bytes of frames.
    ahead: ReadAhead,
    direct: Option<BodyMemory>,
    spare: Spare,
    /// The header that goes with the direct body under way, or found last.
    direct_header: GenericHeader,
    /// A direct body that has come as a whole, until it is settled.
    direct_body: BodyMemory,
    /// The embedder's memory for frames, if it has any.
    memory: Option<Arc<dyn FrameMemory>>,
    /// Whether a frame has come: from then on there is no late reject (H-9).
    begun: bool,
    expects_large: bool,
    /// What comes next, found and not taken.
    ready: Option<Ready>,
    /// What was taken last, and may still be looked at. The next call leaves it behind, whatever became of
    /// the frame that was lent.
    taken: Taken,
    failed: Option<InboundError>,
    /// Whether something has come that counts as life.
    alive: bool,
    /// Whether somebody has the memory ([`Inbound::lend`]).
    lent: Option<Lent>,
}

/// Set aside while somebody has the memory.
struct Lent {
    /// What was found in it and not taken.
    found: Option<Ready>,
    /// How long it is, in each of its places.
    lens: [usize; 2],
}

/// What has come from the peer.
#[derive(Debug)]
#[expect(clippy::exhaustive_enums, reason = "has to be dealt with whole")]
pub enum Received<'a> {
    /// One of the embedder's frames.
    Frame(Admitted<'a>),
    /// A proved control frame. A [`ControlMessage::Ping`] wants a pong; after a [`ControlMessage::Goodbye`]
    /// nothing more comes.
    Control(ControlMessage),
}

/// What [`Inbound::take`] is about to give.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[expect(clippy::exhaustive_enums, reason = "has to be dealt with whole")]
pub enum Found {
    /// One of the embedder's frames, with this command.
    Frame(Command),
    /// A control frame.
    Control,
}

/// What was found.
#[derive(Clone, Copy)]
enum Ready {
    Control(ControlMessage),
    /// A frame of this size, in bytes, lies whole in the read-ahead.
    Ahead {
        size: usize,
    },
    Direct,
}

enum Taken {
    Nothing,
    Ahead { size: usize },
    Direct,
}

impl Inbound {
    /// A codec for the link that `receiving` is proof of. `frame_limit` is the largest frame to
    /// take, header included, in bytes ([F-1](crate::protocol#f-1)).
    pub fn new(receiving: Receiving, frame_limit: u32) -> Self {
        let (receiving, opener) = receiving.into_parts();
        Self {
            receiving,
            frame_limit,
            records: opener.map(ArrivedRecords::new).map(Box::new),
            ahead: ReadAhead::default(),
            direct: None,
            spare: Spare::default(),
            direct_header: GenericHeader::view(&[0; HEADER_SIZE]).to_owned(),
            direct_body: BodyMemory::default(),
            memory: None,
            begun: false,
            expects_large: false,
            ready: None,
            taken: Taken::Nothing,
            failed: None,
            alive: false,
            lent: None,
        }
    }

    /// The same with frames in memory of the embedder's.
    pub fn with_memory(mut self, memory: Arc<dyn FrameMemory>) -> Self {
        self.memory = Some(memory);
        self
    }

    /// The other end.
    pub fn peer(&self) -> &Peer {
        self.receiving.peer()
    }

    /// The next frame, or `None` until more bytes come: [`Inbound::find`], then [`Inbound::take`].
    ///
    /// # Errors
    ///
    /// As [`Inbound::find`].
    #[expect(clippy::should_implement_trait, reason = "frames are lent, which an iterator can't")]
    #[inline]
    pub fn next(&mut self) -> Result<Option<Received<'_>>, InboundError> {
        self.find()?;
        Ok(self.take())
    }

    /// Looks for the next frame, and stays there until [`Inbound::take`]; `None` until more bytes come. What
    /// was taken before can't be looked at any more.
    ///
    /// # Errors
    ///
    /// [`InboundError`]; it ends the link, and every further call repeats it.
    #[inline]
    pub fn find(&mut self) -> Result<Option<Found>, InboundError> {
        self.settle();
        if self.ready.is_none() {
            if let Some(size) = self.at_hand() {
                self.ready = Some(Ready::Ahead { size });
                return Ok(Some(Found::Frame(self.first_command())));
            }
            self.ready = self.look()?;
        }
        Ok(self.ready.map(|ready| match ready {
            Ready::Control(_) => Found::Control,
            Ready::Ahead { .. } => Found::Frame(self.first_command()),
            Ready::Direct => Found::Frame(self.direct_header.command),
        }))
    }

    /// What [`Inbound::find`] has found; `None` if it has not.
    #[inline]
    pub fn take(&mut self) -> Option<Received<'_>> {
        // Looked at in place: to copy out as a whole what was written in parts just before has the processor wait.
        match *self.ready.as_ref()? {
            Ready::Ahead { size } => {
                self.ready = None;
                self.taken = Taken::Ahead { size };
                let (header, behind) = split(self.ahead.unread());
                let body = &behind[..size - HEADER_SIZE];
                Some(Received::Frame(Admitted::ahead(header, body, self.memory.as_deref())))
            }
            Ready::Direct => {
                self.ready = None;
                self.taken = Taken::Direct;
                let body = &mut self.direct_body;
                Some(Received::Frame(Admitted::direct(&self.direct_header, body, self.memory.as_deref())))
            }
            Ready::Control(control) => {
                self.ready = None;
                Some(Received::Control(control))
            }
        }
    }

    /// A control frame that was taken is found again, by whoever goes on with the link.
    #[cfg(feature = "node")]
    pub(crate) fn find_again(&mut self, control: ControlMessage) {
        self.settle();
        self.ready = Some(Ready::Control(control));
    }

    /// Whether no part of a frame is held: the stream may end here without having lost one.
    pub fn is_at_frame_boundary(&mut self) -> bool {
        self.settle();
        let holds = self.records.as_ref().is_some_and(|records| !records.ciphertext.is_empty());
        let found = self.ready.is_some() || self.lent.as_ref().is_some_and(|lent| lent.found.is_some());
        self.direct.is_none() && !found && self.ahead.is_empty() && !holds
    }

    /// Whether, since this was asked last, something has come that counts as life ([C-1](crate::protocol#c-1)): on a
    /// sealed link a record that was opened, on any other link bytes.
    pub fn take_life(&mut self) -> bool {
        mem::take(&mut self.alive)
    }

    /// Leaves behind what was taken.
    #[inline]
    fn settle(&mut self) {
        match mem::replace(&mut self.taken, Taken::Nothing) {
            Taken::Nothing => {}
            Taken::Ahead { size } => self.ahead.consume(size),
            // What nobody kept is used for the next one.
            Taken::Direct => self.reuse_direct(),
        }
    }

    fn reuse_direct(&mut self) {
        match (mem::take(&mut self.direct_body).into_unused(), &self.memory) {
            (Ok(memory), _) => self.spare.keep(memory),
            (Err(buffer), Some(memory)) => memory.give_back(buffer),
            (Err(_), None) => {}
        }
    }

    /// The size of the frame that comes first, where that is the usual case: one of the embedder's, whole in
    /// the read-ahead, and nothing else to be looked at before. Whatever else there is, and every error, is
    /// [`Inbound::step`]'s.
    #[inline]
    fn at_hand(&mut self) -> Option<usize> {
        if self.lent.is_some() || self.failed.is_some() {
            return None;
        }
        if !self.begun || self.direct.is_some() {
            return None;
        }
        let (header, behind) = self.ahead.unread().split_first_chunk::<HEADER_SIZE>()?;
        let header = GenericHeader::view(header);
        let (cluster, version) = (self.receiving.cluster(), self.receiving.peer().version);
        let header = ReplicatedHeader::check(header, cluster, self.frame_limit, version).ok()?;
        let body_len = header.body_len();
        self.expects_large = body_len >= LARGE_BODY_MIN;
        (behind.len() >= body_len).then_some(HEADER_SIZE + body_len)
    }

    fn look(&mut self) -> Result<Option<Ready>, InboundError> {
        if let Some(error) = self.failed {
            return Err(error);
        }
        if self.lent.is_some() {
            return Ok(None);
        }
        self.step().inspect_err(|error| self.failed = Some(*error))
    }

    /// Opens one record after the other until there is a frame.
    fn step(&mut self) -> Result<Option<Ready>, InboundError> {
        loop {
            if let Some(ready) = self.step_frames()? {
                return Ok(Some(ready));
            }
            let Some(records) = &mut self.records else { return Ok(None) };
            let may_be_refused = self.receiving.may_be_refused();
            match records.open_next(&mut self.direct, &mut self.ahead, may_be_refused)? {
                Next::Opened => self.alive = true,
                Next::Incomplete => return Ok(None),
                Next::Clear => {
                    let header = *split(records.ciphertext.unread()).0;
                    return Err(self.refused_in_clear(&header));
                }
            }
        }
    }

    fn step_frames(&mut self) -> Result<Option<Ready>, InboundError> {
        if let Some(whole) = self.direct.take_if(|direct| direct.missing() == 0) {
            self.direct_body = whole;
            return Ok(Some(Ready::Direct));
        }
        if self.direct.is_some() {
            return Ok(None);
        }
        let Some((header, behind)) = self.ahead.unread().split_first_chunk::<HEADER_SIZE>() else {
            return Ok(None);
        };
        let header = GenericHeader::view(header);
        // In records there is no late reject (H-9).
        let first = !mem::replace(&mut self.begun, true) && self.records.is_none();
        match header.command.class() {
            CommandClass::Handshake => {
                return Err(self.handshake_frame(header, first));
            }
            CommandClass::Control => {
                let control = self.receiving.open_control(header)?;
                self.ahead.consume(HEADER_SIZE);
                return Ok(Some(Ready::Control(control)));
            }
            // The check below refuses the two that no frame may have.
            CommandClass::Embedder | CommandClass::Reserved | CommandClass::TransportReserved => {}
        }
        // F-1, F-3, F-4, before a byte of body gets memory.
        let (cluster, version) = (self.receiving.cluster(), self.receiving.peer().version);
        let header = ReplicatedHeader::check(header, cluster, self.frame_limit, version)?;
        let body_len = header.body_len();
        self.expects_large = body_len >= LARGE_BODY_MIN;
        if behind.len() >= body_len {
            return Ok(Some(Ready::Ahead { size: HEADER_SIZE + body_len }));
        }
        if body_len >= DIRECT_BODY_MIN {
            let arrived = behind.len();
            self.direct_header = *header;
            // A record may have the next header behind the body, and is opened to where that is.
            let more = if self.records.is_some() { HEADER_SIZE } else { 0 };
            let mut direct = match &self.memory {
                Some(memory) => BodyMemory::given(&**memory, body_len),
                None => BodyMemory::plain(self.spare.room_for(body_len + more), body_len),
            };
            direct.arrived(behind);
            self.direct = Some(direct);
            self.ahead.consume(HEADER_SIZE + arrived);
        }
        Ok(None)
    }

    /// H-9: what a handshake frame on the link is.
    fn handshake_frame(&self, header: &GenericHeader, first: bool) -> InboundError {
        match self.receiving.late_reject(header.bytes()).filter(|_| first) {
            Some(reject) => InboundError::LateReject(reject),
            None => InboundError::HandshakeFrame { command: header.command },
        }
    }

    /// H-9: what comes in the place of the first record and can't be one.
    fn refused_in_clear(&self, header: &GenericHeader) -> InboundError {
        match header.command.class() {
            CommandClass::Handshake => self.handshake_frame(header, true),
            _ => RecordError::Length { found: 0 }.into(), // S-3
        }
    }

    #[inline]
    fn first_command(&self) -> Command {
        split(self.ahead.unread()).0.command
    }

    /// Where bytes are to be received now, for whoever has some, or asks a stream that has: two places, to be
    /// filled in order. Both are empty where frames that have come wait to be taken first, and while the memory
    /// is [lent](Inbound::lend). [`Inbound::received`] then says how many there are.
    pub fn room(&mut self) -> [&mut [u8]; 2] {
        self.settle();
        if self.lent.is_some() {
            return [&mut [], &mut []];
        }
        let (body_max, ahead_max) = self.wanted();
        let body = match &mut self.direct {
            Some(direct) => &mut direct.missing_bytes()[..body_max],
            None => &mut [],
        };
        let ahead = match &mut self.records {
            Some(records) => &mut records.ciphertext,
            None => &mut self.ahead,
        };
        [body, ahead.room(ahead_max)]
    }

    /// So many bytes were put where [`Inbound::room`] says, the first place first.
    ///
    /// # Panics
    ///
    /// If there are more than there was room for.
    pub fn received(&mut self, len: usize) {
        if len == 0 {
            return; // there is no place to count it in while the memory is lent
        }
        assert!(self.lent.is_none(), "the memory is lent");
        let (body_max, ahead_max) = self.wanted();
        let in_body = len.min(body_max);
        assert!(len - in_body <= ahead_max, "more was received than there was room for");
        if let Some(direct) = &mut self.direct {
            direct.filled += in_body;
        }
        self.behind().received(len - in_body);
        self.count_life(len);
    }

    /// The same memory, given away: for operations that end later. Until [`Inbound::take_back`] there is
    /// nothing to be found here, not even what was found before, and nothing else can be received. It has no
    /// room where frames that have come wait to be taken first.
    ///
    /// Where [`Inbound::holds_nothing`], any other memory will do as well.
    ///
    /// # Panics
    ///
    /// If it is lent already.
    pub fn lend(&mut self) -> ReceiveMemory {
        self.settle();
        assert!(self.lent.is_none(), "the memory is lent already");
        let (body_max, ahead_max) = self.wanted();
        let body = match self.received_body() {
            Some(BodyMemory { memory, filled, .. }) => {
                Piece { bytes: mem::take(memory), filled: *filled, limit: *filled + body_max }
            }
            None => Piece::default(),
        };
        let memory = ReceiveMemory { body, ahead: self.behind().lend(ahead_max) };
        self.lent = Some(Lent { found: self.ready.take(), lens: memory.lens() });
        memory
    }

    /// Whether memory of it is lent.
    #[cfg(any(feature = "node", all(feature = "hand-off", target_os = "linux")))]
    pub(crate) fn is_lent(&self) -> bool {
        self.lent.is_some()
    }

    /// Takes memory back, with `received` more bytes in it: what was lent, or memory of the caller's if
    /// nothing was and this [holds nothing](Inbound::holds_nothing). A block of the caller's stays here; other
    /// memory is copied from.
    ///
    /// # Panics
    ///
    /// If there are more bytes than there was room for, or it is other memory than what was lent.
    pub fn take_back(&mut self, memory: ReceiveMemory, received: usize) {
        assert!(received <= memory.room(), "more was received than there was room for");
        self.settle();
        if let Some(lent) = self.lent.take() {
            let filled = self.received_body().map_or(0, |direct| direct.filled);
            let lies_here = (filled, self.behind().end()) == (memory.body.filled, memory.ahead.filled);
            assert!(lies_here && lent.lens == memory.lens(), "another memory was lent");
            self.ready = lent.found;
            let in_body = received.min(memory.body.room());
            if let Some(direct) = self.received_body() {
                direct.memory = memory.body.bytes;
                direct.filled += in_body;
            }
            self.behind().take_back(memory.ahead.bytes);
            self.behind().received(received - in_body);
            self.count_life(received);
        } else if self.holds_nothing() && memory.is_block() {
            self.behind().take_back(memory.ahead.bytes);
            self.behind().received(received);
            self.count_life(received);
        } else {
            // Where something is held the bytes have to be behind it, and what is no block has too little room
            // for what follows, or takes more than is to be kept.
            for bytes in memory.received(received) {
                let taken = self.push(bytes);
                assert_eq!(taken, bytes.len(), "more was received than there was room for");
            }
        }
    }

    /// Whether nothing lies, and nothing is lent, where the next bytes go: whoever receives next may do so into
    /// memory of its own, at most [`Inbound::receive_max`] bytes.
    pub fn holds_nothing(&self) -> bool {
        let absent = match &self.records {
            Some(records) => records.ciphertext.is_absent(),
            None => self.direct.is_none() && self.ahead.is_absent(),
        };
        self.lent.is_none() && absent
    }

    /// Most bytes that the next receive should take, whatever memory it has: between large bodies few, so
    /// that the next one is received where it stays.
    pub fn receive_max(&self) -> usize {
        let (body, ahead) = self.wanted();
        let ahead = if self.holds_nothing() { ahead.min(BLOCK_SIZE) } else { ahead };
        body.saturating_add(ahead)
    }

    /// The memory of this codec, for others to be received into, if nothing lies in it and no large body is
    /// under way, behind which it is needed. It makes itself a new one when it needs one.
    pub fn give_up_block(&mut self) -> Option<Block> {
        self.settle();
        if self.received_body().is_some() { None } else { self.behind().give_up() }
    }

    /// Lets all memory go that nothing lies in: for links that are quiet.
    pub fn relax(&mut self) {
        self.settle();
        if self.lent.is_none() {
            self.behind().relax();
            self.ahead.relax();
        }
        self.spare.clear();
    }

    /// Takes bytes in the order in which they came, as many as there is room for, and returns
    /// how many it took. The rest is to be given again once [`Inbound::next`] has nothing more. This copies
    /// them; [`Inbound::room`] and [`Inbound::lend`] do not.
    pub fn push(&mut self, chunk: &[u8]) -> usize {
        self.settle();
        if self.lent.is_some() {
            return 0;
        }
        let in_body = match self.received_body() {
            Some(direct) => {
                let len = direct.missing().min(chunk.len());
                direct.arrived(&chunk[..len]);
                len
            }
            None => 0,
        };
        let rest = &chunk[in_body..];
        let mut in_ahead = 0;
        if !rest.is_empty() {
            let room = self.behind().room(usize::MAX);
            in_ahead = room.len().min(rest.len());
            room[..in_ahead].copy_from_slice(&rest[..in_ahead]);
            self.behind().received(in_ahead);
        }
        self.count_life(in_body + in_ahead);
        in_body + in_ahead
    }

    /// The body under way, where bytes are received into it: records are opened first.
    fn received_body(&mut self) -> Option<&mut BodyMemory> {
        if self.records.is_some() { None } else { self.direct.as_mut() }
    }

    /// Where bytes are received that are not of that body.
    fn behind(&mut self) -> &mut ReadAhead {
        match &mut self.records {
            Some(records) => &mut records.ciphertext,
            None => &mut self.ahead,
        }
    }

    /// C-1: so many bytes have come.
    fn count_life(&mut self, received: usize) {
        self.alive |= received > 0 && self.records.is_none();
    }

    /// How much to receive next: of the body under way, and behind it.
    fn wanted(&self) -> (usize, usize) {
        if self.lent.is_some() {
            return (0, 0);
        }
        if let Some(records) = &self.records {
            return (0, records.wanted());
        }
        let missing = self.direct.as_ref().map_or(0, BodyMemory::missing);
        if missing > DIRECT_RECEIVE_MAX {
            (DIRECT_RECEIVE_MAX, 0) // what comes behind is of the same body
        } else if self.expects_large {
            (missing, BETWEEN_LARGE_BODIES)
        } else {
            (missing, usize::MAX)
        }
    }
}

/// The header that comes first, and what is behind it.
#[inline]
fn split(unread: &[u8]) -> (&GenericHeader, &[u8]) {
    let (header, behind) = unread.split_first_chunk().expect("a whole header was found here");
    (GenericHeader::view(header), behind)
}

impl fmt::Debug for Inbound {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Inbound").field("peer", self.peer()).finish_non_exhaustive()
    }
}

/// Most bytes of a large body that one receive takes: received in pieces, a body still is in the cache when
/// it is looked at, and the sender goes on meanwhile.
const DIRECT_RECEIVE_MAX: usize = 128 * 1024;

/// What is received behind a large body, or between two: enough for the header of the next one and little of
/// its body, which would have to be moved to memory of its own.
const BETWEEN_LARGE_BODIES: usize = 4 * 1024;

/// Why an established link must end: what the peer sent breaks the protocol, or it refused us.
#[derive(Error, Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum InboundError {
    /// [F-1](crate::protocol#f-1), [F-3](crate::protocol#f-3), section 1.1. The peer is at fault, or whoever writes
    /// into its connection.
    #[error("peer broke the protocol: {0}")]
    Frame(#[from] FrameError),
    /// Section 4. The peer is at fault, or whoever writes into its connection.
    #[error("peer broke the protocol: {0}")]
    Control(#[from] ControlError),
    /// [S-3](crate::protocol#s-3). The peer is at fault, or whoever writes into its connection.
    #[error(transparent)]
    Record(#[from] RecordError),
    /// [H-9](crate::protocol#h-9): a handshake frame after the handshake.
    #[error("peer broke the protocol: {command} after the handshake")]
    HandshakeFrame {
        /// Which.
        command: Command,
    },
    /// [H-9](crate::protocol#h-9): the acceptor refused our Finish after all.
    #[error("{0}")]
    LateReject(PeerReject),
}
