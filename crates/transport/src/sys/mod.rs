//! The only place with unsafe code: what the safe interfaces of the system can't express.
#![allow(unsafe_code, reason = "the one place for it; each block says why it is sound")]

#[cfg(all(feature = "config", target_os = "linux"))]
mod environment;
#[cfg(all(feature = "io-uring", target_os = "linux", target_pointer_width = "64"))]
pub(crate) mod ring;
#[cfg(feature = "sockets")]
mod socket;
#[cfg(feature = "node")]
mod thread;

#[cfg(feature = "node")]
use std::os::fd::{AsRawFd, BorrowedFd};

#[cfg(all(feature = "config", target_os = "linux"))]
pub(crate) use environment::take_variable;
#[cfg(all(feature = "io-uring", target_os = "linux", target_pointer_width = "64"))]
pub(crate) use socket::peer_name;
#[cfg(feature = "sockets")]
pub(crate) use socket::unacknowledged_for;
#[cfg(feature = "node")]
pub(crate) use thread::start_thread;

/// The descriptor of a `Poll`, which mio gives as a number only.
#[cfg(feature = "node")]
pub(crate) fn poll_descriptor(poll: &mio::Poll) -> BorrowedFd<'_> {
    // SAFETY: a `Poll` owns its descriptor and closes it when it is dropped, which it is not while it is borrowed.
    unsafe { BorrowedFd::borrow_raw(poll.as_raw_fd()) }
}
