//! What tells which sockets are ready.

use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use mio::unix::SourceFd;
use mio::{Events, Interest, Poll};

use crate::driver::{Token, Waker};
use crate::sys::poll_descriptor;

/// What is taken from the system at once.
const EVENTS_MAX: usize = 1024;

/// A socket that is watched, open for as long as somebody has it.
pub type Watched = Arc<dyn AsFd + Send + Sync>;

/// Tells a [`PollDriver`](super::PollDriver) which sockets are ready: [`SystemPoller`], or the poller of a runtime, which
/// waits for everything on its thread at once. `replink-tokio` has the one of tokio.
///
/// It tells of changes (edge-triggered): of what a socket is ready for when it is registered, and again each time that
/// more comes or there is room again. To tell too often does no harm.
pub trait Poller: Send + 'static {
    /// From here on tells of `socket`, under `token`, which names nothing else until it is deregistered.
    ///
    /// # Errors
    ///
    /// What the system says, for instance that too many are registered.
    fn register(&mut self, token: Token, socket: &Watched) -> io::Result<()>;

    /// Something waits for room on a socket, or for its connection. One that tells of room only where that is asked for does so
    /// once, and once without being asked when a socket was registered.
    fn want_room(&mut self, _: Token) {}

    /// Tells no more of what was registered under `token`, and lets go of it.
    fn deregister(&mut self, token: Token, socket: BorrowedFd<'_>);

    /// Adds what has become ready to `ready`. Where there is nothing yet it waits until there is, [`Poller::waker`] is called
    /// or `timeout` is over, unless it [is waited for elsewhere](Poller::is_waited_for_elsewhere). Whether there may be more
    /// at once.
    ///
    /// # Errors
    ///
    /// What the system says; being interrupted is none.
    fn wait(&mut self, timeout: Option<Duration>, ready: &mut Vec<Readiness>) -> io::Result<bool>;

    /// Ends a [`Poller::wait`] that is under way or comes next, or has whoever waits elsewhere poll the shard.
    fn waker(&self) -> Waker;

    /// Whether it never waits, since something else does that for it and learns only then what is ready.
    fn is_waited_for_elsewhere(&self) -> bool {
        false
    }

    /// Whether it knows of something that [`Poller::wait`] would tell at once.
    fn has_news(&self) -> bool {
        false
    }
}

/// What a socket has become ready for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[expect(clippy::exhaustive_structs, reason = "pollers make it")]
pub struct Readiness {
    /// Whose it is.
    pub token: Token,
    /// There is something to receive or to accept, or no more will come.
    pub readable: bool,
    /// There is room to send, or nobody takes anything any more; a connection that was to be made is made, or failed.
    pub writable: bool,
    /// The peer has ended its direction, or the connection has failed.
    pub ended: bool,
}

/// The operating system's poller: `epoll` or `kqueue`.
pub struct SystemPoller {
    poll: Poll,
    events: Events,
    waker: Arc<mio::Waker>,
}

/// The waker's own token; no other is so high.
const WOKEN: mio::Token = mio::Token(usize::MAX);

impl SystemPoller {
    /// A poller that has nothing registered yet.
    ///
    /// # Errors
    ///
    /// When the process is out of file descriptors.
    pub fn new() -> io::Result<Self> {
        let poll = Poll::new()?;
        let waker = Arc::new(mio::Waker::new(poll.registry(), WOKEN)?);
        Ok(Self { poll, events: Events::with_capacity(EVENTS_MAX), waker })
    }
}

impl Poller for SystemPoller {
    fn register(&mut self, token: Token, socket: &Watched) -> io::Result<()> {
        let number = usize::try_from(token.0).ok().map(mio::Token).filter(|&number| number != WOKEN);
        let number = number.ok_or(io::ErrorKind::InvalidInput)?;
        let interest = Interest::READABLE | Interest::WRITABLE;
        self.poll.registry().register(&mut SourceFd(&socket.as_fd().as_raw_fd()), number, interest)
    }

    fn deregister(&mut self, _: Token, socket: BorrowedFd<'_>) {
        // Fails only where it is not registered, which is what is wanted.
        let _ = self.poll.registry().deregister(&mut SourceFd(&socket.as_raw_fd()));
    }

    fn wait(&mut self, timeout: Option<Duration>, ready: &mut Vec<Readiness>) -> io::Result<bool> {
        match self.poll.poll(&mut self.events, timeout) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::Interrupted => return Ok(false),
            Err(error) => return Err(error),
        }
        let mut count = 0;
        for event in &self.events {
            count += 1;
            if event.token() != WOKEN {
                let ended = event.is_read_closed() || event.is_error();
                ready.push(Readiness {
                    token: Token(event.token().0 as u64),
                    readable: event.is_readable() || ended,
                    writable: event.is_writable() || event.is_write_closed() || event.is_error(),
                    ended,
                });
            }
        }
        Ok(count == EVENTS_MAX)
    }

    fn waker(&self) -> Waker {
        let waker = Arc::clone(&self.waker);
        // Fails only where the counter of wake-ups is full, and then one is under way.
        Arc::new(move || drop(waker.wake()))
    }
}

impl AsFd for SystemPoller {
    fn as_fd(&self) -> BorrowedFd<'_> {
        poll_descriptor(&self.poll)
    }
}

impl fmt::Debug for SystemPoller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SystemPoller").finish_non_exhaustive()
    }
}
