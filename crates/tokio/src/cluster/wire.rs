//! The frames that clusters exchange, as section 8 of the protocol defines them.

use bytes::{Buf, Bytes, BytesMut};
use replink_requests::{Commands, MARK_OFFSET};
use replink_transport::frame::{ClusterId, Command, GenericHeader, HEADER_SIZE};
use zerocopy::little_endian::{U32, U64};
use zerocopy::{FromBytes, FromZeros, Immutable, IntoBytes, KnownLayout, Unaligned};

/// The command of every frame that is not a plain request or reply.
pub(super) const COMMAND: Command = Command(247);

/// The commands of plain requests and replies, which any user of `replink-requests` understands.
pub(super) const REQUEST_COMMANDS: Commands = Commands::new(Command::REQUEST, Command::REPLY);

/// M-4: the credit that an item costs in addition to its payload. It covers the receiver's bookkeeping.
const ITEM_COST: u64 = 64;

/// The largest body of a pack (M-5). Pieces are sent in this size too.
pub(super) const CHUNK_SIZE: usize = 64 * 1024;

/// The size of the length and kind that precede an item in a pack.
const PREFIX_SIZE: usize = 4;

/// The most bytes that a pack adds to an item's payload.
pub(super) const PACK_OVERHEAD: usize = PREFIX_SIZE + size_of::<Mark>();

/// Values of `Fields::frame`.
const STATUS: u8 = 1;
const PACK: u8 = 2;
const MESSAGE: u8 = 3;
const PIECE: u8 = 4;

/// Bits of `Fields::flags`.
const HANDING_OFF: u8 = 1;
const READY_FOR_HAND_OFF: u8 = 2;

/// The bytes with which `replink-requests` identifies a request.
type Mark = [u8; 24];

/// The layout of `reserved_command`.
#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
struct Fields {
    frame: u8,
    class: u8,
    kind: u8,
    flags: u8,
    length: U32,
    offset: U32,
    padding: [u8; 4],
    session: U64,
    echo: U64,
    sent: [U64; 3],
    limits: [U64; 3],
    unused: [u8; 24],
    mark: Mark,
}

const _: () = assert!(std::mem::offset_of!(Fields, mark) == MARK_OFFSET);

impl Fields {
    fn of(header: &GenericHeader) -> &Self {
        zerocopy::transmute_ref!(&header.reserved_command)
    }

    fn into_header(self, cluster: ClusterId, command: Command, body_len: usize) -> GenericHeader {
        let mut header = GenericHeader::new(cluster, command, body_len);
        header.reserved_command = zerocopy::transmute!(self);
        header
    }
}

/// The flow-control window that a message or request is charged to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Class {
    Ordered = 0,
    Bulk = 1,
}

/// The type of an [`Item`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    Message = 1,
    /// A new request, or a window update or stop for a streamed reply.
    Request = 2,
    Reply = 3,
}

impl Kind {
    fn from_byte(byte: u8) -> Result<Self, Malformed> {
        [Self::Message, Self::Request, Self::Reply]
            .into_iter()
            .find(|&kind| kind as u8 == byte)
            .ok_or(Malformed)
    }

    /// Returns the command of an item that travels in a frame of its own.
    pub(super) fn command(self) -> Command {
        match self {
            Self::Message => COMMAND,
            Self::Request => REQUEST_COMMANDS.request(),
            Self::Reply => REQUEST_COMMANDS.reply(),
        }
    }
}

/// The error for a frame that breaks the format.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Malformed;

/// A message, request or reply. It travels in a frame of its own, in a pack with others, or in pieces.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Item {
    pub(super) kind: Kind,
    /// Zero in a message.
    mark: Mark,
    pub(super) payload: Bytes,
}

impl Item {
    #[inline]
    pub(super) fn message(payload: Bytes) -> Self {
        Self { kind: Kind::Message, mark: Mark::default(), payload }
    }

    /// Creates a request or reply from a header that `replink-requests` has filled in.
    pub(super) fn marked(header: &GenericHeader, payload: Bytes) -> Self {
        let kind = if REQUEST_COMMANDS.is_request(header) { Kind::Request } else { Kind::Reply };
        Self { kind, mark: Fields::of(header).mark, payload }
    }

    /// Returns the credit that the item costs if it is a message or a new request.
    #[inline]
    pub(super) fn cost(&self) -> u64 {
        self.payload.len() as u64 + ITEM_COST
    }

    /// Returns the header of a frame that carries only this item.
    pub(super) fn header(&self, cluster: ClusterId, class: Class) -> GenericHeader {
        let frame = if self.kind == Kind::Message { MESSAGE } else { 0 };
        let fields = Fields { frame, class: class as u8, mark: self.mark, ..Fields::new_zeroed() };
        fields.into_header(cluster, self.kind.command(), self.payload.len())
    }

    /// Returns the frame that carries up to `size` bytes of the payload, starting at `offset`.
    pub(super) fn piece(
        &self,
        cluster: ClusterId,
        class: Class,
        offset: usize,
        size: usize,
    ) -> (GenericHeader, Bytes) {
        let narrow = |value| U32::new(u32::try_from(value).expect("a payload fits in a frame"));
        let body = self.payload.slice(offset..self.payload.len().min(offset + size));
        let fields = Fields {
            frame: PIECE,
            class: class as u8,
            kind: self.kind as u8,
            length: narrow(self.payload.len()),
            offset: narrow(offset),
            mark: self.mark,
            ..Fields::new_zeroed()
        };
        (fields.into_header(cluster, COMMAND, body.len()), body)
    }

    /// Appends the item to the body of a pack (M-5). The payload must be shorter than 16 MiB.
    #[inline]
    pub(super) fn pack_into(&self, pack: &mut BytesMut) {
        let [low, middle, high, ..] = self.payload.len().to_le_bytes();
        pack.extend_from_slice(&[low, middle, high, self.kind as u8]);
        if self.kind != Kind::Message {
            pack.extend_from_slice(&self.mark);
        }
        pack.extend_from_slice(&self.payload);
    }

    /// Removes the first item from the body of a pack.
    #[inline]
    pub(super) fn unpack_from(pack: &mut Bytes) -> Result<Self, Malformed> {
        let (&[low, middle, high, kind], rest) = pack.split_first_chunk::<PREFIX_SIZE>().ok_or(Malformed)?;
        let (kind, length) = (Kind::from_byte(kind)?, u32::from_le_bytes([low, middle, high, 0]) as usize);
        let (mark, rest) = match kind {
            Kind::Message => (&Mark::default(), rest),
            Kind::Request | Kind::Reply => rest.split_first_chunk().ok_or(Malformed)?,
        };
        if rest.len() < length {
            return Err(Malformed);
        }
        let mark = *mark;
        pack.advance(pack.len() - rest.len());
        Ok(Self { kind, mark, payload: pack.split_to(length) })
    }
}

/// Returns the header of a pack.
pub(super) fn pack_header(cluster: ClusterId, body_len: usize) -> GenericHeader {
    Fields { frame: PACK, ..Fields::new_zeroed() }.into_header(cluster, COMMAND, body_len)
}

/// The frame that announces a session and grants credit (M-1). The arrays have one entry per window.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Status {
    /// The sender's session ID.
    pub(super) session: u64,
    /// The ID of the session that `limits` apply to, or 0.
    pub(super) echo: u64,
    /// The credit that the sender has used so far.
    pub(super) sent: [u64; 3],
    /// The values of `sent` at which the recipient must stop.
    pub(super) limits: [u64; 3],
    /// The sender is about to hand its links to another process.
    pub(super) handing_off: bool,
    /// The sender has seen `handing_off`, and sends only plain requests and replies from now on.
    pub(super) ready_for_hand_off: bool,
}

impl Status {
    pub(super) fn header(&self, cluster: ClusterId) -> GenericHeader {
        let flag = |is_set, bit| if is_set { bit } else { 0 };
        let fields = Fields {
            frame: STATUS,
            flags: flag(self.handing_off, HANDING_OFF) | flag(self.ready_for_hand_off, READY_FOR_HAND_OFF),
            session: self.session.into(),
            echo: self.echo.into(),
            sent: self.sent.map(U64::new),
            limits: self.limits.map(U64::new),
            ..Fields::new_zeroed()
        };
        fields.into_header(cluster, COMMAND, 0)
    }
}

/// A received frame.
#[derive(Debug)]
pub(super) enum Frame {
    Status(Status),
    /// Holds the body, for [`Item::unpack_from`].
    Pack(Bytes),
    Item(Class, Item),
    Piece(Class, Piece),
    /// A frame of another protocol, or of a later version of this one.
    Unknown,
}

/// A part of an item.
#[derive(Debug)]
pub(super) struct Piece {
    /// The item's kind and mark, with this piece as the payload.
    item: Item,
    offset: usize,
    /// The length of the whole payload.
    length: usize,
}

impl Piece {
    /// Returns the credit that the piece costs, which is the size of its frame.
    pub(super) fn cost(&self) -> u64 {
        (HEADER_SIZE + self.item.payload.len()) as u64
    }
}

impl Frame {
    pub(super) fn decode(header: &GenericHeader, body: Bytes) -> Result<Self, Malformed> {
        let fields = Fields::of(header);
        let class = if fields.class == Class::Bulk as u8 { Class::Bulk } else { Class::Ordered };
        if REQUEST_COMMANDS.is_request(header) || REQUEST_COMMANDS.is_reply(header) {
            return Ok(Self::Item(class, Item::marked(header, body)));
        }
        Ok(match (header.command, fields.frame) {
            (COMMAND, STATUS) if fields.session == 0 => return Err(Malformed),
            (COMMAND, STATUS) => Self::Status(Status {
                session: fields.session.get(),
                echo: fields.echo.get(),
                sent: fields.sent.map(U64::get),
                limits: fields.limits.map(U64::get),
                handing_off: fields.flags & HANDING_OFF != 0,
                ready_for_hand_off: fields.flags & READY_FOR_HAND_OFF != 0,
            }),
            (COMMAND, PACK) if body.len() > CHUNK_SIZE => return Err(Malformed),
            (COMMAND, PACK) => Self::Pack(body),
            (COMMAND, MESSAGE) => Self::Item(class, Item::message(body)),
            (COMMAND, PIECE) => {
                let item = Item { kind: Kind::from_byte(fields.kind)?, mark: fields.mark, payload: body };
                let (offset, length) = (fields.offset.get() as usize, fields.length.get() as usize);
                Self::Piece(class, Piece { item, offset, length })
            }
            _ => Self::Unknown,
        })
    }
}

/// Joins the pieces of one item at a time (M-6).
#[derive(Debug, Default)]
pub(super) struct Reassembly {
    payload: Vec<u8>,
    /// The length of the whole payload, or 0 between items.
    length: usize,
}

impl Reassembly {
    /// Adds a piece, and returns the item if it is now complete. After an error the item is discarded.
    pub(super) fn push(&mut self, piece: Piece, payload_max: usize) -> Result<Option<Item>, Malformed> {
        let Piece { item, offset, length } = piece;
        if offset == 0 && length <= payload_max {
            *self = Self { payload: Vec::with_capacity(length), length };
        }
        let continues = length == self.length && offset == self.payload.len();
        if !continues || item.payload.len() > length - offset {
            *self = Self::default();
            return Err(Malformed);
        }
        self.payload.extend_from_slice(&item.payload);
        let is_complete = self.payload.len() == length;
        Ok(is_complete.then(|| Item { payload: std::mem::take(self).payload.into(), ..item }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLUSTER: ClusterId = ClusterId([7; 16]);

    fn request(payload: &'static [u8]) -> Item {
        Item { kind: Kind::Request, mark: [9; 24], payload: Bytes::from_static(payload) }
    }

    fn piece(item: &Item, offset: usize, size: usize) -> Piece {
        let (header, body) = item.piece(CLUSTER, Class::Bulk, offset, size);
        match Frame::decode(&header, body) {
            Ok(Frame::Piece(Class::Bulk, piece)) => piece,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn status_matches_the_documented_layout() {
        let (sent, limits) = ([3, 4, 5], [6, 7, 8]);
        let status =
            Status { session: 1, echo: 2, sent, limits, handing_off: false, ready_for_hand_off: true };
        let header = status.header(CLUSTER);
        let mut expected = [0; 128];
        (expected[0], expected[3]) = (1, 2);
        for value in 1..=8 {
            expected[8 + 8 * usize::from(value)] = value;
        }
        assert_eq!((header.command, header.reserved_command), (Command(247), expected));
        assert!(matches!(Frame::decode(&header, Bytes::new()), Ok(Frame::Status(found)) if found == status));
    }

    #[test]
    fn pack_matches_the_documented_layout() {
        let items = [Item::message("ab".into()), request(b"c"), Item::message(Bytes::new())];
        let mut pack = BytesMut::new();
        for item in &items {
            item.pack_into(&mut pack);
        }
        assert_eq!(pack, [&[2, 0, 0, 1][..], b"ab", &[1, 0, 0, 2], &[9; 24], b"c", &[0, 0, 0, 1]].concat());
        let mut pack = pack.freeze();
        for item in items {
            assert_eq!(Item::unpack_from(&mut pack), Ok(item));
        }
        assert!(pack.is_empty());
    }

    #[test]
    fn truncated_pack_is_malformed() {
        let mut pack = BytesMut::new();
        request(b"payload").pack_into(&mut pack);
        let pack = pack.freeze();
        for length in 0..pack.len() {
            assert_eq!(Item::unpack_from(&mut pack.slice(..length)), Err(Malformed), "{length}");
        }
        assert_eq!(Item::unpack_from(&mut Bytes::from_static(&[0, 0, 0, 4])), Err(Malformed));
    }

    #[test]
    fn oversized_pack_is_malformed() {
        let decode = |len| Frame::decode(&pack_header(CLUSTER, len), vec![0; len].into());
        assert!(matches!((decode(CHUNK_SIZE), decode(CHUNK_SIZE + 1)), (Ok(Frame::Pack(_)), Err(Malformed))));
    }

    #[test]
    fn pieces_are_joined() {
        let (item, mut reassembly) = (request(b"0123456789"), Reassembly::default());
        assert_eq!(reassembly.push(piece(&item, 0, 4), 10), Ok(None));
        assert_eq!(reassembly.push(piece(&item, 4, 4), 10), Ok(None));
        assert_eq!(reassembly.push(piece(&item, 8, 4), 10), Ok(Some(item)));
    }

    #[test]
    fn pieces_that_do_not_fit_are_malformed() {
        let (item, mut reassembly) = (request(b"0123456789"), Reassembly::default());
        assert_eq!(reassembly.push(piece(&item, 0, 4), 9), Err(Malformed), "too long");
        assert_eq!(reassembly.push(piece(&item, 4, 4), 10), Err(Malformed), "no first piece");
        assert_eq!(reassembly.push(piece(&item, 0, 4), 10), Ok(None));
        assert_eq!(reassembly.push(piece(&item, 8, 4), 10), Err(Malformed), "gap");
        let overlong = Piece { length: 3, ..piece(&item, 0, 4) };
        assert_eq!(reassembly.push(overlong, 10), Err(Malformed));
    }
}
