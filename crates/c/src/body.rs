//! Frame bodies that the C caller provides, either copied or borrowed.

use std::ffi::c_void;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;

use crate::pointers;
use crate::status::{Failure, ReplinkStatus};

/// Called when the library no longer needs a borrowed body. It must not call any function of this library.
///
/// It may run on any thread, including inside the call that sends the body, and on the library's keepalive
/// thread.
pub type ReplinkRelease = Option<unsafe extern "C" fn(user: *mut c_void)>;

/// A body in the caller's memory. Dropping it calls `release`.
struct BorrowedBody {
    memory: *const u8,
    len: usize,
    release: unsafe extern "C" fn(*mut c_void),
    user: *mut c_void,
    /// Cleared if the frame was refused, in which case the caller keeps the memory and `release` is not
    /// called.
    should_release: Arc<AtomicBool>,
}

// SAFETY: the memory is only read, and the contract of `ReplinkRelease` lets any thread read it and call
// `release`.
unsafe impl Send for BorrowedBody {}
// SAFETY: as above; shared access never writes.
unsafe impl Sync for BorrowedBody {}

impl AsRef<[u8]> for BorrowedBody {
    fn as_ref(&self) -> &[u8] {
        // SAFETY: `Body::new` checked the pointer and length. The caller keeps the memory valid and unchanged
        // until it is released.
        unsafe { std::slice::from_raw_parts(self.memory, self.len) }
    }
}

impl Drop for BorrowedBody {
    fn drop(&mut self) {
        if self.should_release.load(Ordering::Acquire) {
            // SAFETY: the caller passed a valid function, and `drop` calls it at most once.
            unsafe { (self.release)(self.user) }
        }
    }
}

/// A body that the caller has passed. Its bytes have not been read yet.
pub(crate) struct Body<'a> {
    memory: &'a [u8],
    release: ReplinkRelease,
    user: *mut c_void,
}

/// Cancels the release callback if the frame is refused.
pub(crate) struct ReleaseGuard(Option<Arc<AtomicBool>>);

impl Body<'_> {
    /// Checks the pointer and the length.
    ///
    /// # Safety
    ///
    /// `memory` must be null or point to `len` bytes. They must stay unchanged while this value exists and,
    /// if there is a `release`, until that is called. `release` must be callable from any thread.
    pub(crate) unsafe fn new(
        memory: *const u8,
        len: usize,
        release: ReplinkRelease,
        user: *mut c_void,
    ) -> Result<Self, Failure> {
        // SAFETY: guaranteed by this function's contract.
        let memory = unsafe { pointers::bytes(memory, len, "body") }?;
        Ok(Self { memory, release, user })
    }

    /// Returns how many bytes [`Body::into_parts`] will copy.
    pub(crate) fn copy_len(&self) -> usize {
        if self.release.is_none() { self.memory.len() } else { 0 }
    }

    /// Borrows the body if it has a release callback, and copies it otherwise.
    pub(crate) fn into_parts(self) -> Result<(Bytes, ReleaseGuard), Failure> {
        let Self { memory, release, user } = self;
        let Some(release) = release else { return Ok((copy(memory)?, ReleaseGuard(None))) };
        // Armed from the start, because another thread may write and drop the body before the send call
        // returns.
        let should_release = Arc::new(AtomicBool::new(true));
        let guard = ReleaseGuard(Some(Arc::clone(&should_release)));
        let borrowed =
            BorrowedBody { memory: memory.as_ptr(), len: memory.len(), release, user, should_release };
        Ok((Bytes::from_owner(borrowed), guard))
    }
}

/// Copies `body`. A failed allocation is an error, where `Bytes::copy_from_slice` would abort the process.
fn copy(body: &[u8]) -> Result<Bytes, Failure> {
    let mut copy = Vec::new();
    copy.try_reserve_exact(body.len()).map_err(|_| {
        let message = format!(
            "cannot allocate {} bytes to copy the body; pass a release function to send it in place",
            body.len()
        );
        Failure::new(ReplinkStatus::System, message)
    })?;
    copy.extend_from_slice(body);
    Ok(copy.into())
}

impl ReleaseGuard {
    /// Drops the body of a refused frame without calling `release`.
    pub(crate) fn discard(&self, bytes: Bytes) {
        if let Some(should_release) = &self.0 {
            should_release.store(false, Ordering::Release);
        }
        drop(bytes);
    }
}
