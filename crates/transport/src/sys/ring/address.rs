//! [`RingAddress`], with which other threads wake a ring.

use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};

use io_uring::{IoUring, opcode, types};

/// The `user_data` value of a wake-up's completion.
pub(super) const WOKEN: u64 = u64::MAX;

/// `IORING_REGISTER_SEND_MSG_RING` (Linux 6.13), which sends a message to a ring from a thread without one.
const SEND_MESSAGE: libc::c_uint = 31;

/// A handle with which any thread can wake a ring.
pub(crate) struct RingAddress {
    /// A duplicate of the ring's descriptor, so it stays valid after the `Ring` is dropped.
    ring: OwnedFd,
}

impl RingAddress {
    pub(super) fn of(ring: &IoUring) -> io::Result<Self> {
        // SAFETY: `ring` owns the descriptor and is borrowed for longer than this `BorrowedFd` is used.
        let ring = unsafe { BorrowedFd::borrow_raw(ring.as_raw_fd()) };
        Ok(Self { ring: ring.as_fd().try_clone_to_owned()? })
    }

    /// Posts a wake-up completion to the ring.
    ///
    /// # Errors
    ///
    /// Returns `EINVAL` if the kernel does not support this, or `EBADFD` if the ring is not enabled yet.
    pub(crate) fn wake(&self) -> io::Result<()> {
        let message = opcode::MsgRingData::new(types::Fd(self.ring.as_raw_fd()), 0, WOKEN, None).build();
        // SAFETY: the kernel reads one 64-byte submission queue entry, which is the layout of `message`, and
        // does not keep the pointer after the call.
        let sent =
            unsafe { libc::syscall(libc::SYS_io_uring_register, -1, SEND_MESSAGE, &raw const message, 1) };
        (sent >= 0).ok_or_else(io::Error::last_os_error)
    }
}
