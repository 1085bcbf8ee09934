//! Produces the records that the far end sends.
//!
//! The sender is either the real `Outbound` codec, drained through each of its APIs, or a peer with the same
//! keys that splits records anywhere and may seal invalid frames.

use arbitrary::Unstructured;
use replink_frame::{GenericHeader, GoodbyeReason};
use replink_handshake::{RecordSealer, SendingControl};
use replink_transport::Outbound;
use replink_transport::codec::OutboundLimits;

use super::FRAME_LIMIT;
use crate::inbound::pair::Pair;
use crate::link;
use crate::node::Refusal;
use crate::patch::{self, byte};
use crate::records::{CIPHERTEXT_MAX, OVERHEAD};
use crate::wire::{self, Frame};
use crate::writer::Writer;

const STEPS_MAX: usize = 48;
const PLAINTEXT_MAX: usize = 384 * 1024;
/// The most records that may be tiny. It exceeds 1024, so that the secret is ratcheted.
const TINY_RECORDS: usize = 1100;

pub struct Sender<'a, 'b> {
    pair: &'a Pair,
    input: &'a mut Unstructured<'b>,
    end: End,
    sent: Sent,
    frames: usize,
    controls: u64,
}

enum End {
    Codec { outbound: Outbound, writer: Writer },
    Cutting { control: SendingControl, sealer: RecordSealer, cuts: [usize; 3], sealed: usize, count: usize },
}

/// The sent stream, as plaintext frames and as sealed records.
#[derive(Default)]
pub struct Sent {
    pub plaintext: Vec<u8>,
    pub bytes: Vec<u8>,
}

impl<'a, 'b> Sender<'a, 'b> {
    pub fn new(pair: &'a Pair, cuts_anywhere: bool, input: &'a mut Unstructured<'b>) -> Self {
        let sending = pair.sending();
        let end = if cuts_anywhere {
            let cuts =
                [0; 3].map(|_| (1 + (usize::from(byte(input)) << (byte(input) % 10))).min(CIPHERTEXT_MAX));
            let (control, sealer) = sending.into_parts();
            End::Cutting { control, sealer: sealer.expect("a sealed link"), cuts, sealed: 0, count: 0 }
        } else {
            let (queue_frames, queue_bytes) = (u32::MAX, u64::MAX);
            let limits = OutboundLimits { frame_size: FRAME_LIMIT, queue_frames, queue_bytes };
            End::Codec { outbound: Outbound::new(sending, limits), writer: Writer::default() }
        };
        Self { pair, input, end, sent: Sent::default(), frames: 0, controls: 0 }
    }

    pub fn play(mut self) -> Sent {
        for _ in 0..STEPS_MAX {
            if self.input.is_empty() {
                break;
            }
            match byte(self.input) % 9 {
                0..=2 => self.send(),
                3 => self.control(wire::PING, 0),
                4 => {
                    let echo = byte(self.input);
                    self.control(wire::PONG, echo);
                }
                5 => {
                    let reason = byte(self.input) % 4;
                    self.control(wire::GOODBYE, reason);
                }
                6 => {
                    let most = usize::from(byte(self.input)) << (byte(self.input) % 12);
                    let slots = byte(self.input);
                    self.write(slots / 65, 1 + usize::from(slots % 65), most);
                }
                7 => self.send_invalid(),
                _ => break,
            }
        }
        while self.has_pending() {
            self.write(0, 32, usize::MAX);
        }
        self.sent
    }

    fn has_pending(&self) -> bool {
        match &self.end {
            End::Codec { outbound, .. } => !outbound.is_empty(),
            End::Cutting { sealed, .. } => *sealed < self.sent.plaintext.len(),
        }
    }

    fn send(&mut self) {
        let len = usize::from(byte(self.input)) << (byte(self.input) % 11);
        let near = byte(self.input) & 7 == 0;
        // Around the threshold at which a body gets its own allocation and its own records.
        let len = if near { len + 16 * 1024 - 128 } else { len }.min(link::BODY_MAX);
        let times = [1, 1, 1, 2, 7, 40, 100, 300][usize::from(byte(self.input) % 8)];
        for _ in 0..times {
            if self.sent.plaintext.len() + len + 256 > PLAINTEXT_MAX {
                break;
            }
            let (header, body) = link::prepare(self.frames as u8, len);
            self.frames += 1;
            if let End::Codec { outbound, .. } = &mut self.end {
                outbound.push(GenericHeader::view(&header), body.clone()).expect("the queue is unlimited");
            }
            self.sent.plaintext.extend_from_slice(&header);
            self.sent.plaintext.extend_from_slice(&body);
        }
    }

    fn control(&mut self, command: u8, value: u8) {
        let frame = match &mut self.end {
            // The `inbound` target checks the encoding of control frames. Here they only have to verify.
            End::Codec { outbound, .. } => {
                let queued = outbound.queued_frames();
                match command {
                    wire::PING => _ = outbound.ping(),
                    wire::PONG => outbound.pong(value.into()),
                    _ => outbound.goodbye(GoodbyeReason(value)),
                }
                assert_eq!(outbound.queued_frames(), queued + 1, "the queue is unlimited");
                self.controls += 1;
                self.pair.control(true, command, self.controls, value)
            }
            End::Cutting { control, .. } => {
                let frame = match command {
                    wire::PING => control.ping().map(|(_, frame)| frame),
                    wire::PONG => control.pong(value.into()),
                    _ => control.goodbye(GoodbyeReason(value)),
                };
                *frame.expect("version 2").header().bytes()
            }
        };
        self.sent.plaintext.extend_from_slice(&frame);
    }

    /// Writes at most `most` bytes from the codec, or seals that much plaintext into records.
    fn write(&mut self, method: u8, slots: usize, most: usize) {
        match &mut self.end {
            End::Codec { outbound, writer } => {
                self.sent.bytes.extend(writer.write(outbound, method, slots, most));
            }
            End::Cutting { sealer, cuts, sealed, count, .. } => {
                let until = sealed.saturating_add(most.max(1)).min(self.sent.plaintext.len());
                while *sealed < until {
                    let len = cuts[*count % cuts.len()].min(until - *sealed);
                    // Enlarge later records to bound the run time.
                    let len = if *count < TINY_RECORDS { len } else { len.max(4096).min(until - *sealed) };
                    let from = self.sent.bytes.len();
                    self.sent.bytes.resize(from + len + OVERHEAD, 0xaa);
                    let (first, second) =
                        self.sent.plaintext[*sealed..][..len].split_at(len / (1 + slots % 3));
                    sealer
                        .seal([first, second], &mut self.sent.bytes[from..])
                        .expect("record numbers remain");
                    *sealed += len;
                    *count += 1;
                }
            }
        }
    }

    /// Appends plaintext that no honest peer sends: a handshake frame, a mutated header, or garbage.
    fn send_invalid(&mut self) {
        let pair = self.pair;
        let pool = [pair.hello, pair.challenge, pair.finish, reject(pair)];
        let choice = byte(self.input);
        let End::Cutting { .. } = &self.end else { return };
        if choice & 0x80 != 0 {
            let garbage = self.input.bytes(usize::from(choice & 0x1f)).unwrap_or_default();
            self.sent.plaintext.extend_from_slice(garbage);
            return;
        }
        let mut frame: Frame = match choice % 5 {
            4 => self.sent.plaintext.first_chunk().copied().unwrap_or(pool[0]),
            index => pool[usize::from(index)],
        };
        patch::change(self.input, &mut frame, &pool);
        self.sent.plaintext.extend_from_slice(&frame);
    }
}

/// Builds the late reject that the far end, as the acceptor, sends after the Finish.
pub fn reject(pair: &Pair) -> Frame {
    pair.late_reject(Refusal { status: 11, retry_after: 0 })
}
