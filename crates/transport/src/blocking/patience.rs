//! Makes a read or a write wait, even if the socket is not blocking.
//!
//! All duplicates of a socket share `O_NONBLOCK`, and an async runtime sets it on any duplicate that it is
//! given. Clearing the flag again would block that runtime. So after `WouldBlock`, these functions wait as
//! the kernel would have.

use std::io;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{OFlags, fcntl_getfl};

use crate::os::link::Link;

/// Calls `read`, and waits for input as long as the read timeout of `link` allows.
pub(super) fn read(link: &Link, read: impl FnMut() -> io::Result<usize>) -> io::Result<usize> {
    retry_when_ready(link, PollFlags::IN, || link.stream().read_timeout(), read)
}

/// Calls `write`, and waits for room as long as the write timeout of `link` allows.
pub(super) fn write(link: &Link, write: impl FnMut() -> io::Result<usize>) -> io::Result<usize> {
    retry_when_ready(link, PollFlags::OUT, || link.stream().write_timeout(), write)
}

fn retry_when_ready(
    link: &Link,
    readiness: PollFlags,
    timeout: impl FnOnce() -> io::Result<Option<Duration>>,
    mut operation: impl FnMut() -> io::Result<usize>,
) -> io::Result<usize> {
    match operation() {
        // On a blocking socket, this error means that the timeout has expired already.
        Err(error)
            if error.kind() == io::ErrorKind::WouldBlock && fcntl_getfl(link)?.contains(OFlags::NONBLOCK) =>
        {
            let timeout = timeout()?.and_then(|timeout| Timespec::try_from(timeout).ok());
            poll(&mut [PollFd::new(link, readiness)], timeout.as_ref())?;
            operation()
        }
        result => result,
    }
}
