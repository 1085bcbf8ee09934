//! Checks that a secret passed in an environment variable leaves no trace in memory once it is taken and
//! dropped.
//!
//! This binary has no test harness. The harness would start a thread, and `TakenVariable::take` requires a
//! single-threaded process.
#![cfg_attr(not(target_os = "linux"), allow(unused))]
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

#[cfg(target_os = "linux")]
mod wiping {
    pub(super) mod oracle;
    pub(super) mod scan;
    #[allow(dead_code, reason = "another test uses the rest")]
    pub(super) mod sources;
}

/// The variable that names the secret's folder. It is set only in the child process that receives the secret.
const FOLDER: &str = "REPLINK_TEST_FOLDER";

#[cfg(not(target_os = "linux"))]
fn main() {}

#[cfg(target_os = "linux")]
fn main() {
    let taken = replink_transport::config::TakenVariable::take();
    if wiping::oracle::run_if_asked() {
        return;
    }
    if let Some(folder) = std::env::var_os(FOLDER) {
        return nothing_is_left(taken.unwrap(), folder.as_ref());
    }
    // A shell generates the secret and runs this program again with it, so the parent never sees it.
    let folder = tempfile::tempdir().unwrap();
    let prepare = format!(
        "head -c 36 /dev/urandom | base64 > \"$1/cluster.key\"\n{FOLDER}=$1 {}=$(cat \"$1/cluster.key\") exec \"$2\"",
        replink_transport::config::SECRET_VARIABLE
    );
    let mut shell = std::process::Command::new("/bin/sh");
    shell.args(["-c", &prepare, "sh"]).arg(folder.path()).arg(std::env::current_exe().unwrap());
    assert!(
        replink_tests::children::Guard::status_guarded(&mut shell).unwrap().success(),
        "the child process that holds the secret failed"
    );
}

/// Checks that the secret is gone from the environment block and the stack too, so no child can inherit it.
#[cfg(target_os = "linux")]
fn nothing_is_left(taken: replink_transport::config::TakenVariable, folder: &std::path::Path) {
    use replink_transport::config::{Config, SECRET_VARIABLE, TakenVariable};
    use wiping::{oracle, scan::Scanner, sources};

    let scanner = Scanner::start();
    assert!(TakenVariable::take().is_err(), "another thread may be reading the environment");
    sources::write_others(folder);
    let patterns = oracle::ask(folder, "source");
    let names =
        |found: Vec<_>| found.into_iter().map(|found: wiping::scan::Found| found.name).collect::<Vec<_>>();
    assert_eq!(
        names(scanner.find(&patterns)),
        ["secret", "secret"],
        "exactly one copy (two halves) exists while the variable is held"
    );
    for _ in 0..2 {
        let config = Config::load_with(folder.join("environment.toml"), &taken).unwrap();
        assert!(config.auth.keys.is_some(), "every load must find the secret");
    }
    assert_eq!(format!("{taken:?}"), "TakenVariable { is_set: true }");
    assert!(std::env::var_os(SECRET_VARIABLE).is_none());
    let block = std::fs::read("/proc/self/environ").unwrap();
    let entry = format!("{SECRET_VARIABLE}=").into_bytes();
    let entries: Vec<_> =
        block.split(|&byte| byte == 0).filter(|variable| variable.starts_with(&entry)).collect();
    assert_eq!(entries, [&entry], "only the variable's name remains");
    drop(taken);
    let left = scanner.find(&patterns);
    assert!(left.is_empty(), "{left:#?}");
}
