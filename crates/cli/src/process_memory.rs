//! Keeps the keys in this process's memory out of core dumps, debuggers and swap.

use std::env;
use std::ffi::OsStr;
use std::io;

/// Set to `allow` to permit core dumps and debuggers.
const VARIABLE: &str = "REPLINK_CORE_DUMPS";

/// Disables core dumps, unless [`VARIABLE`] allows them. On Linux and FreeBSD this also stops other processes
/// of the same user from attaching to this one.
///
/// # Errors
///
/// Fails if the system call fails, or if the variable has an unknown value.
pub(crate) fn disable_core_dumps() -> Result<(), String> {
    match env::var_os(VARIABLE) {
        None => set_not_dumpable()
            .map_err(|error| format!("can't disable core dumps: {}", io::Error::from(error))),
        Some(value) if value == OsStr::new("allow") => Ok(()),
        Some(_) => Err(format!("{VARIABLE} must be \"allow\", or unset for no core dumps")),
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

/// Locks all memory against swapping, because keys are not confined to one region. Returns whether it did.
///
/// This happens only if `RLIMIT_MEMLOCK` is unlimited. Under a limit, later allocations would fail.
#[cfg(any(target_os = "linux", target_os = "freebsd"))]
pub(crate) fn lock() -> bool {
    use rustix::mm::{MlockAllFlags, mlockall};
    use rustix::process::{Resource, getrlimit};

    let flags = MlockAllFlags::CURRENT | MlockAllFlags::FUTURE;
    // Lock pages when they are first touched, so that a thread's stack is not resident at its full size.
    #[cfg(target_os = "linux")]
    let flags = flags | MlockAllFlags::ONFAULT;
    getrlimit(Resource::Memlock).current.is_none() && mlockall(flags).is_ok()
}

/// Returns `false`: this platform has no working `mlockall`. macOS encrypts its swap instead.
#[cfg(not(any(target_os = "linux", target_os = "freebsd")))]
pub(crate) fn lock() -> bool {
    false
}
