use std::mem::MaybeUninit;
use std::{io, thread};

/// Starts a thread that takes no signal of the process: those are for the program's own threads, which may have them blocked
/// to read them from a descriptor.
pub(crate) fn start_thread(name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let mut all = MaybeUninit::uninit();
    let mut before = MaybeUninit::uninit();
    // SAFETY: both are memory for a set of signals; the first one is filled before it is read, and the second one is written.
    let failed = unsafe {
        libc::sigfillset(all.as_mut_ptr());
        libc::pthread_sigmask(libc::SIG_SETMASK, all.as_ptr(), before.as_mut_ptr())
    };
    if failed != 0 {
        return Err(io::Error::from_raw_os_error(failed));
    }
    // It begins with the signals that this thread has blocked.
    let started = thread::Builder::new().name(name.to_owned()).spawn(work);
    // SAFETY: the call above has written it.
    unsafe { libc::pthread_sigmask(libc::SIG_SETMASK, before.as_ptr(), std::ptr::null_mut()) };
    started.map(drop)
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::sync::mpsc;

    use super::*;

    /// The signals that the thread which calls this has blocked.
    fn blocked() -> u64 {
        let status = std::fs::read_to_string("/proc/thread-self/status").expect("Linux has it");
        let line = status.lines().find_map(|line| line.strip_prefix("SigBlk:")).expect("in each status");
        u64::from_str_radix(line.trim(), 16).expect("a set of signals")
    }

    #[test]
    fn a_thread_of_ours_takes_no_signal_and_the_others_go_on_as_they_were() {
        let before = blocked();
        let (sender, receiver) = mpsc::channel();
        start_thread("test", move || sender.send(blocked()).unwrap()).unwrap();
        let terminate = 1 << (libc::SIGTERM - 1);
        assert_eq!((receiver.recv().unwrap() & terminate, before & terminate), (terminate, 0));
        assert_eq!(blocked(), before);
    }
}
