//! Runs a command in which some system calls fail with `EPERM`, as they do in a container. `.ci/confine` uses
//! it.
//!
//! ```text
//! deny-calls CALL[,CALL...] COMMAND [ARGUMENT...]
//! ```
#![allow(clippy::unwrap_used, unreachable_pub, reason = "the sandbox is shared with the tests")]

#[cfg(target_os = "linux")]
#[path = "../support/sandbox.rs"]
#[allow(dead_code, reason = "the tests use the rest")]
mod sandbox;

#[cfg(target_os = "linux")]
fn main() -> Result<(), String> {
    use std::os::unix::process::CommandExt;
    use std::process::Command;

    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [calls, program, arguments @ ..] = &arguments[..] else {
        return Err("usage: deny-calls CALL[,CALL...] COMMAND [ARGUMENT...]".to_owned());
    };
    let calls: Vec<&str> = calls.split(',').collect();
    sandbox::Sandbox::denying(&calls).enter();
    let error = Command::new(program).args(arguments).exec();
    Err(format!("can't run {program}: {error}"))
}

#[cfg(not(target_os = "linux"))]
fn main() -> Result<(), String> {
    Err("only Linux has seccomp filters".to_owned())
}
