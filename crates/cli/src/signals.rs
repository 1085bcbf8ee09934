//! Signal handling: every command must end on SIGINT and SIGTERM.

use std::ffi::c_int;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};

use replink_transport::internals::unblock_signals;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::{flag, iterator};

/// Whether the handlers of [`emulate_default_actions`] are in effect.
static IS_DEFAULT_ACTION: LazyLock<Arc<AtomicBool>> = LazyLock::new(|| Arc::new(AtomicBool::new(true)));

/// Makes SIGINT and SIGTERM end this process, even if its parent had blocked them, or if it is process 1, as
/// a container's entry point is. The kernel does not apply default signal actions to process 1, so it would
/// ignore both.
pub(crate) fn emulate_default_actions() -> io::Result<()> {
    if std::process::id() == 1 {
        for signal in [SIGINT, SIGTERM] {
            flag::register_conditional_shutdown(signal, exit_code(signal), Arc::clone(&IS_DEFAULT_ACTION))?;
        }
    }
    unblock_signals(&[SIGINT, SIGTERM]);
    Ok(())
}

/// Returns the exit code that a shell reports for a process that `signal` killed.
pub(crate) fn exit_code(signal: c_int) -> c_int {
    128 + signal
}

/// Delivers SIGINT, SIGTERM and `others` to the returned iterator. From then on the caller is responsible for
/// ending the process.
pub(crate) fn intercept(others: &[c_int]) -> io::Result<iterator::Signals> {
    let signals = iterator::Signals::new([SIGINT, SIGTERM].iter().chain(others))?;
    IS_DEFAULT_ACTION.store(false, Ordering::SeqCst);
    unblock_signals(others); // One may be pending, so the handlers come first.
    Ok(signals)
}

/// The signals of a replica: SIGINT and SIGTERM stop it, and SIGHUP does not.
pub(crate) struct Signals {
    pending: iterator::Signals,
    /// Set during startup, when there are no links to close gracefully.
    is_starting: Arc<AtomicBool>,
}

impl Signals {
    /// Starts to queue signals. Until [`Self::started`], SIGINT and SIGTERM exit at once with code 0, because
    /// startup can block on a DNS server that never answers.
    pub(crate) fn new() -> io::Result<Self> {
        let is_starting = Arc::new(AtomicBool::new(true));
        for signal in [SIGINT, SIGTERM] {
            flag::register_conditional_shutdown(signal, 0, Arc::clone(&is_starting))?;
        }
        Ok(Self { pending: intercept(&[SIGHUP])?, is_starting })
    }

    /// Ends startup. From now on SIGINT and SIGTERM are queued for [`Self::until_stopped`].
    pub(crate) fn started(&self) {
        self.is_starting.store(false, Ordering::SeqCst);
    }

    /// Returns on the first SIGTERM or SIGINT.
    pub(crate) fn until_stopped(mut self) {
        self.pending.forever().find(|&signal| signal != SIGHUP);
    }
}
