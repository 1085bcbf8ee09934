//! A link between two replicas with a fixed key, and a reference decoder for its byte stream.

use std::ops::Range;

use arbitrary::Unstructured;
use replink_frame::GoodbyeReason;
use replink_handshake::{ControlError, ControlMessage, PeerReject, Receiving, RecordError, Sending};
use replink_transport::codec::InboundError;
use replink_transport::memory::BLOCK_SIZE;

use super::Reached;
use crate::frame_parse::link_fault;
use crate::link::{self, Dialed};
use crate::mac::{self, same};
use crate::node::{CLUSTER, Knobs, Randomness, Refusal, Role};
use crate::patch::byte;
use crate::records::{self, Direction, RecordFault};
use crate::wire::{self, Frame, LinkFault};

const DIALER: Knobs =
    Knobs { replica: 1, switches: 0, keys: 0, supported: 0, required: 0, release: 6, incarnation: 0x1001 };
const ACCEPTOR: Knobs = Knobs { replica: 2, release: 7, incarnation: 0x1002, ..DIALER };

/// The two halves of a session, from which the codecs are built.
pub type Halves = (Receiving, Sending);

/// The two ends of a link. *Near* is the end under test, and *far* is its peer.
pub struct Pair {
    v1: bool,
    sealed: bool,
    near_dials: bool,
    /// The frames of the handshake.
    pub hello: Frame,
    pub challenge: Frame,
    pub finish: Frame,
    /// The key that the far end signs control frames with. Version 1 has none (H-13).
    pub signing: Option<[u8; 32]>,
    /// The session key (K-4).
    session: [u8; 32],
}

impl Pair {
    pub fn read(input: &mut Unstructured<'_>) -> Self {
        let choice = byte(input);
        Self::new(choice & 1 != 0, false, choice & 2 != 0)
    }

    /// Creates a sealed version 2 link.
    pub fn sealed(near_dials: bool) -> Self {
        Self::new(false, true, near_dials)
    }

    pub fn new(v1: bool, sealed: bool, near_dials: bool) -> Self {
        let (hello, challenge, finish) = ([0; 256], [0; 256], [0; 256]);
        let (signing, session) = (None, [0; 32]);
        let mut pair = Self { v1, sealed, near_dials, hello, challenge, finish, signing, session };
        (pair.hello, pair.challenge, pair.finish) = {
            let (frames, ..) = pair.handshake();
            frames
        };
        let key = DIALER.keys().next().expect("a key");
        let frames = [&pair.hello, &pair.challenge, &pair.finish];
        pair.session = key.session(frames, DIALER.binding(), &[0; 32]);
        pair.signing = (!v1).then(|| pair.control_key(true));
        pair
    }

    /// Returns the initial record state of the direction towards the near end, or away from it.
    pub fn records(&self, to_near: bool) -> Direction {
        let label = if self.near_dials == to_near { records::FROM_ACCEPTOR } else { records::FROM_DIALER };
        Direction::new(mac::subkey(&self.session, label), 0)
    }

    /// Returns the version 2 control key of the direction towards the near end, or away from it.
    pub fn control_key(&self, to_near: bool) -> [u8; 32] {
        let from_acceptor = self.near_dials == to_near;
        let label = if from_acceptor { "control acceptor->dialer" } else { "control dialer->acceptor" };
        mac::subkey(&self.session, label)
    }

    /// Builds a signed control frame to or from the near end. `value` is a pong's echo or a goodbye's reason.
    pub fn control(&self, to_near: bool, command: u8, counter: u64, value: u8) -> Frame {
        let mut frame = link::control(&if to_near { self.far() } else { self.near() }, command, counter);
        match command {
            wire::PONG => frame[wire::ECHO.start] = value,
            wire::GOODBYE => frame[wire::REASON] = value,
            _ => {}
        }
        link::sign(&mut frame, &self.control_key(to_near));
        frame
    }

    pub fn is_sealed(&self) -> bool {
        self.sealed
    }

    /// Whether the near end dialed.
    pub fn near_dials(&self) -> bool {
        self.near_dials
    }

    pub fn is_v1(&self) -> bool {
        self.v1
    }

    /// Returns the far end's configuration.
    pub fn far(&self) -> Knobs {
        let knobs = if self.near_dials { ACCEPTOR } else { DIALER };
        Knobs { switches: self.v1.into(), ..knobs }
    }

    /// Returns the near end's configuration.
    pub fn near(&self) -> Knobs {
        let knobs = if self.near_dials { DIALER } else { ACCEPTOR };
        Knobs { switches: self.v1.into(), ..knobs }
    }

    /// Returns both halves of the near end's session.
    pub fn halves(&self) -> Halves {
        let (_, (receiving, sending), _) = self.handshake();
        (receiving, sending)
    }

    /// Returns the near end's receiving half. Each call gives a fresh copy of the same session.
    pub fn receiving(&self) -> Receiving {
        let (_, (receiving, _), _) = self.handshake();
        receiving
    }

    /// Returns the far end's sending half.
    pub fn sending(&self) -> Sending {
        let (.., (_, sending)) = self.handshake();
        sending
    }

    /// Runs the handshake. Returns its frames, the near end's halves and the far end's halves.
    fn handshake(&self) -> ((Frame, Frame, Frame), Halves, Halves) {
        let (switches, supported) = (self.v1.into(), if self.sealed { wire::SEALED } else { 0 });
        let dialer = Knobs { switches, supported, ..DIALER };
        let acceptor = Knobs { switches, supported, ..ACCEPTOR };
        let ([hello, challenge, finish], dialed, answered) = link::handshake(&dialer, &acceptor);
        let (((), dialed), ((), answered)) = (dialed.into_parts(), answered.into_parts());
        let (near, far) = if self.near_dials { (dialed, answered) } else { (answered, dialed) };
        ((hello, challenge, finish), near.split(), far.split())
    }

    /// Builds the late reject that the far end would send as the acceptor.
    pub fn late_reject(&self, refusal: Refusal) -> Frame {
        let key = DIALER.keys().next();
        self.far().reject(&self.hello, refusal, key, Randomness::new(Role::Acceptor, 1).nonce)
    }

    /// Computes the output that the near end must produce for `stream`.
    pub fn expected_output(&self, stream: &[u8], limit: u32) -> Expected {
        let (mut items, mut at, mut counter) = (Vec::new(), 0, 0);
        while let Some((header, rest)) = stream[at..].split_first_chunk::<256>() {
            let len = match header[wire::COMMAND] {
                wire::HELLO | wire::CHALLENGE | wire::FINISH => {
                    // A late reject is never inside a record.
                    let fault = self.handshake_frame_fault(header, at == 0 && !self.sealed);
                    return Expected { items, end: at, fault: Some(fault) };
                }
                wire::PING | wire::PONG | wire::GOODBYE => {
                    match self.expected_for_control(header, &mut counter) {
                        Ok(control) => {
                            items.push(Item::Control(control, at + 256));
                            256
                        }
                        Err(fault) => return Expected { items, end: at, fault: Some(fault) },
                    }
                }
                _ => {
                    if let Some(fault) = wire::embedder_fault(header, &CLUSTER, limit, self.v1) {
                        return Expected { items, end: at, fault: Some(Fault::Frame(fault)) };
                    }
                    let size = wire::u32_at(header, wire::SIZE) as usize;
                    if rest.len() < size - 256 {
                        break;
                    }
                    items.push(Item::Frame(at..at + size));
                    size
                }
            };
            at += len;
        }
        Expected { items, end: at, fault: None }
    }

    /// Classifies a handshake frame that arrives on the link, or before the first record of a sealed link
    /// (H-9).
    pub fn handshake_frame_fault(&self, header: &Frame, first: bool) -> Fault {
        let reject = if first { self.read_late_reject(header) } else { None };
        reject.map_or(Fault::Handshake(header[wire::COMMAND]), Fault::LateReject)
    }

    /// Parses a late reject, which only a dialer can receive (H-9).
    fn read_late_reject(&self, frame: &Frame) -> Option<PeerReject> {
        let key = DIALER.keys().next();
        let challenge = Some(self.challenge);
        let dialed = Dialed { hello: self.hello, key, binding: DIALER.binding(), challenge };
        dialed.read_late_reject(frame).filter(|_| self.near_dials)
    }

    fn expected_for_control(&self, frame: &Frame, counter: &mut u64) -> Result<ControlMessage, Fault> {
        if let Some(fault) = wire::control_fault(frame, &CLUSTER) {
            return Err(Fault::ControlFrame(fault));
        }
        let key = self.signing.as_ref().ok_or(Fault::NotOnThisLink)?;
        if frame[wire::REPLICA] != self.far().replica {
            return Err(Fault::Sender);
        }
        if !same(&frame[wire::CONTROL_MAC], mac::control(key, frame)) {
            return Err(Fault::Mac);
        }
        let number = |field| wire::u64_at(frame, field);
        let (last, found) = (*counter, number(wire::COUNTER));
        if found <= last {
            return Err(Fault::Counter { last, found });
        }
        *counter = found;
        Ok(match frame[wire::COMMAND] {
            wire::PING => ControlMessage::Ping { counter: found },
            wire::PONG => ControlMessage::Pong { echo: number(wire::ECHO) },
            _ => ControlMessage::Goodbye(GoodbyeReason(frame[wire::REASON])),
        })
    }
}

/// The expected output for a stream: a list of items, optionally followed by an error.
pub struct Expected {
    pub items: Vec<Item>,
    /// The stream offset at which the last item ends.
    pub end: usize,
    /// The error in the header at offset `end`, if any.
    pub fault: Option<Fault>,
}

pub enum Item {
    /// An embedder's frame and its range in the stream.
    Frame(Range<usize>),
    /// A control frame and its end offset in the stream.
    Control(ControlMessage, usize),
}

impl Item {
    pub fn end(&self) -> usize {
        match self {
            Self::Frame(range) => range.end,
            Self::Control(_, end) => *end,
        }
    }
}

/// Why a link ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fault {
    Frame(LinkFault),
    ControlFrame(LinkFault),
    NotOnThisLink,
    Sender,
    Mac,
    Counter { last: u64, found: u64 },
    Handshake(u8),
    LateReject(PeerReject),
    Record(RecordFault),
}

impl Fault {
    /// Converts the codec's error, and checks that a size error reports `limit`.
    pub fn of(error: InboundError, limit: u32) -> Self {
        assert!(!error.to_string().is_empty());
        match error {
            InboundError::Frame(error) => Self::Frame(link_fault(error, limit)),
            InboundError::Control(ControlError::Frame(error)) => Self::ControlFrame(link_fault(error, 256)),
            InboundError::Control(ControlError::NotOnThisLink { .. }) => Self::NotOnThisLink,
            InboundError::Control(ControlError::Sender { .. }) => Self::Sender,
            InboundError::Control(ControlError::Mac) => Self::Mac,
            InboundError::Control(ControlError::Counter { last, found }) => Self::Counter { last, found },
            InboundError::HandshakeFrame { command } => Self::Handshake(command.0),
            InboundError::LateReject(reject) => Self::LateReject(reject),
            InboundError::Record(RecordError::Length { found }) => Self::Record(RecordFault::Length(found)),
            InboundError::Record(RecordError::Tag) => Self::Record(RecordFault::Tag),
            other => panic!("unexpected error: {other}"),
        }
    }
}

impl Expected {
    pub fn count(&self, stream: &[u8], reached: &mut Reached) {
        for item in &self.items {
            match item {
                Item::Frame(range) => {
                    reached.frames += 1;
                    reached.large += usize::from(range.len() >= 256 + 16 * 1024);
                }
                Item::Control(..) => reached.controls += 1,
            }
        }
        match self.fault {
            Some(Fault::LateReject(_)) => reached.late_rejects += 1,
            Some(_) => reached.violations += 1,
            None => reached.cut += usize::from(self.end < stream.len()),
        }
        reached.long += usize::from(self.end > BLOCK_SIZE);
    }
}
