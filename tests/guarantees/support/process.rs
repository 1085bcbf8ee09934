//! Looks at the whole process. A scenario that uses this module needs a process of its own.

use std::mem::MaybeUninit;
use std::net::{SocketAddr, TcpStream};
use std::os::fd::BorrowedFd;
use std::sync::LazyLock;
use std::time::Duration;

use replink_tests::warnings::Warnings;
use socket2::SockRef;

use super::peer::Peer;

/// The warnings that any thread logs from now on.
pub(crate) struct Log {
    /// The number of warnings of earlier runs.
    earlier: usize,
}

static WARNINGS: LazyLock<Warnings> = LazyLock::new(|| {
    let warnings = Warnings::default();
    tracing::subscriber::set_global_default(warnings.clone()).unwrap();
    warnings
});

impl Log {
    pub(crate) fn start() -> Self {
        Self { earlier: WARNINGS.all().len() }
    }

    /// Counts the warnings that contain `text`.
    pub(crate) fn count(&self, text: &str) -> usize {
        WARNINGS.all()[self.earlier..].iter().filter(|warning| warning.contains(text)).count()
    }
}

/// Returns a duplicate of the server's socket of the connection with `peer`. Not every way hands its socket
/// out.
#[expect(unsafe_code, reason = "only a number identifies the descriptor")]
pub(crate) fn server_socket(peer: &Peer) -> TcpStream {
    /// A scenario has far fewer descriptors.
    const DESCRIPTORS_MAX: i32 = 256;
    let [peers, servers] = peer.seen().connection.unwrap();
    let is = |address: std::io::Result<socket2::SockAddr>, expected: SocketAddr| {
        address.is_ok_and(|address| address.as_socket() == Some(expected))
    };
    let find = |number| {
        // SAFETY: the calls below only ask for addresses, which fails if the descriptor is closed. The one
        // that matches belongs to a link that is open.
        let descriptor = unsafe { BorrowedFd::borrow_raw(number) };
        let socket = SockRef::from(&descriptor);
        let matches = is(socket.local_addr(), servers) && is(socket.peer_addr(), peers);
        matches.then(|| socket.try_clone().unwrap().into())
    };
    (0..DESCRIPTORS_MAX).find_map(find).expect("the server has no socket of this connection")
}

/// Returns the processor time that all threads have used.
#[expect(unsafe_code, reason = "the standard library has no such clock")]
pub(crate) fn processor_time() -> Duration {
    let mut time = MaybeUninit::uninit();
    // SAFETY: the pointer refers to storage for a `timespec`, which a successful call initializes.
    let time = unsafe {
        assert_eq!(libc::clock_gettime(libc::CLOCK_PROCESS_CPUTIME_ID, time.as_mut_ptr()), 0);
        time.assume_init()
    };
    Duration::new(time.tv_sec.try_into().unwrap(), time.tv_nsec.try_into().unwrap())
}

/// Lets `SIGPIPE` end the process, as it does in a program that Rust's `main` has not started.
#[expect(unsafe_code, reason = "the standard library cannot set a signal's action")]
pub(crate) fn stop_ignoring_broken_pipes() {
    // SAFETY: the default action involves no handler.
    unsafe { libc::signal(libc::SIGPIPE, libc::SIG_DFL) };
}
