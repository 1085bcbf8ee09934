//! The portable driver: readiness from the operating system (`epoll`, `kqueue`), and plain system calls
//! that carry out what is ready.
//!
//! Readiness is edge-triggered, so what is ready is kept in mind until a system call finds that it is not.
//! Receives are carried out one at a time, when the shard asks for the next completion. So it works on what
//! has come before the next receive is made, and one block of memory, hot in the processor's cache, serves
//! all connections.

mod poller;
mod socket;

use std::net::{IpAddr, SocketAddr, TcpListener};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, RawFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use std::{fmt, io};

use replink_handshake::Fresh;

use super::busy_poll::{Active, BusyPoll};
use super::completions::{Completed, LeftBehind, TOLD_AFTER};
use super::{Completion, Departures, Driver, Registration, Released, Table, Token, system_calls};
use crate::driver;
use crate::entropy::RandomNumbers;
use crate::memory::{Block, ReceiveMemory, SendBatch, SpareBlocks};
use crate::{EntropyError, Link, fresh};
use socket::{Connection, Listening, Ready, Receive, Registered};

pub use poller::{Poller, Readiness, SystemPoller, Watched};

/// For how long nobody may have looked at the sockets where it is not this driver that waits.
const LATE_AFTER: Duration = Duration::from_millis(10);

/// Is told by a poller what is ready, the operating system's unless it is given another one, and moves bytes with plain
/// system calls.
pub struct PollDriver<P = SystemPoller> {
    poller: P,
    /// What the poller has told.
    told: Vec<Readiness>,
    waker: Waker,
    departures: Arc<Departures>,
    registered: Table<Registered>,
    ready: Ready,
    completed: Completed<Link>,
    blocks: SpareBlocks,
    active: Active,
    /// Rounds of looking, of all waits.
    looks: u32,
    /// Connections that the poller does not know at the moment.
    unwatched: Vec<Token>,
    /// Those that it has told of, and that had nothing.
    in_vain: Vec<Token>,
    /// Whether the last wait asked the system what is ready.
    asked: bool,
    /// Whether the system may have more than was taken at once, of which it does not tell an outer event loop again.
    has_more: bool,
    left_behind: LeftBehind,
    busy_poll: BusyPoll,
    random: RandomNumbers,
}

impl PollDriver {
    /// A driver that has nothing registered yet. It looks for `busy_poll` before it sleeps.
    ///
    /// # Errors
    ///
    /// When the process is out of file descriptors.
    pub fn new(busy_poll: Duration) -> io::Result<Self> {
        Ok(Self::by(SystemPoller::new()?, busy_poll))
    }
}

impl<P: Poller> PollDriver<P> {
    /// The same by a poller that belongs to somebody else, such as a runtime.
    pub fn on(poller: P) -> Self {
        Self::by(poller, Duration::ZERO)
    }

    fn by(poller: P, busy_poll: Duration) -> Self {
        let outer_loop = poller.is_waited_for_elsewhere();
        let waker = Waker::new(poller.waker(), outer_loop);
        let told_after = if outer_loop { LATE_AFTER } else { TOLD_AFTER };
        Self {
            poller,
            told: Vec::new(),
            waker,
            departures: Arc::default(),
            registered: Table::default(),
            ready: Ready::default(),
            completed: Completed::default(),
            blocks: SpareBlocks::default(),
            active: Active::default(),
            looks: 0,
            unwatched: Vec::new(),
            in_vain: Vec::new(),
            asked: false,
            has_more: false,
            left_behind: LeftBehind::new(told_after),
            busy_poll: BusyPoll::new(busy_poll),
            random: RandomNumbers::new(),
        }
    }

    fn insert(&mut self, token: Token, registered: Registered) -> io::Result<Registration> {
        self.unregister_departed();
        self.poller.register(token, &registered.watched())?;
        let before = self.registered.insert(token, registered);
        debug_assert!(before.is_none(), "a token names two things at once");
        Ok(Registration::new(token, &self.departures))
    }

    fn remove(&mut self, token: Token) -> Option<Registered> {
        let registered = self.registered.remove(&token)?;
        self.poller.deregister(token, registered.descriptor());
        Some(registered)
    }

    fn unregister_departed(&mut self) {
        let departed = self.departures.take();
        if departed.is_empty() {
            return;
        }
        for &token in &departed {
            let memory = match self.remove(token) {
                Some(Registered::Connected(connection)) => connection.release().received,
                _ => None,
            };
            if let Some((memory, _)) = memory {
                self.blocks.put_memory(memory);
            }
        }
        self.completed.forget(&departed);
    }

    /// Asks the poller what is ready, and waits at most for `timeout`.
    fn ask(&mut self, timeout: Option<Duration>, arrived: &mut Vec<Token>) -> io::Result<()> {
        let mut told = std::mem::take(&mut self.told);
        let waited = self.poller.wait(timeout, &mut told);
        for readiness in told.drain(..) {
            self.take_note(readiness, arrived);
        }
        self.told = told;
        self.has_more = waited?;
        Ok(())
    }

    fn take_note(&mut self, readiness: Readiness, arrived: &mut Vec<Token>) {
        let Readiness { token, readable, writable, ended } = readiness;
        let Some(registered) = self.registered.get_mut(&token) else { return };
        if writable && matches!(registered, Registered::Connecting(_)) {
            self.finish_connecting(token);
        }
        match self.registered.get_mut(&token) {
            Some(Registered::Listening(listening)) => {
                listening.readable = true;
                listening.queue(token, &mut self.ready);
            }
            Some(Registered::Connected(connection)) => {
                connection.ended |= ended;
                if readable || connection.ended {
                    connection.readable = true;
                    connection.queue(token, &mut self.ready);
                    arrived.push(token);
                }
                if writable && let Some(batch) = connection.sending.take() {
                    match connection.send(batch) {
                        Some((batch, result)) => {
                            self.completed.push(Completion::Sent { token, batch, result });
                        }
                        None => self.poller.want_room(token),
                    }
                }
            }
            Some(Registered::Connecting(_)) | None => {}
        }
    }

    fn finish_connecting(&mut self, token: Token) {
        let Some(Registered::Connecting(link)) = self.registered.get(&token) else { return };
        let result = match system_calls::connected(link.stream()) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return self.poller.want_room(token),
            Err(error) => {
                self.remove(token);
                Err(error)
            }
            Ok(()) => {
                let connection = Connection::new(link.socket());
                match self.registered.insert(token, Registered::Connected(connection)) {
                    Some(Registered::Connecting(link)) => Ok(link),
                    _ => return,
                }
            }
        };
        self.completed.push(Completion::Connected { token, result });
    }

    /// Has what is first in turn do what it waits for; `None` where that comes to nothing.
    fn try_ready(&mut self, token: Token) -> Option<Completion<Link>> {
        match self.registered.get_mut(&token)? {
            Registered::Listening(listening) => {
                if !std::mem::take(&mut listening.queued) || listening.room == 0 {
                    return None;
                }
                let result = listening.accept();
                listening.queue(token, &mut self.ready);
                result.map(|result| Completion::Accepted { token, result })
            }
            Registered::Connected(connection) => {
                if !std::mem::take(&mut connection.queued) {
                    return None;
                }
                let Some((memory, result)) = connection.receive(&mut self.blocks) else {
                    self.in_vain.push(token);
                    return None;
                };
                self.active.note(token);
                Some(Completion::Received { token, memory, result })
            }
            Registered::Connecting(_) => None,
        }
    }

    /// Tells of connections that have something, and that the poller does not tell of: those on which something was left,
    /// and those that it does not know. Who waits elsewhere may have been kept from it, and then knows of none.
    fn tell_of_what_is_left(&mut self, arrived: &mut Vec<Token>) {
        if self.poller.is_waited_for_elsewhere() {
            let all = self.registered.iter();
            self.left_behind
                .tell(all.filter_map(|(&token, registered)| Some((token, registered.stream()?))), arrived);
        } else {
            let left = self.ready.long.iter().chain(&self.unwatched);
            let left = left.filter_map(|&token| Some((token, self.registered.get(&token)?.stream()?)));
            self.left_behind.tell(left, arrived);
        }
    }

    #[cfg(test)]
    pub(super) fn blocks_held(&self) -> usize {
        self.blocks.len()
    }

    #[cfg(test)]
    pub(super) fn accepted_and_not_taken(&self) -> usize {
        let accepted = |completion: &&Completion<_>| matches!(completion, Completion::Accepted { .. });
        self.completed.iter().filter(accepted).count()
    }

    fn has_work(&self) -> bool {
        !self.completed.is_empty() || !self.ready.is_empty()
    }

    /// Waits at most for `timeout`, and looks for a while before that.
    fn look_before_sleeping(
        &mut self,
        timeout: Option<Duration>,
        arrived: &mut Vec<Token>,
    ) -> io::Result<()> {
        let began = Instant::now();
        let (busy_poll, before) = (self.busy_poll, arrived.len());
        self.watch_what_is_not_looked_at();
        let mut looked = Ok(());
        let mut found = busy_poll.look(began, timeout, || {
            // Counted from one wait to the next: an active connection may have something each time.
            self.looks = self.looks.wrapping_add(1);
            if self.looks.is_multiple_of(GLANCE_EVERY) {
                looked = self.ask(Some(Duration::ZERO), arrived);
            }
            self.waker.was_woken()
                || self.try_active(arrived)
                || looked.is_err()
                || self.has_work()
                || arrived.len() > before
        });
        looked?;
        if !found {
            self.ask_all(timeout, arrived)?;
            found = self.has_work() || arrived.len() > before || self.waker.was_woken();
        }
        self.busy_poll.learn(found.then(|| began.elapsed()));
        Ok(())
    }

    /// As [`PollDriver::ask`], also about what the poller does not know; with a `timeout` it knows all of them
    /// from here on.
    fn ask_all(&mut self, timeout: Option<Duration>, arrived: &mut Vec<Token>) -> io::Result<()> {
        if timeout != Some(Duration::ZERO) || self.waker.may_be_waited_for_elsewhere() {
            while let Some(&token) = self.unwatched.last() {
                self.watch_again(token);
            }
        } else if !self.unwatched.is_empty() {
            // Others may have taken its place among the active ones.
            self.watch_what_is_not_looked_at();
            self.try_active(arrived);
        }
        let timeout = self.waker.fall_asleep(timeout);
        self.ask(timeout, arrived)
    }

    /// Receives from the first active connection that something has come on.
    fn try_active(&mut self, arrived: &mut Vec<Token>) -> bool {
        for token in self.active.in_turn() {
            let Some(Registered::Connected(connection)) = self.registered.get_mut(&token) else { continue };
            if let Some((memory, result)) = connection.receive(&mut self.blocks) {
                self.active.had_its_turn(token);
                connection.found = connection.found.saturating_add(1); // where an outer loop wants it watched
                if connection.found >= UNWATCH_AFTER {
                    self.unwatch(token);
                }
                arrived.push(token);
                self.completed.push(Completion::Received { token, memory, result });
                return true;
            }
        }
        false
    }

    /// Takes a connection that is looked at all the time out of the poller: otherwise each arrival of something
    /// has the system note in the poller what nobody asks it for, while the peer waits.
    fn unwatch(&mut self, token: Token) {
        let Some(Registered::Connected(connection)) = self.registered.get_mut(&token) else { return };
        let is_needed = connection.sending.is_some() || self.waker.may_be_waited_for_elsewhere();
        if !connection.is_unwatched && !is_needed {
            self.poller.deregister(token, connection.socket.as_fd());
            connection.is_unwatched = true;
            self.unwatched.push(token);
        }
    }

    /// Has the poller know a connection again: it reports what there is already.
    fn watch_again(&mut self, token: Token) {
        self.unwatched.retain(|&unwatched| unwatched != token);
        let Some(Registered::Connected(connection)) = self.registered.get_mut(&token) else { return };
        if !std::mem::take(&mut connection.is_unwatched) {
            return;
        }
        connection.found = 0;
        if let Err(error) = self.poller.register(token, &connection.watched()) {
            // It was known before, so only for want of memory. Its next receive and send find that out.
            tracing::error!("a connection can't be waited for any more: {error}");
            self.fail(token);
        }
    }

    /// What nobody looks at is the poller's to look at.
    fn watch_what_is_not_looked_at(&mut self) {
        for index in (0..self.unwatched.len()).rev() {
            let token = self.unwatched[index];
            let is_looked_at = self.active.contains(token)
                && match self.registered.get(&token) {
                    Some(Registered::Connected(connection)) => connection.receiving.is_some(),
                    _ => false,
                };
            if !is_looked_at {
                self.watch_again(token);
            }
        }
    }

    /// Ends a connection, so that its operations come to an end.
    fn fail(&mut self, token: Token) {
        if let Some(Registered::Connected(connection)) = self.registered.get_mut(&token) {
            let _ = connection.socket.shutdown(std::net::Shutdown::Both);
            connection.ended = true;
            connection.readable = true;
            connection.queue(token, &mut self.ready);
        }
    }
}

impl<P: Poller> Driver for PollDriver<P> {
    type Socket = Link;
    type Listener = TcpListener;

    fn waker(&self) -> super::Waker {
        self.waker.handle()
    }

    fn now(&self) -> Instant {
        Instant::now()
    }

    fn random(&mut self) -> u64 {
        self.random.next()
    }

    fn fresh(&mut self) -> Result<Fresh, EntropyError> {
        fresh()
    }

    fn listen(&mut self, token: Token, listener: &TcpListener) -> io::Result<Registration> {
        listener.set_nonblocking(true)?;
        system_calls::prepare_listener(listener)?;
        let listening = Listening::new(listener.try_clone()?);
        self.insert(token, Registered::Listening(listening))
    }

    fn accept(&mut self, token: Token, at_most: usize) {
        if let Some(Registered::Listening(listening)) = self.registered.get_mut(&token) {
            listening.room = at_most;
            listening.queue(token, &mut self.ready);
        }
    }

    fn connect(
        &mut self,
        token: Token,
        address: SocketAddr,
        source: Option<IpAddr>,
    ) -> io::Result<Registration> {
        let link = Link::begin_connect(address, source)?;
        self.insert(token, Registered::Connecting(link))
    }

    fn register(&mut self, token: Token, link: &Link) -> io::Result<Registration> {
        let connection = Connection::new(link.socket());
        self.insert(token, Registered::Connected(connection))
    }

    fn receive(&mut self, token: Token, memory: Option<ReceiveMemory>, at_most: usize) {
        let Some(connection) = self.registered.get_mut(&token).and_then(Registered::connection) else {
            return;
        };
        debug_assert!(connection.receiving.is_none(), "one receive at a time");
        connection.receiving = Some(Receive { memory, at_most });
        connection.queue(token, &mut self.ready);
    }

    fn send(&mut self, token: Token, batch: SendBatch) {
        let Some(connection) = self.registered.get_mut(&token).and_then(Registered::connection) else {
            return;
        };
        debug_assert!(connection.sending.is_none(), "one send at a time");
        if let Some((batch, result)) = connection.send(batch) {
            self.completed.push(Completion::Sent { token, batch, result });
        } else {
            // Room to write is reported by the poller alone.
            self.watch_again(token);
            self.poller.want_room(token);
        }
    }

    fn recycle(&mut self, block: Block) {
        self.blocks.put(block);
    }

    fn wait(&mut self, timeout: Option<Duration>, arrived: &mut Vec<Token>) -> io::Result<()> {
        self.unregister_departed();
        self.tell_of_what_is_left(arrived);
        // A shard that has sent waits next, and takes what has come of that before it really waits. To ask the
        // system both times would be once in vain; never to ask it would leave it with what has come.
        // An outer event loop may have been told that the system has something, and is not told again.
        let outer_loop = self.waker.may_be_waited_for_elsewhere();
        if self.completed.has_next() && !outer_loop && std::mem::take(&mut self.asked) {
            self.waker.wake_up();
            return Ok(());
        }
        self.asked = true;
        let timeout = if self.has_work() { Some(Duration::ZERO) } else { timeout };
        let waited = if self.busy_poll.is_off() || timeout == Some(Duration::ZERO) {
            self.ask_all(timeout, arrived)
        } else {
            self.look_before_sleeping(timeout, arrived)
        };
        self.waker.wake_up();
        waited
    }

    fn next(&mut self) -> Option<Completion<Link>> {
        self.unregister_departed();
        if let Some(completion) = self.completed.next() {
            return Some(completion);
        }
        loop {
            let token = self.ready.short.pop_front()?;
            if let Some(completion) = self.try_ready(token) {
                return Some(completion);
            }
        }
    }

    fn next_received(&mut self) -> Option<Completion<Link>> {
        self.unregister_departed();
        if let Some(completion) = self.completed.next_received() {
            return Some(completion);
        }
        loop {
            let token = self.ready.long.pop_front()?;
            if let Some(completion) = self.try_ready(token) {
                return Some(completion);
            }
        }
    }

    fn next_in_vain(&mut self) -> Option<Token> {
        self.in_vain.pop()
    }

    fn release(&mut self, registration: Registration) -> Released {
        self.unregister_departed();
        let token = registration.into_token();
        let mut released = match self.remove(token) {
            Some(Registered::Connected(connection)) => connection.release(),
            Some(Registered::Listening(_) | Registered::Connecting(_)) | None => Released::default(),
        };
        self.completed.release(token, &mut released);
        released
    }

    fn is_busy(&self) -> bool {
        let is_looking = !self.unwatched.is_empty() && self.waker.may_be_waited_for_elsewhere();
        let has_news = self.has_more || self.poller.has_news();
        self.has_work() || has_news || self.waker.was_woken() || self.departures.any() || is_looking
    }
}

/// Readable when there is something to do.
impl AsFd for PollDriver {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.waker.is_waited_for_elsewhere();
        self.poller.as_fd()
    }
}

/// As [`AsFd`].
impl AsRawFd for PollDriver {
    fn as_raw_fd(&self) -> RawFd {
        self.as_fd().as_raw_fd()
    }
}

impl<P> fmt::Debug for PollDriver<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PollDriver").field("registered", &self.registered.len()).finish_non_exhaustive()
    }
}

/// Rounds of looking between two glances at the poller: at what is not looked at by itself.
const GLANCE_EVERY: u32 = 8;

/// How often in a row a connection has something while it is looked at, until the poller need not know it.
const UNWATCH_AFTER: u32 = 32;

/// By which other threads end the wait of a driver.
///
/// A thread that does not sleep need not be woken: it looks at a flag before it goes to sleep. So most wakes
/// of a busy shard cost no system call.
struct Waker(Arc<Shared>);

struct Shared {
    /// Whether it was woken and has not taken note of that.
    woken: AtomicBool,
    /// Whether it sleeps, or is about to.
    asleep: AtomicBool,
    /// Whether somebody else sleeps for it: an outer event loop, for as long as it likes.
    outer_loop: AtomicBool,
    poller: driver::Waker,
}

impl Waker {
    /// Wakes by `poller`. Somebody else sleeps where that is so from the beginning.
    fn new(poller: driver::Waker, outer_loop: bool) -> Self {
        Self(Arc::new(Shared {
            woken: AtomicBool::new(false),
            asleep: AtomicBool::new(false),
            outer_loop: AtomicBool::new(outer_loop),
            poller,
        }))
    }

    fn handle(&self) -> driver::Waker {
        let shared = Arc::clone(&self.0);
        Arc::new(move || shared.wake())
    }

    /// From here on the descriptor may be waited for.
    fn is_waited_for_elsewhere(&self) {
        self.0.outer_loop.store(true, Ordering::SeqCst);
    }

    fn may_be_waited_for_elsewhere(&self) -> bool {
        self.0.outer_loop.load(Ordering::SeqCst)
    }

    fn was_woken(&self) -> bool {
        self.0.woken.load(Ordering::SeqCst)
    }

    /// For how long to sleep instead of for `timeout`. From here on a wake comes as an event.
    fn fall_asleep(&self, timeout: Option<Duration>) -> Option<Duration> {
        if timeout != Some(Duration::ZERO) {
            self.0.asleep.store(true, Ordering::SeqCst);
        }
        // Behind that: a wake either is seen here or sees that we sleep.
        if self.was_woken() { Some(Duration::ZERO) } else { timeout }
    }

    /// The wait is over, and with it all wakes until now.
    fn wake_up(&self) {
        self.0.asleep.store(false, Ordering::SeqCst);
        if self.was_woken() {
            self.0.woken.swap(false, Ordering::SeqCst);
        }
    }
}

impl Shared {
    fn wake(&self) {
        if self.woken.swap(true, Ordering::SeqCst) {
            return; // it has not noticed the last time yet
        }
        if self.asleep.load(Ordering::SeqCst) || self.outer_loop.load(Ordering::SeqCst) {
            (self.poller)();
        }
    }
}
