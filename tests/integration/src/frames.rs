//! Builds frames and sessions for codec tests, without sockets.

use bytes::Bytes;
use replink_frame::{Command, CommandClass, Flags, GenericHeader, ReplicaId, Status, Version};
use replink_handshake::{Authenticated, Availability, Receiving, Sending, Session, disabled};
use replink_transport::codec::OutboundLimits;
use replink_transport::memory::BLOCK_SIZE;

use crate::fixtures::{Sides, acceptor_config, local};
use crate::random::Random;

/// The kinds of link that the codecs treat differently.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LinkKind {
    /// Version 2, unsealed. It has control frames.
    V2,
    /// Version 2, sealed.
    Sealed,
    /// Version 1.
    V1,
    /// Authentication disabled (H-12).
    Disabled,
}

/// The kinds of link that send frames unencrypted.
pub const LINK_KINDS: [LinkKind; 3] = [LinkKind::V2, LinkKind::V1, LinkKind::Disabled];

/// All kinds of link.
pub const EVERY_KIND: [LinkKind; 4] = [LinkKind::V2, LinkKind::Sealed, LinkKind::V1, LinkKind::Disabled];

/// The session halves of both ends of a link, from which codecs are built. Replica 0 dialed replica 2.
#[derive(Debug)]
pub struct Ends {
    /// The dialer's halves.
    pub dialer: (Receiving, Sending),
    /// The acceptor's halves.
    pub acceptor: (Receiving, Sending),
}

impl Ends {
    /// Runs an in-memory handshake for a link of this kind.
    pub fn new(kind: LinkKind) -> Self {
        let (lower, higher) = match kind {
            LinkKind::V2 => run_handshake(&Sides::new(Version::V2)),
            LinkKind::Sealed => run_handshake(&Sides::with_flags(Flags::SEALED)),
            LinkKind::V1 => run_handshake(&Sides::new(Version::V1)),
            LinkKind::Disabled => {
                let (lower, hello) = disabled::initiate((), &local(0), ReplicaId(2)).unwrap();
                let waiting = disabled::accept((), &local(2), acceptor_config(2).roster);
                (lower, waiting.receive(hello.bytes(), Availability::Open).unwrap())
            }
        };
        Self { dialer: split(lower), acceptor: split(higher) }
    }

    /// Returns the sending and receiving halves of one direction.
    pub fn direction(self, from_dialer: bool) -> (Sending, Receiving) {
        if from_dialer { (self.dialer.1, self.acceptor.0) } else { (self.acceptor.1, self.dialer.0) }
    }
}

fn run_handshake(sides: &Sides) -> (Authenticated<()>, Authenticated<()>) {
    let run = sides.run();
    (run.dialed, run.verified.admit())
}

fn split(link: Authenticated<()>) -> (Receiving, Sending) {
    let ((), session): ((), Session) = link.into_parts();
    session.split()
}

/// Has the acceptor refuse a valid Finish with `status`. Returns the dialer's receiving half and the late
/// reject (H-9).
pub fn late_reject(version: Version, status: Status) -> (Receiving, [u8; 256]) {
    let run = Sides::new(version).run();
    let ((), reply, _) = run.verified.refuse(status, 250).into_parts();
    (split(run.dialed).0, reply)
}

/// Send queue limits that are too large for a test to reach.
pub const LARGE_LIMITS: OutboundLimits =
    OutboundLimits { frame_size: 8 << 20, queue_frames: 1 << 20, queue_bytes: 1 << 40 };

/// Builds a valid application frame with a random body, and random values in every field that the embedder
/// owns.
pub fn frame(random: &mut Random, body_len: usize) -> (GenericHeader, Bytes) {
    let command = loop {
        let command = Command(random.array::<1>()[0]);
        if command.class() == CommandClass::Embedder {
            break command;
        }
    };
    let mut header = GenericHeader::new(local(0).cluster, command, body_len);
    header.checksum = random.array();
    header.checksum_body = random.array();
    header.view = u32::from_le_bytes(random.array()).into();
    header.release = u32::from_le_bytes(random.array()).into();
    header.replica = ReplicaId(random.array::<1>()[0]);
    header.reserved_command = random.array();
    (header, random.bytes(body_len).into())
}

/// Builds a Prepare frame whose body is `body_len` bytes of `fill`.
pub fn plain(body_len: usize, fill: u8) -> (GenericHeader, Bytes) {
    let header = GenericHeader::new(local(0).cluster, Command::PREPARE, body_len);
    (header, vec![fill; body_len].into())
}

/// Returns the unsealed wire encoding of a frame.
pub fn wire((header, body): &(GenericHeader, Bytes)) -> Vec<u8> {
    [&header.bytes()[..], body].concat()
}

/// Picks a body length, biased towards the codecs' thresholds: an empty body, the limit for copying into a
/// gathered write, the size that gets its own buffer, and the size of the read-ahead buffer.
pub fn body_len(random: &mut Random) -> usize {
    let near = |random: &mut Random, len: usize| len - 2 + random.below(5);
    match random.below(16) {
        0..=2 => 0,
        3..=6 => random.between(1, 600),
        7 => near(random, 4096),
        8 | 9 => near(random, 16 * 1024),
        10 => near(random, 64 * 1024 - 256),
        11 => near(random, BLOCK_SIZE - 256),
        12 => near(random, BLOCK_SIZE),
        13 => random.between(BLOCK_SIZE, 2 * BLOCK_SIZE),
        _ => random.between(600, 40_000),
    }
}
