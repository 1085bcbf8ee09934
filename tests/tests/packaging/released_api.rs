//! Checks that a crate's API listing still contains every item of the released commit.
//!
//! A listing has one line per item, in the format of the `public-api` crate. Items may move between modules, so lines
//! are compared without module paths. The path under which each item was exported is checked separately.

use std::collections::BTreeSet;
use std::process::Command;

use replink_tests::packages::{root, run};

/// The latest release. It passed this check against the one before it, so its listing covers that one too.
const RELEASE: &str = "268c8e3b";

/// The old and new names of renamed types. The old name must still be exported.
const RENAMED: [(&str, &str); 13] = [
    ("Asked", "RequestFrame"),
    ("Attention", "OwnerRequest"),
    ("Course", "Run"),
    ("Knock", "WakeAcceptor"),
    ("Lack", "MissingProtection"),
    ("Loan", "NextWrite"),
    ("Pieces", "IoSizes"),
    ("Question", "IncomingRequest"),
    ("Relay", "SimulatedImport"),
    ("Stray", "Unmatched"),
    ("Surrender", "SimulatedExport"),
    ("Terms", "RequestOptions"),
    ("WhenRoom", "WhenDrained"),
];

/// Parts of lines that a program cannot depend on: the absence of an auto trait, an unstable one, and a destructor.
const UNUSABLE: [&str; 5] = ["impl !", "> !", " Freeze for ", " Drop for ", "::drop(&mut self)"];

/// Released types that are now hidden. Rustdoc lists no auto traits for them, so the compiler checks those below.
const HIDDEN: [&str; 2] = ["SimulatedExport", "SimulatedImport"];

#[cfg(target_os = "linux")]
const _: () = {
    use replink_transport::Link;
    use replink_transport::node::{SimulatedExport, SimulatedImport};

    const fn has_auto_traits<T: Send + Sync + Unpin>() {}
    has_auto_traits::<(SimulatedExport<Link>, SimulatedImport<Link>)>();
};

fn is_auto_trait_of_hidden_type(line: &str) -> bool {
    let implements =
        |name| ["Send", "Sync", "Unpin"].iter().any(|auto| line.contains(&format!("{auto} for {name}<")));
    HIDDEN.into_iter().any(implements)
}

/// Panics if `listings`, each with the name of its package, break a program written against [`RELEASE`].
pub(crate) fn check(listings: &[(String, String)]) {
    let git = |arguments: &[&str]| {
        String::from_utf8(run(Command::new("git").current_dir(root()).args(arguments)).stdout).unwrap()
    };
    let all: String = listings.iter().map(|(_, listing)| listing.as_str()).collect();
    let mut found = Vec::new();
    for (package, listing) in listings {
        let file = format!("tests/snapshots/public-api/{package}.txt");
        if git(&["ls-tree", RELEASE, &file]).is_empty() {
            continue; // The package is newer than the release.
        }
        let released = git(&["show", &format!("{RELEASE}:{file}")]);
        let breaks = breaks(&released, &with_reexported_items(listing, &all));
        found.extend(breaks.iter().map(|line| format!("{package}: {line}")));
    }
    assert!(found.is_empty(), "the API of {RELEASE} is broken:\n{}", found.join("\n"));
}

/// Adds the lines of `all` that describe a type which `listing` re-exports. A listing only names such a type.
fn with_reexported_items(listing: &str, all: &str) -> String {
    let reexported: BTreeSet<&str> =
        listing.lines().filter_map(|line| line.strip_prefix("pub use ")).map(without_modules).collect();
    let describes = |line: &&str| {
        let line = signature(line);
        reexported
            .iter()
            .any(|name| line.ends_with(&format!(" {name}")) || line.contains(&format!(" {name}::")))
    };
    listing.lines().chain(all.lines().filter(describes)).flat_map(|line| [line, "\n"]).collect()
}

fn breaks(released: &str, current: &str) -> Vec<String> {
    let signatures = |listing: &str| listing.lines().map(signature).collect::<BTreeSet<_>>();
    let (before, now) = (signatures(released), signatures(current));
    let mut breaks = Vec::new();

    for line in before.iter().filter(|line| !UNUSABLE.iter().any(|part| line.contains(part))) {
        // Dropping `#[non_exhaustive]` or a `where` clause, or making a function `const`, only allows more.
        let unbounded = line.split(" where ").next().unwrap().to_owned();
        let relaxed =
            [line.replace("#[non_exhaustive] ", ""), unbounded, line.replace("pub fn ", "pub const fn ")];
        let is_kept = now.contains(line) || relaxed.iter().any(|line| now.contains(line));
        if !is_kept && !is_auto_trait_of_hidden_type(line) {
            breaks.push(format!("removed or changed: {line}"));
        }
        if let Some(name) = line.strip_prefix("pub enum ") {
            let variant = format!("pub {}::", name.split('<').next().unwrap());
            let added = now.difference(&before).filter(|line| line.starts_with(&variant));
            breaks.extend(added.map(|line| format!("added to an exhaustive enum: {line}")));
        }
    }

    let exported: BTreeSet<&str> = current.lines().filter_map(exported_path).collect();
    let lost = released.lines().filter_map(exported_path).filter(|path| !exported.contains(path));
    breaks.extend(lost.collect::<BTreeSet<_>>().iter().map(|path| format!("no longer exported: {path}")));
    breaks
}

/// Returns `line` without module paths, and with renamed types under their new names.
fn signature(line: &str) -> String {
    let current_name = |name| RENAMED.iter().find(|(old, _)| *old == name).map_or(name, |(_, new)| *new);
    // Callers cannot tell a tuple struct whose fields are private from any other struct with private fields.
    let bare = line.strip_suffix("(_)").or(line.strip_suffix("(_, _)"));
    let line = bare.filter(|line| line.contains("pub struct ")).unwrap_or(line);
    let pieces = line.split_inclusive(|c| !is_in_path(c)).map(|piece| {
        let path = piece.trim_end_matches(|c| !is_in_path(c));
        let names: Vec<&str> = without_modules(path).split("::").map(current_name).collect();
        names.join("::") + &piece[path.len()..]
    });
    pieces.collect()
}

/// Returns the path of the module, type, constant or free function that `line` declares.
fn exported_path(line: &str) -> Option<&str> {
    let rest = &line[line.find("pub ")?..];
    let path = rest[rest.find(" replink_")? + 1..].split(|c| !is_in_path(c)).next()?.trim_end_matches(':');
    let is_member = without_modules(path).contains("::") || rest.contains(">::");
    (!is_member).then_some(path)
}

/// Turns `a::b::Type::method` into `Type::method`, and `a::b::function` into `function`.
fn without_modules(mut path: &str) -> &str {
    while let Some((module, rest)) = path.split_once("::")
        && module.starts_with(char::is_lowercase)
    {
        path = rest;
    }
    path
}

fn is_in_path(c: char) -> bool {
    c.is_alphanumeric() || c == '_' || c == ':'
}

#[test]
fn a_type_may_move_to_another_crate_if_it_is_reexported_unchanged() {
    let released = "pub enum replink_x::Kind\npub replink_x::Kind::A\n";
    let moved = released.replace("_x", "_y");
    assert_eq!(breaks(released, &with_reexported_items("pub use replink_x::Kind\n", &moved)), [""; 0]);
    assert_eq!(
        breaks(released, &with_reexported_items("pub use replink_x::Kind\n", "pub enum replink_y::Kind\n")),
        ["removed or changed: pub Kind::A"]
    );
    assert_eq!(breaks(released, &with_reexported_items("", &moved)).len(), 3);
}

#[test]
fn removals_are_breaks_but_moves_and_aliased_renames_are_not() {
    let released =
        "pub enum replink_x::Loan\npub replink_x::Loan::A\npub fn replink_x::Loan::get(&self) -> u8\n";
    let moved = released.replace("x::Loan", "x::codec::NextWrite");
    let aliased = format!("{moved}pub enum replink_x::Loan\n");
    assert_eq!(breaks(released, &aliased), [""; 0]);
    assert_eq!(breaks(released, &released.replace("x::", "x::y::")), ["no longer exported: replink_x::Loan"]);
    assert_eq!(
        breaks(released, &released.replace("u8", "u16")),
        ["removed or changed: pub fn NextWrite::get(&self) -> u8"]
    );
    assert_eq!(
        breaks(released, &format!("{released}pub replink_x::Loan::B\n")),
        ["added to an exhaustive enum: pub NextWrite::B"]
    );
}
