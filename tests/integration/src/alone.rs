//! Runs a test in a process of its own, so that it can change or count limits, threads, descriptors or the
//! network.

use std::net::SocketAddr;
use std::process::{Command, Stdio};
use std::{env, fs, thread};

use socket2::{Domain, Socket, Type};

use crate::children::Guard;
use crate::skip::{pass_on, skipped};

/// Holds the test's name in a child process that runs only that test.
const VARIABLE: &str = "REPLINK_TEST_ALONE";
/// Set if that child process also has its own network namespace.
const OWN_NETWORK: &str = "REPLINK_TEST_OWN_NETWORK";

/// Runs `test` in a child process with at most `files` open descriptors.
///
/// The child is this test binary, filtered to the calling test. Call this from the test's own thread.
///
/// # Panics
///
/// If the test fails in the child.
pub fn alone(files: Option<u32>, test: impl FnOnce()) {
    if is_child() {
        return test();
    }
    let limit =
        files.map_or_else(|| "exec \"$@\"".to_owned(), |files| format!("ulimit -n {files}; exec \"$@\""));
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", &limit, "sh"]);
    run_child(shell);
}

/// Like [`alone`], but the child has its own mounts and its own network, which contains only loopback.
///
/// Reports the test as skipped if the machine does not allow namespaces.
///
/// # Panics
///
/// If the test fails in the child.
pub fn in_own_network(test: impl FnOnce()) {
    const LOOPBACK_UP: [&str; 5] = ["ip", "link", "set", "lo", "up"];
    if is_child() {
        assert!(Command::new(LOOPBACK_UP[0]).args(&LOOPBACK_UP[1..]).status_guarded().unwrap().success());
        return test();
    }
    let network = || {
        let mut unshare = Command::new("unshare");
        unshare.args(["--map-root-user", "--net", "--mount"]).env(OWN_NETWORK, "1");
        unshare
    };
    if !network().args(LOOPBACK_UP).output_guarded().is_ok_and(|output| output.status.success()) {
        return skipped("cannot create a network namespace (needs unshare and ip)");
    }
    run_child(network());
}

/// Makes the port of `address` the only ephemeral port. A dial to `address` then connects to itself.
///
/// # Panics
///
/// If called outside [`in_own_network`].
pub fn dial_only_from(address: SocketAddr) {
    assert!(env::var_os(OWN_NETWORK).is_some(), "a test must not change the host's port range");
    fs::write("/proc/sys/net/ipv4/ip_local_port_range", format!("{0} {0}", address.port())).unwrap();
}

/// Returns whether `address` can be bound without `SO_REUSEADDR`, which means that no connection holds it.
pub fn is_free(address: SocketAddr) -> bool {
    Socket::new(Domain::for_address(address), Type::STREAM, None).unwrap().bind(&address.into()).is_ok()
}

fn is_child() -> bool {
    env::var_os(VARIABLE).is_some()
}

/// Appends this test binary to `command`, runs it, and repeats the child's "skipped" lines.
fn run_child(mut command: Command) {
    // The harness names each test's thread after the test, module path included.
    let thread = thread::current();
    let name = thread.name().unwrap();
    let output = command
        .arg(env::current_exe().unwrap())
        .args([name, "--exact", "--include-ignored", "--test-threads=1", "--nocapture"])
        .env(VARIABLE, name)
        .stdin(Stdio::null())
        .output_guarded()
        .unwrap();
    let [out, error] = [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text));
    assert!(output.status.success(), "{name} failed in its child process:\n{out}{error}");
    assert!(out.contains("1 passed"), "no test is named {name}:\n{out}");
    pass_on(&error);
}
