//! Checks that each inherent `impl` is in the file that declares its type, so that a reader finds all methods there.

use std::fs;

use replink_tests::packages::root;

use crate::documents::files_with_extension;

/// The `impl`s that cannot be in their type's file, in the order of their paths.
const EXCEPTIONS: [&str; 8] = [
    // A macro of the core crate declares `Group` in each adapter, and each version of openraft needs other methods.
    "crates/openraft-09/src/group.rs: Group",
    "crates/openraft-core/src/v010/group.rs: Group",
    "crates/openraft/src/group.rs: Group",
    // These released methods use a module that imports the type's module. Moving them would make an import cycle.
    "crates/transport/src/link.rs: Inbound",
    "crates/transport/src/link.rs: Outbound",
    "crates/transport/src/security/endpoint.rs: Config",
    // The type's file is compiled for both versions of openraft, and each of these for one.
    "tests/openraft/src/v010/mod.rs: Disk",
    "tests/openraft/src/v09/mod.rs: Disk",
];

/// Returns the types that have an inherent `impl` in `source`, but no declaration.
fn types_declared_elsewhere(source: &str) -> Vec<&str> {
    let words: Vec<&str> = source.split(|c| !is_in_name(c)).collect();
    let is_declared = |name| {
        words
            .windows(2)
            .any(|pair| pair[1] == name && ["struct", "enum", "union", "trait"].contains(&pair[0]))
    };
    let headers = source.match_indices("impl").filter_map(|(at, keyword)| {
        let starts_line = source[..at].trim_end_matches(' ').ends_with('\n');
        let header = source[at + keyword.len()..].split('{').next()?;
        (starts_line && header.starts_with([' ', '<'])).then_some(header)
    });
    headers.filter_map(inherent_type).filter(|&name| !is_declared(name)).collect()
}

/// Takes the text between `impl` and its brace. Returns the name of the type, unless the `impl` is that of a trait.
fn inherent_type(header: &str) -> Option<&str> {
    if header.split_whitespace().any(|word| word == "for") {
        return None;
    }
    let path = after_generics(header).trim_start().trim_start_matches("dyn ");
    path.split(|c| !is_in_name(c) && c != ':').next()?.rsplit("::").next()
}

fn after_generics(header: &str) -> &str {
    let mut depth = 0;
    for (at, c) in header.char_indices() {
        match c {
            '<' => depth += 1,
            '>' if !header[..at].ends_with('-') => depth -= 1,
            _ if depth == 0 => return &header[at..],
            _ => {}
        }
    }
    ""
}

fn is_in_name(c: char) -> bool {
    c.is_alphanumeric() || c == '_' || c == '$'
}

#[test]
fn only_an_inherent_impl_of_an_undeclared_type_is_found() {
    let source = "pub struct Own<T>(T);\nimpl<T> Own<T> {}\nimpl Debug\n    for Shown {}\nimpl Plain {}\
                  \nimpl<F: Fn() -> Vec<u8>> super::Generic<F> where F: Send {}\n/// impl Quoted {}\n";
    assert_eq!(types_declared_elsewhere(source), ["Plain", "Generic"]);
}

#[test]
fn inherent_impls_are_in_the_file_of_their_type() {
    let mut found = Vec::new();
    for file in files_with_extension(root(), "rs") {
        let path = file.strip_prefix(root()).unwrap().display();
        let source = fs::read_to_string(&file).unwrap();
        found.extend(types_declared_elsewhere(&source).iter().map(|name| format!("{path}: {name}")));
    }
    found.sort();
    assert_eq!(found, EXCEPTIONS, "move each new `impl` to its type's file, or extract a type for it");
}
