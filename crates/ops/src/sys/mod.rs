//! System interfaces that have no safe wrapper. This is the only module of the crate with unsafe code.
#![allow(unsafe_code, reason = "unsafe code is confined to this module")]

use std::ffi::c_int;
use std::io;
use std::os::unix::net::UnixStream;
use std::process;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use rustix::net::{SendFlags, send};
use signal_hook::SigId;
use signal_hook::low_level::register;

/// The process for which a signal is meant.
#[derive(Debug)]
pub(crate) struct Owner {
    pub(crate) id: AtomicU32,
    /// Whether this process has had the signal while it was not the owner.
    pub(crate) has_missed_signal: AtomicBool,
}

/// Makes every `signal` write a byte to `socket`, but only in the process `owner`.
///
/// A forked child inherits the handler. It may have closed the socket, and have given its number to another.
pub(crate) fn write_on_signal(signal: c_int, socket: UnixStream, owner: Arc<Owner>) -> io::Result<SigId> {
    let action = move || {
        if process::id() == owner.id.load(Ordering::SeqCst) {
            // A full socket wakes its reader too.
            let _ = send(&socket, &[0], SendFlags::DONTWAIT);
        } else {
            owner.has_missed_signal.store(true, Ordering::SeqCst);
        }
    };
    // SAFETY: the action only uses atomics, and calls `getpid` and `send`, which are async-signal-safe.
    unsafe { register(signal, action) }
}
