//! A reference implementation of the section "State of a link" in `docs/internals/hand-off.md`.

use replink_transport::codec::OutboundLimits;

use crate::node::CLUSTER;
use crate::wire::{self, Frame};

/// The length of the fixed fields plus the header of the large body.
pub const HEAD_LEN: usize = 40 + 256;

/// The limit on received plaintext and, separately, on received ciphertext. `UNSENT_MAX` limits the unsent
/// records.
const RECEIVED_MAX: usize = 128 * 1024;
const UNSENT_MAX: usize = 524_448;

/// The number of frames that may be queued beyond the limit: 64 pings and pongs, and one goodbye.
const CONTROL_FRAMES: u64 = 65;

/// The buffered data that accompanies a ticket.
#[derive(Clone, PartialEq, Eq)]
pub struct State {
    pub begun: bool,
    /// A decoded control frame that was not delivered yet: its kind, and its counter, echo or reason.
    pub control: (u8, u64),
    pub is_sealed: bool,
    /// The header of the large body that is being received.
    pub header: Option<Frame>,
    /// This field and the next four are the parts that the document calls `d`, `u`, `r`, `c` and `w`.
    pub body: Vec<u8>,
    pub unread: Vec<u8>,
    pub unopened: Vec<u8>,
    pub unsent: Vec<u8>,
    pub waiting: Vec<u8>,
    /// The sizes of the frames in `waiting`.
    pub sizes: Vec<u32>,
}

impl State {
    /// Parses a state. Returns `None` if it is malformed regardless of the successor's configuration.
    pub fn read(bytes: &[u8]) -> Option<Self> {
        let (head, mut rest) = bytes.split_at_checked(HEAD_LEN)?;
        let number = |at: usize, len: usize| {
            head[at..at + len].iter().rev().fold(0, |number, &byte| number << 8 | u64::from(byte))
        };
        let mut part = |len: u64| rest.split_off(..usize::try_from(len).ok()?).map(<[u8]>::to_vec);
        let (body, unread) = (part(number(16, 4))?, part(number(4, 4))?);
        let (unopened, unsent) = (part(number(32, 4))?, part(number(36, 4))?);
        let sizes = part(4 * number(20, 4))?.as_chunks().0.iter().copied().map(u32::from_le_bytes).collect();
        let waiting = part(number(24, 8))?;
        let header = (head[2] == 1).then(|| head[40..].try_into().expect("a header"));
        let (begun, control, is_sealed) = (head[0] == 1, (head[1], number(8, 8)), head[3] == 1);
        let state =
            Self { begun, control, is_sealed, header, body, unread, unopened, unsent, waiting, sizes };
        // The round trip checks that flags are 0 or 1, that unused bytes are zero, and that no bytes follow.
        (state.bytes() == bytes && state.is_consistent()).then_some(state)
    }

    pub fn bytes(&self) -> Vec<u8> {
        let len = |len: usize| u32::try_from(len).expect("a short part").to_le_bytes();
        let sizes: Vec<u8> = self.sizes.iter().flat_map(|size| size.to_le_bytes()).collect();
        [
            &[self.begun.into(), self.control.0, self.header.is_some().into(), self.is_sealed.into()][..],
            &len(self.unread.len()),
            &self.control.1.to_le_bytes(),
            &len(self.body.len()),
            &len(self.sizes.len()),
            &(self.waiting.len() as u64).to_le_bytes(),
            &len(self.unopened.len()),
            &len(self.unsent.len()),
            &self.header.unwrap_or([0; 256]),
            &self.body,
            &self.unread,
            &self.unopened,
            &self.unsent,
            &sizes,
            &self.waiting,
        ]
        .concat()
    }

    /// Whether a successor with these `limits` must accept this state for a link of this kind.
    pub fn is_accepted(&self, limits: OutboundLimits, is_v1: bool, is_sealed: bool) -> bool {
        let frames_max = u64::from(limits.queue_frames) + CONTROL_FRAMES;
        let bytes_max = limits.queue_bytes.max(limits.frame_size.into()) + 256 * frames_max;
        let fits = |header| wire::embedder_fault(&header, &CLUSTER, limits.frame_size, is_v1).is_none();
        self.is_sealed == is_sealed
            && self.header.is_none_or(fits)
            && self.unread.len().max(self.unopened.len()) <= RECEIVED_MAX
            && self.unsent.len() <= UNSENT_MAX
            && self.sizes.len() as u64 <= frames_max
            && self.waiting.len() as u64 <= bytes_max
    }

    fn is_consistent(&self) -> bool {
        let control = matches!(self.control, (0, 0) | (1 | 2, _) | (3, 0..=255));
        let records = self.is_sealed || self.unopened.is_empty() && self.unsent.is_empty();
        let body = match &self.header {
            None => self.body.is_empty(),
            Some(header) => 256 + self.body.len() <= wire::u32_at(header, wire::SIZE) as usize,
        };
        // Only the first frame can be partly written, and so shorter than a header.
        let sizes = (0..).zip(&self.sizes).all(|(index, &size)| size >= if index == 0 { 1 } else { 256 });
        let all: u64 = self.sizes.iter().copied().map(u64::from).sum();
        control && records && body && sizes && all == self.waiting.len() as u64
    }
}
