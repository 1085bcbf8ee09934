//! Spawns background threads that receive no signals.

use std::io;
use std::mem::MaybeUninit;
use std::thread::{self, JoinHandle};

/// The signals that concern the thread which causes them. If they were blocked, a fault would end the process
/// without the application's crash report, and a profiler would miss the thread.
const OWN_SIGNALS: [libc::c_int; 7] =
    [libc::SIGBUS, libc::SIGFPE, libc::SIGILL, libc::SIGPROF, libc::SIGSEGV, libc::SIGSYS, libc::SIGTRAP];

/// Spawns a thread that blocks all signals, apart from those that it causes itself. Every thread of the
/// libraries starts here.
///
/// The application may block signals in its own threads in order to read them from a `signalfd`. A library
/// thread that left them unblocked would receive them instead.
///
/// # Errors
///
/// Fails if the thread cannot be started.
pub fn start_thread(name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<JoinHandle<()>> {
    let mut all = MaybeUninit::uninit();
    let mut before = MaybeUninit::uninit();
    // SAFETY: both pointers refer to storage for a `sigset_t`. `sigfillset` initializes `all` before
    // the other calls read it, and `before` is only written.
    let failed = unsafe {
        libc::sigfillset(all.as_mut_ptr());
        for signal in OWN_SIGNALS {
            libc::sigdelset(all.as_mut_ptr(), signal);
        }
        libc::pthread_sigmask(libc::SIG_SETMASK, all.as_ptr(), before.as_mut_ptr())
    };
    if failed != 0 {
        return Err(io::Error::from_raw_os_error(failed));
    }
    // The new thread inherits this thread's signal mask.
    let started = thread::Builder::new().name(name.to_owned()).spawn(work);
    // SAFETY: the successful `pthread_sigmask` call above initialized `before`.
    unsafe { libc::pthread_sigmask(libc::SIG_SETMASK, before.as_ptr(), std::ptr::null_mut()) };
    started
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::sync::mpsc;

    use replink_harness::watchdog::with_watchdog;

    use super::*;

    /// Returns the signal mask of the calling thread.
    fn blocked() -> u64 {
        let status = std::fs::read_to_string("/proc/thread-self/status").expect("/proc is mounted");
        let line = status.lines().find_map(|line| line.strip_prefix("SigBlk:")).expect("a SigBlk line");
        u64::from_str_radix(line.trim(), 16).expect("a hexadecimal mask")
    }

    #[test]
    fn spawned_thread_blocks_signals_and_the_callers_mask_is_restored() {
        with_watchdog(|| {
            let before = blocked();
            let (sender, receiver) = mpsc::channel();
            start_thread("test", move || sender.send(blocked()).unwrap()).unwrap();
            let terminate = 1 << (libc::SIGTERM - 1);
            let mask = receiver.recv().unwrap();
            assert_eq!(mask & (1 << (libc::SIGSEGV - 1)), 0);
            assert_eq!((mask & terminate, before & terminate), (terminate, 0));
            assert_eq!(blocked(), before);
        });
    }
}
