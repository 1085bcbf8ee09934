//! [`as_byte`]: finds out whether a value of a generic type serializes as a `u8`.

// serde accepts this empty error from a serializer, so a refusal allocates nothing.
use std::fmt::Error;

use serde::ser::{Impossible, Serialize, Serializer};

/// Returns the `u8` that `value` serializes as. A newtype or an option around one does not count, because
/// ciborium cannot read those from a byte string.
#[inline]
pub(super) fn as_byte(value: &impl Serialize) -> Option<u8> {
    value.serialize(ByteProbe).ok()
}

struct ByteProbe;

macro_rules! refuse {
    ($($method:ident $(<$value:ident>)? ($($type:ty),*) $(-> $parts:ident)?,)*) => {$(
        $(type $parts = Impossible<u8, Error>;)?

        #[inline]
        fn $method $(<$value: Serialize + ?Sized>)? (self, $(_: $type),*) -> Result<refuse!(@ok $($parts)?), Error> {
            Err(Error)
        }
    )*};
    (@ok) => { u8 };
    (@ok $parts:ident) => { Self::$parts };
}

impl Serializer for ByteProbe {
    type Ok = u8;
    type Error = Error;

    #[inline]
    fn serialize_u8(self, value: u8) -> Result<u8, Error> {
        Ok(value)
    }

    refuse! {
        serialize_bool(bool),
        serialize_i8(i8),
        serialize_i16(i16),
        serialize_i32(i32),
        serialize_i64(i64),
        serialize_u16(u16),
        serialize_u32(u32),
        serialize_u64(u64),
        serialize_f32(f32),
        serialize_f64(f64),
        serialize_char(char),
        serialize_str(&str),
        serialize_bytes(&[u8]),
        serialize_none(),
        serialize_unit(),
        serialize_unit_struct(&'static str),
        serialize_unit_variant(&'static str, u32, &'static str),
        serialize_some<T>(&T),
        serialize_newtype_struct<T>(&'static str, &T),
        serialize_newtype_variant<T>(&'static str, u32, &'static str, &T),
        serialize_seq(Option<usize>) -> SerializeSeq,
        serialize_map(Option<usize>) -> SerializeMap,
        serialize_tuple(usize) -> SerializeTuple,
        serialize_tuple_struct(&'static str, usize) -> SerializeTupleStruct,
        serialize_struct(&'static str, usize) -> SerializeStruct,
        serialize_tuple_variant(&'static str, u32, &'static str, usize) -> SerializeTupleVariant,
        serialize_struct_variant(&'static str, u32, &'static str, usize) -> SerializeStructVariant,
    }

    /// Types must take the same form here as in CBOR.
    #[inline]
    fn is_human_readable(&self) -> bool {
        false
    }
}
