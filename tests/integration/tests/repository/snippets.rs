//! Checks that the compiler sees every Rust block of the Markdown documents.
//!
//! A block counts as compiled if it is a doctest, or if it quotes a source file.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};

use replink_tests::packages::root;

use crate::documents::{files_with_extension, markdown_files};

/// The directories with the source files that a document may quote.
const SOURCE_DIRECTORIES: [&str; 3] = ["crates", "examples", "tests"];

/// The words after a fence with which rustdoc takes a block for Rust. A fence without a word counts too.
const RUST_TAGS: [&str; 6] = ["rust", "rs", "no_run", "ignore", "should_panic", "compile_fail"];

/// A fenced block of Rust.
struct Block {
    /// The number of the line with the opening fence.
    line: usize,
    /// Whether rustdoc would compile the block, if a library included its document.
    is_doctest: bool,
    code: String,
}

fn rust_blocks(document: &str) -> Vec<Block> {
    let mut blocks = Vec::new();
    let mut lines = document.lines().map(str::trim).zip(1..);
    while let Some((text, line)) = lines.next() {
        let Some(info) = text.strip_prefix("```") else { continue };
        let mut code = String::new();
        for (text, _) in lines.by_ref().take_while(|(text, _)| !text.starts_with("```")) {
            writeln!(code, "{text}").unwrap();
        }
        let tags: Vec<&str> = info.split([',', ' ']).collect();
        if info.is_empty() || tags.iter().any(|tag| RUST_TAGS.contains(tag)) {
            let is_doctest = !tags.contains(&"ignore") && !tags.contains(&"rs");
            blocks.push(Block { line, is_doctest, code });
        }
    }
    blocks
}

/// Removes what a quotation may change: indentation, and visibility within the crate. Every line of the
/// result is between two line breaks, so a search for it matches only whole lines.
fn normalize(code: &str) -> String {
    let lines: Vec<&str> = code.lines().map(str::trim).collect();
    format!("\n{}\n", lines.join("\n").replace("pub(crate) ", ""))
}

/// Returns the documents that a source file includes in its documentation.
fn included_documents(path: &Path, source: &str) -> Vec<PathBuf> {
    let attributes = source.lines().map(str::trim).filter(|line| line.starts_with('#'));
    let arguments = attributes.filter_map(|line| line.split("[doc = include_str!(\"").nth(1));
    let names = arguments.filter_map(|argument| argument.split('"').next());
    names.map(|name| path.with_file_name(name).canonicalize().unwrap()).collect()
}

/// Returns the line numbers of a document's Rust blocks that nothing compiles. `sources` are normalized.
fn uncompiled_blocks(document: &str, is_included: bool, sources: &[String]) -> Vec<usize> {
    let mut lines = Vec::new();
    for block in rust_blocks(document) {
        let code = normalize(&block.code);
        let is_tested = is_included && block.is_doctest;
        if !is_tested && !sources.iter().any(|source| source.contains(&code)) {
            lines.push(block.line);
        }
    }
    lines
}

#[test]
fn a_block_must_be_a_doctest_or_a_quotation() {
    let sources = [normalize("pub(crate) fn main() {\n    quoted();\n    // in_a_comment();\n}\n")];
    let document = [
        "```rust\nnew();\n```",
        "```rust,ignore\nin_a_comment();\n```",
        "```rust,ignore\nfn main() {\n  quoted();\n```",
        "```sh\nls\n```",
        "```\nuntagged();\n```",
    ]
    .join("\n");
    assert_eq!(uncompiled_blocks(&document, true, &sources), [4]);
    assert_eq!(uncompiled_blocks(&document, false, &sources), [1, 4, 14]);
}

#[test]
fn every_rust_block_is_compiled() {
    let mut sources = Vec::new();
    let mut included = BTreeSet::new();
    for directory in SOURCE_DIRECTORIES {
        for path in files_with_extension(&root().join(directory), "rs") {
            let source = fs::read_to_string(&path).unwrap();
            included.extend(included_documents(&path, &source));
            sources.push(normalize(&source));
        }
    }

    let mut uncompiled = Vec::new();
    let mut block_count = 0;
    for path in markdown_files(root()) {
        let document = fs::read_to_string(&path).unwrap();
        let is_included = included.contains(&path.canonicalize().unwrap());
        block_count += rust_blocks(&document).len();
        for line in uncompiled_blocks(&document, is_included, &sources) {
            uncompiled.push(format!("{}:{line}", path.display()));
        }
    }
    assert!(
        uncompiled.is_empty(),
        "nothing compiles these blocks: {uncompiled:#?}\nQuote a source file, or include the document as doctests."
    );
    assert!(block_count > 20, "found only {block_count} blocks");
}
