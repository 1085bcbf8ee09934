//! Tests that the sender stops decoding a shape that has passed, unless the contents decide whether a value
//! arrives unchanged.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Mutex;
use std::time::Duration;

use replink_tokio::{Cbor, Codec, Postcard};
use serde::de::DeserializeOwned;
use serde::ser::SerializeStruct;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

const SENDS: usize = 10;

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
fn decodings<C: Codec<Message = Counted<T>>, T>(value: impl Fn(usize) -> T) -> usize {
    DECODED.set(0);
    for number in 0..SENDS {
        C::encode_message(&Counted(value(number))).unwrap();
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
fn ordinary_types_are_decoded_once() {
    #[derive(Serialize, Deserialize)]
    struct Pair(usize, [u8; 2]);

    #[derive(Serialize, Deserialize)]
    #[serde(rename_all = "kebab-case")]
    enum Command {
        Stop,
        Move(SocketAddr, Pair),
        #[serde(alias = "set")]
        Put {
            #[serde(alias = "a", alias = "z")]
            key: String,
            #[serde(skip)]
            _cached: u8,
            lease: Option<Duration>,
            flags: BTreeMap<u8, Result<bool, ()>>,
        },
    }

    let commands = |number: usize| {
        let put = Command::Put {
            key: number.to_string(),
            _cached: 0,
            lease: Some(Duration::ZERO),
            flags: [(1, Ok(true))].into(),
        };
        vec![Command::Stop, Command::Move(([127, 0, 0, 1], 1).into(), Pair(number, [1, 2])), put]
    };
    assert_eq!(decodings::<Cbor<_>, _>(commands), 1);
    assert_eq!(decodings::<Postcard<_>, _>(commands), 1);
}

#[test]
fn an_omitted_field_with_a_name_is_decoded_once() {
    let new = |term| super::New { term: term as u64, lease: None };
    assert_eq!(decodings::<Cbor<_>, _>(new), 1);
}

#[test]
fn equal_names_at_different_addresses_are_one_shape() {
    #[derive(Deserialize)]
    struct Vote {
        term: usize,
    }

    impl Serialize for Vote {
        fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
            let mut fields = serializer.serialize_struct(at_new_address("Vote"), 1)?;
            fields.serialize_field(at_new_address("term"), &self.term)?;
            fields.end()
        }
    }

    /// The list keeps each copy reachable, so that a leak checker does not report it.
    fn at_new_address(name: &str) -> &'static str {
        static COPIES: Mutex<Vec<&str>> = Mutex::new(Vec::new());
        let copy = name.to_owned().leak();
        COPIES.lock().unwrap().push(copy);
        copy
    }

    assert_eq!(decodings::<Cbor<_>, _>(|term| Vote { term }), 1);
    assert_eq!(decodings::<Postcard<_>, _>(|term| Vote { term }), 1);
}

#[test]
fn a_tagged_enum_is_decoded_once_for_each_send_and_from_nothing_else() {
    assert_eq!(decodings::<Cbor<_>, _>(field), SENDS);
}

#[derive(Serialize, Deserialize)]
struct Flat<T, Rest> {
    first: T,
    #[serde(flatten)]
    rest: Rest,
}

#[test]
fn a_flattened_part_is_checked_although_it_was_absent_or_empty_before() {
    #[derive(Serialize, Deserialize)]
    struct Proxy {
        proxy: IpAddr,
    }

    let address = IpAddr::from([192, 0, 2, 1]);
    let login = |proxy: Option<IpAddr>| Flat { first: address, rest: proxy.map(|proxy| Proxy { proxy }) };
    assert_refused_after(&login(None), &login(Some(address)));
    assert_refused_after(&vec![Some(login(None))], &vec![Some(login(Some(address)))]);

    let flat = |keys: &[&str]| {
        let rest: BTreeMap<String, u128> = keys.iter().map(|&key| (key.to_owned(), 1)).collect();
        Flat { first: 1_u128, rest }
    };
    assert_refused_after(&flat(&[]), &flat(&["first"]));
    assert_refused_after(&flat(&[]), &flat(&["other"]));
    assert_eq!(decodings::<Cbor<_>, _>(|_| flat(&[])), SENDS);
}

#[test]
fn a_variant_that_is_written_as_text_is_always_checked() {
    #[derive(Deserialize)]
    enum Role {
        Voter,
        Standby,
    }

    impl Serialize for Role {
        fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
            serializer.serialize_str(if matches!(self, Self::Voter) { "Voter" } else { "Learner" })
        }
    }

    assert_refused_after(&Role::Voter, &Role::Standby);
}

#[test]
fn an_untagged_enum_in_a_tagged_one_is_always_checked() {
    let number = |number| field(Either::<u8, u64>::Second(number));
    assert_refused_after(&number(256), &number(255));
    let text = |text: &str| field(vec![Either::<char, String>::Second(text.to_owned())]);
    assert_refused_after(&text("ab"), &text("a"));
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

    assert_refused_after(&Crossed { term: 1, index: 1 }, &Crossed { term: 1, index: 2 });
    assert_refused_after(&field(Crossed { term: 1, index: 1 }), &field(Crossed { term: 1, index: 2 }));
}

#[test]
fn postcard_refuses_a_field_that_is_read_but_not_written() {
    #[derive(Serialize, Deserialize)]
    struct Unwritten {
        #[serde(skip_serializing)]
        _lease: u8,
        term: u8,
        entries: Vec<u8>,
    }

    #[derive(Serialize, Deserialize)]
    struct Omitted(#[serde(skip_serializing_if = "Option::is_none")] Option<u8>, u8, Vec<u8>);

    #[derive(Serialize, Deserialize)]
    struct Replaced {
        #[serde(skip_serializing)]
        _lease: u8,
        #[serde(skip_deserializing)]
        term: u8,
    }

    // The bytes 0, 2, 1, 7 are also those of a first field, the number 2 and one entry.
    Postcard::<Unwritten>::encode_message(&Unwritten { _lease: 0, term: 0, entries: vec![1, 7] })
        .unwrap_err();
    Postcard::<Omitted>::encode_message(&Omitted(None, 0, vec![1, 7])).unwrap_err();
    for term in [0, 1] {
        assert_eq!(Postcard::<Replaced>::encode_message(&Replaced { _lease: 0, term }).is_ok(), term == 0);
    }
}

#[test]
fn a_key_that_collides_with_a_tag_or_a_field_is_refused() {
    let map = |key: &str| BTreeMap::from([(key.to_owned(), 1_u8)]);
    assert_refused_after(&Tagged::Newtype(map("other")), &Tagged::Newtype(map("type")));
    let flat = |key| Flat { first: 1_u8, rest: map(key) };
    assert_refused_after(&flat("other"), &flat("first"));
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
