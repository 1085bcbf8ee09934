//! Checks conventions of the source tree: where unsafe code may appear, protocol rule citations, import
//! cycles and committed binary files.
#![allow(
    clippy::unwrap_used,
    clippy::print_stderr,
    reason = "tests fail by panicking, and report when they are skipped"
)]

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use replink_tests::children::Guard;
use replink_tests::packages::root;
use replink_tests::rules;
use replink_tests::skip::skipped;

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

/// Maps each top-level module of a crate to the other top-level modules that it imports.
fn imports_between_modules(crate_root: &Path) -> BTreeMap<String, BTreeSet<String>> {
    let files = files_with_extension(crate_root, "rs");
    let module_of = |path: &Path| {
        let below = path.strip_prefix(crate_root).unwrap().with_extension("");
        below.iter().next().unwrap().to_str().unwrap().to_owned()
    };
    let modules: BTreeSet<String> = files.iter().map(|path| module_of(path)).collect();
    assert!(modules.len() > 10, "too few modules: is the path wrong?");
    let whole = without_comments(&fs::read_to_string(crate_root.join("lib.rs")).unwrap());
    // Map each name that the crate root re-exports to its module.
    let mut exported = BTreeMap::new();
    for item in whole.split("pub use ").skip(1).filter_map(|rest| rest.split_once(';')) {
        if let Some((module, names)) = item.0.split_once("::").filter(|(module, _)| modules.contains(*module))
        {
            exported.extend(words(names).map(|name| (name.to_owned(), module.to_owned())));
        }
    }
    let mut imports: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for path in files.iter().filter(|path| !path.ends_with("lib.rs") && !path.ends_with("tests.rs")) {
        let (module, text) = (module_of(path), without_comments(&fs::read_to_string(path).unwrap()));
        let text = text.split("#[cfg(test)]\nmod tests").next().unwrap();
        for rest in text.split("crate::").skip(1) {
            for name in first_names(rest) {
                let target = modules.get(name).or_else(|| exported.get(name));
                if let Some(target) = target.filter(|target| **target != module) {
                    imports.entry(module.clone()).or_default().insert(target.clone());
                }
            }
        }
    }
    imports
}

/// Returns the first segment of the path that follows `crate::`, or of each path in a braced list.
fn first_names(rest: &str) -> Vec<&str> {
    let Some(list) = rest.strip_prefix('{') else { return words(rest).take(1).collect() };
    let (mut names, mut depth, mut start) = (Vec::new(), 0, 0);
    for (at, char) in list.char_indices() {
        match char {
            '{' => depth += 1,
            ',' | '}' if depth == 0 => {
                names.extend(words(&list[start..at]).next());
                start = at + 1;
                if char == '}' {
                    break;
                }
            }
            '}' => depth -= 1,
            _ => {}
        }
    }
    names
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_').filter(|word| !word.is_empty())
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
    assert_eq!(first_names("gate::{Terms, Gate};"), ["gate"]);
    assert_eq!(
        first_names("{Endpoint, mesh::{self, Role}, gate::Terms}; more"),
        ["Endpoint", "mesh", "gate"]
    );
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

/// Catches profiles, databases and executables that were committed by accident.
#[test]
#[ignore = "needs git: .ci/run full runs it"]
fn committed_files_are_text_except_corpora_fixtures_and_images() {
    let listed = Command::new("git").arg("-C").arg(root()).args(["ls-files", "-z"]).output_guarded();
    let listed = listed.map(|output| String::from_utf8(output.stdout).unwrap()).unwrap_or_default();
    if listed.is_empty() {
        return skipped("needs git and a checkout");
    }
    let may_be_binary = |file: &str| {
        ["fuzz/corpus/", "tests/compat/fixtures/"].iter().any(|folder| file.starts_with(folder))
            || Path::new(file).extension().is_some_and(|extension| extension == "png")
    };
    for file in listed.split('\0').filter(|file| !file.is_empty() && !may_be_binary(file)) {
        // Git also lists files whose deletion is not yet committed.
        let Ok(content) = fs::read(root().join(file)) else { continue };
        assert!(String::from_utf8(content).is_ok(), "{file} is not UTF-8 text");
    }
}
