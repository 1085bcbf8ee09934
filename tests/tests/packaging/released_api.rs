//! Checks that a crate's API listing still contains every item that the released commits offered.
//!
//! A listing has one line per item, in the format of the `public-api` crate. Items may move between modules, so lines
//! are compared without module paths. The path under which each item was exported is checked separately.
//!
//! The hidden `internals` modules are exempt, apart from the types that the rest of the API re-exports or uses.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;

use replink_tests::packages::{root, run};

/// Hidden methods and macros through which our crates reach each other's internals. A listing does not say what is hidden,
/// so they and the internal types in their signatures would otherwise count as offered.
const BRIDGES: [&str; 6] = [
    "Group<D, S>::drive_roster_with<",
    "Handle<S>::attach_layer(",
    "Shard<D>::attach_layer(",
    "SimSocket::end(",
    "SimSocket::share(",
    "macro replink_openraft_core::define_",
];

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

/// The listing of each package, by the package's name.
pub(crate) type Listings = BTreeMap<String, String>;

/// Panics if `current` breaks a program written against one of the [`releases`].
pub(crate) fn check(current: &Listings) {
    let mut found = Vec::new();
    for release in releases() {
        let breaks = all_breaks(&released_listings(release), current);
        found.extend(breaks.iter().map(|line| format!("{release}: {line}")));
    }
    assert!(found.is_empty(), "the released API is broken:\n{}", found.join("\n"));
}

/// Returns the commits whose listings are compared. The first one passed this check against the release before it.
fn releases() -> Vec<&'static str> {
    let rows = include_str!("../../compat/releases.txt").lines().filter(|line| !line.starts_with('#'));
    let stable = rows.skip_while(|row| !row.contains("stable-api"));
    let commits: Vec<&str> = stable.filter_map(|row| row.split_whitespace().next()).collect();
    assert!(!commits.is_empty(), "no release has the capability `stable-api`");
    commits
}

fn released_listings(release: &str) -> Listings {
    let git = |arguments: &[&str]| {
        String::from_utf8(run(Command::new("git").current_dir(root()).args(arguments)).stdout).unwrap()
    };
    let directory = format!("{release}:tests/snapshots/public-api");
    let mut listings = Listings::new();
    for file in git(&["ls-tree", "--name-only", &directory]).lines() {
        let package = file.strip_suffix(".txt").unwrap();
        listings.insert(package.to_owned(), git(&["show", &format!("{directory}/{file}")]));
    }
    listings
}

fn all_breaks(released: &Listings, current: &Listings) -> Vec<String> {
    // Today's internals are removed too, so that none can stand in for an offered item of the same name.
    let current = without_internals(current);
    let all: String = current.values().map(String::as_str).collect();
    let mut found = Vec::new();
    for (package, released) in without_internals(released) {
        let listing = current.get(&package).map_or("", String::as_str);
        let breaks = breaks(&released, &with_reexported_items(listing, &all));
        found.extend(breaks.iter().map(|line| format!("{package}: {line}")));
    }
    found
}

/// Removes the [`BRIDGES`], and each line that names an item of an `internals` module, unless that item is an
/// [exposed type](exposed_types) or belongs to one.
///
/// A type that its own crate re-exports is listed again under the offered path, so those lines stay.
pub(crate) fn without_internals(listings: &Listings) -> Listings {
    let lines: Vec<&str> = listings.values().flat_map(|listing| listing.lines()).collect();
    let exposed = exposed_types(&lines);
    let is_offered_path = |path: &str| !is_internal(path) || exposed.contains(item_name(path));
    let is_offered = |line: &&str| !is_bridge(line) && own_paths(line).all(is_offered_path);
    let offered = |listing: &str| listing.lines().filter(is_offered).flat_map(|line| [line, "\n"]).collect();
    listings.iter().map(|(package, listing)| (package.clone(), offered(listing))).collect()
}

/// Returns the names of the internal types that another crate re-exports, that an offered declaration uses, or that a
/// member of such a type uses.
fn exposed_types<'a>(lines: &[&'a str]) -> BTreeSet<&'a str> {
    let mut exposed = reexported_internals(lines);
    let declarations: Vec<&str> =
        lines.iter().copied().filter(|line| line.contains("pub ") && !is_bridge(line)).collect();
    loop {
        let count = exposed.len();
        for line in &declarations {
            let mut paths = own_paths(line);
            let Some(declared) = paths.next() else { continue };
            if !is_internal(declared) || exposed.contains(item_name(declared)) {
                exposed.extend(paths.filter(|path| is_internal(path)).map(item_name));
            }
        }
        if exposed.len() == count {
            return exposed;
        }
    }
}

/// Returns the names that a `pub use` line offers, and that no crate declares outside its internals. Such a line does not
/// say where the item comes from.
fn reexported_internals<'a>(lines: &[&'a str]) -> BTreeSet<&'a str> {
    let mut reexported = BTreeSet::new();
    let mut declared = BTreeSet::new();
    for line in lines {
        let Some(path) = exported_path(line) else { continue };
        if line.starts_with("pub use ") {
            reexported.insert(item_name(path));
        } else {
            declared.insert(item_name(path));
        }
    }
    &reexported - &declared
}

/// Returns the paths in `line` that lead into one of our crates.
fn own_paths(line: &str) -> impl Iterator<Item = &str> {
    line.split(|c| !is_in_path(c)).filter(|path| path.starts_with("replink_"))
}

fn is_bridge(line: &str) -> bool {
    BRIDGES.iter().any(|bridge| line.contains(bridge))
}

fn is_internal(path: &str) -> bool {
    path.split("::").any(|segment| segment == "internals")
}

/// Turns both `a::b::Type` and `a::b::Type::method` into `Type`.
fn item_name(path: &str) -> &str {
    without_modules(path).split(':').next().unwrap()
}

/// Adds the lines of `all` that describe an item which `listing` re-exports. A listing only names such an item.
fn with_reexported_items(listing: &str, all: &str) -> String {
    let reexported: BTreeSet<&str> =
        listing.lines().filter_map(|line| line.strip_prefix("pub use ")).map(without_modules).collect();
    let describes = |line: &&str| {
        let line = signature(line);
        // A member follows a type, its bounds follow a trait, and its parameters follow a function.
        let continues = |name| ["::", ": ", "("].iter().any(|next| line.contains(&format!(" {name}{next}")));
        reexported.iter().any(|name| line.ends_with(&format!(" {name}")) || continues(name))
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
    with_sorted_auto_bounds(pieces.collect())
}

/// Rustdoc orders the bounds of `Send` and `Sync` by how deeply the private fields are nested.
fn with_sorted_auto_bounds(line: String) -> String {
    let is_auto_trait = line.contains(" Send for ") || line.contains(" Sync for ");
    let Some((head, bounds)) = line.split_once(" where ").filter(|_| is_auto_trait) else { return line };
    let mut bounds: Vec<&str> = bounds.split(", ").collect();
    bounds.sort_unstable();
    format!("{head} where {}", bounds.join(", "))
}

/// Returns the path of the module, type, constant or free function that `line` declares, unless that path is internal.
fn exported_path(line: &str) -> Option<&str> {
    let rest = &line[line.find("pub ")?..];
    let path = rest[rest.find(" replink_")? + 1..].split(|c| !is_in_path(c)).next()?.trim_end_matches(':');
    let is_member = without_modules(path).contains("::") || rest.contains(">::");
    (!is_member && !is_internal(path)).then_some(path)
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

/// Compares two versions of a workspace. Each string is the listing of one package.
fn breaks_between(released: &[&str], current: &[&str]) -> Vec<String> {
    let listings = |texts: &[&str]| {
        let packages = ["x", "y"].map(str::to_owned);
        packages.into_iter().zip(texts.iter().map(|&text| text.to_owned())).collect()
    };
    all_breaks(&listings(released), &listings(current))
}

#[test]
fn internals_and_the_bridges_to_them_may_change() {
    let released = "\
pub mod replink_x::internals
pub enum replink_x::internals::Mode
pub replink_x::internals::Mode::A
impl core::marker::Send for replink_x::internals::Mode
pub fn replink_x::membership::internals::call(replink_x::internals::Mode)
pub fn replink_x::Handle<S>::attach_layer(&self) -> replink_x::internals::Mode
pub fn replink_x::Group<D, S>::drive_roster_with<C>(&self, replink_x::private::Overrides)
pub macro replink_openraft_core::define_group!
";
    assert_eq!(breaks_between(&[released], &[""]), [""; 0]);
    assert_eq!(
        breaks_between(&[released], &[&format!("{released}pub replink_x::internals::Mode::B\n")]),
        [""; 0]
    );
}

#[test]
fn a_reexported_internal_type_may_move_but_not_change() {
    let released = "\
pub struct replink_x::internals::a::Class
pub struct replink_x::Class
pub fn replink_x::Class::get(&self) -> u8
impl core::marker::Copy for replink_x::Class
";
    assert_eq!(breaks_between(&[released], &[&released.replace("::a::", "::b::")]), [""; 0]);
    assert_eq!(
        breaks_between(&[released], &[&released.replace("Copy", "Sync")]),
        ["x: removed or changed: impl Copy for Class"]
    );
    let hidden = released.replace("x::Class", "x::internals::a::Class");
    let found = breaks_between(&[released], &[&hidden]);
    assert!(found.contains(&"x: no longer exported: replink_x::Class".to_owned()), "{found:?}");
}

#[test]
fn an_internal_type_that_the_offered_api_uses_may_move_but_not_change() {
    let released = "\
pub struct replink_x::internals::a::Inner
pub fn replink_x::internals::a::Inner::get(&self) -> u8
impl core::marker::Copy for replink_x::internals::a::Inner
pub struct replink_x::internals::a::Outer
pub replink_x::internals::a::Outer::inner: replink_x::internals::a::Inner
pub fn replink_x::open() -> replink_x::internals::a::Outer
";
    assert_eq!(breaks_between(&[released], &[&released.replace("::a::", "::b::")]), [""; 0]);
    assert_eq!(
        breaks_between(&[released], &[&released.replace("u8", "u16").replace("Copy", "Sync")]),
        [
            "x: removed or changed: impl Copy for Inner",
            "x: removed or changed: pub fn Inner::get(&self) -> u8"
        ]
    );
}

#[test]
fn an_internal_type_that_another_crate_reexports_may_not_change() {
    let internals = "pub enum replink_x::internals::Kind\npub replink_x::internals::Kind::A\n";
    let reexport = "pub use replink_y::Kind\n";
    assert_eq!(
        breaks_between(&[internals, reexport], &[&internals.replace("::A", "::B"), reexport]),
        ["x: removed or changed: pub Kind::A", "x: added to an exhaustive enum: pub Kind::B"]
    );
}

#[test]
fn an_internal_type_is_not_mistaken_for_an_offered_one_of_the_same_name() {
    let offered = "pub enum replink_x::Reply\npub replink_x::Reply::A\n";
    let internal = offered.replace("x::", "x::internals::");
    let reexport = "pub use replink_y::Reply\n";
    let with_other_variant = format!("{offered}{}", internal.replace("::A", "::B"));
    assert_eq!(breaks_between(&[offered, reexport], &[&with_other_variant, reexport]), [""; 0]);
    assert_eq!(
        breaks_between(&[offered], &[&format!("pub enum replink_x::Reply\n{internal}")]),
        ["x: removed or changed: pub Reply::A"]
    );
}

#[test]
fn the_releases_offer_class_and_sim_socket_but_no_other_internal_type() {
    for release in releases() {
        let offered: String = without_internals(&released_listings(release)).into_values().collect();
        assert_eq!(offered.lines().find(|line| own_paths(line).any(is_internal)), None);
        assert!(offered.contains("pub fn replink_sim::SimSocket::peer_address("));
        assert!(release == releases()[0] || offered.contains("pub replink_requests::Class::Urgent"));
    }
}
