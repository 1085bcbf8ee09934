//! [`Decoded`]: decodes a value, and notes whether its type has looked at the data to decide what to read.
//!
//! Most types tell the format what they expect next. Tagged and untagged enums and flattened structs call
//! `deserialize_any` instead, and interpret the data later. To see that call at any depth, [`Watch`] wraps each object
//! through which serde reaches a nested value.

use std::cell::Cell;
use std::fmt;

use serde::de::{
    Deserialize, DeserializeSeed, Deserializer, EnumAccess, Error, MapAccess, SeqAccess, VariantAccess,
    Visitor,
};

/// A decoded `T`. It reads the same bytes as `T` does.
#[derive(Debug)]
pub struct Decoded<T> {
    pub(super) value: T,
    /// Whether `T` has read or ignored data without naming its type, or has read a tuple that lacks a field. Another value of
    /// the same shape may then decode differently.
    pub(crate) depends_on_content: bool,
    /// Whether the format has named a field. If it identifies fields by position instead, an omitted one shifts the others.
    pub(super) has_field_names: bool,
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Decoded<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let seen = Seen::default();
        let value = T::deserialize(Watch::new(deserializer, &seen))?;
        Ok(Self {
            value,
            depends_on_content: seen.untyped_data.get() || seen.ends.get() > seen.lists.get(),
            has_field_names: seen.field_name.get(),
        })
    }
}

#[derive(Default)]
struct Seen {
    /// Set by `deserialize_any` and `deserialize_ignored_any`.
    untyped_data: Cell<bool>,
    /// Set by `deserialize_identifier`, except for the name of a variant.
    field_name: Cell<bool>,
    /// The calls of `deserialize_seq`.
    lists: Cell<usize>,
    /// How often there was no next element. That happens once for each list, and for a tuple only if it lacks a field.
    ends: Cell<usize>,
}

/// Forwards every call to `inner`, and records some in `seen`.
struct Watch<'a, T> {
    inner: T,
    seen: &'a Seen,
}

impl<'a, T> Watch<'a, T> {
    fn new(inner: T, seen: &'a Seen) -> Self {
        Self { inner, seen }
    }
}

/// Forwards the methods for values that contain no others.
macro_rules! forward_leaves {
    ($($method:ident)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Self::Error> {
            self.inner.$method(visitor)
        }
    )*};
}

/// Forwards the methods for values that contain others, and watches their visitors.
macro_rules! forward_containers {
    ($($method:ident($($argument:ident: $type:ty),*))*) => {$(
        fn $method<V: Visitor<'de>>(self, $($argument: $type,)* visitor: V) -> Result<V::Value, Self::Error> {
            self.inner.$method($($argument,)* Watch::new(visitor, self.seen))
        }
    )*};
}

impl<'de, D: Deserializer<'de>> Deserializer<'de> for Watch<'_, D> {
    type Error = D::Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
        self.seen.untyped_data.set(true);
        self.inner.deserialize_any(visitor)
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
        // An ignored field keeps its value only if that happens to be the default.
        self.seen.untyped_data.set(true);
        self.inner.deserialize_ignored_any(visitor)
    }

    fn deserialize_identifier<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
        self.seen.field_name.set(true);
        self.inner.deserialize_identifier(visitor)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
        self.seen.lists.update(|lists| lists + 1);
        self.inner.deserialize_seq(Watch::new(visitor, self.seen))
    }

    forward_leaves! {
        deserialize_bool deserialize_char deserialize_f32 deserialize_f64
        deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64 deserialize_i128
        deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64 deserialize_u128
        deserialize_str deserialize_string deserialize_bytes deserialize_byte_buf
        deserialize_unit
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> Result<V::Value, D::Error> {
        self.inner.deserialize_unit_struct(name, visitor)
    }

    forward_containers! {
        deserialize_option()
        deserialize_map()
        deserialize_tuple(len: usize)
        deserialize_newtype_struct(name: &'static str)
        deserialize_tuple_struct(name: &'static str, len: usize)
        deserialize_struct(name: &'static str, fields: &'static [&'static str])
        deserialize_enum(name: &'static str, variants: &'static [&'static str])
    }

    fn is_human_readable(&self) -> bool {
        self.inner.is_human_readable()
    }
}

/// Has only the methods that ciborium and postcard call for a container.
impl<'de, V: Visitor<'de>> Visitor<'de> for Watch<'_, V> {
    type Value = V::Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.expecting(f)
    }

    fn visit_none<E: Error>(self) -> Result<V::Value, E> {
        self.inner.visit_none()
    }

    fn visit_some<D: Deserializer<'de>>(self, content: D) -> Result<V::Value, D::Error> {
        self.inner.visit_some(Watch::new(content, self.seen))
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(self, content: D) -> Result<V::Value, D::Error> {
        self.inner.visit_newtype_struct(Watch::new(content, self.seen))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, access: A) -> Result<V::Value, A::Error> {
        self.inner.visit_seq(Watch::new(access, self.seen))
    }

    fn visit_map<A: MapAccess<'de>>(self, access: A) -> Result<V::Value, A::Error> {
        self.inner.visit_map(Watch::new(access, self.seen))
    }

    fn visit_enum<A: EnumAccess<'de>>(self, access: A) -> Result<V::Value, A::Error> {
        self.inner.visit_enum(Watch::new(access, self.seen))
    }
}

impl<'de, S: DeserializeSeed<'de>> DeserializeSeed<'de> for Watch<'_, S> {
    type Value = S::Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<S::Value, D::Error> {
        self.inner.deserialize(Watch::new(deserializer, self.seen))
    }
}

impl<'de, A: SeqAccess<'de>> SeqAccess<'de> for Watch<'_, A> {
    type Error = A::Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, A::Error> {
        let element = self.inner.next_element_seed(Watch::new(seed, self.seen))?;
        if element.is_none() {
            self.seen.ends.update(|ends| ends + 1);
        }
        Ok(element)
    }

    fn size_hint(&self) -> Option<usize> {
        self.inner.size_hint()
    }
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for Watch<'_, A> {
    type Error = A::Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, A::Error> {
        self.inner.next_key_seed(Watch::new(seed, self.seen))
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, A::Error> {
        self.inner.next_value_seed(Watch::new(seed, self.seen))
    }

    fn size_hint(&self) -> Option<usize> {
        self.inner.size_hint()
    }
}

impl<'a, 'de, A: EnumAccess<'de>> EnumAccess<'de> for Watch<'a, A> {
    type Error = A::Error;
    type Variant = Watch<'a, A::Variant>;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self::Variant), A::Error> {
        let (name, variant) = self.inner.variant_seed(seed)?;
        Ok((name, Watch::new(variant, self.seen)))
    }
}

impl<'de, A: VariantAccess<'de>> VariantAccess<'de> for Watch<'_, A> {
    type Error = A::Error;

    fn unit_variant(self) -> Result<(), A::Error> {
        self.inner.unit_variant()
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, A::Error> {
        self.inner.newtype_variant_seed(Watch::new(seed, self.seen))
    }

    forward_containers! {
        tuple_variant(len: usize)
        struct_variant(fields: &'static [&'static str])
    }
}
