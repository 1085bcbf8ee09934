//! Writes and reads postcard, with errors that state their cause. postcard's own are names such as `Pop`.

use postcard::ser_flavors::Flavor;
use postcard::{DecodeError, DeserializerError, SerializerError, UnexpectedEnd};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::CodecError;

/// Appends `value` to `buffer`.
///
/// # Errors
///
/// Fails if postcard cannot represent `value`.
#[inline]
pub fn write(buffer: &mut Vec<u8>, value: &impl Serialize) -> Result<(), CodecError> {
    postcard::serialize_with_flavor(value, Append(buffer)).map_err(|error| unwritable(&error))
}

/// Reads a value from the front of `bytes`, and returns it with the rest.
///
/// # Errors
///
/// Fails if `bytes` do not begin with a `T`.
#[inline]
pub fn take<T: DeserializeOwned>(bytes: &[u8]) -> Result<(T, &[u8]), CodecError> {
    postcard::take_from_bytes(bytes).map_err(|error| unreadable(&error))
}

#[cold]
fn unwritable(error: &SerializerError<!, !>) -> CodecError {
    match error {
        SerializerError::SeqLengthUnknown => CodecError::new(
            "postcard cannot write a list or map of unknown length, such as a flattened struct",
        ),
        _ => CodecError::new(format!("the value cannot be serialized ({error})")),
    }
}

#[cold]
fn unreadable(error: &DeserializerError<UnexpectedEnd, !>) -> CodecError {
    match error {
        DeserializerError::Decode(DecodeError::Pop(_)) => CodecError::new("the bytes end within the value"),
        DeserializerError::UnsupportedDeserAny
        | DeserializerError::UnsupportedDeserIdent
        | DeserializerError::UnsupportedDeserIgnoredAny => {
            CodecError::new("postcard cannot read a tagged, untagged or flattened type")
        }
        _ => CodecError::new(format!("the bytes are not a value of this type ({error})")),
    }
}

/// Makes postcard write to an existing buffer.
struct Append<'a>(&'a mut Vec<u8>);

impl Flavor for Append<'_> {
    type Output = ();
    type PushError = !;
    type FinalizeError = !;

    #[inline]
    fn try_push(&mut self, byte: u8) -> Result<(), !> {
        self.0.push(byte);
        Ok(())
    }

    #[inline]
    fn try_extend(&mut self, bytes: &[u8]) -> Result<(), !> {
        match bytes {
            // Most lengths and variants take one byte, which is not worth a call of `memcpy`.
            [byte] => self.0.push(*byte),
            _ => self.0.extend_from_slice(bytes),
        }
        Ok(())
    }

    fn finalize(self) -> Result<(), !> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::take;

    #[test]
    fn bytes_that_cannot_be_read_get_their_cause() {
        assert_eq!(take::<String>(&[3, b'a']).unwrap_err().to_string(), "the bytes end within the value");
        let wrong_type = take::<bool>(&[2]).unwrap_err().to_string();
        assert!(wrong_type.starts_with("the bytes are not a value of this type"), "{wrong_type}");
    }
}
