//! Converts a value with lists of bytes between JSON and the encoding of the codec `Cbor`.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use replink_tokio::{Cbor, Codec};
use serde::{Deserialize, Serialize};

/// `Cbor` writes a list of 16 or more bytes as a byte string with tag 64, and a shorter one as a list of
/// numbers.
#[derive(Serialize, Deserialize)]
struct ByteLists {
    short: Vec<u8>,
    long: Vec<u8>,
    array: [u8; 16],
    optional: Option<Vec<u8>>,
    nested: BTreeMap<String, Vec<Vec<u8>>>,
}

/// Loads the file `from`, and stores its value in the file `to`. The extension `json` selects JSON, and any
/// other CBOR.
pub(crate) fn copy(from: &Path, to: &Path) {
    let is_json = |path: &Path| path.extension().unwrap() == "json";
    let input = fs::read(from).unwrap();
    let value: ByteLists = if is_json(from) {
        serde_json::from_slice(&input).unwrap()
    } else {
        Cbor::<ByteLists>::decode_message(input.into()).unwrap()
    };
    let output = if is_json(to) {
        serde_json::to_vec(&value).unwrap()
    } else {
        Cbor::<ByteLists>::encode_message(&value).unwrap().to_vec()
    };
    fs::write(to, output).unwrap();
}
