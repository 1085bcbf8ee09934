//! Hashes of a value as serde sees it, which compare values without `PartialEq`.
//!
//! A digest keeps the differences that a format may lose, such as `Some(None)` against `None`, or `1u8` against `1u64`. It
//! ignores the order within sequences and maps: no format changes that, but a decoded `HashMap` has its own. The hash is
//! not cryptographic, because it only compares the application's own values.

use std::cell::Cell;
use std::hash::{BuildHasher, Hash};

use rustc_hash::FxBuildHasher;
use serde::de::value::Error;
use serde::ser::{self, Serialize};

/// The number of different element shapes that a collection counts only once. Further ones count each time, which makes
/// the collection's shape depend on its length.
const DISTINCT_SHAPES_MAX: usize = 8;

thread_local! {
    /// Set when a content digest meets a field that `skip_serializing_if` omits.
    static HAS_SKIPPED_FIELD: Cell<bool> = const { Cell::new(false) };
}

/// Returns whether `skip_serializing_if` omits a field anywhere in `value`.
pub(super) fn has_skipped_field(value: &impl Serialize) -> Result<bool, Error> {
    HAS_SKIPPED_FIELD.set(false);
    of_content(value)?;
    Ok(HAS_SKIPPED_FIELD.get())
}

/// Returns the digest of all of `value`.
pub(super) fn of_content(value: &impl Serialize) -> Result<u64, Error> {
    value.serialize(Digest::<true>)
}

/// Returns the digest of `value` without its numbers, text and bytes, and without the lengths of its collections.
pub(super) fn of_shape(value: &impl Serialize) -> Result<u64, Error> {
    value.serialize(Digest::<false>)
}

/// The types of serde's data model. The four kinds of variants differ by their names and fields.
#[derive(Clone, Copy)]
enum Kind {
    Bool,
    I8,
    I16,
    I32,
    I64,
    I128,
    U8,
    U16,
    U32,
    U64,
    U128,
    F32,
    F64,
    Char,
    Str,
    Bytes,
    None,
    Some,
    Unit,
    Struct,
    Variant,
    Sequence,
    Tuple,
    Map,
}

impl Kind {
    #[inline]
    fn digest(self) -> u64 {
        mix(0, self as u64)
    }
}

/// Adds `word` to `state`, with the finalizer of `SplitMix64`.
#[inline]
fn mix(state: u64, word: u64) -> u64 {
    let mut bits = (state.rotate_left(23) ^ word).wrapping_add(0x9e37_79b9_7f4a_7c15);
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}

/// The serializer whose output is a digest: of the content, or only of the shape.
#[derive(Clone, Copy)]
struct Digest<const CONTENT: bool>;

impl<const CONTENT: bool> Digest<CONTENT> {
    #[inline]
    fn leaf(kind: Kind, content: impl Hash) -> u64 {
        if CONTENT { mix(kind.digest(), FxBuildHasher.hash_one(content)) } else { kind.digest() }
    }

    #[inline]
    fn name(name: &'static str) -> u64 {
        // The address is quicker to hash than the text. A name with two addresses only costs one more check of a shape.
        if CONTENT {
            FxBuildHasher.hash_one(name)
        } else {
            FxBuildHasher.hash_one((name.as_ptr().addr(), name.len()))
        }
    }

    #[inline]
    fn structure(name: &'static str) -> Fields<CONTENT> {
        Fields(mix(Kind::Struct.digest(), Self::name(name)))
    }

    #[inline]
    fn variant(name: &'static str, index: u32) -> Fields<CONTENT> {
        Fields(mix(Kind::Variant.digest() ^ u64::from(index), Self::name(name)))
    }
}

macro_rules! leaves {
    ($($method:ident($type:ty) => $kind:ident,)*) => {$(
        #[inline]
        fn $method(self, value: $type) -> Result<u64, Error> {
            Ok(Self::leaf(Kind::$kind, value))
        }
    )*};
}

impl<const CONTENT: bool> ser::Serializer for Digest<CONTENT> {
    type Ok = u64;
    type Error = Error;
    type SerializeSeq = Elements<CONTENT>;
    type SerializeMap = Elements<CONTENT>;
    type SerializeTuple = Fields<CONTENT>;
    type SerializeTupleStruct = Fields<CONTENT>;
    type SerializeTupleVariant = Fields<CONTENT>;
    type SerializeStruct = Fields<CONTENT>;
    type SerializeStructVariant = Fields<CONTENT>;

    leaves! {
        serialize_bool(bool) => Bool,
        serialize_i8(i8) => I8,
        serialize_i16(i16) => I16,
        serialize_i32(i32) => I32,
        serialize_i64(i64) => I64,
        serialize_i128(i128) => I128,
        serialize_u8(u8) => U8,
        serialize_u16(u16) => U16,
        serialize_u32(u32) => U32,
        serialize_u64(u64) => U64,
        serialize_u128(u128) => U128,
        serialize_char(char) => Char,
        serialize_str(&str) => Str,
        serialize_bytes(&[u8]) => Bytes,
    }

    // Every NaN counts as the same value, because a conversion between widths may change its bits.
    fn serialize_f32(self, value: f32) -> Result<u64, Error> {
        Ok(Self::leaf(Kind::F32, (!value.is_nan()).then_some(value.to_bits())))
    }

    fn serialize_f64(self, value: f64) -> Result<u64, Error> {
        Ok(Self::leaf(Kind::F64, (!value.is_nan()).then_some(value.to_bits())))
    }

    fn serialize_none(self) -> Result<u64, Error> {
        Ok(Kind::None.digest())
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<u64, Error> {
        Ok(mix(Kind::Some.digest(), value.serialize(self)?))
    }

    fn serialize_unit(self) -> Result<u64, Error> {
        Ok(Kind::Unit.digest())
    }

    fn serialize_unit_struct(self, name: &'static str) -> Result<u64, Error> {
        Ok(Self::structure(name).0)
    }

    fn serialize_unit_variant(self, name: &'static str, index: u32, _: &'static str) -> Result<u64, Error> {
        Ok(Self::variant(name, index).0)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        name: &'static str,
        value: &T,
    ) -> Result<u64, Error> {
        Ok(mix(Self::structure(name).0, value.serialize(self)?))
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        name: &'static str,
        index: u32,
        _: &'static str,
        value: &T,
    ) -> Result<u64, Error> {
        Ok(mix(Self::variant(name, index).0, value.serialize(self)?))
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<Elements<CONTENT>, Error> {
        Ok(Elements::new(Kind::Sequence))
    }

    fn serialize_map(self, _: Option<usize>) -> Result<Elements<CONTENT>, Error> {
        Ok(Elements::new(Kind::Map))
    }

    fn serialize_tuple(self, _: usize) -> Result<Fields<CONTENT>, Error> {
        Ok(Fields(Kind::Tuple.digest()))
    }

    fn serialize_tuple_struct(self, name: &'static str, _: usize) -> Result<Fields<CONTENT>, Error> {
        Ok(Self::structure(name))
    }

    fn serialize_struct(self, name: &'static str, _: usize) -> Result<Fields<CONTENT>, Error> {
        Ok(Self::structure(name))
    }

    fn serialize_tuple_variant(
        self,
        name: &'static str,
        index: u32,
        _: &'static str,
        _: usize,
    ) -> Result<Fields<CONTENT>, Error> {
        Ok(Self::variant(name, index))
    }

    fn serialize_struct_variant(
        self,
        name: &'static str,
        index: u32,
        _: &'static str,
        _: usize,
    ) -> Result<Fields<CONTENT>, Error> {
        Ok(Self::variant(name, index))
    }

    /// Types must take the same form here as in CBOR and postcard.
    fn is_human_readable(&self) -> bool {
        false
    }
}

/// The digest of a tuple, a struct or a variant, up to its latest field.
struct Fields<const CONTENT: bool>(u64);

macro_rules! fields {
    ($($trait:ident::$method:ident($($name:ident)?),)*) => {$(
        impl<const CONTENT: bool> ser::$trait for Fields<CONTENT> {
            type Ok = u64;
            type Error = Error;

            fn $method<T: Serialize + ?Sized>(&mut self, $($name: &'static str,)? value: &T) -> Result<(), Error> {
                $(self.0 ^= Digest::<CONTENT>::name($name);)?
                self.0 = mix(self.0, value.serialize(Digest::<CONTENT>)?);
                Ok(())
            }

            $(fn skip_field(&mut self, $name: &'static str) -> Result<(), Error> {
                if CONTENT {
                    HAS_SKIPPED_FIELD.set(true);
                }
                self.0 = mix(self.0, Digest::<CONTENT>::name($name));
                Ok(())
            })?

            fn end(self) -> Result<u64, Error> {
                Ok(self.0)
            }
        }
    )*};
}

fields! {
    SerializeTuple::serialize_element(),
    SerializeTupleStruct::serialize_field(),
    SerializeTupleVariant::serialize_field(),
    SerializeStruct::serialize_field(name),
    SerializeStructVariant::serialize_field(name),
}

/// The digest of a sequence or a map. It is a sum, so that the order of the elements does not matter.
struct Elements<const CONTENT: bool> {
    kind: Kind,
    sum: u64,
    /// The digest of the key whose value comes next.
    key: u64,
    /// The first `distinct` of these are the shapes that `sum` includes.
    shapes: [u64; DISTINCT_SHAPES_MAX],
    distinct: usize,
}

impl<const CONTENT: bool> Elements<CONTENT> {
    fn new(kind: Kind) -> Self {
        Self { kind, sum: 0, key: 0, shapes: [0; DISTINCT_SHAPES_MAX], distinct: 0 }
    }

    #[inline]
    fn add(&mut self, element: u64) {
        if !CONTENT {
            // The first comparison is a shortcut for the usual case, in which all elements have one shape.
            if self.shapes[0] == element || self.shapes[..self.distinct].contains(&element) {
                return;
            }
            if self.distinct < DISTINCT_SHAPES_MAX {
                self.shapes[self.distinct] = element;
                self.distinct += 1;
            }
        }
        self.sum = self.sum.wrapping_add(element);
    }

    fn finish(&self) -> u64 {
        mix(self.kind.digest(), self.sum)
    }
}

impl<const CONTENT: bool> ser::SerializeSeq for Elements<CONTENT> {
    type Ok = u64;
    type Error = Error;

    fn serialize_element<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.add(value.serialize(Digest::<CONTENT>)?);
        Ok(())
    }

    fn end(self) -> Result<u64, Error> {
        Ok(self.finish())
    }
}

impl<const CONTENT: bool> ser::SerializeMap for Elements<CONTENT> {
    type Ok = u64;
    type Error = Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Error> {
        self.key = key.serialize(Digest::<CONTENT>)?;
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.add(mix(self.key, value.serialize(Digest::<CONTENT>)?));
        Ok(())
    }

    fn end(self) -> Result<u64, Error> {
        Ok(self.finish())
    }
}
