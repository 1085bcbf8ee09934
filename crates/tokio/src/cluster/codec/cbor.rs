//! The [`Cbor`] codec.

use std::marker::PhantomData;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{CodecError, scratch};
use crate::internals::check_round_trip_cached;

/// The size of the buffer that `ciborium::from_reader` keeps on the stack.
const DEFAULT_SCRATCH_LEN: usize = 4096;

/// The codec for serde types that may change between releases, in the self-describing
/// [CBOR](https://www.rfc-editor.org/rfc/rfc8949) format.
///
/// Fields and variants are identified by name. A replica ignores fields that it does not know, so a new field needs
/// only `#[serde(default)]`. A variant that it does not know is an error for that payload.
///
/// **For fields of bytes, use `Bytes`**, with the `serde` feature of its crate. serde treats a `Vec<u8>` as a list of
/// numbers, so one of 4 KiB streams many times slower.
///
/// # Values that fail at the sender
///
/// A value arrives unchanged at a replica with the same types, or fails to encode. These fail:
///
/// | Value | Remedy |
/// |---|---|
/// | `Some(None)`, `Some(())` and any other `Some` of a value that CBOR writes as `null` | Use an enum or a `bool`. |
/// | In an internally tagged, untagged or flattened type: an `i128`, a `u128`, or a type with a separate text form, such as `IpAddr` | Use serde's default form of enums, or a string. |
/// | An untagged variant whose data also fits an earlier variant | Reorder the variants, or tag them. |
/// | An omitted field that has no default, or a field that `skip_deserializing` would reset | Add `#[serde(default)]`, or use `#[serde(skip)]`. |
/// | Nesting deeper than 256 levels | Use a list. |
///
/// The sender finds them by decoding its own payload, and logs a warning. It decodes when the value, or an element of one of its
/// lists or maps, has a new combination of variants, fields and options. It decodes every value that has an internally tagged,
/// untagged or flattened part, an adjacently tagged variant with named fields, or a type that reads other fields than it writes.
/// That costs several times as much as encoding.
///
/// The check sees only what `Serialize` shows. It misses the value of an omitted field, two untagged variants with identical
/// contents, and a flattened `Some` that writes no field. It can miss what hand-written serde code does to a number or a string,
/// and a field that `rename` or `alias` directs into another of the same type. It calls `Serialize` more than once, so if a value
/// is decoded every time and its output varies, as with a clock reading, it may fail.
#[derive(Debug)]
pub struct Cbor<Message, Request = (), Reply = ()>(PhantomData<(Message, Request, Reply)>);

serde_codec!(Cbor);

fn encode<T: Serialize + DeserializeOwned + 'static>(value: &T) -> Result<Bytes, CodecError> {
    let payload = scratch::encode(|buffer| ciborium::into_writer(value, buffer)).map_err(CodecError::new)?;
    check_round_trip_cached(value, "CBOR", || decode(&payload)).map_err(CodecError::new)?;
    Ok(payload)
}

fn decode<T: DeserializeOwned>(mut payload: &[u8]) -> Result<T, CodecError> {
    // A type that only borrows its text or bytes, such as a URL, fails to decode unless they fit in the scratch buffer.
    let value = match payload.len() {
        ..=DEFAULT_SCRATCH_LEN => ciborium::from_reader(&mut payload),
        len => ciborium::de::from_reader_with_buffer(&mut payload, &mut vec![0; len]),
    };
    let value = value.map_err(CodecError::new)?;
    if !payload.is_empty() {
        return Err(CodecError::new(format!("{} bytes follow the CBOR value", payload.len())));
    }
    Ok(value)
}
