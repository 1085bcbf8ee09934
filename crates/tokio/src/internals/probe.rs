//! [`Probe`]: finds out whether a type reads every item of a CBOR payload as one fixed type.
//!
//! It replaces one item at a time with a value of another type, and looks at the decoder's error:
//!
//! | The item is | The decoder says | The probe |
//! |---|---|---|
//! | a `u64` | "invalid type: boolean, expected u64" | continues |
//! | the key of a tag | "missing field" and that key | counts the tag |
//! | within an untagged enum | "data did not match any variant", or nothing | fails |
//! | ignored, or read as any type | nothing | fails |
//!
//! Only the text of an error shows its kind. If serde or ciborium rewords one, probes fail, which costs only speed.
//!
//! It then gives the item another value of its own type, which must come back in the same place. That finds a field that is
//! read into another, even if both happen to be equal in this payload.

use std::ops::Range;

use bytes::Bytes;
use ciborium::Value;

use super::digest;

/// The encodings of `true` and `1.5`. No fixed type accepts both.
const REPLACEMENTS: [&[u8]; 2] = [&[0xf5], &[0xf9, 0x3e, 0x00]];

/// What serde and ciborium expect in place of an integer. Other words come from a hand-written visitor, which may tell
/// values apart by their sign or size.
const INTEGER_TYPES: &[&str] =
    &["integer", "u8", "u16", "u32", "u64", "usize", "i8", "i16", "i32", "i64", "isize"];

/// The same for text.
const TEXT_TYPES: &[&str] = &["a string", "string", "str", "path string", "a character", "char"];

/// The same for the names of fields and variants.
const NAME_TYPES: &[&str] =
    &["field identifier", "`secs` or `nanos`", "variant identifier", "str or bytes", "string or map", "enum"];

/// Decodes a payload and encodes the value again, or returns the text of the error.
type Recode = Box<dyn Fn(&[u8]) -> Result<Vec<u8>, String>>;

pub(super) struct Probe {
    payload: Bytes,
    recode: Recode,
    /// The start of the next item.
    offset: usize,
    /// The number of tags that the value's shapes include. The decoder must read exactly as many.
    tags_written: usize,
    tags_read: usize,
}

pub(super) enum Progress {
    Unfinished,
    Succeeded,
    Failed,
}

/// An item that contains no other.
struct Leaf {
    kind: Kind,
    /// Its place in the payload.
    range: Range<usize>,
}

enum Kind {
    Integer,
    /// With the place of its characters.
    Text(Range<usize>),
    Bytes,
    Bool,
    Float,
    /// `null`, or an empty list or map.
    Empty,
}

/// How the decoder has read a leaf.
enum Reading {
    /// As a value of one fixed type.
    Value,
    /// As the name of a field or a variant.
    Name,
    KeyOfTag,
}

impl Probe {
    pub(super) fn new(payload: Bytes, tags_written: usize, recode: Recode) -> Self {
        Self { payload, recode, offset: 0, tags_written, tags_read: 0 }
    }

    /// Returns about how many bytes one step decodes.
    pub(super) fn step_cost(&self) -> usize {
        2 * self.payload.len()
    }

    /// Tests the next item.
    pub(super) fn step(&mut self) -> Progress {
        let Some(leaf) = next_leaf(&self.payload, self.offset) else { return Progress::Failed };
        let error = REPLACEMENTS.into_iter().find_map(|item| (self.recode)(&self.replace(&leaf, item)).err());
        match error.and_then(|error| leaf.reading(&self.payload, &error)) {
            Some(Reading::Value) if self.keeps_other_value(&leaf) => {}
            Some(Reading::Name) => {}
            Some(Reading::KeyOfTag) => self.tags_read += 1,
            _ => return Progress::Failed,
        }
        self.offset = leaf.range.end;
        if self.offset < self.payload.len() {
            Progress::Unfinished
        } else if self.tags_read == self.tags_written {
            Progress::Succeeded
        } else {
            Progress::Failed
        }
    }

    /// Returns the payload with `item` in place of `leaf`.
    fn replace(&self, leaf: &Leaf, item: &[u8]) -> Vec<u8> {
        [&self.payload[..leaf.range.start], item, &self.payload[leaf.range.end..]].concat()
    }

    fn keeps_other_value(&self, leaf: &Leaf) -> bool {
        let present = &self.payload[leaf.range.clone()];
        let Some(other) = leaf.kind.samples().iter().find(|&&sample| sample != present) else { return true };
        let altered = self.replace(leaf, other);
        // A type that validates its data may refuse the sample.
        let Ok(recoded) = (self.recode)(&altered) else { return true };
        recoded == altered || unordered_digest(&recoded) == unordered_digest(&altered)
    }
}

/// Returns a digest of `payload` that does not depend on the order of a `HashMap`.
fn unordered_digest(payload: &[u8]) -> Option<u64> {
    digest::of_content(&ciborium::from_reader::<Value, _>(payload).ok()?).ok()
}

impl Kind {
    /// Returns the encodings of values that fit every type of this kind. None is a default, which the type might omit.
    fn samples(&self) -> &'static [&'static [u8]] {
        match self {
            Self::Integer => &[&[0x18, 101], &[0x18, 102]],
            Self::Text(_) => &[b"\x61P", b"\x61Q"],
            Self::Bytes => &[b"\x41P", b"\x41Q"],
            Self::Bool => &[&[0xf5]],
            Self::Float => &[&[0xf9, 0x3e, 0x00], &[0xf9, 0x41, 0x00]],
            Self::Empty => &[],
        }
    }
}

impl Leaf {
    /// Interprets the error for an item of another type, such as `Semantic(None, "invalid type: …, expected u64")`.
    fn reading(&self, payload: &[u8], error: &str) -> Option<Reading> {
        if self.is_key_of_tag(payload, error) {
            return Some(Reading::KeyOfTag);
        }
        let (complaint, expected) = error.split_once("expected ")?;
        let expected = expected.trim_end_matches(['"', ')']);
        // For a `bool`, ciborium says only what it has expected.
        if !complaint.contains("\"invalid type: ") && expected != "bool" {
            return None;
        }
        let has_fixed_type = match self.kind {
            Kind::Text(_) if NAME_TYPES.contains(&expected) => return Some(Reading::Name),
            Kind::Text(_) => TEXT_TYPES.contains(&expected),
            Kind::Integer => INTEGER_TYPES.contains(&expected.trim_start_matches("a nonzero ")),
            Kind::Bytes | Kind::Bool | Kind::Float | Kind::Empty => true,
        };
        has_fixed_type.then_some(Reading::Value)
    }

    fn is_key_of_tag(&self, payload: &[u8], error: &str) -> bool {
        let Kind::Text(key) = &self.kind else { return false };
        error.contains(&format!("\"missing field `{}`", String::from_utf8_lossy(&payload[key.clone()])))
    }
}

/// Returns the first leaf from `start` on (RFC 8949, section 3).
///
/// Returns `None` at a CBOR tag or an indefinite length. A flattened struct has the latter, and its keys may collide.
fn next_leaf(payload: &[u8], mut start: usize) -> Option<Leaf> {
    const UNSIGNED: u8 = 0;
    const NEGATIVE: u8 = 1;
    const BYTES: u8 = 2;
    const TEXT: u8 = 3;
    const ARRAY: u8 = 4;
    const MAP: u8 = 5;
    const SIMPLE: u8 = 7;
    const FALSE: u64 = 20;
    const TRUE: u64 = 21;
    loop {
        let (&initial, rest) = payload.get(start..)?.split_first()?;
        let (argument, argument_len) = match initial & 0x1f {
            small @ 0..24 => (u64::from(small), 0),
            width @ 24..28 => {
                let bytes = rest.get(..1_usize << (width - 24))?;
                (bytes.iter().fold(0, |value, &byte| (value << 8) | u64::from(byte)), bytes.len())
            }
            _ => return None,
        };
        let head_end = start + 1 + argument_len;
        let string_end =
            || head_end.checked_add(argument.try_into().ok()?).filter(|&end| end <= payload.len());
        let (kind, end) = match initial >> 5 {
            ARRAY | MAP if argument > 0 => {
                start = head_end;
                continue;
            }
            UNSIGNED | NEGATIVE => (Kind::Integer, head_end),
            TEXT => (Kind::Text(head_end..string_end()?), string_end()?),
            BYTES => (Kind::Bytes, string_end()?),
            SIMPLE if argument_len >= 2 => (Kind::Float, head_end),
            SIMPLE if matches!(argument, FALSE | TRUE) => (Kind::Bool, head_end),
            ARRAY | MAP | SIMPLE => (Kind::Empty, head_end),
            _ => return None,
        };
        return Some(Leaf { kind, range: start..end });
    }
}
