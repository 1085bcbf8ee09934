//! The sender's check that an encoded value decodes to the same value.
//!
//! A format cannot carry every serde type. CBOR has one `null` for both `None` and `Some(None)`, and postcard cannot tell
//! that a field was skipped. An untagged enum decodes to the first variant that fits. Some of these faults cannot be seen
//! while encoding, so the sender decodes its own payload and compares the [digests](digest) of the two values.
//!
//! That costs several times as much as encoding. But for most types the result depends only on the value's *shapes*: its
//! variants, fields and options, without the numbers and the text. So each thread remembers the shapes that have passed.

use std::any::{TypeId, type_name};
use std::cell::{Cell, RefCell};
use std::fmt::Display;
use std::hash::BuildHasher;

use rustc_hash::{FxBuildHasher, FxHashSet};
use serde::Serialize;
use thiserror::Error;

use super::decoded::Decoded;
use super::digest;

/// The number of shapes that a thread remembers, in about 150 KB. With one more, it forgets them all.
const SHAPES_MAX: usize = 14_000;

thread_local! {
    /// The hashes of the shapes that have passed, each with its type and format.
    static PASSED: RefCell<FxHashSet<u64>> = const { RefCell::new(FxHashSet::with_hasher(FxBuildHasher)) };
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
    if !is_equal(value, &copy)? {
        return Err(Changed::different::<T>(format));
    }
    Ok(copy)
}

/// Like [`check_round_trip`], but skips `decode` if every shape of `value` has passed before.
///
/// This finds what the format loses. It can miss what a hand-written `Serialize` or `Deserialize` does to a number or
/// a string.
///
/// # Errors
///
/// Fails if `decode` fails or returns another value.
#[inline]
pub fn check_round_trip_cached<T: Serialize + 'static, E: Display>(
    value: &T,
    format: &'static str,
    decode: impl FnOnce() -> Result<Decoded<T>, E>,
) -> Result<(), Changed> {
    if !is_known(value, format)? {
        check_unknown(value, format, decode)?;
    }
    Ok(())
}

/// Which values a successful check speaks for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Passed {
    /// All values with the same shapes.
    Shapes,
    OnlyThisValue,
}

#[inline]
pub(super) fn type_hash<T: 'static>(format: &'static str) -> u64 {
    FxBuildHasher.hash_one((TypeId::of::<T>(), format))
}

/// Returns whether every shape of `value` has passed before.
#[inline]
pub(super) fn is_known<T: Serialize + 'static>(value: &T, format: &'static str) -> Result<bool, Changed> {
    let type_hash = type_hash::<T>(format);
    let is_known = Cell::new(true);
    digest::for_each_shape(value, |shape| is_known.set(is_known.get() && has_passed(type_hash ^ shape)))?;
    Ok(is_known.get())
}

/// Decodes and compares `value`, and remembers its shapes if they alone decide the result.
#[inline(never)]
pub(super) fn check_unknown<T: Serialize + 'static, E: Display>(
    value: &T,
    format: &'static str,
    decode: impl FnOnce() -> Result<Decoded<T>, E>,
) -> Result<Passed, Changed> {
    let copy = decode().map_err(|error| Changed::undecodable::<T>(format, &error))?;
    // A format keeps every number and string that is read with its own type and from its own position.
    let keeps_content =
        !copy.depends_on_content && (copy.has_field_names || !digest::has_skipped_field(value)?);
    if !keeps_content {
        return if is_equal(value, &copy.value)? {
            Ok(Passed::OnlyThisValue)
        } else {
            Err(Changed::different::<T>(format))
        };
    }
    // Any difference in content then comes from the type's own code, which may read a clock or an atomic counter. The shapes
    // of equal values can differ too, because they hash the addresses of names.
    let shapes = shapes_of(value)?;
    if shapes != shapes_of(&copy.value)? && !is_equal(value, &copy.value)? {
        return Err(Changed::different::<T>(format));
    }
    for shape in shapes {
        remember(type_hash::<T>(format) ^ shape);
    }
    Ok(Passed::Shapes)
}

/// Returns whether two values have the same content.
///
/// A type may write a `HashMap` as text, and the decoded map then has another order. No format reorders the bytes of a
/// string, so such a difference is not a change.
fn is_equal<T: Serialize>(value: &T, copy: &T) -> Result<bool, Changed> {
    Ok(digest::of_content(value)? == digest::of_content(copy)?
        || digest::of_unordered_content(value)? == digest::of_unordered_content(copy)?)
}

fn shapes_of(value: &impl Serialize) -> Result<FxHashSet<u64>, Changed> {
    let shapes = RefCell::new(FxHashSet::default());
    digest::for_each_shape(value, |shape| _ = shapes.borrow_mut().insert(shape))?;
    Ok(shapes.into_inner())
}

#[inline]
pub(super) fn has_passed(key: u64) -> bool {
    // The cache is gone if a destructor sends while its thread exits.
    PASSED.try_with(|passed| passed.borrow().contains(&key)).unwrap_or(false)
}

pub(super) fn remember(key: u64) {
    let _ = PASSED.try_with(|passed| {
        let mut passed = passed.borrow_mut();
        if passed.len() >= SHAPES_MAX {
            passed.clear();
        }
        passed.insert(key);
    });
}
