//! Reads which function handles a signal.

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
    // SAFETY: zeros are a valid `sigaction`. Without a new action, the call only writes the current one to `action`.
    let action = unsafe {
        let mut action: libc::sigaction = mem::zeroed();
        libc::sigaction(signal, ptr::null(), &raw mut action);
        action
    };
    let address = action.sa_sigaction;
    let takes_info = action.sa_flags & libc::SA_SIGINFO != 0;
    (address != libc::SIG_DFL && address != libc::SIG_IGN).then_some(SignalHandler { address, takes_info })
}
