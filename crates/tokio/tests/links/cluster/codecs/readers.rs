//! Tests that a serde codec carries every value that its bare format does, however the type reads its data.
//!
//! The values avoid the exceptions that the codecs document.

use std::collections::BTreeMap;
use std::fmt;

use replink_tests::random::{Random, for_each_seed};
use replink_tokio::{Cbor, Codec, Postcard};
use serde::de::value::{MapAccessDeserializer, SeqAccessDeserializer};
use serde::de::{Error, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The size of the buffer in which `ciborium::from_reader` lends text and bytes.
const CIBORIUM_BUFFER: usize = 4096;

/// The ways in which a type asks for text or bytes. `LENT` accepts only a reference into the payload.
const LENT: u8 = 0;
const SLICE: u8 = 1;
const OWNED: u8 = 2;
const ANY: u8 = 3;
const IDENTIFIER: u8 = 4;

#[derive(Serialize, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Text<const WAY: u8>(String);

#[derive(PartialEq, Debug)]
struct Blob<const WAY: u8>(Vec<u8>);

impl<const WAY: u8> Serialize for Blob<WAY> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de, const WAY: u8> Deserialize<'de> for Text<WAY> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let bytes = match WAY {
            LENT => <&str>::deserialize(deserializer).map(Vec::from),
            SLICE => deserializer.deserialize_str(CopyBytes),
            OWNED => deserializer.deserialize_string(CopyBytes),
            ANY => deserializer.deserialize_any(CopyBytes),
            _ => deserializer.deserialize_identifier(CopyBytes),
        };
        String::from_utf8(bytes?).map(Self).map_err(Error::custom)
    }
}

impl<'de, const WAY: u8> Deserialize<'de> for Blob<WAY> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let bytes = match WAY {
            LENT => <&[u8]>::deserialize(deserializer).map(Vec::from),
            SLICE => deserializer.deserialize_bytes(CopyBytes),
            OWNED => deserializer.deserialize_byte_buf(CopyBytes),
            ANY => deserializer.deserialize_any(CopyBytes),
            _ => deserializer.deserialize_identifier(CopyBytes),
        };
        bytes.map(Self)
    }
}

struct CopyBytes;

impl Visitor<'_> for CopyBytes {
    type Value = Vec<u8>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("text or bytes")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Vec<u8>, E> {
        Ok(text.into())
    }

    fn visit_bytes<E: Error>(self, bytes: &[u8]) -> Result<Vec<u8>, E> {
        Ok(bytes.into())
    }
}

#[derive(Serialize, Deserialize, PartialEq, Debug)]
enum Value {
    LentText(Text<LENT>),
    SliceText(Text<SLICE>),
    OwnedText(Text<OWNED>),
    AnyText(Text<ANY>),
    IdentifierText(Text<IDENTIFIER>),
    LentBlob(Blob<LENT>),
    SliceBlob(Blob<SLICE>),
    OwnedBlob(Blob<OWNED>),
    AnyBlob(Blob<ANY>),
    IdentifierBlob(Blob<IDENTIFIER>),
    ByteList(Vec<u8>),
    Json(serde_json::Value),
    Dynamic(ciborium::Value),
    Tagged(ciborium::tag::Required<Text<SLICE>, 32>),
    Optional(Option<Box<Value>>),
    Pair(Box<Value>, Box<Value>),
    Named { value: Box<Value> },
    List(Vec<Value>),
    Map(BTreeMap<Text<SLICE>, Value>),
    Streamed(#[serde(deserialize_with = "streamed")] Box<Wrapper>),
    Buffered(Box<Buffered>),
    Flat(Flat),
}

#[derive(Serialize, Deserialize, PartialEq, Debug)]
struct Wrapper {
    value: Value,
}

/// Lets the data decide, without a copy of it, as serde's recipe "string or struct" does.
fn streamed<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Box<Wrapper>, D::Error> {
    struct MapOrList;

    impl<'de> Visitor<'de> for MapOrList {
        type Value = Box<Wrapper>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a map or a list")
        }

        fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Self::Value, A::Error> {
            Box::deserialize(MapAccessDeserializer::new(map))
        }

        fn visit_seq<A: SeqAccess<'de>>(self, list: A) -> Result<Self::Value, A::Error> {
            Box::deserialize(SeqAccessDeserializer::new(list))
        }
    }

    deserializer.deserialize_any(MapOrList)
}

#[derive(Serialize, Deserialize, PartialEq, Debug)]
#[serde(tag = "type")]
enum Buffered {
    Node { value: Value },
}

#[derive(Serialize, Deserialize, PartialEq, Debug)]
struct Flat {
    #[serde(flatten)]
    rest: BTreeMap<String, Value>,
}

/// Returns text whose characters of several bytes can lie across the end of ciborium's buffer.
fn text(random: &mut Random) -> String {
    let len = random.pick(&[0, 1, 20, CIBORIUM_BUFFER - 1, CIBORIUM_BUFFER, CIBORIUM_BUFFER + 1, 9000]);
    let character = random.pick(&["k", "é", "€"]);
    "k".repeat(len % character.len()) + &character.repeat(len / character.len())
}

fn leaf(random: &mut Random) -> Value {
    let text = text(random);
    match random.below(14) {
        0 => Value::LentText(Text(text)),
        1 => Value::SliceText(Text(text)),
        2 => Value::OwnedText(Text(text)),
        3 => Value::AnyText(Text(text)),
        4 => Value::IdentifierText(Text(text)),
        5 => Value::LentBlob(Blob(text.into())),
        6 => Value::SliceBlob(Blob(text.into())),
        7 => Value::OwnedBlob(Blob(text.into())),
        8 => Value::AnyBlob(Blob(text.into())),
        9 => Value::IdentifierBlob(Blob(text.into())),
        10 => Value::ByteList(text.into()),
        11 => Value::Json(serde_json::json!({ &text: [1, -1, 0.5, null, text] })),
        12 => Value::Dynamic(ciborium::Value::Tag(32, Box::new(text.into()))),
        _ => Value::Tagged(ciborium::tag::Required(Text(text))),
    }
}

fn value(random: &mut Random, depth: u32) -> Value {
    let Some(depth) = depth.checked_sub(1) else { return leaf(random) };
    let inner = value(random, depth);
    match random.below(12) {
        0 => Value::Optional(Some(Box::new(inner))),
        1 => Value::Pair(Box::new(inner), Box::new(value(random, depth))),
        2 => Value::Named { value: Box::new(inner) },
        3 => Value::List(vec![inner, value(random, depth)]),
        4 => Value::Map([(Text(text(random)), inner)].into()),
        5 => Value::Streamed(Box::new(Wrapper { value: inner })),
        6 => Value::Buffered(Box::new(Buffered::Node { value: inner })),
        7 => Value::Flat(Flat { rest: [(text(random), inner)].into() }),
        _ => inner,
    }
}

/// Checks `C` against `bare`, which returns a value's encoding if the format alone reads it unchanged.
fn check_random_values<C: Codec<Message = Value>>(bare: fn(&Value) -> Option<Vec<u8>>) {
    let read = |payload| C::decode_message(payload).unwrap();
    for_each_seed(10, |random| {
        let mut carried = 0;
        for _ in 0..200 {
            let value = value(random, 3);
            let Some(bare_payload) = bare(&value) else { continue };
            let payload = C::encode_message(&value).unwrap();
            assert!(read(payload) == value, "the codec changes its own payload: {value:?}");
            assert!(read(bare_payload.into()) == value, "the codec changes the format's: {value:?}");
            carried += 1;
        }
        assert!(carried >= 20, "the format carries only {carried} values");
    });
}

#[test]
fn cbor_carries_whatever_ciborium_does() {
    check_random_values::<Cbor<Value>>(|value| {
        let mut payload = Vec::new();
        ciborium::into_writer(value, &mut payload).ok()?;
        let copy: Value =
            ciborium::de::from_reader_with_buffer(&*payload, &mut vec![0; payload.len()]).ok()?;
        (copy == *value).then_some(payload)
    });
}

#[test]
fn postcard_carries_whatever_postcard_does() {
    check_random_values::<Postcard<Value>>(|value| {
        let payload = postcard::to_vec(value).ok()?;
        let copy: Value = postcard::from_bytes(&payload).ok()?;
        (copy == *value).then_some(payload)
    });
}

/// ciborium alone takes only text and bytes for such keys.
#[test]
fn cbor_carries_a_flattened_map_with_numbers_as_keys() {
    #[derive(Serialize, Deserialize, PartialEq, Debug)]
    struct Votes {
        #[serde(flatten)]
        by_replica: BTreeMap<u64, bool>,
    }

    let votes = Votes { by_replica: [(1, true)].into() };
    assert_eq!(Cbor::<Votes>::decode_message(Cbor::<Votes>::encode_message(&votes).unwrap()).unwrap(), votes);
}
