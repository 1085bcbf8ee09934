//! System interfaces that have no safe wrapper. This is the only module of the crate with unsafe code.
#![allow(unsafe_code, reason = "unsafe code is confined to this module")]

use std::ffi::c_int;
use std::io;
use std::os::unix::net::UnixStream;

use rustix::net::{SendFlags, send};
use rustix::process::getpid;
use signal_hook::SigId;
use signal_hook::low_level::register;

/// Makes every `signal` write a byte to `socket`, but only in this process.
///
/// A forked child inherits the handler. It may have closed the socket, and have given its number to another.
pub(crate) fn write_on_signal(signal: c_int, socket: UnixStream) -> io::Result<SigId> {
    let process = getpid();
    let action = move || {
        if getpid() == process {
            // A full socket wakes its reader too.
            let _ = send(&socket, &[0], SendFlags::DONTWAIT);
        }
    };
    // SAFETY: the action makes only the calls `getpid` and `send`, which are async-signal-safe.
    unsafe { register(signal, action) }
}
