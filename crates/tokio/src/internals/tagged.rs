//! Extends the [sender's check](super::round_trip) in CBOR, so that it also remembers the shapes of tagged enums.
//!
//! serde reads an internally tagged enum into a buffer, and decodes the variant from there, where [`Decoded`] cannot watch.
//! The variant may hold an untagged enum or an ignored field, for which one value says nothing about the next. A [`Probe`]
//! rules that out. Until one has succeeded, every value is decoded and compared.
//!
//! A probe decodes its payload twice for each item in it, and for some types it never succeeds. So a thread runs its probes
//! in steps, and pays for those with a share of the work of the full checks. It has one [`Learner`] for each class of payload
//! sizes, because small values would need millions of checks to pay for the probe of a large one.

use std::cell::{Cell, RefCell};
use std::fmt::Display;
use std::panic::{AssertUnwindSafe, catch_unwind};

use bytes::Bytes;
use rustc_hash::FxHashSet;
use serde::Serialize;

use super::probe::{Probe, Progress};
use super::round_trip::{Passed, check_unknown, has_passed, is_known, remember, type_hash};
use super::{Changed, Decoded, digest};

const FORMAT: &str = "CBOR";

/// Keeps the shapes that include tags apart from the others.
const TAGGED_FORMAT: &str = "tagged CBOR";

/// The bytes that a learner's first probes may decode at once. That covers a few small messages.
const INITIAL_CREDIT: usize = 64 * 1024;

/// After that, probes decode one byte for this many bytes of full checks.
const CHECKED_PER_PROBED: usize = 8;

/// The largest payload that a thread keeps for a probe.
const PAYLOAD_MAX: usize = 128 * 1024;

/// The cost of one step for that payload.
const CREDIT_MAX: usize = 2 * PAYLOAD_MAX;

/// The sizes in each class are four times those in the class before. The last class begins at 64 KiB.
const SIZE_CLASSES: usize = 9;

thread_local! {
    /// An entry is `None` while it is in use, and after a decoder has panicked.
    static LEARNERS: [Cell<Option<Learner>>; SIZE_CLASSES] =
        const { [const { Cell::new(Some(Learner { credit: INITIAL_CREDIT, candidate: None })) }; SIZE_CLASSES] };
}

/// Runs one probe at a time.
struct Learner {
    /// The bytes that probes may decode now.
    credit: usize,
    candidate: Option<Candidate>,
}

/// A value that has passed the full check, and whose shapes are remembered if its probe succeeds.
struct Candidate {
    probe: Probe,
    shapes: FxHashSet<u64>,
}

/// Checks that `decode` turns `payload`, the CBOR encoding of `value`, into the same value.
pub(crate) fn check_cbor<T: Serialize + 'static, E: Display + 'static>(
    value: &T,
    payload: &Bytes,
    decode: fn(&[u8]) -> Result<Decoded<T>, E>,
) -> Result<(), Changed> {
    if is_known(value, FORMAT)? || is_known_with_tags(value)? {
        return Ok(());
    }
    let class = size_class(payload.len());
    if check_unknown(value, FORMAT, || decode(payload))? == Passed::OnlyThisValue
        && let Ok(Some(mut learner)) = LEARNERS.try_with(|learners| learners[class].take())
    {
        learner.candidate = learner.candidate.or_else(|| Candidate::new(value, payload, decode));
        // The value is valid, so its send must succeed even if a decoder panics on an altered payload.
        if catch_unwind(AssertUnwindSafe(|| learner.advance(payload.len()))).is_ok() {
            LEARNERS.with(|learners| learners[class].set(Some(learner)));
        }
    }
    Ok(())
}

fn size_class(len: usize) -> usize {
    (len.max(1).ilog(4) as usize).min(SIZE_CLASSES - 1)
}

fn is_known_with_tags<T: Serialize + 'static>(value: &T) -> Result<bool, Changed> {
    let type_hash = type_hash::<T>(TAGGED_FORMAT);
    let is_known = Cell::new(true);
    let tags = digest::for_each_tagged_shape(value, |shape| {
        is_known.set(is_known.get() && has_passed(type_hash ^ shape));
    })?;
    Ok(tags.is_some() && is_known.get())
}

impl Candidate {
    fn new<T: Serialize + 'static, E: Display + 'static>(
        value: &T,
        payload: &Bytes,
        decode: fn(&[u8]) -> Result<Decoded<T>, E>,
    ) -> Option<Self> {
        if payload.len() > PAYLOAD_MAX {
            return None;
        }
        let shapes = RefCell::new(FxHashSet::default());
        let add_shape = |shape: u64| _ = shapes.borrow_mut().insert(type_hash::<T>(TAGGED_FORMAT) ^ shape);
        let tags = digest::for_each_tagged_shape(value, add_shape).ok()??;
        let recode = move |altered: &[u8]| {
            let decoded = decode(altered).map_err(|error| error.to_string())?;
            let mut encoded = Vec::with_capacity(altered.len());
            ciborium::into_writer(&decoded.value, &mut encoded).map_err(|error| error.to_string())?;
            Ok(encoded)
        };
        Some(Self { probe: Probe::new(payload.clone(), tags, Box::new(recode)), shapes: shapes.into_inner() })
    }
}

impl Learner {
    /// Continues the probe, after a full check of `checked_len` bytes.
    fn advance(&mut self, checked_len: usize) {
        self.credit = (self.credit + checked_len.div_ceil(CHECKED_PER_PROBED)).min(CREDIT_MAX);
        while let Some(candidate) = &mut self.candidate
            && let Some(left) = self.credit.checked_sub(candidate.probe.step_cost())
        {
            self.credit = left;
            match candidate.probe.step() {
                Progress::Unfinished => continue,
                Progress::Succeeded => candidate.shapes.drain().for_each(remember),
                Progress::Failed => {}
            }
            self.candidate = None;
        }
    }
}
