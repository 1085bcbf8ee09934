//! Hands off a live link at arbitrary points, any number of times.
//!
//! The link must deliver and send the same frames as without a hand-off. The messages between the processes
//! must match `docs/internals/hand-off.md`. A modified state may be accepted only if its MAC was recomputed
//! and that document allows it.

use arbitrary::Unstructured;
use replink_frame::{GenericHeader, Version};
use replink_handshake::TICKET_LEN;
use replink_transport::codec::OutboundLimits;
use replink_transport::hand_off::RefusedLink;
use replink_transport::{Endpoint, EndpointSettings, Inbound, Outbound};

use super::forgery::forge;
use super::state::State;
use super::transfer::Transfer;
use super::{FIELDS_LEN, Reached};
use crate::feed::Feed;
use crate::inbound::delivery::compare;
use crate::inbound::pair::{Item, Pair};
use crate::inbound::sockets;
use crate::patch::byte;
use crate::records::{Direction, Opened};
use crate::writer::Writer;
use crate::{link, mac, wire};

const STEPS_MAX: usize = 32;

/// The most frame bytes in each direction.
const STREAM_MAX: usize = 320 * 1024;

/// The limits of the first process, then two tighter sets that a successor may have.
const LIMITS: [OutboundLimits; 3] = [
    OutboundLimits { frame_size: 256 * 1024, queue_frames: 128, queue_bytes: 1 << 20 },
    OutboundLimits { frame_size: 256 * 1024, queue_frames: 1, queue_bytes: 1 << 20 },
    OutboundLimits { frame_size: 1024, queue_frames: 2, queue_bytes: 1024 },
];

/// The near end of the link, in the process that currently owns it.
struct Process {
    inbound: Inbound,
    outbound: Outbound,
    writer: Writer,
    limits: OutboundLimits,
}

/// One direction of the link.
#[derive(Default)]
struct Stream {
    frames: Vec<u8>,
    /// The bytes on the wire: the frames themselves, or their records.
    bytes: Vec<u8>,
    /// The counter of the last control frame.
    counter: u64,
}

struct Scenario<'a> {
    pair: &'a Pair,
    incoming: Stream,
    /// Seals the incoming stream.
    records: Direction,
    /// The incoming bytes that have arrived, the items in that stream, and the number delivered so far.
    arrived: usize,
    items: Vec<Item>,
    delivered: usize,
    outgoing: Stream,
    /// Set when the link's output can no longer be predicted, because its state was forged or its frame
    /// limit shrank. The link must still not panic or hang.
    is_unpredictable: bool,
}

pub fn play(pair: &Pair, input: &mut Unstructured<'_>, reached: &mut Reached) {
    let ((receiving, sending), limits) = (pair.halves(), LIMITS[0]);
    let (inbound, outbound) = (Inbound::new(receiving, limits.frame_size), Outbound::new(sending, limits));
    let mut process = Process { inbound, outbound, writer: Writer::default(), limits };
    let mut scenario = Scenario::new(pair);
    for index in 0..STEPS_MAX {
        if input.is_empty() {
            break;
        }
        match byte(input) % 8 {
            0 => scenario.peer_sends_frame(length(input), 1 + (usize::from(byte(input)) << 8)),
            1 => scenario.peer_sends_control(wire::PING + byte(input) % 3, byte(input)),
            2 => _ = scenario.arrive(&mut process, length(input), Feed::new(byte(input)), index),
            3 => scenario.take(&mut process, byte(input).into()),
            4 => scenario.queue(&mut process, length(input), byte(input)),
            5 => scenario.control(&mut process, wire::PING + byte(input) % 2, byte(input)),
            6 => scenario.write(&mut process, length(input), byte(input)),
            _ if scenario.is_unpredictable => break,
            _ => match scenario.hand_over(process, input, reached) {
                Some(next) => process = next,
                None => return,
            },
        }
    }
    scenario.finish(&mut process);
}

fn length(input: &mut Unstructured<'_>) -> usize {
    (usize::from(byte(input)) << (byte(input) % 11)).min(link::BODY_MAX)
}

impl<'a> Scenario<'a> {
    fn new(pair: &'a Pair) -> Self {
        let (incoming, outgoing, records) = (Stream::default(), Stream::default(), pair.records(true));
        Self {
            pair,
            incoming,
            records,
            arrived: 0,
            items: Vec::new(),
            delivered: 0,
            outgoing,
            is_unpredictable: false,
        }
    }

    fn peer_sends_frame(&mut self, len: usize, record_len: usize) {
        if self.incoming.frames.len() + len <= STREAM_MAX {
            let (header, body) = link::prepare(self.items.len() as u8, len);
            self.peer_sends(&[&header[..], &body].concat(), record_len.max(len / 16));
        }
    }

    fn peer_sends_control(&mut self, command: u8, value: u8) {
        if !self.pair.is_v1() {
            self.incoming.counter += 1;
            self.peer_sends(&self.pair.control(true, command, self.incoming.counter, value), 256);
        }
    }

    /// Appends `frame` to the incoming stream. A sealed link splits it into records of `record_len` bytes.
    fn peer_sends(&mut self, frame: &[u8], record_len: usize) {
        self.incoming.frames.extend_from_slice(frame);
        if self.pair.is_sealed() {
            frame
                .chunks(record_len)
                .for_each(|part| self.incoming.bytes.append(&mut self.records.seal(part)));
        } else {
            self.incoming.bytes.extend_from_slice(frame);
        }
        self.items = self.pair.expected_output(&self.incoming.frames, LIMITS[0].frame_size).items;
    }

    /// Feeds at most `len` more incoming bytes to the codec. Returns how many it accepted.
    fn arrive(&mut self, process: &mut Process, len: usize, feed: Feed, index: usize) -> usize {
        let rest = &self.incoming.bytes[self.arrived..];
        let taken = feed.feed(&mut process.inbound, &rest[..len.min(rest.len())], index).taken;
        self.arrived += taken;
        taken
    }

    /// Takes at most `count` items, then calls `find`, so that the codec may hold a decoded item.
    fn take(&mut self, process: &mut Process, count: usize) {
        for _ in 0..count {
            let Ok(Some(received)) = process.inbound.next() else { break };
            if !self.is_unpredictable {
                let (index, frames) = (self.delivered, &self.incoming.frames);
                _ = compare(received, &self.items[index], frames, index, index.is_multiple_of(3));
                self.delivered += 1;
            }
        }
        assert!(process.inbound.find().is_ok() || self.is_unpredictable, "a valid stream caused an error");
    }

    fn queue(&mut self, process: &mut Process, len: usize, times: u8) {
        for number in 0..times {
            let (header, body) = link::prepare(number, len);
            if self.outgoing.frames.len() + len > STREAM_MAX
                || process.outbound.push(GenericHeader::view(&header), body.clone()).is_err()
            {
                break;
            }
            self.outgoing.frames.extend_from_slice(&[&header[..], &body].concat());
        }
    }

    fn control(&mut self, process: &mut Process, command: u8, echo: u8) {
        let queued = process.outbound.queued_frames();
        match command {
            wire::PING => _ = process.outbound.ping(),
            _ => process.outbound.pong(echo.into()),
        }
        if process.outbound.queued_frames() > queued {
            self.outgoing.counter += 1;
            self.outgoing.frames.extend_from_slice(&self.pair.control(
                false,
                command,
                self.outgoing.counter,
                echo,
            ));
        }
    }

    fn write(&mut self, process: &mut Process, most: usize, method: u8) {
        let Process { outbound, writer, .. } = process;
        self.outgoing.bytes.append(&mut writer.write(
            outbound,
            method / 65,
            1 + usize::from(method % 65),
            most,
        ));
    }

    /// Hands the link to a new process. Returns `None` if that process refuses it.
    fn hand_over(
        &mut self,
        mut process: Process,
        input: &mut Unstructured<'_>,
        reached: &mut Reached,
    ) -> Option<Process> {
        if process.writer.holds_batch() {
            self.write(&mut process, 0, 0);
        }
        let choice = byte(input);
        let (changes, is_signed) = (choice & 3, choice & 4 != 0);
        let limits = LIMITS[usize::from(choice >> 3) % LIMITS.len()];
        let near = self.pair.near();
        let key = near.keys().next().expect("a key");
        let hand_over = |transfer: Transfer<'_>| {
            let given = transfer.give(&self.endpoint(process.limits), process.inbound, process.outbound);
            let (ticket, genuine) = given.split_at(TICKET_LEN);
            let (fields, mac) = ticket.split_at(FIELDS_LEN);
            let sign = |state| mac::ticket(&key, transfer.nonce(), 0, &transfer.socket(), fields, state);
            assert!(mac::same(mac, sign(genuine)), "the MAC must cover this socket and state");
            let state = State::read(genuine).expect("a well-formed state");
            self.check(&state, reached);

            let bytes = forge(input, state, changes);
            let is_forged = bytes != genuine;
            let mac = sign(if is_signed { &bytes } else { genuine });
            let (is_v1, is_sealed) = (self.pair.is_v1(), self.pair.is_sealed());
            let is_acceptable =
                State::read(&bytes).is_some_and(|state| state.is_accepted(limits, is_v1, is_sealed));
            let mac_is_valid = is_signed || !is_forged;
            let taken = transfer.take(&self.endpoint(limits), &[fields, &mac, &bytes].concat());
            match &taken {
                Ok(_) => assert!(is_acceptable && mac_is_valid, "an invalid state was accepted"),
                Err(RefusedLink::State(why)) => assert!(!is_acceptable, "{why}"),
                Err(why) => assert!(!mac_is_valid, "{why}"),
            }
            (taken, is_forged)
        };
        let (taken, is_forged) = sockets::with(|sockets| Transfer::with(&near, &sockets.near, hand_over));
        let counter = match &taken {
            Ok(_) if is_forged => &mut reached.forged,
            Ok(_) if reached.handed_over > 0 => &mut reached.handed_on,
            Ok(_) => &mut reached.handed_over,
            Err(RefusedLink::State(_)) => &mut reached.state_refused,
            Err(_) => &mut reached.ticket_refused,
        };
        *counter += 1;
        self.is_unpredictable = is_forged || limits.frame_size < LIMITS[0].frame_size;
        let (inbound, outbound) = taken.ok()?;
        Some(Process { inbound, outbound, writer: Writer::default(), limits })
    }

    fn endpoint(&self, limits: OutboundLimits) -> Endpoint {
        let near = self.pair.near();
        let mut settings = EndpointSettings::new(near.local(), Some(near.ring()), near.roster());
        (settings.min_version, settings.limits) = (Version::V1, limits);
        Endpoint::new(settings).expect("valid settings")
    }

    /// Checks that each part of `state` holds the right range of the data in flight.
    fn check(&self, state: &State, reached: &mut Reached) {
        let has_control = state.control.0 != 0;
        let found = self.delivered + usize::from(has_control);
        let from = found.checked_sub(1).map_or(0, |last| self.items[last].end());
        let header = state.header.as_ref().map_or(&[][..], |header| header);
        let received = [header, &state.body, &state.unread].concat();
        assert!(self.incoming.frames[from..].starts_with(&received), "wrong undelivered plaintext");
        assert!(self.incoming.bytes[..self.arrived].ends_with(&state.unopened), "wrong unopened records");
        assert!(self.outgoing.frames.ends_with(&state.waiting), "wrong queued frames");
        if !state.is_sealed {
            assert_eq!(from + received.len(), self.arrived);
            assert_eq!(self.outgoing.bytes.len() + state.waiting.len(), self.outgoing.frames.len());
        }
        reached.with_control += usize::from(has_control);
        reached.with_body += usize::from(state.header.is_some());
        reached.with_unread += usize::from(!state.unread.is_empty());
        reached.with_unopened += usize::from(!state.unopened.is_empty());
        reached.with_unsent += usize::from(!state.unsent.is_empty());
        reached.with_waiting += usize::from(!state.waiting.is_empty());
        reached.with_rest += usize::from(state.sizes.first().is_some_and(|&size| size < 256));
    }

    /// Drains both directions, and checks that no data was lost or changed.
    fn finish(mut self, process: &mut Process) {
        self.take(process, usize::MAX);
        while self.arrived < self.incoming.bytes.len() && process.inbound.find().is_ok() {
            assert!(
                self.arrive(process, usize::MAX, Feed::new(1), 0) > 0,
                "a drained codec must have capacity"
            );
            self.take(process, usize::MAX);
        }
        while !process.outbound.is_empty() {
            let written = self.outgoing.bytes.len();
            self.write(process, usize::MAX, 32);
            assert!(self.outgoing.bytes.len() > written, "a write must make progress");
        }
        assert_eq!(process.outbound.queued_frames(), 0);
        if self.is_unpredictable {
            return;
        }
        assert!(
            self.delivered == self.items.len() && process.inbound.is_at_frame_boundary(),
            "incoming frames were lost"
        );
        let Stream { frames, bytes, .. } = self.outgoing;
        if self.pair.is_sealed() {
            // S-4: the stream opens only if no record number was reused or skipped.
            let opened = Opened::of(&bytes, self.pair.records(false));
            assert!(
                opened.end() == bytes.len() && opened.plaintext == frames,
                "the records must open to the queued frames"
            );
        } else {
            assert!(bytes == frames, "written bytes differ from queued bytes");
        }
    }
}
