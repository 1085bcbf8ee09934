//! Null checks and conversions for pointers from C. In each function, `name` names the argument in the error.

use std::ffi::{CStr, c_char};
use std::slice;

use crate::status::{Failure, ReplinkStatus};

/// Borrows `*pointer`.
///
/// # Safety
///
/// A non-null `pointer` must point to a `T` that is not modified during `'a`.
pub(crate) unsafe fn borrowed<'a, T>(pointer: *const T, name: &str) -> Result<&'a T, Failure> {
    // SAFETY: guaranteed by this function's contract.
    unsafe { pointer.as_ref() }.ok_or_else(|| Failure::null(name))
}

/// Borrows `*pointer` mutably.
///
/// # Safety
///
/// A non-null `pointer` must point to a `T` that nothing else accesses during `'a`.
pub(crate) unsafe fn borrowed_mut<'a, T>(pointer: *mut T, name: &str) -> Result<&'a mut T, Failure> {
    // SAFETY: guaranteed by this function's contract.
    unsafe { pointer.as_mut() }.ok_or_else(|| Failure::null(name))
}

/// Checks an output pointer. Call this before doing the work whose result goes there.
pub(crate) fn not_null<T>(pointer: *const T, name: &str) -> Result<(), Failure> {
    if pointer.is_null() { Err(Failure::null(name)) } else { Ok(()) }
}

/// Writes `value` to `to`, unless that is null.
///
/// # Safety
///
/// A non-null `to` must be valid for writing a `T`. It may be uninitialized.
pub(crate) unsafe fn write<T>(to: *mut T, value: T) {
    if !to.is_null() {
        // SAFETY: guaranteed by this function's contract.
        unsafe { to.write(value) }
    }
}

/// Takes ownership back from C.
///
/// # Safety
///
/// A non-null `pointer` must come from `Box::into_raw` and must not have been reclaimed before.
pub(crate) unsafe fn owned<T>(pointer: *mut T, name: &str) -> Result<Box<T>, Failure> {
    not_null(pointer, name)?;
    // SAFETY: guaranteed by this function's contract.
    Ok(unsafe { Box::from_raw(pointer) })
}

/// Borrows a C string.
///
/// # Safety
///
/// A non-null `pointer` must point to a NUL-terminated string that is not modified during `'a`.
pub(crate) unsafe fn text<'a>(pointer: *const c_char, name: &str) -> Result<&'a CStr, Failure> {
    not_null(pointer, name)?;
    // SAFETY: guaranteed by this function's contract.
    Ok(unsafe { CStr::from_ptr(pointer) })
}

/// Borrows a C string that may be absent.
///
/// # Safety
///
/// The same as for [`text`].
#[cfg(feature = "ops")]
pub(crate) unsafe fn optional_text<'a>(pointer: *const c_char) -> Option<&'a CStr> {
    // SAFETY: guaranteed by this function's contract.
    (!pointer.is_null()).then(|| unsafe { CStr::from_ptr(pointer) })
}

/// Borrows `len` bytes. If `len` is 0, the pointer is ignored.
///
/// # Safety
///
/// A non-null `pointer` must point to `len` bytes that are not modified during `'a`.
pub(crate) unsafe fn bytes<'a>(pointer: *const u8, len: usize, name: &str) -> Result<&'a [u8], Failure> {
    if len == 0 {
        return Ok(&[]);
    }
    not_null(pointer, name)?;
    if isize::try_from(len).is_err() {
        return Err(Failure::new(
            ReplinkStatus::InvalidArgument,
            format!("{name} is larger than the address space"),
        ));
    }
    // SAFETY: guaranteed by this function's contract, and `len` fits in an `isize`.
    Ok(unsafe { slice::from_raw_parts(pointer, len) })
}
