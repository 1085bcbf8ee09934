//! The [`Cbor`] codec.

use std::marker::PhantomData;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::CodecError;

/// The size of the buffer that `ciborium::from_reader` keeps on the stack.
const DEFAULT_SCRATCH_LEN: usize = 4096;

/// The codec for serde types that may change between releases, in the self-describing
/// [CBOR](https://www.rfc-editor.org/rfc/rfc8949) format.
///
/// Fields and variants are identified by name, and serde's attributes work. A replica ignores fields that it does
/// not know, so a new field needs only `#[serde(default)]`. A variant that it does not know is an error for that
/// payload. Nesting deeper than 256 levels is an error too. For fields of bytes, use a type that serde treats as
/// bytes, such as `Bytes`: a `Vec<u8>` is encoded as a list of numbers.
#[derive(Debug)]
pub struct Cbor<Message, Request = (), Reply = ()>(PhantomData<(Message, Request, Reply)>);

serde_codec!(Cbor);

fn encode(value: &impl Serialize) -> Result<Bytes, CodecError> {
    let mut payload = Vec::new();
    ciborium::into_writer(value, &mut payload).map_err(CodecError::new)?;
    Ok(payload.into())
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
