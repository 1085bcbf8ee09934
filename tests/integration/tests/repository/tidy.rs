//! Checks conventions of the source tree: where unsafe code may appear, protocol rule citations and import
//! cycles.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use replink_tests::packages::root;
use replink_tests::rules;

use crate::documents::files_with_extension;

fn sources() -> Vec<(PathBuf, String)> {
    let files = files_with_extension(&root().join("crates"), "rs");
    assert!(files.len() > 50, "too few source files: is the path wrong?");
    files.into_iter().map(|path| (path.clone(), fs::read_to_string(path).unwrap())).collect()
}

#[test]
fn unsafe_code_is_confined_to_sys_and_the_c_api() {
    for (path, text) in sources() {
        // Unsafe code is allowed in `sys` modules, which make system calls, and in the C API crate and its
        // tests.
        let unsafe_allowed = path.components().any(|part| part.as_os_str() == "sys")
            || path.starts_with(root().join("crates/c"));
        let blocks = text.matches("unsafe {").count() + text.matches("unsafe fn").count();
        let implementations = text.matches("unsafe impl").count();
        assert!(blocks + implementations == 0 || unsafe_allowed, "{} has unsafe code", path.display());
        // Exported C functions are unsafe because they take pointers, which must be null or valid. Their
        // comments in the C header describe those pointers.
        let called_by_c = text.matches("pub unsafe extern \"C\" fn").count();
        assert_eq!(
            called_by_c,
            text.matches("#[unsafe(no_mangle)]\npub unsafe").count(),
            "{}",
            path.display()
        );
    }
}

#[test]
fn a_citation_has_a_prefix_of_the_protocol_and_any_number() {
    let found: Vec<_> = rules::cited("H-7, I-99 (M-300), but not UTF-8 or I-frame").collect();
    assert_eq!(found, [(0, "H-7"), (5, "I-99"), (11, "M-300")]);
}

/// Every rule that the code cites must exist in the protocol, and every rule in the protocol must be cited.
#[test]
fn code_and_protocol_cite_the_same_rules() {
    let rules_in = |text: &str| rules::cited(text).map(|(_, rule)| rule.to_owned()).collect::<Vec<_>>();
    let protocol: Vec<String> = rules::defined().map(str::to_owned).collect();
    for rule in rules_in(&rules::PROTOCOL) {
        assert!(protocol.contains(&rule), "the protocol cites {rule}, but does not define it");
    }
    let mut cited = Vec::new();
    for (path, text) in sources() {
        for rule in rules_in(&text) {
            assert!(
                protocol.contains(&rule),
                "{} cites {rule}, which is not in the protocol",
                path.display()
            );
            cited.push(rule);
        }
    }
    for rule in &protocol {
        assert!(cited.contains(rule), "no code cites {rule}");
    }
}

/// Without cycles, a reader of one module needs to know only the modules that it imports.
#[test]
fn transport_modules_have_no_import_cycles() {
    let imports = imports_between_modules(&root().join("crates/transport/src"));
    let cycle = imports.keys().find_map(|from| cycle_from(from, &imports));
    assert_eq!(cycle, None, "these modules form an import cycle");
}

/// The code without I/O must compile, and be read, without the rest.
#[test]
fn proto_imports_from_no_other_directory() {
    let crate_root = root().join("crates/transport/src");
    let is_in_proto = |module: &str| module.starts_with("proto::");
    let imports = imports_between_modules(&crate_root);
    assert!(imports.keys().any(|module| is_in_proto(module)), "found no import in `proto`");
    for (module, targets) in imports.iter().filter(|(module, _)| is_in_proto(module)) {
        for target in targets.iter().filter(|target| !is_in_proto(target)) {
            assert!(crate_root.join(format!("{target}.rs")).is_file(), "{module} imports {target}");
        }
    }
}

/// The directories that only group modules. Their children count as modules of the crate.
const LAYERS: [&str; 2] = ["os", "proto"];

/// Returns the module that a path within the crate belongs to.
fn module_of<'a>(segments: impl IntoIterator<Item = &'a str>) -> String {
    let mut segments = segments.into_iter();
    let first = segments.next().unwrap_or_default();
    match segments.next() {
        Some(second) if LAYERS.contains(&first) => format!("{first}::{second}"),
        _ => first.to_owned(),
    }
}

/// Maps each module of a crate to the other modules that it imports.
fn imports_between_modules(crate_root: &Path) -> BTreeMap<String, BTreeSet<String>> {
    let files = files_with_extension(crate_root, "rs");
    let module_of_file = |path: &Path| {
        let below = path.strip_prefix(crate_root).unwrap().with_extension("");
        module_of(below.iter().map(|segment| segment.to_str().unwrap()))
    };
    let modules: BTreeSet<String> = files.iter().map(|path| module_of_file(path)).collect();
    assert!(modules.len() > 10, "too few modules: is the path wrong?");

    // A path may lead through a re-export of the crate's root, and that one through another.
    let whole = without_comments(&fs::read_to_string(crate_root.join("lib.rs")).unwrap());
    let reexports: Vec<String> = whole.split("pub use ").skip(1).flat_map(paths).collect();
    let resolve = |mut path: String| loop {
        let module = module_of(path.split("::"));
        if modules.contains(&module) {
            return Some(module);
        }
        path.clone_from(reexports.iter().find(|reexport| reexport.ends_with(&format!("::{module}")))?);
    };

    let mut imports: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for path in files.iter().filter(|path| !path.ends_with("lib.rs") && !path.ends_with("tests.rs")) {
        let module = module_of_file(path);
        let text = without_comments(&fs::read_to_string(path).unwrap());
        let text = text.split("#[cfg(test)]\nmod tests").next().unwrap();
        let targets = text.split("crate::").skip(1).flat_map(paths).filter_map(resolve);
        for target in targets.filter(|target| *target != module) {
            imports.entry(module.clone()).or_default().insert(target);
        }
    }
    imports
}

/// Returns the path with which `text` begins, or each of the paths if it has a braced list.
fn paths(text: &str) -> Vec<String> {
    let text = text.trim_start();
    let end = text.find(|c: char| !c.is_ascii_alphanumeric() && c != '_' && c != ':').unwrap_or(text.len());
    let (prefix, rest) = text.split_at(end);
    let Some(list) = rest.strip_prefix('{') else { return vec![prefix.to_owned()] };
    let mut found = Vec::new();
    let mut depth = 0;
    let mut start = 0;
    for (at, char) in list.char_indices() {
        match char {
            '{' => depth += 1,
            ',' | '}' if depth == 0 => {
                let items = paths(&list[start..at]).into_iter().filter(|item| !item.is_empty());
                found.extend(items.map(|item| format!("{prefix}{item}")));
                start = at + 1;
                if char == '}' {
                    break;
                }
            }
            '}' => depth -= 1,
            _ => {}
        }
    }
    found
}

fn without_comments(text: &str) -> String {
    let code = |line: &str| line.split("//").next().unwrap_or_default().to_owned() + "\n";
    text.lines().map(code).collect()
}

/// Returns a path of imports from `start` back to itself, if there is one.
fn cycle_from(start: &str, imports: &BTreeMap<String, BTreeSet<String>>) -> Option<Vec<String>> {
    let mut paths = vec![vec![start.to_owned()]];
    let mut seen = BTreeSet::new();
    while let Some(path) = paths.pop() {
        for next in imports.get(path.last()?).into_iter().flatten() {
            let longer: Vec<_> = path.iter().chain([next]).cloned().collect();
            if next == start {
                return Some(longer);
            }
            if seen.insert(next.clone()) {
                paths.push(longer);
            }
        }
    }
    None
}

/// Tests the helpers of the import cycle check.
#[test]
fn cycle_detection_works() {
    assert_eq!(paths("gate::{Terms, Gate};"), ["gate::Terms", "gate::Gate"]);
    assert_eq!(
        paths("{Endpoint, mesh::{self, Role}, gate::Terms,\n}; more"),
        ["Endpoint", "mesh::self", "mesh::Role", "gate::Terms"]
    );
    assert_eq!(module_of(["proto", "mesh", "link"]), "proto::mesh");
    assert_eq!(module_of(["node", "link"]), "node");
    let graph = |edges: &[(&str, &str)]| {
        let mut imports: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        for (from, to) in edges {
            imports.entry((*from).to_owned()).or_default().insert((*to).to_owned());
        }
        imports
    };
    let tree = graph(&[("a", "b"), ("a", "c"), ("b", "d"), ("c", "d")]);
    assert_eq!(cycle_from("a", &tree), None);
    let cycle = graph(&[("a", "b"), ("b", "c"), ("c", "b")]);
    assert_eq!(cycle_from("a", &cycle), None, "`a` is not part of the cycle");
    assert_eq!(cycle_from("b", &cycle).unwrap(), ["b", "c", "b"]);
}
