//! Checks that `crates/c/include/replink.h` is what cbindgen generates from the Rust sources.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::fs;
use std::path::Path;

/// Set this variable to regenerate the header.
const UPDATE_VARIABLE: &str = "UPDATE_HEADER";

/// The source files, in the order in which their items appear in the header.
const SOURCES: [&str; 12] =
    ["status", "config", "node", "shard", "event", "header", "body", "handle", "link", "stats", "ops", "log"];

#[test]
fn header_is_up_to_date() {
    let package = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../crates/c");
    let config = cbindgen::Config::from_file(package.join("cbindgen.toml")).unwrap();
    let mut builder = cbindgen::Builder::new().with_config(config);
    for source in SOURCES {
        builder = builder.with_src(package.join("src").join(source).with_extension("rs"));
    }
    let mut generated = Vec::new();
    builder.generate().unwrap().write(&mut generated);
    let (generated, path) = (String::from_utf8(generated).unwrap(), package.join("include/replink.h"));
    if std::env::var_os(UPDATE_VARIABLE).is_some() {
        fs::write(&path, &generated).unwrap();
    }
    let found = fs::read_to_string(&path).unwrap_or_default();
    assert!(found == generated, "{} is not up to date: {UPDATE_VARIABLE}=1 writes it", path.display());
}
