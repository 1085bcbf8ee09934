//! "State of a link" of `docs/hand-off.md` once more, by its table.

use replink_transport::OutboundLimits;

use crate::node::CLUSTER;
use crate::wire::{self, Frame};

/// The fixed bytes, and the header of the large body.
pub const HEAD_LEN: usize = 40 + 256;

/// Most bytes that were received, of plaintext and of ciphertext each; and of records that are to be sent.
const RECEIVED_MAX: usize = 128 * 1024;
const UNSENT_MAX: usize = 524_448;

/// Frames that may wait beyond a queue's limit: pings and pongs, and a goodbye.
const CONTROL_FRAMES: u64 = 65;

/// What goes with a ticket.
#[derive(Clone, PartialEq, Eq)]
pub struct State {
    pub begun: bool,
    /// Its kind, and its counter, echo or reason.
    pub control: (u8, u64),
    pub is_sealed: bool,
    /// Of the large body.
    pub header: Option<Frame>,
    /// `d`, `u`, `r`, `c` and `w`.
    pub body: Vec<u8>,
    pub unread: Vec<u8>,
    pub unopened: Vec<u8>,
    pub unsent: Vec<u8>,
    pub waiting: Vec<u8>,
    /// Of the frames that wait.
    pub sizes: Vec<u32>,
}

impl State {
    /// `None` where these bytes are no state, whoever reads them.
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
        // So marks are 0 or 1, unused bytes are zero, and nothing is behind it.
        (state.bytes() == bytes && state.is_possible()).then_some(state)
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

    /// Whether a successor with these `limits` takes it, for a link of this kind.
    pub fn is_taken(&self, limits: OutboundLimits, is_v1: bool, is_sealed: bool) -> bool {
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

    fn is_possible(&self) -> bool {
        let control = matches!(self.control, (0, 0) | (1 | 2, _) | (3, 0..=255));
        let records = self.is_sealed || self.unopened.is_empty() && self.unsent.is_empty();
        let body = match &self.header {
            None => self.body.is_empty(),
            Some(header) => 256 + self.body.len() <= wire::u32_at(header, wire::SIZE) as usize,
        };
        // Only the first one can have begun to go out.
        let sizes = (0..).zip(&self.sizes).all(|(index, &size)| size >= if index == 0 { 1 } else { 256 });
        let all: u64 = self.sizes.iter().copied().map(u64::from).sum();
        control && records && body && sizes && all == self.waiting.len() as u64
    }
}
