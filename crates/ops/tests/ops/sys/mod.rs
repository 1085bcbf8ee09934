//! What a server can do with signals without `signal-hook`.
#![cfg(target_os = "linux")]
#![allow(unsafe_code, reason = "these calls have no safe wrapper")]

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
