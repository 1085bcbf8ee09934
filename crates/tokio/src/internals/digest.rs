//! Hashes of a value as serde sees it, which compare values without `PartialEq`.
//!
//! A digest keeps the differences that a format may lose, such as `Some(None)` against `None`, or `1u8`
//! against `1u64`. It ignores the order within sequences and maps: no format changes that, but a decoded
//! `HashMap` has its own. The hash is not cryptographic, because it only compares the application's own
//! values.
//!
//! The *content* digest covers all of a value. A *shape* leaves out the numbers, text and bytes. A value has
//! one shape for its outer structure, and one for each element of its sequences and maps, which includes
//! where that collection is. `Append { term, commands: vec![Put(1), Get(2), Put(3)] }` has three: "an
//! `Append` with some commands", "a `Put` among its commands" and "a `Get` among its commands". So a type
//! with 30 commands has about 30 shapes, however they are batched.

use std::hash::{BuildHasher, Hash};

use rustc_hash::FxBuildHasher;
use serde::de::value::Error;
use serde::ser::{self, Serialize};

/// The options of one walk through a value.
struct Walk<'a> {
    on_shape: &'a dyn Fn(u64),
    /// Only a walk through the content calls this.
    on_field: &'a dyn Fn(usize, Option<&'static str>),
    ignores_text_order: bool,
}

impl Walk<'_> {
    #[inline]
    fn new() -> Self {
        Self { on_shape: &|_| {}, on_field: &|_, _| {}, ignores_text_order: false }
    }

    fn digest<const CONTENT: bool>(&self, value: &impl Serialize) -> Result<u64, Error> {
        value.serialize(Digest::<CONTENT> { walk: self, place: 0 })
    }
}

/// Returns the digest of all of `value`.
pub(super) fn of_content(value: &impl Serialize) -> Result<u64, Error> {
    Walk::new().digest::<true>(value)
}

/// Like [`of_content`], but ignores the order of the bytes within each string. It is much slower for long
/// strings.
pub(super) fn of_unordered_content(value: &impl Serialize) -> Result<u64, Error> {
    Walk { ignores_text_order: true, ..Walk::new() }.digest::<true>(value)
}

/// Calls `on_shape` at least once with each shape of `value`.
pub(super) fn for_each_shape(value: &impl Serialize, on_shape: impl Fn(u64)) -> Result<(), Error> {
    let outer = Walk { on_shape: &on_shape, ..Walk::new() }.digest::<false>(value)?;
    on_shape(outer);
    Ok(())
}

/// Calls `on_field` for each field that `value` writes, at any depth and in the order of the encoding.
///
/// It gets the number of fields that the same struct or tuple has written before, and the field's name if it
/// has one. The name of a variant counts as a first field.
pub(super) fn for_each_field(
    value: &impl Serialize,
    on_field: impl Fn(usize, Option<&'static str>),
) -> Result<(), Error> {
    Walk { on_field: &on_field, ..Walk::new() }.digest::<true>(value).map(drop)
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
        mix::<true>(0, self as u64)
    }
}

/// Adds `word` to `state`.
///
/// Content digests are summed, so they need the thorough finalizer of `SplitMix64`. Shapes are hashed for
/// every send and only compared, so they get one wide multiplication.
#[inline]
#[expect(clippy::cast_possible_truncation, reason = "both halves of the product are used")]
fn mix<const CONTENT: bool>(state: u64, word: u64) -> u64 {
    let mut bits = (state.rotate_left(23) ^ word).wrapping_add(0x9e37_79b9_7f4a_7c15);
    if !CONTENT {
        let product = u128::from(bits) * 0xbf58_476d_1ce4_e5b9;
        return product as u64 ^ (product >> 64) as u64;
    }
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}

/// Hashes the text of a name, and not its address. The compiler may give each copy of an inlined `serialize`
/// its own copy of a name, and a shape that one of them has stored would then be unknown to the other.
#[inline]
fn hash_name(name: &str) -> u64 {
    FxBuildHasher.hash_one(name)
}

/// The serializer whose output is a digest: of the content, or only of the shape.
#[derive(Clone, Copy)]
struct Digest<'a, const CONTENT: bool> {
    walk: &'a Walk<'a>,
    /// A hash of the path from the outermost value to this one.
    place: u64,
}

impl<'a, const CONTENT: bool> Digest<'a, CONTENT> {
    /// Returns the serializer for a part of this value. `step` tells that part from the others.
    #[inline]
    fn enter(self, step: u64) -> Self {
        if CONTENT { self } else { Self { place: mix::<CONTENT>(self.place, step), ..self } }
    }

    #[inline]
    fn text(self, kind: Kind, bytes: &[u8]) -> u64 {
        if CONTENT && self.walk.ignores_text_order {
            return Self::leaf(
                kind,
                bytes.iter().map(|&byte| mix::<CONTENT>(0, byte.into())).fold(0, u64::wrapping_add),
            );
        }
        Self::leaf(kind, bytes)
    }

    #[inline]
    fn fields(self, digest: u64) -> Fields<'a, CONTENT> {
        Fields { parent: self, digest, count: 0 }
    }

    #[inline]
    fn leaf(kind: Kind, content: impl Hash) -> u64 {
        if CONTENT { mix::<CONTENT>(kind.digest(), FxBuildHasher.hash_one(content)) } else { kind.digest() }
    }

    #[inline]
    fn structure(self, name: &'static str) -> Fields<'a, CONTENT> {
        self.fields(mix::<CONTENT>(Kind::Struct.digest(), hash_name(name)))
    }

    #[inline]
    fn variant(self, name: &'static str, index: u32, variant: &'static str) -> Fields<'a, CONTENT> {
        if CONTENT {
            (self.walk.on_field)(0, Some(variant));
        }
        let digest = mix::<CONTENT>(Kind::Variant.digest() ^ hash_name(name), index.into());
        self.fields(digest ^ hash_name(variant))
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

impl<'a, const CONTENT: bool> ser::Serializer for Digest<'a, CONTENT> {
    type Ok = u64;
    type Error = Error;
    type SerializeSeq = Elements<'a, CONTENT>;
    type SerializeMap = Elements<'a, CONTENT>;
    type SerializeTuple = Fields<'a, CONTENT>;
    type SerializeTupleStruct = Fields<'a, CONTENT>;
    type SerializeTupleVariant = Fields<'a, CONTENT>;
    type SerializeStruct = Fields<'a, CONTENT>;
    type SerializeStructVariant = Fields<'a, CONTENT>;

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
    }

    #[inline]
    fn serialize_str(self, value: &str) -> Result<u64, Error> {
        Ok(self.text(Kind::Str, value.as_bytes()))
    }

    #[inline]
    fn serialize_bytes(self, value: &[u8]) -> Result<u64, Error> {
        Ok(self.text(Kind::Bytes, value))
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
        self.fields(Kind::Some.digest()).add(value)
    }

    fn serialize_unit(self) -> Result<u64, Error> {
        Ok(Kind::Unit.digest())
    }

    fn serialize_unit_struct(self, name: &'static str) -> Result<u64, Error> {
        Ok(self.structure(name).digest)
    }

    fn serialize_unit_variant(
        self,
        name: &'static str,
        index: u32,
        variant: &'static str,
    ) -> Result<u64, Error> {
        Ok(self.variant(name, index, variant).digest)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        name: &'static str,
        value: &T,
    ) -> Result<u64, Error> {
        self.structure(name).add(value)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        name: &'static str,
        index: u32,
        variant: &'static str,
        value: &T,
    ) -> Result<u64, Error> {
        self.variant(name, index, variant).add(value)
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<Elements<'a, CONTENT>, Error> {
        Ok(Elements::new(self, Kind::Sequence))
    }

    fn serialize_map(self, _: Option<usize>) -> Result<Elements<'a, CONTENT>, Error> {
        Ok(Elements::new(self, Kind::Map))
    }

    fn serialize_tuple(self, _: usize) -> Result<Fields<'a, CONTENT>, Error> {
        Ok(self.fields(Kind::Tuple.digest()))
    }

    fn serialize_tuple_struct(self, name: &'static str, _: usize) -> Result<Fields<'a, CONTENT>, Error> {
        Ok(self.structure(name))
    }

    fn serialize_struct(self, name: &'static str, _: usize) -> Result<Fields<'a, CONTENT>, Error> {
        Ok(self.structure(name))
    }

    fn serialize_tuple_variant(
        self,
        name: &'static str,
        index: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<Fields<'a, CONTENT>, Error> {
        Ok(self.variant(name, index, variant))
    }

    fn serialize_struct_variant(
        self,
        name: &'static str,
        index: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<Fields<'a, CONTENT>, Error> {
        Ok(self.variant(name, index, variant))
    }

    /// Types must take the same form here as in CBOR and postcard.
    fn is_human_readable(&self) -> bool {
        false
    }
}

/// The digest of a tuple, a struct or a variant, up to its latest field.
struct Fields<'a, const CONTENT: bool> {
    parent: Digest<'a, CONTENT>,
    digest: u64,
    /// The fields that were reported to `on_field`.
    count: usize,
}

impl<const CONTENT: bool> Fields<'_, CONTENT> {
    #[inline]
    fn add_field<T: Serialize + ?Sized>(
        &mut self,
        name: Option<&'static str>,
        value: &T,
    ) -> Result<(), Error> {
        if CONTENT {
            (self.parent.walk.on_field)(self.count, name);
            self.count += 1;
        }
        self.digest ^= name.map_or(0, hash_name);
        self.add(value).map(drop)
    }

    /// Adds `value`, and returns the digest so far.
    #[inline]
    fn add<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<u64, Error> {
        self.digest = mix::<CONTENT>(self.digest, value.serialize(self.parent.enter(self.digest))?);
        Ok(self.digest)
    }
}

macro_rules! fields {
    ($($trait:ident::$method:ident($($name:ident)?),)*) => {$(
        impl<const CONTENT: bool> ser::$trait for Fields<'_, CONTENT> {
            type Ok = u64;
            type Error = Error;

            #[inline]
            fn $method<T: Serialize + ?Sized>(&mut self, $($name: &'static str,)? value: &T) -> Result<(), Error> {
                self.add_field(None $(.or(Some($name)))?, value)
            }

            $(fn skip_field(&mut self, $name: &'static str) -> Result<(), Error> {
                self.digest = mix::<CONTENT>(self.digest, hash_name($name));
                Ok(())
            })?

            fn end(self) -> Result<u64, Error> {
                Ok(self.digest)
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

/// The digest of a sequence or a map.
struct Elements<'a, const CONTENT: bool> {
    kind: Kind,
    serializer: Digest<'a, CONTENT>,
    /// The sum of the elements' content digests, so that their order does not matter.
    sum: u64,
    /// The digest of the key whose value comes next.
    key: u64,
    /// The shape of the last element, or 0 before the first.
    last_shape: u64,
}

impl<'a, const CONTENT: bool> Elements<'a, CONTENT> {
    #[inline]
    fn new(parent: Digest<'a, CONTENT>, kind: Kind) -> Self {
        Self { kind, serializer: parent.enter(kind.digest()), sum: 0, key: 0, last_shape: 0 }
    }

    #[inline]
    fn add(&mut self, element: u64) {
        if CONTENT {
            self.sum = self.sum.wrapping_add(element);
        } else if element != self.last_shape {
            // Usually all elements have one shape, which is then reported only once.
            self.last_shape = element;
            (self.serializer.walk.on_shape)(mix::<CONTENT>(self.serializer.place, element));
        }
    }

    fn finish(&self) -> u64 {
        let has_elements = self.last_shape != 0;
        mix::<CONTENT>(self.kind.digest(), if CONTENT { self.sum } else { has_elements.into() })
    }
}

impl<const CONTENT: bool> ser::SerializeSeq for Elements<'_, CONTENT> {
    type Ok = u64;
    type Error = Error;

    fn serialize_element<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.add(value.serialize(self.serializer)?);
        Ok(())
    }

    fn end(self) -> Result<u64, Error> {
        Ok(self.finish())
    }
}

impl<const CONTENT: bool> ser::SerializeMap for Elements<'_, CONTENT> {
    type Ok = u64;
    type Error = Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Error> {
        self.key = key.serialize(self.serializer)?;
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.add(mix::<CONTENT>(self.key, value.serialize(self.serializer.enter(self.key))?));
        Ok(())
    }

    fn end(self) -> Result<u64, Error> {
        Ok(self.finish())
    }
}
