//! Checks that each program in `compile_fail/` fails to compile, and for the intended reason.
//! `tests/integration/snapshots/compile_fail.txt` records every error with its line and column. `just
//! compile-fail` updates it.
//!
//! The test runs `rustc` on each program separately, against library metadata from `cargo check`, which is
//! usually cached.

use std::fmt::Write as _;
use std::fs;
use std::path::Path;
use std::process::Command;

use replink_tests::children::Guard;
use replink_tests::packages::{cargo, root};
use replink_tests::snapshot;
use serde_json::Value;

/// The crates that the programs use. The last one depends on the others.
const LIBRARIES: [&str; 3] = ["replink_frame", "replink_handshake", "replink_transport"];

/// Parses the JSON lines in a command's output.
fn messages(output: &[u8]) -> impl Iterator<Item = Value> {
    output.split(|byte| *byte == b'\n').filter_map(|line| serde_json::from_slice(line).ok())
}

/// Runs `cargo check` and returns the `rustc` arguments that locate the libraries.
fn libraries() -> Vec<String> {
    let checked =
        ["check", "--locked", "--all-features", "-p", "replink-transport", "--message-format", "json"];
    let (mut externs, mut folders) = (Vec::new(), Vec::new());
    for artifact in messages(&cargo(&checked).stdout) {
        let Some(file) = artifact["filenames"][0].as_str() else { continue };
        // Each crate has a directory of its own.
        folders.push(format!("-Ldependency={}", Path::new(file).parent().unwrap().display()));
        if let Some(name) = artifact["target"]["name"].as_str().filter(|name| LIBRARIES.contains(name)) {
            externs.push(format!("--extern={name}={file}"));
        }
    }
    assert_eq!(externs.len(), LIBRARIES.len(), "{externs:?}");
    [externs, folders].concat()
}

/// Compiles `program` and returns one line per error: line, column, code, message and span label.
fn errors(program: &Path, libraries: &[String]) -> String {
    let mut rustc = Command::new("rustc");
    rustc.args([
        "--edition=2024",
        "--emit=metadata",
        "--error-format=json",
        "--out-dir",
        env!("CARGO_TARGET_TMPDIR"),
    ]);
    let output = rustc.args(libraries).arg(program).current_dir(root()).output_guarded().unwrap();
    let mut errors = String::new();
    for error in messages(&output.stderr).filter(|message| message["level"] == "error") {
        // The final summary error has no span, so this skips it.
        for span in error["spans"].as_array().unwrap().iter().filter(|span| span["is_primary"] == true) {
            let text = [&error["code"]["code"], &error["message"], &span["label"]].map(Value::as_str);
            let text = text.into_iter().flatten().collect::<Vec<_>>().join(": ");
            writeln!(errors, "{}:{}: {text}", span["line_start"], span["column_start"]).unwrap();
        }
    }
    assert!(!output.status.success() && !errors.is_empty(), "{} compiles", program.display());
    assert!(!errors.contains("E0463"), "{} does not find its crates:\n{errors}", program.display());
    errors
}

#[test]
fn api_misuse_does_not_compile() {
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
