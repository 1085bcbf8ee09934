//! [`TypedArrays`]: serializes a value with its long lists of `u8` as typed arrays.

use std::cell::Cell;
use std::fmt::Display;

use ciborium::tag::Required;
use serde::ser::{self, Error, Serialize, Serializer};

use super::TYPED_ARRAY_TAG;
use super::byte_probe::as_byte;

/// The length of the shortest typed array. For a shorter list, the allocations would cost more than they
/// save.
const LEN_MIN: usize = 16;

/// Serializes as `value` does, apart from the lists of `u8` that it passes to `collect_seq`, as all of
/// `std`'s collections do.
///
/// Serialization fails if a long list begins with a `u8` and goes on with something else.
pub(super) struct TypedArrays<'a, T> {
    value: &'a T,
    longest: Cell<usize>,
}

impl<'a, T> TypedArrays<'a, T> {
    pub(super) fn new(value: &'a T) -> Self {
        Self { value, longest: Cell::new(0) }
    }

    /// Returns the length of the longest typed array that has been serialized, or 0 if there was none.
    pub(super) fn longest(&self) -> usize {
        self.longest.get()
    }
}

impl<T: Serialize> Serialize for TypedArrays<'_, T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Wrapper { inner: self.value, longest: &self.longest }.serialize(serializer)
    }
}

struct ByteString<'a>(&'a [u8]);

impl Serialize for ByteString<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(self.0)
    }
}

/// Forwards to `inner`, which is a value or a serializer. It wraps each nested one, to see `collect_seq` at
/// any depth.
struct Wrapper<'a, T> {
    inner: T,
    longest: &'a Cell<usize>,
}

impl<'a, T> Wrapper<'a, T> {
    #[inline]
    fn wrap<U>(&self, inner: U) -> Wrapper<'a, U> {
        Wrapper { inner, longest: self.longest }
    }
}

impl<T: Serialize> Serialize for Wrapper<'_, T> {
    #[inline]
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.inner.serialize(self.wrap(serializer))
    }
}

/// Forwards the methods for values that contain no others.
macro_rules! forward_leaves {
    ($($method:ident($($argument:ident: $type:ty),*),)*) => {$(
        #[inline]
        fn $method(self, $($argument: $type),*) -> Result<S::Ok, S::Error> {
            self.inner.$method($($argument),*)
        }
    )*};
}

/// Forwards the methods whose last argument is a nested value.
macro_rules! forward_newtypes {
    ($($method:ident($($argument:ident: $type:ty),*),)*) => {$(
        #[inline]
        fn $method<T: Serialize + ?Sized>(self, $($argument: $type,)* value: &T) -> Result<S::Ok, S::Error> {
            let value = self.wrap(value);
            self.inner.$method($($argument,)* &value)
        }
    )*};
}

/// Forwards the methods that return a serializer for the parts of a value.
macro_rules! forward_containers {
    ($($method:ident($($argument:ident: $type:ty),*) -> $parts:ident,)*) => {$(
        type $parts = Wrapper<'a, S::$parts>;

        #[inline]
        fn $method(self, $($argument: $type),*) -> Result<Self::$parts, S::Error> {
            Ok(Wrapper { inner: self.inner.$method($($argument),*)?, longest: self.longest })
        }
    )*};
}

impl<'a, S: Serializer> Serializer for Wrapper<'a, S> {
    type Ok = S::Ok;
    type Error = S::Error;

    fn collect_seq<I: IntoIterator<Item: Serialize>>(self, items: I) -> Result<S::Ok, S::Error> {
        let mut items = items.into_iter().peekable();
        if items.size_hint().0 < LEN_MIN || items.peek().and_then(as_byte).is_none() {
            let longest = self.longest;
            return self.inner.collect_seq(items.map(|inner| Wrapper { inner, longest }));
        }
        // The loop has no early exit, so that the compiler can turn it into a plain copy.
        let mut is_mixed = false;
        let to_byte = |item| {
            let byte = as_byte(&item);
            is_mixed |= byte.is_none();
            byte.unwrap_or(0)
        };
        let bytes: Vec<u8> = items.map(to_byte).collect();
        if is_mixed {
            return Err(S::Error::custom("only some elements of a list are bytes"));
        }
        self.longest.set(self.longest.get().max(bytes.len()));
        Required::<_, { TYPED_ARRAY_TAG as u64 }>(ByteString(&bytes)).serialize(self.inner)
    }

    forward_leaves! {
        serialize_bool(value: bool),
        serialize_i8(value: i8),
        serialize_i16(value: i16),
        serialize_i32(value: i32),
        serialize_i64(value: i64),
        serialize_i128(value: i128),
        serialize_u8(value: u8),
        serialize_u16(value: u16),
        serialize_u32(value: u32),
        serialize_u64(value: u64),
        serialize_u128(value: u128),
        serialize_f32(value: f32),
        serialize_f64(value: f64),
        serialize_char(value: char),
        serialize_str(value: &str),
        serialize_bytes(value: &[u8]),
        serialize_none(),
        serialize_unit(),
        serialize_unit_struct(name: &'static str),
        serialize_unit_variant(name: &'static str, index: u32, variant: &'static str),
    }

    forward_newtypes! {
        serialize_some(),
        serialize_newtype_struct(name: &'static str),
        serialize_newtype_variant(name: &'static str, index: u32, variant: &'static str),
    }

    forward_containers! {
        serialize_seq(len: Option<usize>) -> SerializeSeq,
        serialize_map(len: Option<usize>) -> SerializeMap,
        serialize_tuple(len: usize) -> SerializeTuple,
        serialize_tuple_struct(name: &'static str, len: usize) -> SerializeTupleStruct,
        serialize_struct(name: &'static str, len: usize) -> SerializeStruct,
        serialize_tuple_variant(name: &'static str, index: u32, variant: &'static str, len: usize) -> SerializeTupleVariant,
        serialize_struct_variant(name: &'static str, index: u32, variant: &'static str, len: usize) -> SerializeStructVariant,
    }

    fn collect_str<T: Display + ?Sized>(self, value: &T) -> Result<S::Ok, S::Error> {
        self.inner.collect_str(value)
    }

    fn is_human_readable(&self) -> bool {
        self.inner.is_human_readable()
    }
}

/// Implements the serializers for the parts of a value. Those whose parts have a `name` can also skip one.
macro_rules! forward_parts {
    ($($trait:ident { $($method:ident($($name:ident)?)),* })*) => {$(
        impl<S: ser::$trait> ser::$trait for Wrapper<'_, S> {
            type Ok = S::Ok;
            type Error = S::Error;

            $(
                #[inline]
                fn $method<T: Serialize + ?Sized>(&mut self, $($name: &'static str,)? value: &T) -> Result<(), S::Error> {
                    let value = self.wrap(value);
                    self.inner.$method($($name,)? &value)
                }

                $(fn skip_field(&mut self, $name: &'static str) -> Result<(), S::Error> {
                    self.inner.skip_field($name)
                })?
            )*

            #[inline]
            fn end(self) -> Result<S::Ok, S::Error> {
                self.inner.end()
            }
        }
    )*};
}

forward_parts! {
    SerializeSeq { serialize_element() }
    SerializeMap { serialize_key(), serialize_value() }
    SerializeTuple { serialize_element() }
    SerializeTupleStruct { serialize_field() }
    SerializeTupleVariant { serialize_field() }
    SerializeStruct { serialize_field(name) }
    SerializeStructVariant { serialize_field(name) }
}
