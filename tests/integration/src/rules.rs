//! Finds the rules of the protocol, and their citations in comments and documents.

use std::collections::BTreeSet;
use std::fs;
use std::sync::LazyLock;

use crate::packages::root;

/// The protocol of the transport, and that of the cluster kit.
const DOCUMENTS: [&str; 2] = ["docs/internals/protocol.md", "docs/internals/cluster-protocol.md"];

/// The text of both documents of the protocol.
pub static PROTOCOL: LazyLock<String> =
    LazyLock::new(|| DOCUMENTS.map(|name| fs::read_to_string(root().join(name)).unwrap()).concat());

static PREFIXES: LazyLock<BTreeSet<&str>> = LazyLock::new(|| defined().filter_map(prefix).collect());

/// Returns the name of each rule. A definition begins with an anchor and the name in bold.
pub fn defined() -> impl Iterator<Item = &'static str> {
    let names = PROTOCOL.split("</a>**").skip(1).filter_map(|rest| words(rest).next());
    names.filter(|name| prefix(name).is_some())
}

/// Returns the byte offset and the name of each rule that `text` cites, whether or not a rule has that
/// number.
pub fn cited(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let names = words(text).filter(|word| prefix(word).is_some_and(|prefix| PREFIXES.contains(prefix)));
    names.map(|name| (name.as_ptr().addr() - text.as_ptr().addr(), name))
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|char: char| !char.is_ascii_alphanumeric() && char != '-')
}

/// Returns `H` for `H-7`, and `None` for a word of another form.
fn prefix(word: &str) -> Option<&str> {
    let (prefix, number) = word.split_once('-')?;
    number.parse::<u32>().is_ok().then_some(prefix)
}
