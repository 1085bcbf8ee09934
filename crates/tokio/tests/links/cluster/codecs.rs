//! Tests of the serde codecs with types that differ between the two ends.

mod readers;
mod round_trips;
mod shape_cache;
mod typed_arrays;

use std::assert_matches;
use std::fmt;

use replink_tests::warnings::Warnings;
use replink_tokio::{Cbor, Postcard};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use super::*;

#[derive(Serialize, Deserialize, PartialEq, Debug)]
struct Old {
    term: u64,
}

#[derive(Serialize, Deserialize, PartialEq, Debug)]
struct New {
    term: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    lease: Option<u64>,
}

#[derive(Deserialize, Serialize, Debug)]
struct Nested(Vec<Self>);

#[test]
fn cbor_lets_nested_fields_be_added_and_skipped() {
    let new = Cbor::<Vec<New>>::encode_message(&vec![
        New { term: 1, lease: Some(9) },
        New { term: 2, lease: None },
    ]);
    assert_eq!(Cbor::<Vec<Old>>::decode_message(new.unwrap()).unwrap(), [Old { term: 1 }, Old { term: 2 }]);
    let old = Cbor::<Old>::encode_message(&Old { term: 1 }).unwrap();
    assert_eq!(Cbor::<New>::decode_message(old).unwrap(), New { term: 1, lease: None });
}

#[test]
fn cbor_refuses_deep_nesting_and_trailing_bytes() {
    Cbor::<Nested>::decode_message(vec![0x81; 100_000].into()).unwrap_err();
    Cbor::<u8>::decode_message(vec![1, 2].into()).unwrap_err();
}

/// A type that reads its text or bytes without taking their buffer, as URLs, keys and signatures do.
#[derive(PartialEq, Debug)]
struct Length<const IS_TEXT: bool>(usize);

impl<const IS_TEXT: bool> Serialize for Length<IS_TEXT> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let text = "x".repeat(self.0);
        if IS_TEXT { serializer.serialize_str(&text) } else { serializer.serialize_bytes(text.as_bytes()) }
    }
}

impl<'de, const IS_TEXT: bool> Deserialize<'de> for Length<IS_TEXT> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if IS_TEXT { deserializer.deserialize_str(Self(0)) } else { deserializer.deserialize_bytes(Self(0)) }
    }
}

impl<const IS_TEXT: bool> de::Visitor<'_> for Length<IS_TEXT> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("text or bytes")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Self, E> {
        Ok(Self(text.len()))
    }

    fn visit_bytes<E: de::Error>(self, bytes: &[u8]) -> Result<Self, E> {
        Ok(Self(bytes.len()))
    }
}

#[test]
fn cbor_decodes_text_and_bytes_of_any_length() {
    type Both = Cbor<(Length<true>, Length<false>)>;
    for (text, bytes) in [(0, 0), (4000, 1), (4097, 0), (0, 4097), (100_000, 100_000)] {
        let message = (Length(text), Length(bytes));
        assert_eq!(Both::decode_message(Both::encode_message(&message).unwrap()).unwrap(), message);
    }
}

#[test]
fn postcard_accepts_an_appended_field_and_warns_once() {
    let payload = Postcard::<New>::encode_message(&New { term: 1, lease: Some(9) }).unwrap();
    let warnings = Warnings::of(|| {
        for _ in 0..100 {
            assert_eq!(Postcard::<Old>::decode_message(payload.clone()).unwrap(), Old { term: 1 });
        }
    });
    assert!(
        (1..100).contains(&warnings.len()) && warnings[0].contains("2 bytes were left over"),
        "{warnings:?}"
    );
}

#[test]
fn undecodable_payloads_are_logged_within_a_limit() {
    run(|| async {
        let fixture = ClusterFixture::new(2, "");
        let (a, _a) = Cluster::<Raw>::start(config(&fixture, ""), options(&fixture, A)).await.unwrap();
        let (_b, mut text) =
            Cluster::<Text>::start(config(&fixture, ""), options(&fixture, B)).await.unwrap();
        a.wait_for_peer(B).await.unwrap();
        let warnings = Warnings::default();
        let _guard = tracing::subscriber::set_default(warnings.clone());
        (0..100).for_each(|_| a.try_send(B, &Bytes::from_static(&[0xff])).unwrap());
        for _ in 0..=100 {
            assert_matches!(text.recv().await, Some(Received::PeerUp(_) | Received::Undecodable(_)));
        }
        let logged = warnings.all().iter().filter(|warning| warning.contains("cannot be decoded")).count();
        assert!((1..100).contains(&logged), "{logged}");
    });
}

#[test]
fn refused_broadcasts_are_logged_within_a_limit() {
    run(|| async {
        let fixture = ClusterFixture::new(2, "");
        let started =
            Cluster::<replink_tokio::Cbor<Option<()>>>::start(config(&fixture, ""), options(&fixture, A));
        let (a, _a) = started.await.unwrap();
        let warnings = Warnings::default();
        let _guard = tracing::subscriber::set_default(warnings.clone());
        (0..100).for_each(|_| assert_eq!(a.broadcast(&Some(()))[0].kind(), ErrorKind::Encode));
        let logged = || warnings.all().iter().filter(|warning| warning.contains("cannot be encoded")).count();
        until(|| logged() > 0).await;
        assert!(logged() < 100, "{:?}", warnings.all());
    });
}
