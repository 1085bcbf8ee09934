//! Reports tests that are skipped because the machine lacks something that they need.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::io::{ErrorKind, Write, stderr};
use std::net::{Ipv4Addr, UdpSocket};
use std::sync::Mutex;
use std::{env, thread};

/// The prefix of a line that reports a skipped test.
const PREFIX: &str = "skipped: ";

/// The lines printed so far, to suppress duplicates.
static PRINTED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

/// Reports that the current test is skipped, and why. Writes directly to stderr, because the test harness
/// hides the captured output of a passing test.
pub fn skipped(why: impl Display) {
    let thread = thread::current();
    let test = thread.name().unwrap_or_default();
    pass_on(&format!("{PREFIX}{test}: {why}"));
}

/// Returns whether all of these programs are on `PATH`. If not, reports the current test as skipped.
pub fn has_programs(programs: &[&str]) -> bool {
    let path = env::var_os("PATH").unwrap_or_default();
    let is_installed = |program| env::split_paths(&path).any(|folder| folder.join(program).is_file());
    let missing = programs.iter().find(|&program| !is_installed(program));
    if let Some(program) = missing {
        skipped(format_args!("{program} is not installed"));
    }
    missing.is_none()
}

/// Returns whether all of 127.0.0.0/24 is local, as on Linux. If not, reports the current test as skipped.
pub fn has_other_loopback_addresses() -> bool {
    let has_all = (2..=254).all(is_local);
    if !has_all {
        skipped("needs loopback addresses other than 127.0.0.1");
    }
    has_all
}

/// Returns `host` if 127.0.0.`host` is local, and otherwise 1. This is for a test that checks more with
/// another source address, but need not be skipped without one.
pub fn local_host_or_1(host: u8) -> u8 {
    if is_local(host) { host } else { 1 }
}

/// Returns whether this machine has the address 127.0.0.`host`. macOS has only 127.0.0.1 by default.
fn is_local(host: u8) -> bool {
    let bound = UdpSocket::bind((Ipv4Addr::new(127, 0, 0, host), 0));
    !bound.is_err_and(|error| error.kind() == ErrorKind::AddrNotAvailable)
}

/// Prints each line of `log` that reports a skipped test, once. Also used for the output of child test
/// processes.
pub fn pass_on(log: &str) {
    for line in log.lines().filter(|line| line.starts_with(PREFIX)) {
        if PRINTED.lock().unwrap().insert(line.to_owned()) {
            let _ = stderr().write_all(format!("{line}\n").as_bytes());
        }
    }
}
