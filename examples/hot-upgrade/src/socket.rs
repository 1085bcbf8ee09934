//! The Unix socket on which the running process waits for its successor.
//!
//! Only the process's own user can connect to it. `Handle::hand_over` checks the peer's credentials as well,
//! before it changes anything.

use std::fs::{self, Permissions};
use std::io::{self, Read};
use std::os::fd::OwnedFd;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use socket2::{Domain, SockAddr, Socket, Type};

/// The pause after a failed `accept`.
const ACCEPT_BACKOFF: Duration = Duration::from_secs(1);

/// Listens at `path` with mode 0600.
pub(crate) fn listen(path: &Path) -> io::Result<UnixListener> {
    let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    socket.bind(&SockAddr::unix(path)?)?;
    // Connections are refused until `listen`, so none can get in before the mode is set.
    fs::set_permissions(path, Permissions::from_mode(0o600))?;
    socket.listen(16)?;
    Ok(OwnedFd::from(socket).into())
}

/// Waits for a connection. An error, such as running out of descriptors, must not stop the replica.
pub(crate) fn accept(listener: &UnixListener) -> UnixStream {
    loop {
        match listener.accept() {
            Ok((stream, _)) => return stream,
            Err(error) => crate::log(&format!("cannot accept on the upgrade socket: {error}")),
        }
        thread::sleep(ACCEPT_BACKOFF);
    }
}

/// Reads from a stream until a deadline. With only a read timeout, `read_exact` would begin its wait again
/// after each signal.
pub(crate) struct TimedReader {
    pub(crate) stream: UnixStream,
    pub(crate) deadline: Instant,
}

impl Read for TimedReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let left = self.deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Err(io::ErrorKind::TimedOut.into());
        }
        self.stream.set_read_timeout(Some(left))?;
        self.stream.read(buffer)
    }
}

#[cfg(test)]
mod tests {
    use replink_tests::alone::alone;
    use replink_tests::process::throttled;
    use std::assert_matches;

    use super::*;

    #[test]
    fn a_throttled_successor_gives_up_on_a_silent_predecessor() {
        alone(None, || {
            let (stream, _predecessor) = UnixStream::pair().unwrap();
            let mut reader = TimedReader { stream, deadline: Instant::now() + Duration::from_secs(1) };
            let error = throttled(move || reader.read_exact(&mut [0])).unwrap_err();
            assert_matches!(error.kind(), io::ErrorKind::TimedOut | io::ErrorKind::WouldBlock, "{error}");
        });
    }

    #[test]
    fn socket_is_private_to_its_user() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("upgrade.sock");
        let listener = listen(&path).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        let _successor = UnixStream::connect(&path).unwrap();
        accept(&listener);
    }
}
