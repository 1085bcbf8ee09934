//! Builds the frames that the attacker of a sweep sends in place of a genuine one.

use std::collections::BTreeSet;
use std::mem::DropGuard;
use std::ops::Range;

use super::recording::Recorded;
use crate::wire::{self, EPHEMERAL, Frame, INCARNATION, KEY_ID, MAC, NONCE};

type Field = Range<usize>;

const COMMAND: Field = wire::COMMAND..wire::COMMAND + 1;
const SENDER: Field = wire::REPLICA..wire::REPLICA + 1;
const STATUS: Field = wire::STATUS..wire::STATUS + 1;

/// A way to combine a recorded frame with the genuine frame that the receiver waits for.
#[derive(Debug)]
enum Edit {
    /// Sends the recorded frame, with these fields of the genuine one.
    Replay(&'static [Field]),
    /// Sends the genuine frame, with these fields of the recorded one.
    Splice(&'static [Field]),
    /// Sends the genuine frame, with a field of the recorded one in the place of a different field.
    Move { from: Field, to: Field },
}

const EDITS: &[Edit] = &[
    Edit::Replay(&[]),
    Edit::Replay(&[SENDER]),
    Edit::Replay(&[COMMAND, STATUS]),
    Edit::Replay(&[COMMAND, STATUS, SENDER]),
    Edit::Splice(&[MAC]),
    Edit::Splice(&[NONCE]),
    Edit::Splice(&[EPHEMERAL]),
    Edit::Splice(&[MAC, NONCE]),
    Edit::Splice(&[MAC, EPHEMERAL]),
    Edit::Splice(&[NONCE, EPHEMERAL]),
    Edit::Splice(&[MAC, NONCE, EPHEMERAL]),
    Edit::Splice(&[SENDER]),
    Edit::Splice(&[INCARNATION]),
    Edit::Splice(&[KEY_ID]),
    Edit::Move { from: NONCE, to: MAC },
    Edit::Move { from: EPHEMERAL, to: MAC },
    Edit::Move { from: MAC, to: NONCE },
    Edit::Move { from: EPHEMERAL, to: NONCE },
    Edit::Move { from: MAC, to: EPHEMERAL },
    Edit::Move { from: NONCE, to: EPHEMERAL },
];

impl Edit {
    fn apply(&self, genuine: &Frame, recorded: &Frame) -> Frame {
        match self {
            Self::Replay(fields) => with_fields(recorded, fields, genuine),
            Self::Splice(fields) => with_fields(genuine, fields, recorded),
            Self::Move { from, to } => {
                let mut frame = *genuine;
                frame[to.clone()].copy_from_slice(&recorded[from.clone()]);
                frame
            }
        }
    }
}

/// Returns `frame` with `fields` copied from `source`.
pub(super) fn with_fields(frame: &Frame, fields: &[Field], source: &Frame) -> Frame {
    let mut frame = *frame;
    for field in fields {
        frame[field.clone()].copy_from_slice(&source[field.clone()]);
    }
    frame
}

/// Applies every edit to every pair of a genuine and a recorded frame, and calls `deliver` once for each
/// result that is not in `genuine`. Returns the number of calls.
pub(super) fn try_each(genuine: &[Frame], recording: &[Recorded], mut deliver: impl FnMut(&Frame)) -> usize {
    let mut tried = BTreeSet::new();
    for expected in genuine {
        for recorded in recording {
            for edit in EDITS {
                let frame = edit.apply(expected, &recorded.frame);
                if genuine.contains(&frame) {
                    continue;
                }
                if tried.insert(frame) {
                    let on_panic = DropGuard::new(recorded, |Recorded { kind, origin, .. }| {
                        eprintln!("the attacker applied {edit:?} to the {kind} from {origin}");
                    });
                    deliver(&frame);
                    DropGuard::dismiss(on_panic);
                }
            }
        }
    }
    tried.len()
}
