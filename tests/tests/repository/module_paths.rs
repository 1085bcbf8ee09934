//! Checks that no package compiles a source file of another. Cargo would not know of that dependency.

use std::fs;
use std::path::{Path, PathBuf};

use replink_tests::packages::root;

use crate::documents::{files_with_extension, markdown_files};

/// Returns the files that `source` names in a `path` attribute, also under `cfg_attr`, or in an `include!`.
fn included_files(source: &str) -> Vec<&str> {
    let arguments = source.lines().map(str::trim).filter_map(|line| {
        if line.starts_with("#[") { line.split("path = \"").nth(1) } else { line.strip_prefix("include!(\"") }
    });
    arguments.filter_map(|argument| argument.split('"').next()).collect()
}

fn package_of(file: &Path) -> PathBuf {
    let file = file.canonicalize().unwrap_or_else(|error| panic!("{}: {error}", file.display()));
    file.ancestors().find(|directory| directory.join("Cargo.toml").exists()).unwrap().to_owned()
}

#[test]
fn every_form_of_inclusion_is_found() {
    let source = "#[path = \"a\"]\n  #[cfg_attr(unix, path = \"b\")]\ninclude!(\"c\");\nlet path = \"d\";";
    assert_eq!(included_files(source), ["a", "b", "c"]);
}

#[test]
fn no_module_comes_from_another_package() {
    let mut foreign = Vec::new();
    for file in files_with_extension(root(), "rs") {
        for included in included_files(&fs::read_to_string(&file).unwrap()) {
            if package_of(&file.with_file_name(included)) != package_of(&file) {
                foreign.push(format!("{}: {included}", file.display()));
            }
        }
    }
    assert!(foreign.is_empty(), "these files belong to another package; depend on a library: {foreign:#?}");
}

#[test]
fn no_document_teaches_the_inclusion_of_a_file() {
    for document in markdown_files(root()) {
        let text = fs::read_to_string(&document).unwrap();
        assert_eq!(included_files(&text), [""; 0], "in {}", document.display());
    }
}
