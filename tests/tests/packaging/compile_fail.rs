//! What the types rule out does not compile, and for the reason that is meant: `snapshots/compile_fail.txt` has each error
//! with its place. `just compile-fail` accepts new ones.
//!
//! The compiler is called for each program alone, with libraries that cargo mostly has checked before.

use std::fmt::Write as _;
use std::fs;
use std::path::Path;
use std::process::Command;

use replink_tests::packages::{cargo, root};
use replink_tests::snapshot;
use serde_json::Value;

/// What the programs use. The last one needs the others.
const LIBRARIES: [&str; 3] = ["replink_frame", "replink_handshake", "replink_transport"];

/// The lines of JSON in what a command said.
fn messages(output: &[u8]) -> impl Iterator<Item = Value> {
    output.split(|byte| *byte == b'\n').filter_map(|line| serde_json::from_slice(line).ok())
}

/// Where the libraries are, as the compiler wants to be told.
fn libraries() -> Vec<String> {
    let checked =
        ["check", "--locked", "--all-features", "-p", "replink-transport", "--message-format", "json"];
    let mut arguments = Vec::new();
    for artifact in messages(&cargo(&checked).stdout) {
        let name = artifact["target"]["name"].as_str().unwrap_or_default();
        if let Some(file) = artifact["filenames"][0].as_str().filter(|_| LIBRARIES.contains(&name)) {
            let folder = Path::new(file).parent().unwrap().display();
            arguments.extend([format!("--extern={name}={file}"), format!("-Ldependency={folder}")]);
        }
    }
    assert_eq!(arguments.len(), 2 * LIBRARIES.len(), "{arguments:?}");
    arguments
}

/// Each error of a program: its line and column, its code, and what the compiler says of the program and of the place.
fn errors(program: &Path, libraries: &[String]) -> String {
    let mut rustc = Command::new("rustc");
    rustc.args([
        "--edition=2024",
        "--emit=metadata",
        "--error-format=json",
        "--out-dir",
        env!("CARGO_TARGET_TMPDIR"),
    ]);
    let output = rustc.args(libraries).arg(program).current_dir(root()).output().unwrap();
    let mut errors = String::new();
    for error in messages(&output.stderr).filter(|message| message["level"] == "error") {
        // One without a place says how many there were.
        for place in error["spans"].as_array().unwrap().iter().filter(|place| place["is_primary"] == true) {
            let said = [&error["code"]["code"], &error["message"], &place["label"]].map(Value::as_str);
            let said = said.into_iter().flatten().collect::<Vec<_>>().join(": ");
            writeln!(errors, "{}:{}: {said}", place["line_start"], place["column_start"]).unwrap();
        }
    }
    assert!(!output.status.success() && !errors.is_empty(), "{} compiles", program.display());
    errors
}

#[test]
fn what_must_not_compile() {
    let libraries = libraries();
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/packaging/compile_fail");
    let mut programs: Vec<_> = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).collect();
    programs.sort();
    let mut all = String::new();
    for program in programs {
        let name = program.file_stem().unwrap().display();
        write!(all, "[{name}]\n{}", errors(&program, &libraries)).unwrap();
    }
    snapshot::check("compile_fail.txt", &all);
}
