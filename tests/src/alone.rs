//! Tests that need a process to themselves: for its limits, its threads, its file descriptors or its network.

use std::net::SocketAddr;
use std::process::{Command, Stdio};
use std::{env, fs};

use socket2::{Domain, Socket, Type};

use crate::skipped::{pass_on, skipped};

/// Set in a process that runs one test alone.
const VARIABLE: &str = "REPLINK_TEST_ALONE";
/// Set where that process has a network of its own.
const OWN_NETWORK: &str = "REPLINK_TEST_OWN_NETWORK";

/// Runs `test` in a process of its own, with at most `files` open file descriptors: this very test
/// program, told to run only the test that is called `name`, which is the one that called this.
///
/// # Panics
///
/// When the test fails there.
pub fn alone(name: &str, files: Option<u32>, test: impl FnOnce()) {
    if is_alone(name) {
        return test();
    }
    let limit =
        files.map_or_else(|| "exec \"$@\"".to_owned(), |files| format!("ulimit -n {files}; exec \"$@\""));
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", &limit, "sh"]);
    run_alone(name, shell);
}

/// As [`alone`], in a network of the process's own, which has nothing but loopback, and with mounts of its own. Says so
/// and skips the test where there can be none.
///
/// # Panics
///
/// When the test fails there.
pub fn in_own_network(name: &str, test: impl FnOnce()) {
    const LOOPBACK_UP: [&str; 5] = ["ip", "link", "set", "lo", "up"];
    if is_alone(name) {
        assert!(Command::new(LOOPBACK_UP[0]).args(&LOOPBACK_UP[1..]).status().unwrap().success());
        return test();
    }
    let network = || {
        let mut unshare = Command::new("unshare");
        unshare.args(["--map-root-user", "--net", "--mount"]).env(OWN_NETWORK, "1");
        unshare
    };
    if !network().args(LOOPBACK_UP).output().is_ok_and(|output| output.status.success()) {
        return skipped("there can be no network namespace here (unshare, ip)");
    }
    run_alone(name, network());
}

/// From here on whoever dials `address`, where nobody listens, meets himself: there is no other port to dial from.
///
/// # Panics
///
/// Unless this runs [in a network of its own](in_own_network).
pub fn dial_only_from(address: SocketAddr) {
    assert!(env::var_os(OWN_NETWORK).is_some(), "the ports of the machine are not a test's to change");
    fs::write("/proc/sys/net/ipv4/ip_local_port_range", format!("{0} {0}", address.port())).unwrap();
}

/// Whether no connection is left at `address`, so that it can be listened on without reusing it.
pub fn is_free(address: SocketAddr) -> bool {
    Socket::new(Domain::for_address(address), Type::STREAM, None).unwrap().bind(&address.into()).is_ok()
}

/// Whether this is the process that runs only this test.
fn is_alone(name: &str) -> bool {
    env::var(VARIABLE).is_ok_and(|alone| alone == name)
}

/// This test program again, as arguments of `command`. What it says of tests that it skips is passed on.
fn run_alone(name: &str, mut command: Command) {
    let output = command
        .arg(env::current_exe().unwrap())
        .args([name, "--exact", "--include-ignored", "--test-threads=1", "--nocapture"])
        .env(VARIABLE, name)
        .stdin(Stdio::null())
        .output()
        .unwrap();
    let [out, error] = [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text));
    assert!(output.status.success(), "{name} fails alone:\n{out}{error}");
    assert!(out.contains("1 passed"), "there is no test {name}:\n{out}");
    pass_on(&error);
}
