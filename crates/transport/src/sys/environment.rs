//! Removes a secret from the process's environment.

use std::ffi::{CStr, c_char};
use std::io;

use zeroize::{Zeroize, Zeroizing};

unsafe extern "C" {
    /// A null-terminated array of `NAME=value` C strings.
    static environ: *mut *mut c_char;
}

/// Removes the variable `name` from the environment and returns its value.
///
/// The original bytes are zeroed, so the value is neither visible in `/proc/PID/environ` nor inherited by
/// children.
///
/// # Errors
///
/// Fails if the process has other threads, which might be reading the environment, or if `/proc` cannot be
/// read to find out.
pub(crate) fn take_variable(name: &CStr) -> io::Result<Option<Zeroizing<Vec<u8>>>> {
    let threads = std::fs::read_dir("/proc/self/task")?.count();
    if threads != 1 {
        let problem =
            format!("the process has {threads} threads, and one of them may be reading the environment");
        return Err(io::Error::new(io::ErrorKind::ResourceBusy, problem));
    }
    let mut taken = None;
    // SAFETY: the check above showed that this is the only thread, and it starts no other. So nothing
    // accesses `environ` concurrently.
    let mut entry = unsafe { environ };
    // SAFETY: `entry` is null or points into the null-terminated array, and the loop stops at the terminator.
    while let Some(variable) = unsafe { entry.as_ref() }.copied().filter(|variable| !variable.is_null()) {
        // SAFETY: `variable` is a NUL-terminated string, and the slice ends before the NUL. The kernel and
        // `setenv` put these strings in writable memory, and `putenv` takes a mutable string. No other thread
        // exists, and `std` keeps no references to them.
        let bytes = unsafe {
            std::slice::from_raw_parts_mut(variable.cast::<u8>(), CStr::from_ptr(variable).count_bytes())
        };
        if let Some([b'=', value @ ..]) = bytes.strip_prefix(name.to_bytes()) {
            let at = bytes.len() - value.len();
            let value = &mut bytes[at..];
            taken.get_or_insert_with(|| Zeroizing::new(value.to_vec()));
            value.zeroize();
        }
        // SAFETY: this entry was not the terminator, so the array has another element.
        entry = unsafe { entry.add(1) };
    }
    // SAFETY: this is the only thread, and `name` is NUL-terminated. The call removes every variable of that
    // name.
    unsafe { libc::unsetenv(name.as_ptr()) };
    Ok(taken)
}
