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

use std::ops::Range;

use bytes::Bytes;

/// The encodings of `true` and `1.5`. No fixed type accepts both.
const REPLACEMENTS: [&[u8]; 2] = [&[0xf5], &[0xf9, 0x3e, 0x00]];

/// What serde and ciborium expect in place of an integer. Other words come from a hand-written visitor, which may tell
/// values apart by their sign or size.
const INTEGER_TYPES: &[&str] =
    &["integer", "u8", "u16", "u32", "u64", "usize", "i8", "i16", "i32", "i64", "isize"];

/// The same for text, which includes the names of fields and variants.
const TEXT_TYPES: &[&str] = &[
    "a string",
    "string",
    "str",
    "path string",
    "a character",
    "char",
    "field identifier",
    "`secs` or `nanos`",
    "variant identifier",
    "str or bytes",
    "string or map",
    "enum",
];

/// Decodes a payload, and returns the text of the error if there is one.
type ErrorOf = Box<dyn Fn(&[u8]) -> Option<String>>;

pub(super) struct Probe {
    payload: Bytes,
    error_of: ErrorOf,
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
    Other,
}

impl Probe {
    pub(super) fn new(payload: Bytes, tags_written: usize, error_of: ErrorOf) -> Self {
        Self { payload, error_of, offset: 0, tags_written, tags_read: 0 }
    }

    pub(super) fn payload_len(&self) -> usize {
        self.payload.len()
    }

    /// Tests the next item.
    pub(super) fn step(&mut self) -> Progress {
        let Some(leaf) = next_leaf(&self.payload, self.offset) else { return Progress::Failed };
        let before = &self.payload[..leaf.range.start];
        let after = &self.payload[leaf.range.end..];
        let error =
            REPLACEMENTS.into_iter().find_map(|item| (self.error_of)(&[before, item, after].concat()));
        match error {
            Some(error) if leaf.has_fixed_type(&error) => {}
            Some(error) if leaf.is_key_of_tag(&self.payload, &error) => self.tags_read += 1,
            _ => return Progress::Failed,
        }
        self.offset = leaf.range.end;
        if !after.is_empty() {
            Progress::Unfinished
        } else if self.tags_read == self.tags_written {
            Progress::Succeeded
        } else {
            Progress::Failed
        }
    }
}

impl Leaf {
    /// `error` has the form `Semantic(None, "invalid type: …, expected u64")`.
    fn has_fixed_type(&self, error: &str) -> bool {
        let Some((complaint, expected)) = error.split_once("expected ") else { return false };
        let expected = expected.trim_end_matches(['"', ')']);
        // For a `bool`, ciborium says only what it has expected.
        let is_type_error = complaint.contains("\"invalid type: ") || expected == "bool";
        is_type_error
            && match self.kind {
                Kind::Integer => INTEGER_TYPES.contains(&expected.trim_start_matches("a nonzero ")),
                Kind::Text(_) => TEXT_TYPES.contains(&expected),
                Kind::Other => true,
            }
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
            BYTES => (Kind::Other, string_end()?),
            ARRAY | MAP | SIMPLE => (Kind::Other, head_end),
            _ => return None,
        };
        return Some(Leaf { kind, range: start..end });
    }
}
