//! The driver of Linux's `io_uring`: operations that the kernel carries out, and whose ends it reports.
//!
//! What an operation under way reads or writes belongs to it: a receive has the memory that it was given
//! until it has ended, a send has its batch. A receive without memory has none while it waits: the kernel
//! picks a block when there is something to put into it.
//!
//! What was begun goes into the kernel with the next wait. Sends of other threads are system calls of their
//! own, as with any driver: a ring is one thread's.
//! What the kernel says of operations, and what that means for a shard.

mod socket;
mod wakeup;

use std::collections::VecDeque;
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, RawFd};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fmt, io};

use replink_handshake::Fresh;

use super::busy_poll::{Active, BusyPoll};
use super::completions::{Completed, LeftBehind, TOLD_AFTER};
use super::{Completion, Departures, Driver, Registration, Released, Table, Token, system_calls};
use crate::entropy::RandomNumbers;
use crate::memory::{Block, ReceiveMemory, SendBatch};
use crate::sys::ring::{self, Faults, Features, OperationId, Ring, Wait, Work};
use crate::{EntropyError, Link, connecting, fresh};
use socket::{Connection, Failures, FoundBy, Listening};
use wakeup::{OuterLoop, Waker};

/// Bytes from which on a batch is sent by a system call of its own, which costs less than fetching it once more.
const AT_ONCE_MIN: usize = 32 * 1024;

/// Receives, sends, accepts and connects by operations of a ring.
///
/// It belongs to the thread that waits first: from then on no other may.
pub struct IoUringDriver {
    /// Goes before the ring, which it has a descriptor of.
    waker: Waker,
    ring: Ring,
    departures: Arc<Departures>,
    registered: Table<Registered>,
    /// What of that are listeners; most often one.
    listeners: Vec<Token>,
    completed: Completed<Link>,
    /// Whether it is the listeners' turn, if they have something.
    accepts_next: bool,
    /// Whether it is the turn of a remainder, if there is one.
    remainder_next: bool,
    outer_loop: OuterLoop,
    busy_poll: BusyPoll,
    active: Active,
    /// What is received from by looking, and not by an operation.
    looked_at: Vec<Token>,
    /// Whose last receive has left something behind. It is received when a shard is about to look at it, into the block
    /// that was used last.
    remainders: VecDeque<Token>,
    left_behind: LeftBehind,
    random: RandomNumbers,
}

enum Registered {
    Listening(Listening),
    Connecting(Connecting),
    Connected(Connection),
}

struct Connecting {
    link: Link,
    id: OperationId,
    failures: Failures,
}

impl IoUringDriver {
    /// A driver that has nothing registered yet. It looks for `busy_poll` before it sleeps.
    ///
    /// # Errors
    ///
    /// Why this process can't have one: the kernel is older than Linux 5.19, or something forbids it (a
    /// container's seccomp profile, `kernel.io_uring_disabled`), or the process is out of descriptors.
    pub fn new(busy_poll: Duration) -> io::Result<Self> {
        Self::with_features(Features::find()?, busy_poll, None)
    }

    /// One that uses nothing of `io_uring` that Linux 5.19 does not have.
    ///
    /// # Errors
    ///
    /// As [`IoUringDriver::new`].
    #[doc(hidden)]
    pub fn as_on_the_oldest_kernel() -> io::Result<Self> {
        Self::with_features(Features::OLDEST, Duration::ZERO, None)
    }

    /// One that has no block picked by the kernel, as where it is not allowed to.
    ///
    /// # Errors
    ///
    /// As [`IoUringDriver::new`].
    #[doc(hidden)]
    pub fn without_provided_blocks() -> io::Result<Self> {
        let features = Features { provided_blocks: false, ..Features::find()? };
        Self::with_features(features, Duration::ZERO, None)
    }

    /// One whose operations fail, or do less than they could, as `seed` says: for tests.
    ///
    /// # Errors
    ///
    /// As [`IoUringDriver::new`].
    #[doc(hidden)]
    pub fn with_faults(seed: u64) -> io::Result<Self> {
        let features = Features { zero_copy_to_itself: true, ..Features::find()? };
        Self::with_features(features, Duration::ZERO, Some(Faults::new(seed)))
    }

    fn with_features(features: Features, busy_poll: Duration, faults: Option<Faults>) -> io::Result<Self> {
        let mut ring = Ring::new(features, faults)?;
        let waker = Waker::new(&mut ring)?;
        Ok(Self {
            waker,
            ring,
            departures: Arc::default(),
            registered: Table::default(),
            listeners: Vec::new(),
            completed: Completed::default(),
            accepts_next: false,
            remainder_next: false,
            outer_loop: OuterLoop::new()?,
            busy_poll: BusyPoll::new(busy_poll),
            active: Active::default(),
            looked_at: Vec::new(),
            remainders: VecDeque::new(),
            left_behind: LeftBehind::new(TOLD_AFTER),
            random: RandomNumbers::new(),
        })
    }

    fn insert(&mut self, token: Token, registered: Registered) -> Registration {
        let before = self.registered.insert(token, registered);
        debug_assert!(before.is_none(), "a token names two things at once");
        Registration::new(token, &self.departures)
    }

    fn unregister_departed(&mut self) {
        let departed = self.departures.take();
        if departed.is_empty() {
            return;
        }
        for token in &departed {
            match self.registered.remove(token) {
                Some(Registered::Listening(listening)) => listening.abandon(&mut self.ring),
                Some(Registered::Connecting(connecting)) => self.ring.cancel(connecting.id),
                Some(Registered::Connected(connection)) => {
                    self.outer_loop.forget(connection.socket());
                    connection.abandon(&mut self.ring);
                }
                None => {}
            }
        }
        let is_there = |token: &Token| !departed.contains(token);
        self.listeners.retain(is_there);
        self.looked_at.retain(is_there);
        self.remainders.retain(is_there);
        self.completed.forget(&departed);
    }

    fn connection(&mut self, token: Token) -> Option<(&mut Connection, &mut Ring)> {
        match self.registered.get_mut(&token)? {
            Registered::Connected(connection) => Some((connection, &mut self.ring)),
            Registered::Listening(_) | Registered::Connecting(_) => None,
        }
    }

    fn listening(&mut self, token: Token) -> Option<(&mut Listening, &mut Ring)> {
        match self.registered.get_mut(&token)? {
            Registered::Listening(listening) => Some((listening, &mut self.ring)),
            Registered::Connected(_) | Registered::Connecting(_) => None,
        }
    }

    fn next_accepted(&mut self) -> Option<Completion<Link>> {
        for index in 0..self.listeners.len() {
            let token = self.listeners[index];
            let Some((listening, ring)) = self.listening(token) else { continue };
            if let Some(result) = listening.take(ring) {
                return Some(Completion::Accepted { token, result });
            }
        }
        None
    }

    fn has_accepted(&self) -> bool {
        self.listeners.iter().any(|token| match self.registered.get(token) {
            Some(Registered::Listening(listening)) => listening.has_some(),
            _ => false,
        })
    }

    fn has_completed(&self) -> bool {
        !self.completed.is_empty() || !self.remainders.is_empty() || self.has_accepted()
    }

    #[cfg(test)]
    pub(super) fn blocks_held(&self) -> usize {
        self.ring.blocks_held()
    }

    #[cfg(test)]
    pub(super) fn accepted_and_not_taken(&self) -> usize {
        let not_taken = |registered: &Registered| match registered {
            Registered::Listening(listening) => listening.not_taken(),
            _ => 0,
        };
        self.registered.values().map(not_taken).sum()
    }

    /// Whether an answer is expected from it, which is worth looking for.
    ///
    /// Then no operation is begun: that the kernel is told to poll the socket, finds it readable, tells us, and
    /// receives once we have asked it to, takes longer than asking for the bytes themselves. Nor does a send
    /// wait for the others of its turn.
    fn is_active(&self, token: Token) -> bool {
        !self.busy_poll.is_off() && self.active.contains(token)
    }

    /// Waits at most for `timeout`, and looks for a while before that.
    fn look_before_sleeping(
        &mut self,
        timeout: Option<Duration>,
        arrived: &mut Vec<Token>,
    ) -> io::Result<()> {
        let began = Instant::now();
        // What was started is under way while we look.
        if self.ring.has_something() {
            self.ring.enter(Wait::No)?;
        }
        let busy_poll = self.busy_poll;
        let found = busy_poll.look(began, timeout, || self.try_active(arrived) || self.ring.has_something());
        if !found {
            self.stop_looking();
            self.ring.enter(timeout.map_or(Wait::Forever, Wait::For))?;
        } else if self.ring.has_something() {
            self.ring.enter(Wait::No)?;
        }
        self.take_note(arrived);
        let after = (found || self.has_completed()).then(|| began.elapsed());
        self.busy_poll.learn(after);
        Ok(())
    }

    /// Receives from the first connection that is looked at and has something.
    fn try_active(&mut self, arrived: &mut Vec<Token>) -> bool {
        // In order: when it receives again, it comes behind the others.
        let found = (0..self.looked_at.len()).find(|&index| self.look_at(self.looked_at[index], arrived));
        found.map(|index| self.looked_at.remove(index)).is_some()
    }

    /// Receives from all connections that an outer event loop was told of.
    fn look_at_told(&mut self, arrived: &mut Vec<Token>) {
        let (registered, looked_at) = (&mut self.registered, &mut self.looked_at);
        self.outer_loop.take_told(|token, ended| {
            if let Some(Registered::Connected(connection)) = registered.get_mut(&token)
                && connection.told(ended)
            {
                looked_at.push(token);
            }
        });
        for index in 0..self.looked_at.len() {
            self.look_at(self.looked_at[index], arrived);
        }
        // Those with nothing tell when there is something.
        self.looked_at.clear();
    }

    /// Whether something has come.
    fn look_at(&mut self, token: Token, arrived: &mut Vec<Token>) -> bool {
        let Some(received) = self.look(token) else { return false };
        arrived.push(token);
        self.completed.push(received);
        true
    }

    fn look(&mut self, token: Token) -> Option<Completion<Link>> {
        let Some(Registered::Connected(connection)) = self.registered.get_mut(&token) else { return None };
        let (memory, result) = connection.look(&mut self.ring)?;
        self.active.note(token);
        Some(Completion::Received { token, memory, result })
    }

    /// Tells of connections that have something, and that no operation tells of.
    fn tell_of_what_is_left(&mut self, arrived: &mut Vec<Token>) {
        // Of those that are looked at, a wait finds one at a time.
        let waiting = self.remainders.iter().chain(&self.looked_at).filter_map(|&token| {
            match self.registered.get(&token)? {
                Registered::Connected(connection) => Some((token, connection.socket())),
                Registered::Listening(_) | Registered::Connecting(_) => None,
            }
        });
        self.left_behind.tell(waiting, arrived);
    }

    /// What a receive has left behind.
    fn next_remainder(&mut self) -> Option<Completion<Link>> {
        while let Some(token) = self.remainders.pop_front() {
            if let Some(received) = self.look(token) {
                return Some(received);
            }
            // There was nothing after all.
            if let Some(Registered::Connected(connection)) = self.registered.get_mut(&token) {
                connection.stop_looking(&mut self.ring);
            }
        }
        None
    }

    /// From here on the kernel looks.
    fn stop_looking(&mut self) {
        self.looked_at.clear();
        self.remainders.clear();
        for registered in self.registered.values_mut() {
            if let Registered::Connected(connection) = registered {
                connection.stop_looking(&mut self.ring);
            }
        }
    }

    /// Somebody waits for this driver's descriptor from here on.
    fn serve_outer_loop(&mut self) -> io::Result<()> {
        self.outer_loop.set_up(&mut self.ring, self.waker.raised_for_outer_loop())?;
        self.stop_looking();
        for registered in self.registered.values_mut() {
            if let Registered::Connected(connection) = registered {
                connection.watch(&self.outer_loop);
            }
        }
        Ok(())
    }

    /// Takes note of all that has come to an end, without waiting.
    fn look_around(&mut self, arrived: &mut Vec<Token>) -> io::Result<()> {
        while self.ring.has_something() {
            self.ring.enter(Wait::No)?;
            // What has ended may have begun something else: on older kernels, to receive what is there.
            if self.take_note(arrived) < ring::WORKED_THROUGH_MIN && !self.ring.has_unsubmitted() {
                break;
            }
        }
        Ok(())
    }

    /// What has come to an end since the last time; how much that was.
    fn take_note(&mut self, arrived: &mut Vec<Token>) -> usize {
        let mut count = 0;
        while let Some(completion) = self.ring.next() {
            count += 1;
            match completion {
                ring::Completion::Woken => self.waker.take_note(),
                ring::Completion::Accepted { owner, id, connection } => {
                    if let Some((listening, ring)) = self.listening(Token(owner)) {
                        listening.ended(ring, id, connection);
                    }
                }
                ring::Completion::Released { owner, copied } => {
                    if let Some((connection, _)) = self.connection(Token(owner)).filter(|_| copied) {
                        connection.copies = true;
                    }
                }
                ring::Completion::Ended { owner, id, work, result, more_to_receive } => {
                    let token = Token(owner);
                    let completion = self.ended(token, id, work, result, more_to_receive);
                    let Some(completion) = completion else { continue };
                    if matches!(completion, Completion::Received { .. }) {
                        arrived.push(token);
                        self.active.note(token);
                    }
                    self.completed.push(completion);
                }
            }
        }
        count
    }

    fn ended(
        &mut self,
        token: Token,
        id: OperationId,
        work: Work,
        result: io::Result<u32>,
        more_to_receive: bool,
    ) -> Option<Completion<Link>> {
        match work {
            Work::Receive { .. } | Work::ReceiveProvided { .. } | Work::AwaitReadable { .. } => {
                let Some((connection, ring)) = self.connection(token) else {
                    self.ring.blocks().put_memory(work.into_memory()?);
                    return None;
                };
                let (memory, result) = connection.received(ring, id, work, result, more_to_receive)?;
                Some(Completion::Received { token, memory, result })
            }
            Work::Send { batch, .. } => {
                let (connection, ring) = self.connection(token)?;
                let (batch, result) = connection.sent(ring, id, batch, result)?;
                Some(Completion::Sent { token, batch, result })
            }
            Work::Connect { .. } => self.connected(token, id, result),
            Work::None | Work::Accept { .. } | Work::Wakeable { .. } => None,
        }
    }

    fn connected(
        &mut self,
        token: Token,
        id: OperationId,
        result: io::Result<u32>,
    ) -> Option<Completion<Link>> {
        match self.registered.get_mut(&token)? {
            Registered::Connecting(connecting) if connecting.id == id => {
                if let Err(error) = result {
                    // Some kernels say `ECONNRESET` of any failure, and leave the true one with the socket.
                    let error = connecting.link.stream().take_error().ok().flatten().unwrap_or(error);
                    if let Err(error) = connecting.failures.failed(error) {
                        self.registered.remove(&token);
                        return Some(Completion::Connected { token, result: Err(error) });
                    }
                    connecting.id = start_connecting(&mut self.ring, token, &connecting.link);
                    return None;
                }
            }
            _ => return None,
        }
        let Some(Registered::Connecting(Connecting { link, .. })) = self.registered.remove(&token) else {
            return None;
        };
        let result = connecting::confirm(link.stream()).map(|()| {
            let connection = Connection::new(token, &link, self.ring.features(), &self.outer_loop);
            self.registered.insert(token, Registered::Connected(connection));
            link
        });
        Some(Completion::Connected { token, result })
    }
}

fn start_connecting(ring: &mut Ring, token: Token, link: &Link) -> OperationId {
    let (socket, address) = (Arc::clone(link.socket()), link.peer_address());
    ring.start(token.0, Work::Connect { socket, address })
}

impl Driver for IoUringDriver {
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
        self.unregister_departed();
        system_calls::prepare_listener(listener)?;
        // As with a connection.
        listener.set_nonblocking(false)?;
        let listening = Listening::new(token, listener.try_clone()?);
        self.listeners.push(token);
        Ok(self.insert(token, Registered::Listening(listening)))
    }

    fn accept(&mut self, token: Token, at_most: usize) {
        if let Some((listening, ring)) = self.listening(token) {
            listening.accept(ring, at_most);
        }
    }

    fn connect(
        &mut self,
        token: Token,
        address: SocketAddr,
        source: Option<IpAddr>,
    ) -> io::Result<Registration> {
        self.unregister_departed();
        let link = Link::unconnected(address, source)?;
        system_calls::take_urgent_bytes_as_others(link.stream())?;
        let id = start_connecting(&mut self.ring, token, &link);
        let connecting = Connecting { link, id, failures: Failures::default() };
        Ok(self.insert(token, Registered::Connecting(connecting)))
    }

    fn register(&mut self, token: Token, link: &Link) -> io::Result<Registration> {
        self.unregister_departed();
        // An operation on a socket that does not block is not waited for by the kernel either. One that
        // another driver had may be such.
        link.stream().set_nonblocking(false)?;
        system_calls::take_urgent_bytes_as_others(link.stream())?;
        let connection = Connection::new(token, link, self.ring.features(), &self.outer_loop);
        Ok(self.insert(token, Registered::Connected(connection)))
    }

    fn receive(&mut self, token: Token, memory: Option<ReceiveMemory>, at_most: usize) {
        let by_looking = !self.outer_loop.is_wanted() && self.is_active(token);
        let Some((connection, ring)) = self.connection(token) else { return };
        match connection.receive(ring, memory, at_most, by_looking) {
            FoundBy::System => {}
            FoundBy::Looking => self.looked_at.push(token),
            FoundBy::Remainder => self.remainders.push_back(token),
        }
    }

    fn send(&mut self, token: Token, batch: SendBatch) {
        // The end of an operation would have an outer loop wake up, and find nothing to do. A large batch is copied while
        // it is in the processor's cache: with many links, the batches of a turn don't fit there together.
        let at_once =
            self.outer_loop.is_wanted() || self.is_active(token) || socket::has_bytes(&batch, AT_ONCE_MIN);
        let Some((connection, ring)) = self.connection(token) else { return };
        if at_once {
            if let Some((batch, result)) = connection.send_at_once(ring, batch) {
                self.completed.push(Completion::Sent { token, batch, result });
            }
        } else {
            connection.send(ring, batch);
        }
    }

    fn recycle(&mut self, block: Block) {
        self.ring.blocks().put(block);
    }

    fn wait(&mut self, timeout: Option<Duration>, arrived: &mut Vec<Token>) -> io::Result<()> {
        self.unregister_departed();
        self.tell_of_what_is_left(arrived);
        if self.outer_loop.is_due() {
            self.serve_outer_loop()?;
        }
        if self.outer_loop.is_wanted() {
            self.look_at_told(arrived);
        }
        if timeout == Some(Duration::ZERO) || self.has_completed() {
            self.try_active(arrived);
            return self.look_around(arrived);
        }
        if self.outer_loop.is_wanted() {
            self.stop_looking();
        } else if !self.busy_poll.is_off() {
            return self.look_before_sleeping(timeout, arrived);
        }
        self.ring.enter(timeout.map_or(Wait::Forever, Wait::For))?;
        self.take_note(arrived);
        Ok(())
    }

    fn next(&mut self) -> Option<Completion<Link>> {
        self.unregister_departed();
        // In turn, so that neither strangers nor links keep the others from being looked at.
        self.accepts_next = !self.accepts_next;
        if (self.accepts_next || !self.completed.has_next())
            && let Some(accepted) = self.next_accepted()
        {
            return Some(accepted);
        }
        self.completed.next()
    }

    fn next_received(&mut self) -> Option<Completion<Link>> {
        self.unregister_departed();
        // In turn, as above.
        self.remainder_next = !self.remainder_next;
        let remainder = if self.remainder_next { self.next_remainder() } else { None };
        remainder.or_else(|| self.completed.next_received()).or_else(|| self.next_remainder())
    }

    fn release(&mut self, registration: Registration) -> Released {
        self.unregister_departed();
        let token = registration.into_token();
        self.looked_at.retain(|&looked_at| looked_at != token);
        self.remainders.retain(|&left| left != token);
        let mut released = match self.registered.remove(&token) {
            Some(Registered::Connected(connection)) => {
                self.outer_loop.forget(connection.socket());
                connection.release(&mut self.ring)
            }
            Some(Registered::Listening(listening)) => {
                self.listeners.retain(|&listener| listener != token);
                listening.release(&mut self.ring);
                Released::default()
            }
            Some(Registered::Connecting(connecting)) => {
                self.ring.cancel(connecting.id);
                Released::default()
            }
            None => Released::default(),
        };
        self.completed.release(token, &mut released);
        released
    }

    fn is_busy(&self) -> bool {
        self.ring.has_unsubmitted()
            || self.outer_loop.is_due()
            || self.has_completed()
            || !self.looked_at.is_empty()
            || self.departures.any()
    }
}

/// Readable when something has come to an end. It is from the first wait on after this was asked for.
impl AsFd for IoUringDriver {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.outer_loop.descriptor()
    }
}

/// As [`AsFd`].
impl AsRawFd for IoUringDriver {
    fn as_raw_fd(&self) -> RawFd {
        self.as_fd().as_raw_fd()
    }
}

impl fmt::Debug for IoUringDriver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("IoUringDriver").field("features", &self.ring.features()).finish_non_exhaustive()
    }
}
