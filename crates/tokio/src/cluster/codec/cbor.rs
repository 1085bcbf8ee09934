//! The [`Cbor`] codec.

use std::marker::PhantomData;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{CodecError, scratch};
use crate::internals::{Exact, cbor};

/// The codec for serde types that may change between releases, in the self-describing
/// [CBOR](https://www.rfc-editor.org/rfc/rfc8949) format.
///
/// Fields and variants are identified by name. A replica ignores fields that it does not know, so a new field
/// needs only `#[serde(default)]`. A variant that it does not know is an error for that payload.
///
/// # Lists of bytes
///
/// serde treats a `Vec<u8>` as a list of numbers. This codec sends a list of 16 or more `u8` as a byte string
/// with tag 64 of [RFC 8746](https://www.rfc-editor.org/rfc/rfc8746), which is many times faster. `Bytes`, with the `serde` feature of its
/// crate, is faster still.
///
/// The lists of a value that the sender decodes every time (see below) are sent as numbers. The codec logs
/// one warning for each such type, at its first list of 1 KiB or more. Use `Bytes` there, but change it on
/// all replicas at once: inside a tagged, untagged or flattened part, a `Vec<u8>` cannot read what `Bytes`
/// has written.
///
/// # Values that fail at the sender
///
/// A value arrives unchanged at a replica with the same types, or fails to encode. These fail:
///
/// - `Some(None)`, `Some(())` and any other `Some` of a value that CBOR writes as `null`. Use an enum or a
///   `bool`.
/// - In an internally tagged, untagged or flattened type: an `i128`, a `u128`, or a type with a separate text
///   form, such as `IpAddr`. Use serde's default form of enums, or a string.
/// - An untagged variant whose data also fits an earlier variant. Reorder the variants, or tag them.
/// - An omitted field that has no default, or a field that `skip_deserializing` would reset. Add
///   `#[serde(default)]`, or use `#[serde(skip)]`.
/// - Nesting deeper than 256 levels. Use a list.
///
/// The sender finds them by decoding its own payload, and logs a warning. It decodes when the value, or an
/// element of one of its lists or maps, has a new combination of variants, fields and options. It decodes
/// every value that has an internally tagged, untagged or flattened part, an adjacently tagged variant with
/// named fields, or a type that reads other fields than it writes. That costs several times as much as
/// encoding.
///
/// The check sees only what `Serialize` shows. It misses the value of an omitted field, two untagged variants
/// with identical contents, and a flattened `Some` that writes no field. It can miss what hand-written serde
/// code does to a number or a string, and a field that `rename` or `alias` directs into another of the same
/// type. It calls `Serialize` more than once, so if a value is decoded every time and its output varies, as
/// with a clock reading, it may fail.
///
/// In a tuple struct or variant, use `skip_serializing_if` only on the last field. If several fields have it,
/// one can arrive in the place of an earlier one that was omitted, and the check misses that.
#[derive(Debug)]
pub struct Cbor<Message, Request = (), Reply = ()>(PhantomData<(Message, Request, Reply)>);

serde_codec!(Cbor);

fn encode<T: Serialize + DeserializeOwned + 'static>(value: &T) -> Result<Bytes, CodecError> {
    scratch::encode(|buffer| cbor::write(buffer, value))
}

fn decode<T: DeserializeOwned>(payload: &[u8]) -> Result<T, CodecError> {
    let read = |payload: &[u8]| cbor::read_all(payload).map(|Exact(value)| value);
    read(payload).or_else(|error| read(&cbor::expand_typed_arrays(payload).ok_or(error)?))
}
