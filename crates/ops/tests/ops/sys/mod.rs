//! What a server can do with signals without `signal-hook`.
#![cfg(target_os = "linux")]
#![allow(unsafe_code, reason = "these calls have no safe wrapper")]

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::{mem, ptr};

/// Replaces the handler, as the crate `ctrlc` does.
pub(crate) fn handle_sighup() {
    extern "C" fn handler(_signal: libc::c_int) {}
    // SAFETY: the handler does nothing.
    unsafe { libc::signal(libc::SIGHUP, handler as *const () as libc::sighandler_t) };
}

/// Ignores the signal, as `nohup` does.
pub(crate) fn ignore_sighup() {
    // SAFETY: this installs no handler.
    unsafe { libc::signal(libc::SIGHUP, libc::SIG_IGN) };
}

/// Blocks the signal in the calling thread.
pub(crate) fn block_sighup() {
    // SAFETY: on Linux, zeros are an empty `sigset_t`. The set outlives both calls.
    unsafe {
        let mut set = mem::zeroed();
        libc::sigaddset(&raw mut set, libc::SIGHUP);
        libc::pthread_sigmask(libc::SIG_BLOCK, &raw const set, ptr::null_mut());
    }
}

/// Runs `test` in a forked child, as a daemon does, and fails if it panics. No other thread may hold a lock.
pub(crate) fn in_forked_child(test: impl FnOnce()) {
    let mut status = 0;
    // SAFETY: the child ends here, without the parent's destructors. `status` outlives the wait.
    unsafe {
        let child = libc::fork();
        if child == 0 {
            libc::_exit(catch_unwind(AssertUnwindSafe(test)).is_err().into());
        }
        assert_eq!(libc::waitpid(child, &raw mut status, 0), child);
    }
    assert_eq!(status, 0, "the child has failed");
}

/// The README and the documentation of `Reloader` quote this function.
pub(crate) fn unblock_signals(command: &mut std::process::Command) {
    use std::os::unix::process::CommandExt;
    // SAFETY: both calls are async-signal-safe, and the first initializes the set that the second reads.
    unsafe {
        command.pre_exec(|| {
            let mut none = std::mem::MaybeUninit::uninit();
            libc::sigemptyset(none.as_mut_ptr());
            match libc::sigprocmask(libc::SIG_SETMASK, none.as_ptr(), std::ptr::null_mut()) {
                0 => Ok(()),
                _ => Err(std::io::Error::last_os_error()),
            }
        });
    }
}
