//! A reference implementation of the frame layouts in protocol sections 1, 2 and 4, written with plain byte
//! offsets.

use std::ops::Range;

/// A frame header. Handshake and control frames have no body.
pub type Frame = [u8; 256];

pub const CHECKSUM: Range<usize> = 0..16;
pub const CHECKSUM_BODY: Range<usize> = 16..32;
pub const CLUSTER: Range<usize> = 32..48;
pub const SIZE: Range<usize> = 48..52;
pub const VIEW: Range<usize> = 52..56;
pub const RELEASE: Range<usize> = 56..60;
pub const COMMAND: usize = 60;
pub const REPLICA: usize = 61;
pub const RESERVED_FRAME: Range<usize> = 62..128;
/// The tag of the predecessor.
pub const TAG: Range<usize> = 62..94;

pub const NONCE: Range<usize> = 128..160;
pub const MAC: Range<usize> = 160..192;
pub const STATUS: usize = 192;
pub const VERSION: usize = 193;
pub const FLAGS: Range<usize> = 194..196;
pub const RETRY_AFTER: Range<usize> = 196..200;
pub const KEY_ID: Range<usize> = 200..208;
pub const EPHEMERAL: Range<usize> = 208..240;
pub const INCARNATION: Range<usize> = 240..248;
pub const LANE: Range<usize> = 248..250;

pub const COUNTER: Range<usize> = 128..136;
pub const ECHO: Range<usize> = 136..144;
pub const REASON: usize = 144;
pub const CONTROL_MAC: Range<usize> = 160..192;

pub const HELLO: u8 = 14;
pub const CHALLENGE: u8 = 15;
pub const FINISH: u8 = 16;
pub const PING: u8 = 250;
pub const PONG: u8 = 251;
pub const GOODBYE: u8 = 252;

pub const SHARE: u16 = 4;
pub const SEALED: u16 = 8;
pub const INTRODUCTION: u16 = 16;
pub const POST_QUANTUM: u16 = 32;
pub const RENEWAL: u16 = 64;

pub const PROBE_LANE: u16 = u16::MAX;

/// The byte ranges that `patch::change` modifies: the fields of the generic header, of handshake frames and
/// of control frames, and some reserved bytes. The corpora depend on this order.
pub const FIELDS: [Range<usize>; 26] = [
    CHECKSUM,
    CHECKSUM_BODY,
    CLUSTER,
    SIZE,
    VIEW,
    RELEASE,
    COMMAND..COMMAND + 1,
    REPLICA..REPLICA + 1,
    62..63,
    TAG,
    80..128,
    NONCE,
    MAC,
    STATUS..STATUS + 1,
    VERSION..VERSION + 1,
    FLAGS,
    RETRY_AFTER,
    KEY_ID,
    EPHEMERAL,
    INCARNATION,
    LANE,
    250..256,
    COUNTER,
    ECHO,
    REASON..REASON + 1,
    0..256,
];

pub fn array<const N: usize>(frame: &Frame, at: Range<usize>) -> [u8; N] {
    frame[at].try_into().expect("the field's length")
}

pub fn u16_at(frame: &Frame, at: Range<usize>) -> u16 {
    u16::from_le_bytes(array(frame, at))
}

pub fn u32_at(frame: &Frame, at: Range<usize>) -> u32 {
    u32::from_le_bytes(array(frame, at))
}

pub fn u64_at(frame: &Frame, at: Range<usize>) -> u64 {
    u64::from_le_bytes(array(frame, at))
}

pub fn is_zero(bytes: &[u8]) -> bool {
    bytes.iter().all(|&byte| byte == 0)
}

pub fn has_renewal(frame: &Frame) -> bool {
    u16_at(frame, FLAGS) & RENEWAL != 0
}

/// Returns the frame with its MAC field zeroed: `zero(f)` in H-5.
pub fn without_mac(frame: &Frame) -> Frame {
    let mut copy = *frame;
    copy[MAC].fill(0);
    copy
}

/// The fields of a handshake frame. [`HandshakeFields::frame`] encodes them.
#[derive(Clone, Copy, Default, Debug)]
pub struct HandshakeFields {
    pub command: u8,
    pub v2: bool,
    pub cluster: [u8; 16],
    pub sender: u8,
    pub nonce: [u8; 32],
    pub mac: [u8; 32],
    pub status: u8,
    /// This field and the following ones are encoded only in version 2.
    pub release: u32,
    pub flags: u16,
    pub retry_after: u32,
    pub key_id: [u8; 8],
    pub ephemeral: [u8; 32],
    pub incarnation: u64,
    pub lane: u16,
}

impl HandshakeFields {
    pub fn frame(&self) -> Frame {
        let mut frame = [0; 256];
        frame[CLUSTER].copy_from_slice(&self.cluster);
        frame[SIZE].copy_from_slice(&256u32.to_le_bytes());
        frame[COMMAND] = self.command;
        frame[REPLICA] = self.sender;
        frame[NONCE].copy_from_slice(&self.nonce);
        frame[MAC].copy_from_slice(&self.mac);
        frame[STATUS] = self.status;
        if self.v2 {
            frame[VERSION] = 2;
            frame[RELEASE].copy_from_slice(&self.release.to_le_bytes());
            frame[FLAGS].copy_from_slice(&self.flags.to_le_bytes());
            frame[RETRY_AFTER].copy_from_slice(&self.retry_after.to_le_bytes());
            frame[KEY_ID].copy_from_slice(&self.key_id);
            frame[EPHEMERAL].copy_from_slice(&self.ephemeral);
            frame[INCARNATION].copy_from_slice(&self.incarnation.to_le_bytes());
            frame[LANE].copy_from_slice(&self.lane.to_le_bytes());
        }
        frame
    }
}

/// Returns the offset of the first nonzero byte outside `may_be_set`.
fn first_stray(frame: &Frame, may_be_set: &[Range<usize>]) -> Option<usize> {
    let mut left = *frame;
    for range in may_be_set {
        left[range.clone()].fill(0);
    }
    left.iter().position(|&byte| byte != 0)
}

/// An error in a handshake frame. The variants are in the order in which H-11 checks them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HandshakeFault {
    Command(u8),
    Size(u32),
    Version(u8),
    Unused(usize),
}

impl HandshakeFault {
    /// Returns the status that this error is rejected with (section 2.1).
    pub fn status(self) -> u8 {
        match self {
            Self::Command(_) => 1,
            Self::Version(_) => 6,
            Self::Size(_) | Self::Unused(_) => 14,
        }
    }
}

/// Checks `frame` against the table in section 2 (H-10). `command` is `HELLO`, `CHALLENGE` or `FINISH`.
pub fn handshake_fault(frame: &Frame, command: u8) -> Option<HandshakeFault> {
    if frame[COMMAND] != command {
        return Some(HandshakeFault::Command(frame[COMMAND]));
    }
    if u32_at(frame, SIZE) != 256 {
        return Some(HandshakeFault::Size(u32_at(frame, SIZE)));
    }
    let v2 = match frame[VERSION] {
        0 => false,
        2 => true,
        other => return Some(HandshakeFault::Version(other)),
    };
    let status = frame[STATUS];
    let shares = u16_at(frame, FLAGS) & SHARE != 0;
    let mut used = vec![CLUSTER, SIZE, COMMAND..REPLICA + 1, VERSION..VERSION + 1];
    if v2 {
        used.extend([RELEASE, KEY_ID, INCARNATION, LANE]);
    }
    let may_have_tag = command == FINISH || (command == CHALLENGE && status == 0);
    if v2 && may_have_tag && has_renewal(frame) {
        used.push(TAG);
    }
    match command {
        HELLO => {
            used.push(NONCE);
            if v2 {
                used.push(FLAGS);
            }
            if v2 && shares {
                used.push(EPHEMERAL);
            }
        }
        CHALLENGE if status == 0 => {
            used.extend([NONCE, MAC]);
            if v2 {
                used.push(FLAGS);
            }
            if v2 && shares {
                used.push(EPHEMERAL);
            }
        }
        // A reject: H-7, H-11.
        CHALLENGE => {
            used.push(STATUS..STATUS + 1);
            if v2 {
                used.extend([NONCE, MAC]);
            }
            // `retry_after` is allowed for Busy, for Draining, and for statuses that a later version may
            // define.
            if v2 && (status == 9 || status == 10 || status > 14) {
                used.push(RETRY_AFTER);
            }
        }
        FINISH => {
            used.push(MAC);
            if v2 {
                used.push(FLAGS);
            }
        }
        _ => unreachable!("not a handshake command"),
    }
    first_stray(frame, &used).map(HandshakeFault::Unused)
}

/// Whether `frame` is a reject (H-7).
pub fn is_reject(frame: &Frame) -> bool {
    frame[COMMAND] == CHALLENGE && frame[STATUS] != 0
}

/// Checks a reject that a dialer sends instead of its Finish (D-12). Its nonce must be zero.
pub fn dialer_reject_fault(frame: &Frame) -> Option<HandshakeFault> {
    let nonce = || NONCE.clone().find(|&at| frame[at] != 0).map(HandshakeFault::Unused);
    handshake_fault(frame, CHALLENGE).or_else(nonce)
}

/// An error in a frame on an established link.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LinkFault {
    Size(u32),
    Cluster,
    Command(u8),
    Unused(usize),
}

/// Checks the layout of a control frame (section 4).
pub fn control_fault(frame: &Frame, cluster: &[u8; 16]) -> Option<LinkFault> {
    let command = frame[COMMAND];
    if u32_at(frame, SIZE) != 256 {
        return Some(LinkFault::Size(u32_at(frame, SIZE)));
    }
    if &frame[CLUSTER] != cluster {
        return Some(LinkFault::Cluster);
    }
    if !matches!(command, PING | PONG | GOODBYE) {
        return Some(LinkFault::Command(command));
    }
    let mut used = vec![CLUSTER, SIZE, RELEASE, COMMAND..REPLICA + 1, COUNTER, CONTROL_MAC];
    match command {
        PONG => used.push(ECHO),
        GOODBYE => used.push(REASON..REASON + 1),
        _ => {}
    }
    first_stray(frame, &used).map(LinkFault::Unused)
}

/// Checks the header of an embedder's frame (section 1): size (F-1), cluster (F-3), command and reserved
/// bytes (F-4).
pub fn embedder_fault(frame: &Frame, cluster: &[u8; 16], limit: u32, v1: bool) -> Option<LinkFault> {
    let (command, size) = (frame[COMMAND], u32_at(frame, SIZE));
    if size < 256 || size > limit {
        return Some(LinkFault::Size(size));
    }
    if &frame[CLUSTER] != cluster {
        return Some(LinkFault::Cluster);
    }
    if matches!(command, 0 | HELLO | CHALLENGE | FINISH | 248..=255) {
        return Some(LinkFault::Command(command));
    }
    RESERVED_FRAME.clone().find(|&at| !v1 && frame[at] != 0).map(LinkFault::Unused)
}
