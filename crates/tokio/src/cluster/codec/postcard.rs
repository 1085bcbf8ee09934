//! The [`Postcard`] codec.

use std::any::type_name;
use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::sync::Mutex;
use std::time::Instant;

use bytes::Bytes;
use replink_requests::internals::Throttle;
use replink_transport::internals::lock;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{CodecError, scratch};
use crate::internals::{Decoded, check_round_trip_cached, postcard};

/// The codec for serde types in the compact [postcard](https://docs.rs/postcard) format. Prefer `Cbor`, unless size
/// or speed matters and the types never change.
///
/// postcard identifies fields and variants by position, so **a payload of another type can decode to a wrong
/// value**. To stay compatible with running replicas, add variants only at the end and leave existing ones
/// unchanged. A payload with leftover bytes is delivered, because a field may have been appended to the
/// outermost struct, but it is logged as a warning. Avoid recursive types: postcard does not limit the depth,
/// so a faulty peer could overflow the stack.
///
/// A value that its own type would not decode unchanged fails at the sender, by the same check as in `Cbor`.
/// That applies to a field that `skip_serializing_if` omits, and to tagged, untagged and flattened types.
#[derive(Debug)]
pub struct Postcard<Message, Request = (), Reply = ()>(PhantomData<(Message, Request, Reply)>);

serde_codec!(Postcard);

fn encode<T: Serialize + DeserializeOwned + 'static>(value: &T) -> Result<Bytes, CodecError> {
    let payload = scratch::encode(|buffer| postcard::write(buffer, value))?;
    check_round_trip_cached(value, "postcard", || decode_own(&payload)).map_err(CodecError::new)?;
    Ok(payload)
}

/// Decodes the sender's own payload.
fn decode_own<T: DeserializeOwned>(payload: &[u8]) -> Result<Decoded<T>, CodecError> {
    let (mut decoded, leftover) = postcard::take::<Decoded<T>>(payload)?;
    // Leftover bytes are a field that `T` ignores.
    decoded.depends_on_content |= !leftover.is_empty();
    Ok(decoded)
}

fn decode<T: DeserializeOwned>(payload: &[u8]) -> Result<T, CodecError> {
    let (value, leftover) = postcard::take(payload)?;
    if !leftover.is_empty() {
        warn_of_leftover(type_name::<T>(), leftover.len());
    }
    Ok(value)
}

#[cold]
fn warn_of_leftover(type_name: &'static str, bytes: usize) {
    static LOGS: Mutex<BTreeMap<&str, Throttle>> = Mutex::new(BTreeMap::new());
    let admitted = lock(&LOGS).entry(type_name).or_default().admit(Instant::now());
    if let Some(suppressed) = admitted {
        tracing::warn!(
            suppressed,
            "{bytes} bytes were left over after decoding {type_name}, so the value may be wrong: the sender's type \
             differs, or uses skip_serializing_if; use the Cbor codec for types that change"
        );
    }
}
