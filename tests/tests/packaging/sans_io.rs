//! The part of the transport that knows no socket, no file and no clock stands alone: it compiles without any
//! feature, and drags nothing of an operating system along.

use std::collections::BTreeSet;
use std::process::{Command, Output};

/// All that the pure part is made of, with what those need in turn. What is new here is argued for in
/// docs/decisions/0002-dependencies.md.
const PURE: [&str; 26] = [
    "aegis",
    "arrayvec",
    "blake3",
    "bytes",
    "cfg-if",
    "constant_time_eq",
    "cpufeatures",
    "curve25519-dalek",
    "curve25519-dalek-derive",
    "ipnet",
    "proc-macro2",
    "quote",
    "rand_core",
    "replink-frame",
    "replink-handshake",
    "replink-transport",
    "softaes",
    "subtle",
    "syn",
    "thiserror",
    "thiserror-impl",
    "unicode-ident",
    "x25519-dalek",
    "zerocopy",
    "zerocopy-derive",
    "zeroize",
];

/// What would tie it to a system, or to a way of configuring and logging.
const OF_A_SYSTEM: [&str; 9] =
    ["getrandom", "io-uring", "libc", "mio", "rand", "rustix", "socket2", "toml", "tracing"];

fn cargo(package: &str, arguments: &[&str]) -> Output {
    let root = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
    let mut cargo = Command::new(env!("CARGO"));
    cargo.current_dir(root).args(arguments).args(["-p", package, "--no-default-features"]);
    let output = cargo.args(["--offline", "--locked"]).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    output
}

#[test]
fn it_depends_on_nothing_of_a_system() {
    has_only("replink-transport", &BTreeSet::from(PURE));
}

#[test]
fn what_is_on_top_of_it_brings_nothing_of_a_system_either() {
    has_only("replink-requests", &PURE.into_iter().chain(["replink-requests"]).collect());
}

fn has_only(package: &str, expected: &BTreeSet<&str>) {
    // Of one target, whatever this machine is: elsewhere blake3 asks the system what the processor can do.
    let target = "x86_64-unknown-linux-gnu";
    let output = cargo(package, &["tree", "-e", "normal", "--prefix", "none", "--target", target]);
    let tree = String::from_utf8(output.stdout).unwrap();
    let found: BTreeSet<&str> = tree.lines().filter_map(|line| line.split(' ').next()).collect();
    let of_a_system: Vec<_> = OF_A_SYSTEM.iter().filter(|name| found.contains(*name)).collect();
    assert!(of_a_system.is_empty(), "{of_a_system:?} in\n{tree}");
    assert_eq!(&found, expected, "\n{tree}");
}

#[test]
fn it_compiles_alone() {
    cargo("replink-transport", &["check", "--quiet"]);
}
