//! Checks that values derived from a key are compared in constant time (H-3).
//!
//! These tests inspect the source code of replink and of its dependencies. `just timing` measures the actual
//! timing, which is too noisy for CI.

use std::fs;
use std::path::{Path, PathBuf};

use replink_tests::packages::sources;

/// Reads a source file and collapses each run of whitespace to one space.
fn source(path: &Path) -> String {
    fs::read_to_string(path).unwrap().split_whitespace().collect::<Vec<_>>().join(" ")
}

fn crate_source(file: &str) -> String {
    source(&Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../crates")).join(file))
}

#[test]
fn macs_are_compared_only_by_blake3() {
    let mac = crate_source("handshake/src/hash.rs");
    assert!(mac.contains("pub(crate) struct Mac(Hash);"));
    let compares = "pub(crate) fn matches(&self, received: &[u8; 32]) -> bool { // H-3: `blake3::Hash` compares in \
                    constant time. self.0 == Hash::from_bytes(*received) }";
    assert!(mac.contains(compares), "Mac::matches changed: review it and run `just timing`");
    let blake3 = source(&sources("blake3").join("src/lib.rs"));
    let constant = "impl PartialEq for Hash { #[inline] fn eq(&self, other: &Hash) -> bool { \
                    constant_time_eq::constant_time_eq_32(&self.0, &other.0) } }";
    assert!(blake3.contains(constant), "blake3 changed how it compares hashes: review it");
    let binding = crate_source("handshake/src/binding.rs");
    let exporters = "Hash::from_bytes(*self.exporter()) == Hash::from_bytes(*other.exporter())";
    assert!(binding.contains(exporters), "the comparison of exporter values changed: review it");
    // No other line in the crate may compare a `mac` or `tag` with `==` or `!=`.
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/../crates/handshake/src");
    let mut files = vec![PathBuf::from(folder)];
    while let Some(path) = files.pop() {
        if path.is_dir() {
            files.extend(fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path()));
            continue;
        }
        for line in fs::read_to_string(&path).unwrap().lines() {
            let words: Vec<&str> = line.split(|one: char| !one.is_alphanumeric() && one != '_').collect();
            let secret = ["mac", "tag"].iter().any(|word| words.contains(word));
            let compares = line.contains(" == ") || line.contains(" != ");
            let is_comment = line.trim_start().starts_with("//");
            assert!(is_comment || !(secret && compares), "{}: {line}", path.display());
        }
    }
}

#[test]
fn tags_are_compared_only_by_aegis() {
    let records = crate_source("handshake/src/records.rs");
    assert!(records.contains("type Cipher = Aegis128X2<RECORD_TAG_LEN>;"));
    assert_eq!(records.matches("decryptor.finalize(tag)").count(), 1, "the tag is verified by the cipher");
    let folder = sources("aegis").join("src/c/libaegis/src");
    let x2 = source(&folder.join("aegis128x2/aegis128x2_common.h"));
    assert!(x2.contains("ret = aegis_verify_16(computed_mac, mac);"));
    let common = source(&folder.join("common/common.c"));
    let body = common.split("aegis_verify_n(const uint8_t *x").nth(1).unwrap();
    let body = &body[..body.find("aegis_verify_16").unwrap()];
    // The loop covers every byte and has no early exit.
    assert!(body.contains("for (; i < n; i++) { acc |= x[i] ^ y[i]; }"), "{body}");
    assert!(!body.contains("break") && !body.contains("return 0") && !body.contains("return -1"), "{body}");
}
