//! Tests that `Cbor` sends a list of bytes as a typed array only if plain ciborium reads the same value from
//! it.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet, HashSet, VecDeque};
use std::fmt::{self, Debug};

use ciborium::tag::{Captured, Required};
use replink_tests::random::{Random, for_each_seed};
use replink_tests::warnings::Warnings;
use replink_tokio::internals::cbor::{expand_typed_arrays, round_trip};
use replink_tokio::{Cbor, Codec};
use serde::de::{DeserializeOwned, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// They lie on both sides of the shortest typed array, of the first sizes of a CBOR length, and of the
/// decoder's scratch buffer.
const LENGTHS: [usize; 10] = [0, 1, 15, 16, 23, 24, 255, 256, 4096, 4097];

#[derive(Clone, Copy, PartialEq, Debug)]
enum Form {
    Typed,
    /// The bytes that plain ciborium writes.
    Plain,
}

trait Message: Serialize + DeserializeOwned + PartialEq + Debug + 'static {}

impl<T: Serialize + DeserializeOwned + PartialEq + Debug + 'static> Message for T {}

/// Decodes with ciborium alone. A type that borrows long text or bytes needs the larger buffer.
fn decode_plainly<T: DeserializeOwned>(payload: &[u8]) -> Option<T> {
    let mut rest = payload;
    let value = ciborium::from_reader(&mut rest).or_else(|_| {
        rest = payload;
        ciborium::de::from_reader_with_buffer(&mut rest, &mut vec![0; payload.len()])
    });
    value.ok().filter(|_| rest.is_empty())
}

fn plain(value: &impl Serialize) -> Vec<u8> {
    let mut payload = Vec::new();
    ciborium::into_writer(value, &mut payload).unwrap();
    payload
}

fn encode<T: Message>(value: &T) -> Vec<u8> {
    Cbor::<T>::encode_message(value).unwrap().into()
}

fn decode<T: Message>(payload: &[u8]) -> Option<T> {
    Cbor::<T>::decode_message(payload.to_vec().into()).ok()
}

/// Checks that `value` arrives unchanged at both releases, and returns the form in which it was sent.
#[track_caller]
fn send<T: Message>(value: &T) -> Form {
    let payload = encode(value);
    assert_eq!(decode_plainly(&payload).as_ref(), Some(value));
    assert_eq!(decode(&payload).as_ref(), Some(value));
    if payload == plain(value) {
        return Form::Plain;
    }
    assert_eq!(expand_typed_arrays(&payload), Some(plain(value)));
    Form::Typed
}

/// Sends the values that `wrap` makes of lists of each length, and checks that those with a long list have
/// the `expected` form.
///
/// The first lists are all zeros, which a faulty reader is likeliest to get right. The later ones then find
/// their shapes known.
#[track_caller]
fn assert_form<T: Message>(expected: Form, wrap: impl Fn(Vec<u8>) -> T) {
    send(&wrap(vec![0; 16]));
    send(&wrap(vec![0]));
    for len in LENGTHS {
        let value = wrap((0..=u8::MAX).cycle().take(len).collect());
        assert_eq!(send(&value), if len < 16 { Form::Plain } else { expected }, "{len} bytes");
    }
    let value = wrap((0..100).collect());
    assert_eq!(round_trip(&value).unwrap(), value);
}

#[derive(Serialize, Deserialize, PartialEq, Debug)]
struct Put {
    value: Vec<u8>,
}

#[derive(Serialize, Deserialize, PartialEq, Debug)]
#[serde(tag = "type")]
enum Internal {
    Put { value: Vec<u8> },
}

#[derive(Serialize, Deserialize, PartialEq, Debug)]
#[serde(untagged)]
enum Untagged<A, B> {
    First(A),
    Second(B),
}

#[derive(Serialize, Deserialize, PartialEq, Debug)]
struct Flat<T> {
    #[serde(flatten)]
    rest: T,
}

#[test]
fn a_typed_array_is_tag_64_and_a_byte_string() {
    assert_eq!(encode(&vec![0xee_u8; 16]), [&[0xd8, 0x40, 0x50][..], &[0xee; 16]].concat());
    assert_eq!(send(&vec![0xee_u8; 65_536]), Form::Typed);
}

#[test]
fn lists_of_bytes_in_ordinary_types_are_typed_arrays() {
    #[derive(Serialize, Deserialize, PartialEq, Debug)]
    struct Newtype(Vec<u8>);

    #[derive(Serialize, Deserialize, PartialEq, Debug)]
    struct Pair(u8, Vec<u8>);

    #[derive(Serialize, Deserialize, PartialEq, Debug)]
    enum Command {
        Newtype(Newtype),
        Tuple(u8, Vec<u8>),
        Struct {
            #[serde(skip_serializing_if = "Option::is_none")]
            lease: Option<u8>,
            value: Box<[u8]>,
        },
    }

    assert_form(Form::Typed, |value| value);
    assert_form(Form::Typed, |value| Put { value });
    assert_form(Form::Typed, |value| Some((value, "text".to_owned())));
    assert_form(Form::Typed, |value| Pair(1, value));
    assert_form(Form::Typed, |value| Command::Newtype(Newtype(value)));
    assert_form(Form::Typed, |value| Command::Tuple(1, value));
    assert_form(Form::Typed, |value| Command::Struct { lease: None, value: value.into() });
    assert_form(Form::Typed, |value| vec![vec![], value, vec![1]]);
    assert_form(Form::Typed, |value| BTreeMap::from([(value.clone(), value)]));
}

#[test]
fn sets_and_queues_of_bytes_are_typed_arrays() {
    assert_form(Form::Typed, BTreeSet::from_iter);
    assert_form(Form::Typed, HashSet::<u8>::from_iter);
    assert_form(Form::Typed, |value| {
        let mut queue = VecDeque::from(value);
        queue.rotate_right(queue.len() / 3);
        queue
    });
}

#[test]
fn values_that_serde_buffers_keep_their_lists() {
    assert_form(Form::Plain, |value| Internal::Put { value });
    assert_form(Form::Plain, Untagged::<String, Vec<u8>>::Second);
    assert_form(Form::Plain, |value| Flat { rest: Put { value } });
    assert_form(Form::Plain, |value| serde_json::json!({ "value": value }));
    assert_form(Form::Plain, |value| ciborium::Value::serialized(&value).unwrap());
}

#[test]
fn each_variant_gets_its_own_form() {
    #[derive(Serialize, Deserialize, PartialEq, Debug)]
    #[serde(tag = "type", content = "content")]
    enum Adjacent {
        Direct(Vec<u8>),
        Named { value: Vec<u8> },
        Buffered(Internal),
    }

    let direct = |value: &Vec<u8>| Adjacent::Direct(value.clone());
    assert_form(Form::Typed, |value| vec![direct(&value)]);
    assert_form(Form::Plain, |value| vec![direct(&value), Adjacent::Named { value }]);
    assert_form(Form::Plain, |value| vec![direct(&value), Adjacent::Buffered(Internal::Put { value })]);
    assert_form(Form::Typed, |value| vec![direct(&value), direct(&value)]);
}

#[test]
fn a_list_whose_elements_are_not_all_bare_bytes_stays_a_list() {
    #[derive(Serialize, Deserialize, PartialEq, Debug)]
    struct Newtype(u8);

    #[derive(Serialize, Deserialize, PartialEq, Debug)]
    #[serde(transparent)]
    struct Transparent(u8);

    fn each<T>(wrap: fn(u8) -> T) -> impl Fn(Vec<u8>) -> Vec<T> {
        move |value| value.into_iter().map(wrap).collect()
    }

    assert_form(Form::Typed, each(Transparent));
    assert_form(Form::Plain, each(Newtype));
    assert_form(Form::Plain, each(Some));
    assert_form(Form::Plain, each(u16::from));
    assert_form(
        Form::Plain,
        each(|byte| if byte < 9 { Untagged::First(byte) } else { Untagged::Second(-1) }),
    );
}

#[test]
fn a_mixed_list_is_sent_whole_after_a_list_of_bytes_has_passed() {
    #[derive(Deserialize, PartialEq, Debug)]
    #[serde(transparent)]
    struct Narrowed(u64);

    impl Serialize for Narrowed {
        fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
            match u8::try_from(self.0) {
                Ok(byte) => serializer.serialize_u8(byte),
                Err(_) => serializer.serialize_u64(self.0),
            }
        }
    }

    let up_to = |last| (0..=last).map(Narrowed).collect::<Vec<_>>();
    assert_eq!([send(&up_to(255)), send(&up_to(256))], [Form::Typed, Form::Plain]);
}

#[test]
fn the_applications_own_tags_are_kept() {
    assert_form(Form::Typed, Required::<_, 7>);
    assert_form(Form::Plain, |value| Captured(None, value));
}

/// Writes a list, and reads it with the method of `Deserializer` that `METHOD` selects.
#[derive(Serialize, PartialEq, Debug)]
#[serde(transparent)]
struct HandWritten<const METHOD: u8>(Vec<u8>);

impl<'de, const METHOD: u8> Deserialize<'de> for HandWritten<METHOD> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let visitor = Self(Vec::new());
        match METHOD {
            0 => deserializer.deserialize_seq(visitor),
            1 => deserializer.deserialize_any(visitor),
            2 => deserializer.deserialize_bytes(visitor),
            _ => deserializer.deserialize_byte_buf(visitor),
        }
    }
}

impl<'de, const METHOD: u8> Visitor<'de> for HandWritten<METHOD> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list, or bytes in reverse order")
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut list: A) -> Result<Self, A::Error> {
        while let Some(byte) = list.next_element()? {
            self.0.push(byte);
        }
        Ok(self)
    }

    fn visit_bytes<E>(self, bytes: &[u8]) -> Result<Self, E> {
        Ok(Self(bytes.iter().rev().copied().collect()))
    }
}

#[test]
fn a_hand_written_visitor_gets_a_list_as_before() {
    assert_form(Form::Typed, HandWritten::<0>);
    assert_form(Form::Plain, HandWritten::<1>);
    assert_form(Form::Plain, HandWritten::<2>);
    assert_form(Form::Plain, HandWritten::<3>);
}

#[test]
fn a_list_of_elements_with_a_separate_text_form_stays_a_list() {
    /// Text formats have half of the number.
    #[derive(PartialEq, Debug)]
    struct Scaled(u8);

    impl Serialize for Scaled {
        fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
            let shift = u8::from(serializer.is_human_readable());
            serializer.serialize_u8(self.0 >> shift)
        }
    }

    impl<'de> Deserialize<'de> for Scaled {
        fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
            let shift = u8::from(deserializer.is_human_readable());
            u8::deserialize(deserializer).map(|number| Self(number << shift))
        }
    }

    assert_form(Form::Plain, |value| value.into_iter().map(Scaled).collect::<Vec<_>>());
}

#[test]
fn the_sender_does_not_decode_a_known_shape_with_typed_arrays() {
    thread_local!(static DECODED: Cell<usize> = const { Cell::new(0) });

    #[derive(Serialize, PartialEq, Debug)]
    struct Counted(Vec<u8>);

    impl<'de> Deserialize<'de> for Counted {
        fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
            DECODED.set(DECODED.get() + 1);
            Vec::deserialize(deserializer).map(Self)
        }
    }

    for len in 16..100 {
        encode(&Counted(vec![1; len]));
    }
    assert_eq!(DECODED.get(), 2, "once in each form");
}

#[test]
fn a_typed_array_does_not_hide_a_value_that_would_change() {
    let with_expiry = |expiry| (vec![1_u8; 100], Some(expiry));
    assert_eq!(send(&with_expiry(Some(1_u8))), Form::Typed);
    Cbor::<_>::encode_message(&with_expiry(None)).unwrap_err();
    round_trip(&with_expiry(None)).unwrap_err();
}

#[test]
fn a_receiver_with_another_type_reads_a_typed_array_as_a_list() {
    #[derive(Serialize, Deserialize, PartialEq, Debug)]
    struct Earlier {}

    let text = vec![b'a'; 5000];
    let payload = encode(&Put { value: text.clone() });
    assert_eq!(decode_plainly(&payload), Some(Earlier {}));
    assert_eq!(decode(&payload), Some(Earlier {}));
    assert_eq!(decode(&payload), Some(Flat { rest: Put { value: text.clone() } }));
    assert_eq!(decode(&payload), Some(serde_json::json!({ "value": text })));

    // Without the tag, both releases would take the bytes for a string.
    let payload = encode(&text);
    assert_eq!(decode(&payload), Some(Untagged::<String, Vec<u8>>::Second(text)));
    assert_eq!(decode_plainly::<Untagged<String, Vec<u8>>>(&payload), None);
}

#[test]
fn a_long_list_that_is_sent_as_numbers_causes_one_warning() {
    #[derive(Serialize, Deserialize, PartialEq, Debug)]
    struct Slow(Internal);

    let warnings = Warnings::of(|| {
        encode(&Put { value: vec![1; 5000] });
        for len in [1023, 1024, 5000] {
            encode(&Slow(Internal::Put { value: vec![1; len] }));
        }
    });
    let [warning] = &warnings[..] else { panic!("{warnings:?}") };
    assert!(["1024 bytes", "Slow", "bytes::Bytes"].iter().all(|part| warning.contains(part)), "{warning}");
}

/// Returns a payload with every kind of item, and with strings whose contents look like typed arrays.
fn mixed_payload(random: &mut Random) -> Vec<u8> {
    let len = random.below(300);
    let list = random.bytes(len);
    let decoy = ciborium::Value::Bytes(encode(&vec![1_u8; 16]));
    let numbers = (random.number(), 0xd840_5000_u32, -1_i8, u128::MAX, 0.1, 1.0, None::<bool>);
    let indefinite = Flat { rest: BTreeMap::from([("größe".repeat(random.below(9)), decoy)]) };
    let others = plain(&(numbers, indefinite));
    let [typed, expected] = [encode(&list), plain(&list)].map(|list| [&*others, &list, &others].concat());
    assert_eq!(expand_typed_arrays(&typed), (len >= 16).then_some(expected));
    typed
}

#[test]
fn expansion_changes_only_typed_arrays_and_survives_any_damage() {
    for_each_seed(200, |random| {
        let mut payload = mixed_payload(random);
        while !payload.is_empty() {
            let place = random.below(payload.len());
            payload[place] = random.array::<1>()[0];
            payload.truncate(payload.len().saturating_sub(random.below(20)));
            assert!(expand_typed_arrays(&payload).is_none_or(|expanded| expanded.len() <= 2 * payload.len()));
        }
    });
    assert_eq!(expand_typed_arrays(b"\xd8\x40\x5b\xff\xff\xff\xff\xff\xff\xff\xff"), None);
}

#[test]
fn an_array_refuses_a_list_of_another_length() {
    #[derive(Serialize, Deserialize, PartialEq, Debug)]
    enum Command<T> {
        Put { digests: Vec<Option<T>> },
    }

    for len in [19, 20, 21, 32] {
        let payload = encode(&Command::Put { digests: vec![Some(vec![7_u8; len])] });
        let decoded = Cbor::<Command<[u8; 20]>>::decode_message(payload.into()).ok();
        assert_eq!(decoded, (len == 20).then(|| Command::Put { digests: vec![Some([7; 20])] }), "{len}");
    }
    Cbor::<(u8, u8)>::decode_message(encode(&vec![7_u8; 16]).into()).unwrap_err();
}
