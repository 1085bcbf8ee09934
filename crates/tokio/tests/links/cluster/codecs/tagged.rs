//! Tests that `Cbor` stops decoding its own tagged enums, unless their contents decide whether they arrive unchanged.

use std::cell::Cell;
use std::collections::{BTreeMap, HashMap};

use replink_tokio::{Cbor, Codec};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Enough sends for the sender to learn all that it can about a small value.
const SENDS: usize = 1000;

thread_local!(static DECODED: Cell<usize> = const { Cell::new(0) });

#[derive(Serialize, Deserialize)]
#[serde(tag = "type")]
enum Tagged<T> {
    Field { value: T },
    Newtype(T),
}

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Either<A, B> {
    First(A),
    Second(B),
}

#[derive(Serialize)]
struct Counted<T>(T);

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Counted<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        DECODED.set(DECODED.get() + 1);
        T::deserialize(deserializer).map(Self)
    }
}

/// Encodes `value` of each number below [`SENDS`], and returns how often the sender has decoded.
fn decodings<T: Serialize + DeserializeOwned + 'static>(value: impl Fn(usize) -> T) -> usize {
    DECODED.set(0);
    for number in 0..SENDS {
        Cbor::<Counted<T>>::encode_message(&Counted(value(number))).unwrap();
    }
    DECODED.get()
}

#[track_caller]
fn assert_refused_after<T: Serialize + DeserializeOwned + 'static>(intact: &T, changed: &T) {
    for _ in 0..SENDS {
        Cbor::<T>::encode_message(intact).unwrap();
    }
    Cbor::<T>::encode_message(changed).unwrap_err();
}

fn field<T>(value: T) -> Tagged<T> {
    Tagged::Field { value }
}

#[test]
fn the_sender_stops_decoding_tagged_enums_with_ordinary_fields() {
    #[derive(Serialize, Deserialize)]
    struct Entry {
        key: String,
        index: usize,
        lease: Option<f32>,
        flags: BTreeMap<u8, bool>,
    }

    #[derive(Serialize, Deserialize)]
    #[serde(tag = "type", content = "content")]
    enum Adjacent {
        Vote { term: usize, is_granted: bool },
    }

    let entry =
        |index: usize| Entry { key: index.to_string(), index, lease: None, flags: [(1, true)].into() };
    let message = |number| {
        let entries: Vec<_> = (0..number % 3).map(|_| Tagged::Newtype(entry(number))).collect();
        (field(entries), Adjacent::Vote { term: number, is_granted: number > 500 })
    };
    assert!(decodings(message) > 0);
    assert_eq!(decodings(message), 0);
}

#[test]
fn one_large_value_does_not_keep_small_ones_expensive() {
    Cbor::<Tagged<Vec<u64>>>::encode_message(&field((0..1000).collect())).unwrap();
    assert!(decodings(field) > 0);
    assert_eq!(decodings(field), 0);
}

#[test]
fn a_type_that_must_always_be_decoded_costs_little_more() {
    let message = |number| field(("padding".repeat(100), Either::<(), _>::Second(number)));
    let count = decodings(message);
    assert!((SENDS..SENDS * 5 / 4).contains(&count), "{count}");
}

#[test]
fn an_untagged_enum_in_a_tagged_one_is_always_checked() {
    let number = |number| field(Either::<u8, u64>::Second(number));
    assert_refused_after(&number(256), &number(255));
    let text = |text: &str| field(vec![Either::<char, String>::Second(text.to_owned())]);
    assert_refused_after(&text("ab"), &text("a"));
    let key = |key| field(BTreeMap::from([(Key::Large(key), true)]));
    assert_refused_after(&key(256), &key(255));
}

#[derive(Serialize, Deserialize, PartialEq, Eq, PartialOrd, Ord)]
#[serde(untagged)]
enum Key {
    Small(u8),
    Large(u64),
}

#[test]
fn variants_with_the_same_fields_are_checked_separately() {
    #[derive(Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Twins {
        Kept {
            term: u64,
        },
        Reset {
            #[serde(skip_deserializing)]
            term: u64,
        },
    }

    assert_refused_after(&Twins::Kept { term: 1 }, &Twins::Reset { term: 1 });
    assert_refused_after(&Twins::Reset { term: 0 }, &Twins::Reset { term: 1 });
}

#[test]
fn a_tuple_with_an_omitted_field_is_always_checked() {
    /// Without its first field, the second is read in its place.
    #[derive(Serialize, Deserialize, Default)]
    struct Shifting<T: Default + PartialEq>(
        #[serde(default, skip_serializing_if = "is_default")] T,
        #[serde(default)] T,
    );

    fn is_default<T: Default + PartialEq>(value: &T) -> bool {
        *value == T::default()
    }

    fn check<T: Default + PartialEq + Serialize + DeserializeOwned + 'static>(second: T) {
        let changed = Shifting(T::default(), second);
        assert_refused_after(&Shifting::default(), &changed);
        assert_refused_after(&field(Shifting::default()), &field(changed));
    }

    check(5_u64);
    check(0.5_f64);
    check(true);
    check('a');
    check("text".to_owned());
}

#[test]
fn a_field_that_is_read_into_another_is_always_checked() {
    #[derive(Serialize, Deserialize)]
    struct Crossed {
        #[serde(rename(serialize = "index"))]
        term: u64,
        #[serde(rename(serialize = "term"))]
        index: u64,
    }

    for term in [1, 101] {
        assert_refused_after(&field(Crossed { term, index: term }), &field(Crossed { term, index: 2 }));
    }
}

#[test]
fn the_order_of_a_hash_map_does_not_keep_it_expensive() {
    let message = |number| field((0..8_u8).map(|key| (key, number)).collect::<HashMap<_, _>>());
    assert!(decodings(message) > 0);
    assert_eq!(decodings(message), 0);
}

#[test]
fn a_key_that_collides_with_a_tag_or_a_field_is_refused() {
    #[derive(Serialize, Deserialize)]
    struct Flat {
        term: u8,
        #[serde(flatten)]
        rest: BTreeMap<String, u8>,
    }

    let map = |key: &str| BTreeMap::from([(key.to_owned(), 1_u8)]);
    assert_refused_after(&Tagged::Newtype(map("other")), &Tagged::Newtype(map("type")));
    let flat = |key| field(Flat { term: 1, rest: map(key) });
    assert_refused_after(&flat("other"), &flat("term"));
}

#[test]
fn a_type_with_a_separate_text_form_is_always_checked() {
    /// Has quotes around it in text formats.
    struct Quoted(String);

    impl Serialize for Quoted {
        fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
            let quote = if serializer.is_human_readable() { "'" } else { "" };
            serializer.serialize_str(&[quote, &self.0, quote].concat())
        }
    }

    impl<'de> Deserialize<'de> for Quoted {
        fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
            let has_quotes = deserializer.is_human_readable();
            let text = String::deserialize(deserializer)?;
            Ok(Self(if has_quotes { text.trim_matches('\'').to_owned() } else { text }))
        }
    }

    assert_refused_after(&field(Quoted("a".to_owned())), &field(Quoted("'a'".to_owned())));
}

#[test]
fn a_decoder_that_panics_on_other_data_does_not_fail_a_send() {
    #[derive(Serialize)]
    struct Trusting(usize);

    impl<'de> Deserialize<'de> for Trusting {
        fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
            Ok(Self(usize::deserialize(deserializer).unwrap()))
        }
    }

    // The thread runs no probe of this size after the panic, which must not affect other tests.
    let sender = std::thread::spawn(|| decodings(|number| field(Trusting(number))));
    assert!(sender.join().unwrap() >= SENDS);
}
