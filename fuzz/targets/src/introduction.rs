//! Fuzzes what follows the handshake of an introduction (I-3, I-4).
//!
//! There are two modes. One parses the input as a request and as a reply. The other completes a `Caller`'s
//! handshake, and answers with a frame that may be invalid, tampered with, cut short or not sealed at all.

mod reference;

use std::assert_matches;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use arbitrary::Unstructured;
use replink_frame::ReplicaId;
use replink_handshake::{Availability, FlagPolicy};
use replink_transport::codec::InboundError;
use replink_transport::exchange::{Exchange, Want};
use replink_transport::internals::membership::{CallError, Caller, Reply, Request};
use replink_transport::membership::CommittedRoster;
use replink_transport::{Endpoint, EndpointSettings};

use crate::mac::subkey;
use crate::node::{CLUSTER, Knobs, Randomness, Role};
use crate::patch::{byte, change};
use crate::records::{Direction, FROM_ACCEPTOR, FROM_DIALER, Opened};
use crate::wire::{self, Frame};

/// The commands of the two frames, and their largest size (I-3).
const REQUEST: u8 = 5;
const REPLY: u8 = 8;
const FRAME_SIZE_MAX: u32 = 81_920;

const TIMEOUT: Duration = Duration::from_secs(6);

/// The caller has the higher id. It neither seals its links nor uses X25519, which is slow.
const DIALER: Knobs =
    Knobs { replica: 4, switches: 0, keys: 0, supported: 0, required: 0, release: 1, incarnation: 4 };
const ACCEPTOR: Knobs = Knobs { replica: 1, supported: wire::INTRODUCTION, incarnation: 1, ..DIALER };

/// Counts the cases that one input reached.
#[derive(Clone, Copy, Default, Debug)]
pub struct Reached {
    pub requests: usize,
    pub replies: usize,
    pub malformed: usize,
    /// Calls that ended with a reply.
    pub answered: usize,
    pub bad_frames: usize,
    pub bad_records: usize,
    pub late_rejects: usize,
    pub cut: usize,
    pub unsealed: usize,
}

pub fn run(data: &[u8]) -> Reached {
    let mut reached = Reached::default();
    match data.split_first() {
        Some((mode, rest)) if mode % 2 == 1 => call(Unstructured::new(rest), &mut reached),
        Some((_, body)) => parse(body, &mut reached),
        None => {}
    }
    reached
}

fn parse(body: &[u8], reached: &mut Reached) {
    let (request, reply) = (Request::decode(body).ok(), Reply::decode(body).ok());
    assert_eq!((&request, &reply), (&reference::request(body), &reference::reply(body)), "I-4");
    reached.malformed += usize::from(request.is_none() && reply.is_none());
    if let Some(request) = request {
        check_round_trip(&request, &request.encode(), |body| Request::decode(body).ok());
        reached.requests += 1;
    }
    if let Some(reply) = reply {
        check_round_trip(&reply, &reply.encode(), |body| Reply::decode(body).ok());
        reached.replies += 1;
    }
}

fn check_round_trip<T: PartialEq + std::fmt::Debug>(value: &T, body: &[u8], decode: fn(&[u8]) -> Option<T>) {
    assert!(size_of::<Frame>() + body.len() <= FRAME_SIZE_MAX as usize, "I-3");
    assert_eq!(decode(body).as_ref(), Some(value));
    assert_eq!(decode(&[body, &[0xff]].concat()).as_ref(), Some(value), "I-4: further bytes are ignored");
    // Without its last byte, a roster's trailer is ignored, and any other body is malformed.
    assert_ne!(decode(&body[..body.len() - 1]).as_ref(), Some(value), "the encoding has no spare byte");
}

/// A `Caller` that has sent its request, and the reference acceptor's state.
struct Call {
    caller: Caller<()>,
    now: Instant,
    /// The records from the acceptor.
    direction: Direction,
    late_reject: Frame,
}

impl Call {
    /// Runs the handshake against the reference acceptor, and checks the sealed request.
    fn begin() -> Self {
        let mut settings = EndpointSettings::new(DIALER.local(), Some(DIALER.ring()), DIALER.roster());
        settings.flags = FlagPolicy::default();
        let (endpoint, now) = (Endpoint::new(settings).expect("valid settings"), Instant::now());
        let request = Request::Roster(CommittedRoster::default());
        let peer = ReplicaId(ACCEPTOR.replica);
        let addresses = vec![(Ipv4Addr::LOCALHOST, 7400).into()];
        let mut caller = Caller::new(&endpoint, peer, addresses, &request, TIMEOUT, now + 2 * TIMEOUT, now);
        caller.connected((), Randomness::new(Role::Dialer, 1).fresh(), now);

        let hello = take_written(&mut caller, now).try_into().expect("a Hello");
        let key = ACCEPTOR.expected_for_hello(&hello, Availability::Open);
        let (key, randomness) = (key.expect("a valid Hello"), Randomness::new(Role::Acceptor, 1));
        let challenge = ACCEPTOR.challenge(&hello, &key, &randomness);
        caller.received(&challenge, now);
        let written = take_written(&mut caller, now);
        let (finish, records) = written.split_first_chunk().expect("a Finish");
        assert_eq!(*finish, DIALER.finish(&hello, &challenge, &key));

        let session = key.session([&hello, &challenge, finish], ACCEPTOR.binding(), &[0; 32]);
        let direction = |label| Direction::new(subkey(&session, label), 0);
        let (opened, body) = (Opened::of(records, direction(FROM_DIALER)), request.encode());
        assert_eq!(opened.end(), records.len(), "I-3: the request is sealed");
        assert_eq!(opened.plaintext, [&header(REQUEST, &body)[..], &body].concat());
        let late_reject = ACCEPTOR.reject(&hello, 9.into(), Some(key), randomness.nonce);
        Self { caller, now, direction: direction(FROM_ACCEPTOR), late_reject }
    }

    /// Delivers `stream` in pieces of at most `piece` bytes. Returns whether the caller still waits for more.
    fn deliver(&mut self, mut stream: &[u8], piece: usize) -> bool {
        loop {
            let at_most = match self.caller.want() {
                Want::Read { at_most, .. } => at_most,
                Want::Done => return false,
                want => panic!("after its request, a caller must not ask for {want:?}"),
            };
            assert_eq!(self.caller.until(), self.now + TIMEOUT, "I-3: no byte extends the deadline");
            if stream.is_empty() {
                return true;
            }
            let (bytes, rest) = stream.split_at(piece.min(at_most).min(stream.len()));
            self.caller.received(bytes, self.now);
            stream = rest;
        }
    }
}

fn take_written(caller: &mut Caller<()>, now: Instant) -> Vec<u8> {
    let mut written = Vec::new();
    while let Want::Write { bytes, .. } = caller.want() {
        let count = bytes.len();
        written.extend_from_slice(bytes);
        caller.written(count, now);
    }
    written
}

fn header(command: u8, body: &[u8]) -> Frame {
    let mut header = [0; 256];
    let size = u32::try_from(header.len() + body.len()).expect("a short input");
    header[wire::CLUSTER].copy_from_slice(&*CLUSTER);
    header[wire::SIZE].copy_from_slice(&size.to_le_bytes());
    header[wire::COMMAND] = command;
    header
}

/// What the records from the acceptor amount to.
#[derive(Debug)]
enum Expected<'a> {
    Body(&'a [u8]),
    /// The header breaks a rule of every link, so the body must not be awaited.
    BadHeader,
    WrongCommand,
    Incomplete,
}

impl<'a> Expected<'a> {
    fn of(plaintext: &'a [u8]) -> Self {
        let Some(header) = plaintext.first_chunk() else { return Self::Incomplete };
        if wire::embedder_fault(header, &CLUSTER, FRAME_SIZE_MAX, false).is_some() {
            return Self::BadHeader;
        }
        match plaintext.get(header.len()..wire::u32_at(header, wire::SIZE) as usize) {
            Some(body) if header[wire::COMMAND] == REPLY => Self::Body(body),
            Some(_) => Self::WrongCommand,
            None => Self::Incomplete,
        }
    }
}

/// Answers a caller. The input is: switches, the sizes of reads and of records, a position, changes to the
/// header, and the body.
fn call(mut input: Unstructured<'_>, reached: &mut Reached) {
    let mut call = Call::begin();
    let [switches, piece, record] = [(); 3].map(|()| usize::from(byte(&mut input)));
    let position = usize::from(input.arbitrary::<u16>().unwrap_or(0));
    // The header needs the length of the body, which follows the changes. So skip them first, and apply them
    // afterwards.
    let mut changes = Unstructured::new(input.take_rest());
    let all = changes.peek_bytes(changes.len()).expect("its own length");
    change(&mut changes, &mut [0; 256], &[call.late_reject]);
    let body = changes.take_rest();
    let mut frame = header(REPLY, body);
    change(&mut Unstructured::new(all), &mut frame, &[call.late_reject]);

    let plaintext = [&frame[..], body].concat();
    let mut direction = call.direction.clone();
    let mut stream = match switches % 8 {
        1 => plaintext,
        2 => body.to_vec(),
        3 => call.late_reject.to_vec(),
        _ => plaintext.chunks(16 + 16 * record).flat_map(|chunk| direction.seal(chunk)).collect(),
    };
    match (switches / 8 % 4, stream.get_mut(position)) {
        (1, Some(byte)) => *byte ^= 1 << (switches / 32),
        (2, _) => stream.truncate(position),
        _ => {}
    }

    let is_waiting = call.deliver(&stream, 1 + piece * piece);
    if position % 2 == 0 {
        call.caller.received(&[], call.now);
    } else {
        call.caller.timed_out(call.now + TIMEOUT);
    }
    assert_matches!(call.caller.want(), Want::Done, "the call outlived its connection or its deadline");
    let result = call.caller.finish();
    assert!(result.as_ref().err().is_none_or(|error| !error.to_string().is_empty()));
    assert_eq!(is_waiting, matches!(result, Err(CallError::Io(_))), "{result:?}");
    let is_late_reject = matches!(result, Err(CallError::Inbound(InboundError::LateReject(_))));
    assert_eq!(is_late_reject, stream.starts_with(&call.late_reject), "H-9: {result:?}");

    let opened = Opened::of(&stream, call.direction);
    match (Expected::of(&opened.plaintext), result) {
        (Expected::Body(body), Ok((peer, reply))) => {
            assert_eq!((peer.replica.0, Some(reply)), (ACCEPTOR.replica, reference::reply(body)));
            reached.answered += 1;
        }
        (Expected::Body(body), Err(CallError::Malformed(_))) => assert_eq!(reference::reply(body), None),
        (Expected::BadHeader, Err(CallError::Inbound(_)))
        | (Expected::WrongCommand, Err(CallError::Malformed(_))) => {
            reached.bad_frames += 1;
        }
        (Expected::Incomplete, Err(_)) if is_late_reject => reached.late_rejects += 1,
        // The caller reads on, because these bytes may be the start of a late reject.
        (Expected::Incomplete, Err(_)) if opened.begins_clear => reached.unsealed += 1,
        (Expected::Incomplete, Err(CallError::Inbound(_))) if opened.fault.is_some() => {
            reached.bad_records += 1
        }
        (Expected::Incomplete, Err(CallError::Io(_))) if opened.fault.is_none() => reached.cut += 1,
        (expected, result) => panic!("I-3: {result:?} after {expected:?}, with {:?}", opened.fault),
    }
}
