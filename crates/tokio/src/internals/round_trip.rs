//! The sender's check that an encoded value decodes to the same value.
//!
//! A format cannot carry every serde type. CBOR has one `null` for both `None` and `Some(None)`, and postcard cannot tell
//! that a field was skipped. An untagged enum decodes to the first variant that fits. Some of these faults cannot be seen
//! while encoding, so the sender decodes its own payload and compares the [digests](digest) of the two values.
//!
//! That costs several times as much as encoding. But for most types the result depends only on the value's *shape*: its
//! variants, fields and options, without the numbers and the text. So each thread remembers the shapes that have passed.

use std::any::{TypeId, type_name};
use std::cell::Cell;
use std::fmt::Display;
use std::hash::BuildHasher;

use rustc_hash::FxBuildHasher;
use serde::Serialize;
use thiserror::Error;

use super::decoded::Decoded;
use super::digest;

/// The number of shapes that a thread remembers. A new shape replaces the one in its slot.
const CACHE_SLOTS: usize = 512;

thread_local! {
    /// The hashes of the shapes that have passed, each with its type and format. An empty slot is 0.
    static PASSED: [Cell<u64>; CACHE_SLOTS] = const { [const { Cell::new(0) }; CACHE_SLOTS] };
}

/// Why a value would not arrive as it is.
#[derive(Error, Debug)]
#[error("{0}")]
pub struct Changed(String);

impl Changed {
    fn undecodable<T>(format: &str, error: &dyn Display) -> Self {
        Self(format!(
            "the receiver could not decode this {} from {format}: {error}; check its depth, its skipped fields, and the \
             contents of its tagged, untagged or flattened types",
            type_name::<T>()
        ))
    }

    fn different<T>(format: &str) -> Self {
        Self(format!(
            "this {} would decode from {format} as another value; look for Some(None), Some(()), a skipped field, or an \
             untagged variant that an earlier one also fits",
            type_name::<T>()
        ))
    }
}

/// A digest fails only if the value's `Serialize` does.
impl From<serde::de::value::Error> for Changed {
    fn from(error: serde::de::value::Error) -> Self {
        Self(error.to_string())
    }
}

/// Checks that `decode`, which reads the encoding of `value` in `format`, returns the same value. Returns that copy.
///
/// # Errors
///
/// Fails if `decode` fails or returns another value.
pub fn check_round_trip<T: Serialize, E: Display>(
    value: &T,
    format: &'static str,
    decode: impl FnOnce() -> Result<Decoded<T>, E>,
) -> Result<T, Changed> {
    let copy = decode().map_err(|error| Changed::undecodable::<T>(format, &error))?.value;
    if digest::of_content(value)? != digest::of_content(&copy)? {
        return Err(Changed::different::<T>(format));
    }
    Ok(copy)
}

/// Like [`check_round_trip`], but skips `decode` if the result for this shape is known.
///
/// This finds what the format loses. It can miss what a hand-written `Serialize` or `Deserialize` does to a number or
/// a string.
///
/// # Errors
///
/// Fails if `decode` fails or returns another value.
pub fn check_round_trip_cached<T: Serialize + 'static, E: Display>(
    value: &T,
    format: &'static str,
    decode: impl FnOnce() -> Result<Decoded<T>, E>,
) -> Result<(), Changed> {
    let shape = digest::of_shape(value)?;
    let key = FxBuildHasher.hash_one((TypeId::of::<T>(), format, shape));
    let slot = usize::try_from(key % CACHE_SLOTS as u64).unwrap_or_default();
    if key != 0 && PASSED.with(|passed| passed[slot].get()) == key {
        return Ok(());
    }
    let copy = decode().map_err(|error| Changed::undecodable::<T>(format, &error))?;
    let is_equal = digest::of_content(value)? == digest::of_content(&copy.value)?;
    if !is_equal && !is_own_change(value, &copy)? {
        return Err(Changed::different::<T>(format));
    }
    if !copy.depends_on_content {
        PASSED.with(|passed| passed[slot].set(key));
    }
    Ok(())
}

/// Returns whether `copy` differs from `value` because of the type's own code, and not because of the format.
///
/// A type that serializes an `Instant` reads the clock, and an atomic counter may move on. Neither gives the same digest
/// twice. But a format keeps every number and string that is read with its own type and at its own position. Only a
/// skipped field can shift the positions.
fn is_own_change<T: Serialize>(value: &T, copy: &Decoded<T>) -> Result<bool, Changed> {
    let has_same_shape = digest::of_shape(value)? == digest::of_shape(&copy.value)?;
    Ok(has_same_shape && !copy.depends_on_content && !digest::has_skipped_field(value)?)
}
