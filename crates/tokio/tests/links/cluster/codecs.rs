//! Tests of the serde codecs with types that differ between the two ends.

use replink_tests::warnings::Warnings;
use replink_tokio::{Cbor, Postcard};
use serde::{Deserialize, Serialize};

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
            assert!(matches!(text.recv().await, Some(Received::PeerUp(_) | Received::Undecodable(_))));
        }
        let logged = warnings.all().iter().filter(|warning| warning.contains("cannot be decoded")).count();
        assert!((1..100).contains(&logged), "{logged}");
    });
}
