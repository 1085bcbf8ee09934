//! [`Remote`]: a peer whose frames are valid unless the step says otherwise.

use std::collections::BTreeMap;

use bytes::Bytes;
use replink_frame::Command;

use super::frames::{self, CHUNK, Frame, Item, Key, LAYER, MESSAGE, REPLY, REQUEST, Traffic, put};
use super::{Action, PAYLOAD_LIMITS, PAYLOAD_MAX, Step, pick};

/// Fills the payloads of the main lane. It occurs in no payload of another lane.
pub(super) const MAIN_LANE_BYTE: u8 = 0xa5;

static PAYLOADS: [[u8; PAYLOAD_MAX]; 2] = [[0; PAYLOAD_MAX], [MAIN_LANE_BYTE; PAYLOAD_MAX]];

pub(super) fn payload(len: usize, is_main_lane: bool) -> Bytes {
    Bytes::from_static(&PAYLOADS[usize::from(is_main_lane)][..len])
}

/// The peer's end of one lane.
#[derive(Default)]
pub(super) struct Remote {
    /// The number of earlier sessions.
    restarts: u64,
    sent: Traffic,
    /// The index of the next part of each stream.
    indices: BTreeMap<Key, u32>,
}

impl Remote {
    pub(super) fn reconnect(&mut self) {
        *self = Self { restarts: self.restarts + 1, ..Self::default() };
    }

    /// Returns the frames of a step. `received` is what the layer has sent, and `limit` the link's largest
    /// body.
    pub(super) fn frames(
        &mut self,
        action: Action,
        step: Step,
        (received, limit, is_main_lane): (&Traffic, usize, bool),
        input: &mut &[u8],
    ) -> Vec<Frame> {
        let (class, chunk) = (step.class() as u8, limit.min(CHUNK));
        let mut item = |len| self.item(step, received, payload(len, is_main_lane));
        let mut frames: Vec<_> = match action {
            Action::Status => return vec![self.status(step, received)],
            Action::Raw => return vec![sanitize(raw(step, input), is_main_lane)],
            Action::Item => {
                (0..step.repetitions()).map(|_| item(step.size().min(limit)).whole(class)).collect()
            }
            Action::Pack => {
                let count = step.repetitions().min(chunk / (step.size() + 28));
                let body: Vec<_> = (0..count).map(|_| item(step.size()).packed()).collect();
                let mut fields = [0; 128];
                put(&mut fields, 0, &[frames::PACK, class]);
                vec![Frame::new(LAYER, fields, body.concat().into())]
            }
            _ => item(step.size()).pieces(class, chunk).collect(),
        };
        frames.iter().for_each(|frame| self.sent.add(&frame.header, &frame.body));
        if step.is_unusual() {
            // One frame is lost, or loses the end of its body.
            let position = usize::from(step.arguments[1]) % frames.len();
            let Frame { header, body } = frames.remove(position);
            if !matches!(action, Action::Pieces) {
                let half = body.slice(..body.len() / 2);
                frames.push(Frame::new(header.command, header.reserved_command, half));
            }
        }
        frames
    }

    /// The arguments select the kind and tag, the request and value, and the size.
    fn item(&mut self, step: Step, received: &Traffic, payload: Bytes) -> Item {
        let [choice, target, _] = step.arguments;
        let (kind, tag) = match choice % 17 {
            0 => (MESSAGE, 0),
            10 if choice >= 128 => (REQUEST, frames::GAP),
            choice @ 1..=10 => (REQUEST, choice - 1),
            choice => (REPLY, choice - 11),
        };
        let own = (u128::from(target % 4 + 1) << 64 | u128::from(self.restarts)).to_le_bytes();
        let asked = received.requests.iter().rev().nth((target % 4).into());
        let key = asked.filter(|_| kind == REPLY).copied().unwrap_or(own);
        let mut value = pick(&[0, 1, 8, 1000, 1 << 20, 0x5250_0001, 0x5250_0002, u32::MAX], target >> 2);
        if matches!((kind, tag), (REQUEST, 7 | 8) | (REPLY, 1 | 2)) {
            let index = self.indices.entry(key).or_default();
            value = value.wrapping_add(*index);
            *index += 1;
        }
        Item { kind, key, value, tag, payload }
    }

    /// The first argument has the four flags, with *extended* inverted, and then four deviations. The others
    /// select the credit and the payload limit.
    fn status(&mut self, step: Step, received: &Traffic) -> Frame {
        let [flags, credit, limit] = step.arguments;
        let [restarts, lacks_echo, has_gap, confirms_nothing] = [4, 5, 6, 7].map(|bit| flags >> bit & 1 == 1);
        if restarts {
            self.reconnect();
        }
        let mut fields = [0; 128];
        (fields[0], fields[frames::FLAGS]) = (frames::STATUS, flags & 15 ^ 4);
        fields[frames::FLAGS] |= credit >> 6 << 4; // The flags *main lane* and *pausing*.
        let limit = if step.is_unusual() { limit.into() } else { pick(&PAYLOAD_LIMITS, limit) as u32 };
        put(&mut fields, frames::PAYLOAD_LIMIT, &limit.to_le_bytes());
        fields[frames::PING] = credit >> 2;
        let mut number = |offset, value: u64| put(&mut fields, offset, &value.to_le_bytes());
        number(frames::SESSION, self.restarts + 1);
        number(frames::ECHO, if lacks_echo { 0 } else { received.session });
        number(frames::ITEMS_SENT, self.sent.items + u64::from(has_gap));
        number(frames::ITEMS_RECEIVED, if confirms_nothing { 0 } else { received.items });
        for account in 0..4 {
            let credit = pick(&[1 << 20, 0, 1, u64::MAX], credit);
            number(frames::SENT[account], self.sent.totals[account]);
            number(frames::LIMITS[account], received.totals[account].saturating_add(credit));
        }
        if !confirms_nothing {
            put(&mut fields, frames::PONG, &received.ping);
        }
        Frame::new(LAYER, fields, Bytes::new())
    }
}

/// Takes a frame from the input. The arguments are the command, and the lengths of the fields and of the
/// body.
fn raw(step: Step, input: &mut &[u8]) -> Frame {
    let [command, fields_len, body_len] = step.arguments;
    let mut take = |len: u8| input.split_off(..input.len().min(len.into())).expect("the length was limited");
    let (mut fields, given) = ([0; 128], take(fields_len % 129));
    // The unusual form fills the end, where the mark is.
    put(&mut fields, if step.is_unusual() { 128 - given.len() } else { 0 }, given);
    let command = pick(&[LAYER, Command::REQUEST, Command::REPLY], command);
    Frame::new(command, fields, Bytes::copy_from_slice(take(body_len)))
}

/// Removes [`MAIN_LANE_BYTE`] from a frame of another lane.
fn sanitize(frame: Frame, is_main_lane: bool) -> Frame {
    let body = frame.body.iter().map(|&byte| if byte == MAIN_LANE_BYTE && !is_main_lane { 0 } else { byte });
    Frame { body: body.collect(), ..frame }
}
