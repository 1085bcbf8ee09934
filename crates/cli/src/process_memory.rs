//! Keeps the keys in this process's memory out of swap.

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
