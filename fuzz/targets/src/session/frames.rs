//! The frames of section 8 of the protocol, built and parsed without the code under test.

use bytes::Bytes;
use replink_frame::{ClusterId, Command, GenericHeader, HEADER_SIZE};

pub(super) const CLUSTER: ClusterId = ClusterId([7; 16]);
pub(super) const LAYER: Command = Command(247);

/// The credit that an item costs in addition to its payload (M-4).
pub(super) const ITEM_COST: u64 = 64;

/// The largest body of a pack or a piece.
pub(super) const CHUNK: usize = 64 * 1024;

/// The values of the frame type.
pub(super) const STATUS: u8 = 1;
pub(super) const PACK: u8 = 2;
const WHOLE_MESSAGE: u8 = 3;
const PIECE: u8 = 4;

/// The kinds of item.
pub(super) const MESSAGE: u8 = 1;
pub(super) const REQUEST: u8 = 2;
pub(super) const REPLY: u8 = 3;

/// The kind byte in the mark of a gap (M-63).
pub(super) const GAP: u8 = 10;

/// The offsets of a status's fields. `SENT` and `LIMITS` are for ordered items, bulk items, pieces and urgent
/// items.
pub(super) const FLAGS: usize = 3;
pub(super) const PAYLOAD_LIMIT: usize = 4;
pub(super) const PING: usize = 8;
pub(super) const PONG: usize = 12;
pub(super) const SESSION: usize = 16;
pub(super) const ECHO: usize = 24;
pub(super) const SENT: [usize; 4] = [32, 40, 48, 80];
pub(super) const LIMITS: [usize; 4] = [56, 64, 72, 88];
pub(super) const ITEMS_SENT: usize = 96;
pub(super) const ITEMS_RECEIVED: usize = 104;

const PIECES: usize = 2;
const MARK: usize = 104;

/// The `reserved_command` of a header.
pub(super) type Fields = [u8; 128];

/// The first 16 bytes of a mark, which identify a request.
pub(super) type Key = [u8; 16];

pub(super) fn put(fields: &mut Fields, offset: usize, bytes: &[u8]) {
    fields[offset..][..bytes.len()].copy_from_slice(bytes);
}

fn get<const N: usize>(bytes: &[u8], offset: usize) -> [u8; N] {
    *bytes[offset..].first_chunk().expect("a whole field")
}

/// Returns the class of a frame's items. An unknown class counts as ordered.
pub(super) fn class_of(header: &GenericHeader) -> u8 {
    Some(header.reserved_command[1]).filter(|&class| class <= 2).unwrap_or(0)
}

#[derive(Clone)]
pub(super) struct Frame {
    pub(super) header: GenericHeader,
    pub(super) body: Bytes,
}

impl Frame {
    pub(super) fn new(command: Command, fields: Fields, body: Bytes) -> Self {
        let mut header = GenericHeader::new(CLUSTER, command, body.len());
        header.reserved_command = fields;
        Self { header, body }
    }
}

pub(super) struct Item {
    pub(super) kind: u8,
    pub(super) key: Key,
    pub(super) value: u32,
    /// The kind byte of the mark.
    pub(super) tag: u8,
    pub(super) payload: Bytes,
}

impl Item {
    fn mark(&self) -> Vec<u8> {
        [&self.key[..], &self.value.to_le_bytes(), &[self.tag, 0, 0, 0]].concat()
    }

    fn fields(&self, frame_type: u8, class: u8) -> Fields {
        let mut fields = [0; 128];
        put(&mut fields, 0, &[frame_type, class]);
        put(&mut fields, MARK, &self.mark());
        fields
    }

    pub(super) fn whole(&self, class: u8) -> Frame {
        let (command, frame_type) = match self.kind {
            MESSAGE => (LAYER, WHOLE_MESSAGE),
            REQUEST => (Command::REQUEST, 0),
            _ => (Command::REPLY, 0),
        };
        Frame::new(command, self.fields(frame_type, class), self.payload.clone())
    }

    pub(super) fn packed(&self) -> Vec<u8> {
        let [low, middle, high, ..] = self.payload.len().to_le_bytes();
        let mark = if self.kind == MESSAGE { Vec::new() } else { self.mark() };
        [&[low, middle, high, self.kind][..], &mark, &self.payload].concat()
    }

    pub(super) fn pieces(&self, class: u8, size: usize) -> impl Iterator<Item = Frame> {
        let len = self.payload.len();
        (0..len.max(1)).step_by(size).map(move |offset| {
            let mut fields = self.fields(PIECE, class);
            fields[2] = self.kind;
            put(&mut fields, 4, &(len as u32).to_le_bytes());
            put(&mut fields, 8, &(offset as u32).to_le_bytes());
            Frame::new(LAYER, fields, self.payload.slice(offset..len.min(offset + size)))
        })
    }
}

/// The frames of one direction of a session, summed up. A malformed frame causes a panic.
#[derive(Clone, Default)]
pub(super) struct Traffic {
    /// The used credit, in the order of [`SENT`].
    pub(super) totals: [u64; 4],
    /// The number of items that an application has supplied (M-33).
    pub(super) items: u64,
    /// The session and the ping of the last status.
    pub(super) session: u64,
    pub(super) ping: [u8; 4],
    pub(super) requests: Vec<Key>,
    /// The offset of the next piece, unless the sender starts again.
    offset: usize,
    pub(super) packs: usize,
    pub(super) pieces: usize,
    pub(super) gaps: usize,
    /// How often the session has changed.
    pub(super) restarts: usize,
}

impl Traffic {
    pub(super) fn add(&mut self, header: &GenericHeader, body: &[u8]) {
        let fields = &header.reserved_command;
        assert_eq!((header.cluster, header.body_len()), (CLUSTER, body.len()));
        let (class, mark) = (fields[1], &fields[MARK..]);
        match (header.command, fields[0]) {
            (Command::REQUEST, 0) => self.add_item(class, REQUEST, mark, body.len()),
            (Command::REPLY, 0) => self.add_item(class, REPLY, mark, body.len()),
            (LAYER, WHOLE_MESSAGE) => self.add_item(class, MESSAGE, mark, body.len()),
            (LAYER, STATUS) => self.add_status(fields),
            (LAYER, PACK) => self.add_pack(class, body),
            (LAYER, PIECE) => self.add_piece(fields, body.len()),
            other => panic!("an unknown frame: {other:?}"),
        }
    }

    fn add_status(&mut self, fields: &Fields) {
        let number = |offset| u64::from_le_bytes(get(fields, offset));
        assert_ne!(number(SESSION), 0, "M-1");
        assert_eq!((SENT.map(number), number(ITEMS_SENT)), (self.totals, self.items), "M-34");
        self.restarts += usize::from(![0, number(SESSION)].contains(&self.session));
        (self.session, self.ping) = (number(SESSION), get(fields, PING));
    }

    fn add_pack(&mut self, class: u8, mut body: &[u8]) {
        assert!(body.len() <= CHUNK, "M-5");
        self.packs += 1;
        while !body.is_empty() {
            let [low, middle, high, kind] = get(body, 0);
            let len = u32::from_le_bytes([low, middle, high, 0]) as usize;
            let (mark, rest) = body[4..].split_at(if kind == MESSAGE { 0 } else { 24 });
            self.add_item(class, kind, mark, len);
            body = &rest[len..];
        }
    }

    fn add_piece(&mut self, fields: &Fields, size: usize) {
        let [len, offset] = [4, 8].map(|field| u32::from_le_bytes(get(fields, field)) as usize);
        assert!(size <= CHUNK && offset + size <= len && [0, self.offset].contains(&offset), "M-6");
        self.pieces += 1;
        self.totals[PIECES] += (HEADER_SIZE + size) as u64;
        self.offset = offset + size;
        if self.offset == len {
            self.offset = 0;
            self.add_item(fields[1], fields[2], &fields[MARK..], len);
        }
    }

    fn add_item(&mut self, class: u8, kind: u8, mark: &[u8], len: usize) {
        let tag = (kind != MESSAGE).then(|| {
            assert!(mark[8..16] != [0; 8] && mark[21..] == [0; 3], "the layout of the mark");
            mark[20]
        });
        let (costs_credit, is_counted) = match (kind, tag) {
            (MESSAGE, _) | (REQUEST, Some(0 | 3..=5)) => (true, true),
            (REQUEST, Some(7 | 8)) | (REPLY, Some(0..=2)) => (false, true),
            (REQUEST, Some(1 | 2 | 6 | 9 | GAP)) | (REPLY, Some(3..=5)) => (false, false),
            other => panic!("an unknown item: {other:?}"),
        };
        let account = [0, 1, 3][usize::from(class)];
        self.items += u64::from(is_counted);
        self.gaps += usize::from((kind, tag) == (REQUEST, Some(GAP)));
        if costs_credit {
            self.totals[account] += len as u64 + ITEM_COST;
            self.requests.extend((kind == REQUEST).then(|| get::<16>(mark, 0)));
        }
    }
}
