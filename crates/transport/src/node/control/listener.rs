//! The listening socket: accepts connections in batches, and backs off when `accept` fails.

use std::io;
use std::time::{Duration, Instant};

use crate::os::driver::{Driver, Registration, Token};
use crate::proto::socket_options::SocketOptions;
use crate::report::warning::Warning;

/// The listener's driver token. Connections use the tokens above it.
const TOKEN: Token = Token(0);

/// The most connections accepted per loop iteration, so that a flood cannot starve established links.
///
/// This also bounds the descriptors that a flood can hold beyond the gate's slots. Further connections wait
/// in the kernel's backlog. Accepting and closing this many takes less than a millisecond.
const ACCEPTS_MAX: usize = 64;

/// The first pause after a local error. It doubles with each further error.
const PAUSE_MIN: Duration = Duration::from_millis(10);

/// The longest pause, and so the longest time to recover once accepting works again.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Pause after this many per-connection errors in a row, in case the kernel repeats one forever.
const CONNECTION_ERRORS_MAX: u32 = 64;

/// A listener has failed after this many [faults](AcceptError::Fault) without a success, which takes more
/// than a second.
const FAULTS_MAX: u32 = 8;

/// The node's listener. Call [`Listener::arm`] once per loop iteration and report each accept's result.
pub(super) struct Listener<D: Driver> {
    /// `None` once closed. The socket must stay open while it is registered.
    socket: Option<(Registration, D::Listener)>,
    backoff: AcceptBackoff,
    paused_until: Option<Instant>,
}

impl<D: Driver> Listener<D> {
    pub(super) fn new(socket: D::Listener, options: SocketOptions, driver: &mut D) -> io::Result<Self> {
        driver.set_socket_options(&socket, options);
        let registration = driver.listen(TOKEN, &socket)?;
        Ok(Self {
            socket: Some((registration, socket)),
            backoff: AcceptBackoff::default(),
            paused_until: None,
        })
    }

    /// Changes the options of future connections in both directions. A closed listener means that the node is
    /// stopping, and makes none.
    pub(super) fn set_socket_options(&self, options: SocketOptions, driver: &mut D) {
        if let Some((_, socket)) = &self.socket {
            driver.set_socket_options(socket, options);
        }
    }

    /// Lets the driver accept the next batch of connections, unless the listener is paused or closed.
    pub(super) fn arm(&mut self, driver: &mut D) {
        let paused = self.paused_until.is_some_and(|until| driver.now() < until);
        if self.socket.is_some() && !paused {
            self.paused_until = None;
            driver.accept(TOKEN, ACCEPTS_MAX);
        }
    }

    /// Returns when the current pause ends.
    pub(super) fn next_timeout(&self) -> Option<Instant> {
        self.paused_until
    }

    /// Records a successful accept, which resets the backoff.
    pub(super) fn handle_success(&mut self) {
        self.backoff = AcceptBackoff::default();
    }

    /// Records a failed accept, and returns the warning that it deserves. The listener never stops trying.
    pub(super) fn handle_error(&mut self, error: &io::Error, driver: &mut D) -> Option<Warning> {
        let pause = self.backoff.pause_after(error);
        if pause.is_zero() {
            return None;
        }
        self.paused_until = Some(driver.now() + pause);
        driver.accept(TOKEN, 0);
        match AcceptError::of(error) {
            AcceptError::Fault(_) => {
                self.failure().map(|_| Warning::ListenerFailed { error: error.to_string() })
            }
            AcceptError::Connection | AcceptError::Shortage => {
                Some(Warning::Accept { error: error.to_string() })
            }
        }
    }

    /// Returns the operating system's error code, if the listener is open and has failed for good.
    pub(super) fn failure(&self) -> Option<i32> {
        self.backoff.failure.filter(|_| self.socket.is_some())
    }

    /// Stops accepting and closes this handle to the socket. A successor process gets later connections.
    pub(super) fn close(&mut self, driver: &mut D) {
        if let Some((registration, _socket)) = self.socket.take() {
            driver.release(registration);
            self.paused_until = None;
        }
    }
}

/// Counts the accept errors since the last success.
#[derive(Default)]
struct AcceptBackoff {
    connection_errors: u32,
    pauses: u32,
    faults: u32,
    /// The code of the latest fault, from the [`FAULTS_MAX`]th on.
    failure: Option<i32>,
}

impl AcceptBackoff {
    /// Returns how long to pause after `error`, which may be zero. Drivers never report `WouldBlock`.
    fn pause_after(&mut self, error: &io::Error) -> Duration {
        match AcceptError::of(error) {
            AcceptError::Connection => {
                self.connection_errors = self.connection_errors.saturating_add(1);
                if !self.connection_errors.is_multiple_of(CONNECTION_ERRORS_MAX) {
                    return Duration::ZERO;
                }
            }
            AcceptError::Shortage => {}
            AcceptError::Fault(code) => {
                self.faults = self.faults.saturating_add(1);
                self.failure = (self.faults >= FAULTS_MAX).then_some(code);
            }
        }
        let factor = 1u32.checked_shl(self.pauses).unwrap_or(u32::MAX);
        self.pauses = self.pauses.saturating_add(1);
        PAUSE_MIN.saturating_mul(factor).min(PAUSE_MAX)
    }
}

/// What an error of `accept` says about the listener.
enum AcceptError {
    Connection,
    /// The process or the machine lacks descriptors or memory. An error without a code counts as such,
    /// because a restart is not known to help.
    Shortage,
    /// The listener itself does not work, as after `ss -K`. It has this error code.
    Fault(i32),
}

impl AcceptError {
    fn of(error: &io::Error) -> Self {
        match error.raw_os_error() {
            _ if is_connection_error(error) => Self::Connection,
            None | Some(libc::EMFILE | libc::ENFILE | libc::ENOBUFS | libc::ENOMEM | libc::ENOSPC) => {
                Self::Shortage
            }
            Some(code) => Self::Fault(code),
        }
    }
}

/// Returns whether `error` affects at most the connection being accepted, so that the next may succeed.
///
/// On Linux, `accept` also returns network errors that are pending on the new socket. All other errors are
/// local, such as running out of descriptors or memory.
fn is_connection_error(error: &io::Error) -> bool {
    match error.raw_os_error() {
        #[cfg(target_os = "linux")]
        Some(libc::ENONET) => true,
        Some(code) => matches!(
            code,
            libc::ECONNABORTED
                | libc::ECONNRESET
                | libc::EINTR
                | libc::EPERM // a firewall forbids this connection
                | libc::EPROTO
                | libc::ENOPROTOOPT
                | libc::ENETDOWN
                | libc::ENETUNREACH
                | libc::EHOSTDOWN
                | libc::EHOSTUNREACH
                | libc::ETIMEDOUT
        ),
        None => matches!(
            error.kind(),
            io::ErrorKind::ConnectionAborted | io::ErrorKind::ConnectionReset | io::ErrorKind::Interrupted
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn os(code: i32) -> io::Error {
        io::Error::from_raw_os_error(code)
    }

    #[test]
    fn connection_errors_cause_no_pause() {
        let mut backoff = AcceptBackoff::default();
        for code in [libc::ECONNABORTED, libc::ECONNRESET, libc::EINTR, libc::EPROTO, libc::EHOSTUNREACH] {
            assert_eq!(backoff.pause_after(&os(code)), Duration::ZERO, "{}", os(code));
        }
        assert_eq!(backoff.pause_after(&io::ErrorKind::ConnectionAborted.into()), Duration::ZERO);
    }

    #[test]
    fn local_errors_back_off_exponentially_up_to_a_limit() {
        for code in [libc::EMFILE, libc::ENFILE, libc::ENOBUFS, libc::ENOMEM, libc::EINVAL] {
            let mut backoff = AcceptBackoff::default();
            let pauses: Vec<_> = (0..40).map(|_| backoff.pause_after(&os(code))).collect();
            assert_eq!((pauses[0], pauses[1], pauses[39]), (PAUSE_MIN, PAUSE_MIN * 2, PAUSE_MAX));
            assert!(pauses.is_sorted() && !pauses.contains(&Duration::ZERO));
            // An aborted connection does not reset the backoff.
            assert_eq!(backoff.pause_after(&os(libc::ECONNABORTED)), Duration::ZERO);
            assert_eq!(backoff.pause_after(&os(code)), PAUSE_MAX);
            backoff = AcceptBackoff::default();
            assert_eq!(backoff.pause_after(&os(code)), PAUSE_MIN);
        }
        assert_eq!(AcceptBackoff::default().pause_after(&io::Error::other("?")), PAUSE_MIN);
    }

    #[test]
    fn only_a_lasting_fault_fails_the_listener() {
        let failure_after = |code, times| {
            let mut backoff = AcceptBackoff::default();
            (0..times).for_each(|_| _ = backoff.pause_after(&os(code)));
            backoff.failure
        };
        assert_eq!(failure_after(libc::EINVAL, FAULTS_MAX - 1), None);
        assert_eq!(failure_after(libc::EINVAL, FAULTS_MAX), Some(libc::EINVAL));
        for code in [libc::EMFILE, libc::ENFILE, libc::ENOBUFS, libc::ENOMEM, libc::ECONNABORTED] {
            assert_eq!(failure_after(code, 10_000), None, "{}", os(code));
        }
    }

    #[test]
    fn endless_connection_errors_do_not_spin() {
        let mut backoff = AcceptBackoff::default();
        let pauses =
            (0..CONNECTION_ERRORS_MAX * 10).filter(|_| !backoff.pause_after(&os(libc::EINTR)).is_zero());
        assert_eq!(pauses.count(), 10);
    }
}
