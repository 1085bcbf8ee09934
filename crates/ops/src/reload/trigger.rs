//! The socket pair through which SIGHUP and the application wake the reload thread.

use std::io::{self, ErrorKind, Read, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::sighup::Sighup;

/// Creates a connected [`Trigger`] and [`Requests`].
pub(super) fn pair() -> io::Result<(Trigger, Requests)> {
    let (sender, receiver) = UnixStream::pair()?;
    sender.set_nonblocking(true)?;
    Ok((Trigger { socket: sender, sighup: None }, Requests(receiver)))
}

/// The sending end. Each byte is one request. Dropping it ends the reload thread.
#[derive(Debug)]
pub(super) struct Trigger {
    socket: UnixStream,
    sighup: Option<Arc<Sighup>>,
}

impl Trigger {
    /// Turns every SIGHUP into a request. Other handlers of the signal keep running.
    pub(super) fn connect_sighup(&mut self) -> io::Result<()> {
        if self.sighup.is_none() {
            self.sighup = Some(Arc::new(Sighup::register(self.socket.try_clone()?)?));
        }
        Ok(())
    }

    pub(super) fn sighup(&self) -> Option<&Arc<Sighup>> {
        self.sighup.as_ref()
    }

    pub(super) fn request(&self) {
        // If the socket is full, the requests in it will read the same files.
        let _ = (&self.socket).write(&[0]);
    }
}

impl Drop for Trigger {
    fn drop(&mut self) {
        self.sighup = None; // The handler must not write to a socket that is shut down.
        let _ = self.socket.shutdown(Shutdown::Write);
    }
}

/// The receiving end.
#[derive(Debug)]
pub(super) struct Requests(UnixStream);

/// Why [`Requests::wait`] returned.
pub(super) enum Wake {
    Requested,
    TimedOut,
    Closed,
}

impl Requests {
    /// Waits for a request, for at most `timeout`. Requests that have queued up count as one.
    pub(super) fn wait(&mut self, timeout: Option<Duration>) -> Wake {
        let began = Instant::now();
        loop {
            // SIGSTOP and SIGCONT interrupt the read whatever the thread's mask, so it gets only the time
            // that is left.
            let left = timeout.map(|timeout| timeout.saturating_sub(began.elapsed()));
            if left == Some(Duration::ZERO) {
                return Wake::TimedOut;
            }
            // macOS refuses the option once the other end has closed, and then the read does not block.
            let _ = self.0.set_read_timeout(left);
            return match self.0.read(&mut [0; 1024]) {
                Ok(1..) => Wake::Requested,
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(error) if error.kind() == ErrorKind::WouldBlock => Wake::TimedOut,
                Ok(0) | Err(_) => Wake::Closed,
            };
        }
    }
}
