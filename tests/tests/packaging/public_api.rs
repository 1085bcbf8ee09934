//! What the libraries offer is in `snapshots/public-api`, a file for each, so that a change shows in review and is
//! taken for what it is: `just public-api` accepts it.
#![allow(
    clippy::unwrap_used,
    clippy::print_stdout,
    reason = "tests fail by panicking, and say what they left out"
)]

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use replink_tests::packages::{Published, metadata, published, root, run};
use replink_tests::{rules, snapshot};
use serde_json::Value;

/// Traits that nearly every type has, and that nobody implements by hand or relies on.
const OMITTED: [&str; 4] = [
    "impl core::marker::Freeze for ",
    "impl core::marker::Unpin for ",
    "impl core::panic::unwind_safe::RefUnwindSafe for ",
    "impl core::panic::unwind_safe::UnwindSafe for ",
];

/// The format that it is read from differs from compiler to compiler, and so do the names of things.
fn has_pinned_compiler() -> bool {
    let pinned = fs::read_to_string(root().join("rust-toolchain.toml")).unwrap();
    let pinned = pinned.split("channel = \"").nth(1).and_then(|rest| rest.split('"').next()).unwrap();
    let found = run(Command::new("rustc").arg("--version"));
    String::from_utf8(found.stdout).unwrap().split(' ').nth(1) == Some(pinned)
}

/// A `rustdoc` that writes JSON, which the stable one does not by itself. Only it is told so: what it needs is not built
/// anew for that.
fn rustdoc() -> PathBuf {
    let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join("rustdoc-for-json");
    fs::write(&path, "#!/bin/sh\nRUSTC_BOOTSTRAP=1 exec rustdoc \"$@\"\n").unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
    path
}

#[test]
fn what_the_libraries_offer_is_known() {
    if !has_pinned_compiler() {
        println!("another compiler than rust-toolchain.toml says; left out");
        return;
    }
    let rustdoc = rustdoc();
    let target = metadata(&["--no-deps"])["target_directory"].as_str().unwrap().to_owned();
    for package in published().into_iter().filter(Published::is_library) {
        let name = &package.name;
        let mut cargo = Command::new(env!("CARGO"));
        cargo.args(["rustdoc", "--quiet", "--offline", "--locked", "--all-features", "--lib", "-p", name]);
        cargo.args(["--", "-Z", "unstable-options", "--output-format", "json"]);
        run(cargo.env("RUSTDOC", &rustdoc));
        let json = Path::new(&target).join(format!("doc/{}.json", name.replace('-', "_")));
        let offered = public_api::Builder::from_rustdoc_json(&json).omit_blanket_impls(true).build().unwrap();
        let lines = offered.items().map(|item| format!("{item}\n"));
        let lines = lines.filter(|line| !OMITTED.iter().any(|omitted| line.contains(omitted)));
        snapshot::check(&format!("public-api/{name}.txt"), &lines.collect::<String>());
        check_rules(name, &serde_json::from_slice(&fs::read(json).unwrap()).unwrap());
    }
}

/// Whoever reads of a rule in the documentation gets to its text with a click.
fn check_rules(package: &str, documentation: &Value) {
    let protocol = fs::read_to_string(root().join("docs/internals/protocol.md")).unwrap();
    for item in documentation["index"].as_object().unwrap().values().filter(|item| item["crate_id"] == 0) {
        let text = item["docs"].as_str().unwrap_or_default();
        if text == protocol.trim_end() {
            continue; // the rules themselves
        }
        for prose in text.split("```").step_by(2) {
            for (at, rule) in rules::cited(prose) {
                let anchor = rule.to_lowercase();
                let link = prose[at..].split(')').next().unwrap();
                let is_link = link.ends_with(&format!("protocol#{anchor}"));
                assert!(is_link, "{package}: {} names {rule} without a link to it", item["name"]);
                let has_anchor = protocol.contains(&format!("<a id=\"{anchor}\"></a>**{rule}"));
                assert!(has_anchor, "{rule} has no anchor in docs/internals/protocol.md");
            }
        }
    }
}
