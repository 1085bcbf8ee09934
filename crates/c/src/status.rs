//! Status codes, the per-thread error message, and the guard that keeps panics from unwinding into C.

use std::any::Any;
use std::cell::RefCell;
use std::error::Error;
use std::ffi::{CStr, CString, c_char};
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// The result of a call. 0 means success.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum ReplinkStatus {
    /// Success.
    Ok = 0,
    /// A required argument is null.
    NullArgument = 1,
    /// An argument is invalid.
    InvalidArgument = 2,
    /// The configuration is invalid, unreadable, or cannot be applied.
    Config = 3,
    /// The address could not be bound.
    Listen = 4,
    /// A system call or an allocation failed.
    System = 5,
    /// The link's send queue is full, and the frame was not queued. A `DRAINED` event follows when the queue
    /// is empty.
    Backpressure = 6,
    /// The link is not up or is closing, and the frame was not queued.
    NotConnected = 7,
    /// The frame is too large, its header is invalid, or this replica's role may not send its command.
    Refused = 8,
    /// The node is shutting down.
    Stopping = 9,
    /// The shard is in use: `replink_shard_poll` is running, on this thread or another.
    Busy = 10,
    /// The shard belongs to the thread that polled it first.
    WrongThread = 11,
    /// A shard of this node has failed. The only thing left to do is to free its objects.
    Dead = 12,
    /// A bug in this library. If the call was on a shard, that shard is now dead.
    Panic = 13,
}

/// An error status and its message for [`replink_last_error`].
#[derive(Debug)]
pub(crate) struct Failure {
    status: ReplinkStatus,
    message: String,
}

impl Failure {
    #[cold]
    pub(crate) fn new(status: ReplinkStatus, message: impl Into<String>) -> Self {
        Self { status, message: message.into() }
    }

    #[cold]
    pub(crate) fn null(name: &str) -> Self {
        Self::new(ReplinkStatus::NullArgument, format!("{name} is null"))
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl Error for Failure {}

thread_local! {
    static LAST_ERROR: RefCell<CString> = RefCell::default();
}

/// Runs `work`, catches any panic, and stores the error message for [`replink_last_error`].
pub(crate) fn guarded(work: impl FnOnce() -> Result<(), Failure>) -> ReplinkStatus {
    // Unwind safety: a shard that panicked is never used again, and other calls work on copies.
    let failure = match catch_unwind(AssertUnwindSafe(work)) {
        Ok(Ok(())) => return ReplinkStatus::Ok,
        Ok(Err(failure)) => failure,
        Err(panic) => Failure::new(ReplinkStatus::Panic, panic_text(&*panic)),
    };
    let status = failure.status;
    set_last_error(failure.message);
    status
}

/// Like [`guarded`], for functions that return a value. Returns `fallback` on error.
pub(crate) fn guarded_or<T>(fallback: T, work: impl FnOnce() -> Result<T, Failure>) -> T {
    let mut result = None;
    guarded(|| {
        result = Some(work()?);
        Ok(())
    });
    result.unwrap_or(fallback)
}

fn panic_text(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    let text = text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("(no message)");
    format!("internal error in replink: panic: {text}")
}

#[cold]
fn set_last_error(message: String) {
    let message = c_string(message);
    // This fails only while the thread is exiting, when the message has no reader.
    let _ = LAST_ERROR.try_with(|last| *last.borrow_mut() = message);
}

/// Converts `text` to a C string, truncating it at the first NUL.
pub(crate) fn c_string(text: impl Into<String>) -> CString {
    let mut text = text.into();
    text.truncate(text.find('\0').unwrap_or(text.len()));
    CString::new(text).unwrap_or_default()
}

/// Returns the message of the last error on this thread. It is never null, and is empty if there has been no
/// error.
///
/// The string is valid until the next call into this library on this thread.
#[unsafe(no_mangle)]
pub extern "C" fn replink_last_error() -> *const c_char {
    let empty: &CStr = c"";
    LAST_ERROR.try_with(|last| last.borrow().as_ptr()).unwrap_or(empty.as_ptr())
}

/// Returns the name of a `ReplinkStatus` value, such as `backpressure`, or `unknown` for any other number.
/// The string is static.
#[unsafe(no_mangle)]
pub extern "C" fn replink_status_name(status: i32) -> *const c_char {
    const NAMES: [&CStr; 14] = [
        c"ok",
        c"null_argument",
        c"invalid_argument",
        c"config",
        c"listen",
        c"system",
        c"backpressure",
        c"not_connected",
        c"refused",
        c"stopping",
        c"busy",
        c"wrong_thread",
        c"dead",
        c"panic",
    ];
    let name = usize::try_from(status).ok().and_then(|status| NAMES.get(status));
    name.copied().unwrap_or(c"unknown").as_ptr()
}

/// Returns the version of this library, such as `0.5.0`. The string is static.
#[unsafe(no_mangle)]
pub extern "C" fn replink_version() -> *const c_char {
    const VERSION: &CStr =
        match CStr::from_bytes_with_nul(concat!(env!("CARGO_PKG_VERSION"), "\0").as_bytes()) {
            Ok(version) => version,
            Err(_) => c"",
        };
    VERSION.as_ptr()
}
