use std::io;
use std::mem::MaybeUninit;
use std::net::TcpStream;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use rustix::event::{EventfdFlags, epoll, eventfd};
use rustix::io::Errno;

use crate::driver::{self, Token};
use crate::sys::ring::{Ring, RingAddress, Work};

/// The owner of what is no registered thing's: its completions name nobody.
const NOBODY: u64 = u64::MAX;

/// By which other threads end the wait of a ring.
pub(super) struct Waker {
    shared: Arc<Shared>,
    /// Where the kernel lets any thread send a message to a ring. It is the driver's alone: whoever keeps a handle to this
    /// keeps no ring open, and with it all that is under way there.
    _ring: Option<Arc<RingAddress>>,
}

struct Shared {
    /// Whether it was woken and has not taken note of that.
    woken: AtomicBool,
    ring: Option<Weak<RingAddress>>,
    /// Everywhere else, and where an outer loop waits: it would be told late of a message.
    event: Arc<OwnedFd>,
    for_outer_loop: AtomicBool,
}

impl Waker {
    pub(super) fn new(ring: &mut Ring) -> io::Result<Self> {
        let event = Arc::new(eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?);
        ring.start(NOBODY, Work::Wakeable { event: Arc::clone(&event) });
        let ring = ring.address()?.map(Arc::new);
        let shared = Shared {
            woken: AtomicBool::new(false),
            ring: ring.as_ref().map(Arc::downgrade),
            event,
            for_outer_loop: AtomicBool::new(false),
        };
        Ok(Self { shared: Arc::new(shared), _ring: ring })
    }

    pub(super) fn handle(&self) -> driver::Waker {
        let shared = Arc::clone(&self.shared);
        Arc::new(move || shared.wake())
    }

    /// The event by which the ring is woken from here on.
    pub(super) fn raised_for_outer_loop(&self) -> BorrowedFd<'_> {
        self.shared.for_outer_loop.store(true, Ordering::SeqCst);
        self.shared.event.as_fd()
    }

    /// The ring has noticed.
    pub(super) fn take_note(&self) {
        self.shared.woken.store(false, Ordering::SeqCst);
    }
}

impl Shared {
    fn wake(&self) {
        if self.woken.swap(true, Ordering::SeqCst) {
            return; // it has not noticed the last time yet
        }
        let ring = self.ring.as_ref().filter(|_| !self.for_outer_loop.load(Ordering::SeqCst));
        let by_message = ring.is_some_and(|ring| match ring.upgrade().map(|ring| ring.wake()) {
            // Gone: there is nobody to wake.
            None | Some(Ok(())) => true,
            // Not in use yet; it looks around when it is.
            Some(Err(error)) => error.raw_os_error() == Some(libc::EBADFD),
        });
        if !by_message {
            // Fails only where the counter of wake-ups is full, and then one is under way.
            let _ = rustix::io::write(&self.event, &1u64.to_ne_bytes());
        }
    }
}

/// Events that are taken at a time.
const EVENTS_AT_A_TIME: usize = 64;

/// What tells that the ring has something: its own event, and whoever wakes it.
const RING: u64 = u64::MAX;

/// By which a socket says that nothing comes any more.
const ENDED: epoll::EventFlags =
    epoll::EventFlags::RDHUP.union(epoll::EventFlags::HUP).union(epoll::EventFlags::ERR);

/// What an event loop of the embedder's waits for: an `epoll` that has an event when the ring has something to
/// do.
///
/// The ring's own descriptor would not do: it does not become readable by work that is left for the thread
/// that asks for it. An event that the kernel raises for the ring tells of that, but on new kernels (Linux 6.18)
/// up to 20 ms late: it is raised only when no processor can be in the middle of the same any more. So the
/// sockets tell of themselves, and are received from when they do; the ring's event tells of all else. Both cost
/// something for each completion, so nothing is set up before somebody wants it.
pub(super) struct OuterLoop {
    epoll: OwnedFd,
    wanted: AtomicBool,
    /// Raised for the ring, once it is set up.
    event: Option<OwnedFd>,
}

impl OuterLoop {
    pub(super) fn new() -> io::Result<Self> {
        let epoll = epoll::create(epoll::CreateFlags::CLOEXEC)?;
        Ok(Self { epoll, wanted: AtomicBool::new(false), event: None })
    }

    /// The descriptor to wait for.
    pub(super) fn descriptor(&self) -> BorrowedFd<'_> {
        self.wanted.store(true, Ordering::Relaxed);
        self.epoll.as_fd()
    }

    /// Whether somebody may wait for it.
    pub(super) fn is_wanted(&self) -> bool {
        self.wanted.load(Ordering::Relaxed)
    }

    /// Whether it is wanted and not set up yet.
    pub(super) fn is_due(&self) -> bool {
        self.event.is_none() && self.is_wanted()
    }

    /// From here on the ring tells of itself, and whoever raises `wakes`. The sockets are [watched](Self::watch) by
    /// the caller.
    pub(super) fn set_up(&mut self, ring: &mut Ring, wakes: BorrowedFd<'_>) -> io::Result<()> {
        let event = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
        self.add(event.as_fd(), RING, epoll::EventFlags::IN)?;
        self.add(wakes, RING, epoll::EventFlags::IN)?;
        ring.raise(event.as_fd())?;
        self.event = Some(event);
        Ok(())
    }

    /// What sockets have told since the last time, and whether they have ended. To be called before the ring is looked
    /// at: what comes from here on is told again.
    pub(super) fn take_told(&self, mut told: impl FnMut(Token, bool)) {
        if self.event.is_none() {
            return;
        }
        let mut events = [MaybeUninit::uninit(); EVENTS_AT_A_TIME];
        loop {
            let at_once = rustix::event::Timespec::default();
            // Nothing can be wrong with it but an interruption, and then the next wait finds them.
            let Ok((events, _)) = epoll::wait(&self.epoll, &mut events, Some(&at_once)) else { return };
            for event in events.iter().filter(|event| event.data.u64() != RING) {
                let (flags, token) = (event.flags, Token(event.data.u64()));
                let ended = flags.intersects(ENDED);
                if ended || flags.contains(epoll::EventFlags::IN) {
                    told(token, ended);
                }
            }
            if events.len() < EVENTS_AT_A_TIME {
                return;
            }
        }
    }

    /// Has `socket` tell whenever something comes, or goes again. Whether it does: otherwise the ring's event tells of
    /// it, if late.
    pub(super) fn watch(&self, token: Token, socket: &TcpStream) -> bool {
        let told = epoll::EventFlags::IN | epoll::EventFlags::OUT | epoll::EventFlags::RDHUP;
        self.event.is_some()
            && match self.add(socket.as_fd(), token.0, told) {
                Ok(()) => true,
                Err(error) => {
                    tracing::debug!(%error, "a socket can't be watched for an outer event loop");
                    false
                }
            }
    }

    /// `socket` is no longer this ring's, though it may stay open elsewhere.
    pub(super) fn forget(&self, socket: &TcpStream) {
        if self.event.is_some() {
            // Fails only where it was not watched.
            let _ = epoll::delete(&self.epoll, socket);
        }
    }

    fn add(&self, source: BorrowedFd<'_>, data: u64, told: epoll::EventFlags) -> io::Result<()> {
        match epoll::add(&self.epoll, source, epoll::EventData::new_u64(data), told | epoll::EventFlags::ET) {
            // A try before this one has come that far.
            Ok(()) | Err(Errno::EXIST) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}
