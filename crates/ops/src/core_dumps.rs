//! Keeps the keys in this process's memory out of core dumps and debuggers.

use std::env;
use std::ffi::OsStr;
use std::io;

/// Set to `allow` to permit core dumps and debuggers.
const VARIABLE: &str = "REPLINK_CORE_DUMPS";

/// Disables core dumps, which contain keys, unless `REPLINK_CORE_DUMPS` is `allow`. On Linux and FreeBSD this
/// also stops other processes of the same user from attaching to this one. Call it before you load a key.
///
/// # Errors
///
/// Fails if the system call fails, or if the variable has an unknown value.
pub fn disable_core_dumps() -> io::Result<()> {
    match env::var_os(VARIABLE) {
        None => set_not_dumpable()
            .map_err(|error| io::Error::new(error.kind(), format!("can't disable core dumps: {error}"))),
        Some(value) if value == OsStr::new("allow") => Ok(()),
        Some(_) => Err(io::Error::other(format!("{VARIABLE} must be \"allow\", or unset for no core dumps"))),
    }
}

#[cfg(target_os = "linux")]
fn set_not_dumpable() -> rustix::io::Result<()> {
    use rustix::process::{DumpableBehavior, set_dumpable_behavior};
    set_dumpable_behavior(DumpableBehavior::NotDumpable)
}

#[cfg(target_os = "freebsd")]
fn set_not_dumpable() -> rustix::io::Result<()> {
    use rustix::process::{DumpableBehavior, set_dumpable_behavior};
    // `None` selects this process.
    set_dumpable_behavior(None, DumpableBehavior::NotDumpable)
}

#[cfg(not(any(target_os = "linux", target_os = "freebsd")))]
fn set_not_dumpable() -> rustix::io::Result<()> {
    use rustix::process::{Resource, Rlimit, setrlimit};
    setrlimit(Resource::Core, Rlimit { current: Some(0), maximum: Some(0) })
}
