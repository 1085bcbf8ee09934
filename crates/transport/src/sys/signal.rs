//! Reads which function handles a signal, and unblocks signals.

use std::{mem, ptr};

/// A function that the process has installed for a signal.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SignalHandler {
    address: usize,
    /// Whether it was installed with `SA_SIGINFO`.
    pub takes_info: bool,
}

/// Returns the handler of `signal`, or `None` if the signal is ignored or has its default action.
pub fn signal_handler(signal: libc::c_int) -> Option<SignalHandler> {
    // SAFETY: zeros are a valid `sigaction`. Without a new action, the call only writes the current one to
    // `action`.
    let action = unsafe {
        let mut action: libc::sigaction = mem::zeroed();
        libc::sigaction(signal, ptr::null(), &raw mut action);
        action
    };
    let address = action.sa_sigaction;
    let takes_info = action.sa_flags & libc::SA_SIGINFO != 0;
    (address != libc::SIG_DFL && address != libc::SIG_IGN).then_some(SignalHandler { address, takes_info })
}

/// Unblocks `signals` in the calling thread, and so in the threads that it starts later. Only a program may
/// call this, because a library does not own the mask.
pub fn unblock_signals(signals: &[libc::c_int]) {
    let mut set = mem::MaybeUninit::uninit();
    // SAFETY: `sigemptyset` initializes `set` before the other calls read it. They fail only for an invalid
    // argument.
    unsafe {
        libc::sigemptyset(set.as_mut_ptr());
        for &signal in signals {
            libc::sigaddset(set.as_mut_ptr(), signal);
        }
        libc::pthread_sigmask(libc::SIG_UNBLOCK, set.as_ptr(), ptr::null_mut());
    }
}
