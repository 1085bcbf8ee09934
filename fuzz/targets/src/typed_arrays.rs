//! Target `typed_arrays`: a CBOR payload from a peer, whose typed arrays the receiver expands into lists.
//!
//! The reference is ciborium. If it reads the input as values, it must read the expansion as the same values.

use ciborium::Value;
use replink_tokio::internals::cbor::expand_typed_arrays;

/// RFC 8746's tag for an array of `u8`.
const TYPED_ARRAY_TAG: u64 = 64;

/// The cases that an input has reached.
#[derive(Default, Debug)]
pub struct Reached {
    /// Inputs that have no typed array, or that are cut off.
    pub unchanged: usize,
    /// Expansions of input that ciborium refuses.
    pub malformed: usize,
    /// Expansions that were compared with their input.
    pub compared: usize,
}

/// Runs the target on one input.
///
/// # Panics
///
/// Panics if the expansion is too long, or changes a value.
pub fn run(data: &[u8]) -> Reached {
    let Some(expanded) = expand_typed_arrays(data) else {
        return Reached { unchanged: 1, ..Reached::default() };
    };
    assert!(expanded.len() <= 2 * data.len(), "{} bytes have become {}", data.len(), expanded.len());
    let Some(expected) = canonical(data) else { return Reached { malformed: 1, ..Reached::default() } };
    assert_eq!(canonical(&expanded), Some(expected));
    Reached { compared: 1, ..Reached::default() }
}

/// Reads all values of `cbor`, and writes them again with lists for typed arrays. Unlike values, bytes
/// compare a NaN as equal.
fn canonical(mut cbor: &[u8]) -> Option<Vec<u8>> {
    let mut written = Vec::new();
    while !cbor.is_empty() {
        let value = ciborium::from_reader(&mut cbor).ok()?;
        ciborium::into_writer(&with_lists(value), &mut written).expect("a Vec has room");
    }
    Some(written)
}

fn with_lists(value: Value) -> Value {
    match value {
        Value::Tag(tag, inner) => match *inner {
            Value::Bytes(bytes) if tag == TYPED_ARRAY_TAG => {
                Value::Array(bytes.into_iter().map(Value::from).collect())
            }
            inner => Value::Tag(tag, Box::new(with_lists(inner))),
        },
        Value::Array(items) => Value::Array(items.into_iter().map(with_lists).collect()),
        Value::Map(pairs) => {
            Value::Map(pairs.into_iter().map(|(key, value)| (with_lists(key), with_lists(value))).collect())
        }
        other => other,
    }
}
