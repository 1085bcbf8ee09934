use std::collections::VecDeque;
use std::io;
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::sync::Arc;

use super::wakeup::OuterLoop;
use crate::driver::{Released, SHORT_RECEIVE_MAX, Token, system_calls};
use crate::memory::{BLOCK_SIZE, ReceiveMemory, SendBatch};
use crate::sys::ring::{Features, OperationId, Ring, Work};
use crate::{Link, sys};

/// Bytes from which on a send is made without a copy, where the network does that: below it, keeping track
/// of the pages costs more than the copy.
const ZERO_COPY_MIN: usize = 128 * 1024;

/// Where a receive needs memory of its own, it gets no block for fewer bytes than this: whoever asks for so
/// few may be a stranger, and there may be many of them.
const SMALL_RECEIVE_MAX: usize = 4096;

/// A connection, and what is under way on it.
pub(super) struct Connection {
    token: Token,
    socket: Arc<TcpStream>,
    receiving: Option<Receiving>,
    sending: Option<OperationId>,
    /// Whether the last receive has left something in the socket.
    more_to_receive: bool,
    /// Where the socket tells an outer event loop of itself.
    told: Option<Told>,
    /// Whether the network copies what is sent without a copy: then it is better sent as usual.
    pub(super) copies: bool,
    receive_failures: Failures,
    send_failures: Failures,
}

/// What a socket has told an outer event loop.
#[derive(Default)]
struct Told {
    /// Whether there may be something to receive.
    readable: bool,
    /// The peer has ended its direction, or the connection has failed. Behind the last byte that comes the end, which
    /// is not told once more.
    ended: bool,
}

struct Receiving {
    by: By,
    at_most: usize,
    /// Whether its memory was given to us.
    is_lent: bool,
}

/// Who finds out that there is something to receive.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum FoundBy {
    /// The system, when something comes.
    System,
    /// The driver, which [looks](Connection::look) as long as it does not sleep.
    Looking,
    /// It is known already: the last receive has left something behind.
    Remainder,
}

/// How something is received.
enum By {
    Operation(OperationId),
    /// Nothing is under way yet: the driver looks for itself as long as it does not sleep, or when the socket has told
    /// of something.
    Looking(Option<ReceiveMemory>),
}

impl Receiving {
    fn id(&self) -> Option<OperationId> {
        match self.by {
            By::Operation(id) => Some(id),
            By::Looking(_) => None,
        }
    }
}

impl Connection {
    pub(super) fn new(token: Token, link: &Link, features: Features, outer_loop: &OuterLoop) -> Self {
        let mut connection = Self {
            token,
            socket: Arc::clone(link.socket()),
            receiving: None,
            sending: None,
            more_to_receive: false,
            told: None,
            copies: !features.zero_copy_to_itself && link.peer_address().ip().to_canonical().is_loopback(),
            receive_failures: Failures::default(),
            send_failures: Failures::default(),
        };
        connection.watch(outer_loop);
        connection
    }

    pub(super) fn socket(&self) -> &TcpStream {
        &self.socket
    }

    /// From here on the socket tells `outer_loop` of itself, if somebody waits there.
    pub(super) fn watch(&mut self, outer_loop: &OuterLoop) {
        self.told = outer_loop.watch(self.token, &self.socket).then(Told::default);
    }

    /// The socket has told that there is something, or that it has `ended`. Whether it is to be
    /// [looked at](Connection::look) for that.
    pub(super) fn told(&mut self, ended: bool) -> bool {
        let Some(told) = &mut self.told else { return false };
        told.ended |= ended;
        let is_new = !std::mem::replace(&mut told.readable, true);
        is_new && matches!(self.receiving, Some(Receiving { by: By::Looking(_), .. }))
    }

    /// Begins to receive: by looking as long as the driver does not sleep, if `by_looking`.
    pub(super) fn receive(
        &mut self,
        ring: &mut Ring,
        memory: Option<ReceiveMemory>,
        at_most: usize,
        by_looking: bool,
    ) -> FoundBy {
        debug_assert!(self.receiving.is_none(), "one receive at a time");
        let is_lent = memory.is_some();
        let found_by = match &self.told {
            Some(told) if !told.readable => FoundBy::System,
            Some(_) => FoundBy::Looking,
            None if by_looking => FoundBy::Looking,
            None if self.more_to_receive && at_most > SHORT_RECEIVE_MAX => FoundBy::Remainder,
            None => FoundBy::System,
        };
        if found_by == FoundBy::System && self.told.is_none() {
            self.start_receive(ring, memory, at_most, is_lent);
        } else {
            self.receiving = Some(Receiving { by: By::Looking(memory), at_most, is_lent });
        }
        found_by
    }

    /// What has come, if it is looked for.
    pub(super) fn look(&mut self, ring: &mut Ring) -> Option<(ReceiveMemory, io::Result<usize>)> {
        let Receiving { by: By::Looking(memory), at_most, is_lent } = self.receiving.as_mut()? else {
            return None;
        };
        let mut looking = memory.take().unwrap_or_else(|| own_memory(ring, *at_most));
        match system_calls::receive(&self.socket, &mut looking, *at_most) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                if *is_lent {
                    *memory = Some(looking);
                } else {
                    ring.blocks().put_memory(looking);
                }
                self.more_to_receive = false;
                if let Some(told) = &mut self.told {
                    told.readable = false;
                }
                None
            }
            result => {
                let asked_for = (*at_most).min(looking.room());
                let is_all = result.as_ref().is_ok_and(|&received| received < asked_for);
                self.more_to_receive = !is_all;
                if let Some(told) = &mut self.told {
                    // What comes from here on is told. The end is not, where it was before.
                    told.readable = told.ended || !is_all;
                }
                self.receiving = None;
                Some((looking, result))
            }
        }
    }

    /// What is looked for is received by an operation from here on.
    pub(super) fn stop_looking(&mut self, ring: &mut Ring) {
        if let Some(Receiving { by: By::Looking(_), .. }) = self.receiving
            && let Some(Receiving { by: By::Looking(memory), at_most, is_lent }) = self.receiving.take()
        {
            self.start_receive(ring, memory, at_most, is_lent);
        }
    }

    fn start_receive(
        &mut self,
        ring: &mut Ring,
        memory: Option<ReceiveMemory>,
        at_most: usize,
        is_lent: bool,
    ) {
        let socket = Arc::clone(&self.socket);
        let poll_first = !self.more_to_receive;
        let work = match memory {
            Some(memory) => Work::Receive { socket, memory, at_most, poll_first },
            None if ring.features().provided_blocks => Work::ReceiveProvided { socket, at_most, poll_first },
            None => Work::AwaitReadable { socket },
        };
        let id = ring.start(self.token.0, work);
        self.receiving = Some(Receiving { by: By::Operation(id), at_most, is_lent });
    }

    /// A receive has ended. What has come of it, unless it is made again or is not this one's.
    pub(super) fn received(
        &mut self,
        ring: &mut Ring,
        id: OperationId,
        work: Work,
        result: io::Result<u32>,
        more_to_receive: bool,
    ) -> Option<(ReceiveMemory, io::Result<usize>)> {
        let Some(Receiving { at_most, is_lent, .. }) =
            self.receiving.take_if(|receiving| receiving.id() == Some(id))
        else {
            ring.blocks().put_memory(work.into_memory()?);
            return None;
        };
        let is_wait = matches!(work, Work::AwaitReadable { .. });
        let memory = work.into_memory();
        let result = match result {
            Ok(received) if !is_wait => {
                self.receive_failures.succeeded();
                self.more_to_receive = more_to_receive;
                Ok(received as usize)
            }
            Ok(_) => {
                self.more_to_receive = true;
                let memory = own_memory(ring, at_most);
                self.start_receive(ring, Some(memory), at_most, is_lent);
                return None;
            }
            Err(error) => {
                let no_block = memory.is_none() && error.raw_os_error() == Some(libc::ENOBUFS);
                match self.receive_failures.failed(error) {
                    Ok(()) => {
                        // Something has come, and all blocks are picked: it gets one by itself.
                        self.more_to_receive |= no_block;
                        let memory = memory.or_else(|| no_block.then(|| own_memory(ring, at_most)));
                        self.start_receive(ring, memory, at_most, is_lent);
                        return None;
                    }
                    Err(error) => Err(error),
                }
            }
        };
        Some((memory.unwrap_or_else(|| ring.blocks().take()), result))
    }

    /// Sends at once, with a system call; what finds no room becomes an operation.
    pub(super) fn send_at_once(
        &mut self,
        ring: &mut Ring,
        batch: SendBatch,
    ) -> Option<(SendBatch, io::Result<usize>)> {
        if !self.is_better_not_copied(ring, &batch) {
            match system_calls::send(&self.socket, &batch) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                result => return Some((batch, result)),
            }
        }
        self.send(ring, batch);
        None
    }

    fn is_better_not_copied(&self, ring: &Ring, batch: &SendBatch) -> bool {
        ring.features().zero_copy && !self.copies && batch.can_be_shared() && has_bytes(batch, ZERO_COPY_MIN)
    }

    /// Begins to send.
    pub(super) fn send(&mut self, ring: &mut Ring, batch: SendBatch) {
        debug_assert!(self.sending.is_none(), "one send at a time");
        let zero_copy = self.is_better_not_copied(ring, &batch);
        let socket = Arc::clone(&self.socket);
        self.sending = Some(ring.start(self.token.0, Work::Send { socket, batch, zero_copy }));
    }

    /// A send has ended. What has come of it, unless it is made again or is not this one's.
    pub(super) fn sent(
        &mut self,
        ring: &mut Ring,
        id: OperationId,
        batch: SendBatch,
        result: io::Result<u32>,
    ) -> Option<(SendBatch, io::Result<usize>)> {
        self.sending.take_if(|sending| *sending == id)?;
        let result = match result {
            Ok(0) => Err(io::ErrorKind::WriteZero.into()),
            Ok(sent) => {
                self.send_failures.succeeded();
                Ok(sent as usize)
            }
            Err(error) => match self.send_failures.failed(error) {
                Ok(()) => {
                    self.send(ring, batch);
                    return None;
                }
                Err(error) => Err(error),
            },
        };
        Some((batch, result))
    }

    /// What is under way is to end, and nobody wants to know how.
    pub(super) fn abandon(self, ring: &mut Ring) {
        let receiving = self.receiving.as_ref().and_then(Receiving::id);
        receiving.into_iter().chain(self.sending).for_each(|id| ring.cancel(id));
        if let Some(Receiving { by: By::Looking(Some(memory)), .. }) = self.receiving {
            ring.blocks().put_memory(memory);
        }
    }

    /// Ends what is under way, and waits for that.
    pub(super) fn release(mut self, ring: &mut Ring) -> Released {
        let mut released = Released::default();
        match self.receiving.take() {
            Some(Receiving { by: By::Operation(id), is_lent, .. }) => {
                released.received = self.stop(ring, id).and_then(|ended| after_receive(ring, ended, is_lent));
            }
            Some(Receiving { by: By::Looking(memory), .. }) => {
                released.received = memory.map(|memory| (memory, 0));
            }
            None => {}
        }
        if let Some(id) = self.sending
            && let Some((work, result)) = self.stop(ring, id)
        {
            let result = match result {
                Ok(sent) => Ok(sent as usize),
                // One that failed without fault of its connection has sent nothing.
                Err(error) if is_passing(&error) => Ok(0),
                Err(error) => Err(error),
            };
            released.sent = work.into_batch().map(|batch| (batch, result));
        }
        released
    }

    /// As [`stop`]. A connection whose memory does not come back is of no use to whoever has it next.
    fn stop(&self, ring: &mut Ring, id: OperationId) -> Option<(Work, io::Result<u32>)> {
        stop(ring, id).inspect_err(|_| drop(self.socket.shutdown(Shutdown::Both))).ok().flatten()
    }
}

/// A receive was ended. What has come of it is to be given back, and so is memory that is not ours.
fn after_receive(
    ring: &mut Ring,
    (work, result): (Work, io::Result<u32>),
    is_lent: bool,
) -> Option<(ReceiveMemory, usize)> {
    let received = result.map_or(0, |received| received as usize);
    let memory = work.into_memory()?;
    if is_lent || received > 0 {
        return Some((memory, received));
    }
    ring.blocks().put_memory(memory);
    None
}

/// Waits for the end of what is under way.
pub(super) fn stop(ring: &mut Ring, id: OperationId) -> io::Result<Option<(Work, io::Result<u32>)>> {
    // By a fault of ours, where the ring is another thread's, or by a kernel without memory.
    ring.stop(id).inspect_err(|error| tracing::error!("an operation could not be ended: {error}"))
}

/// Memory for a receive that has something to receive, and no memory.
fn own_memory(ring: &mut Ring, at_most: usize) -> ReceiveMemory {
    if at_most <= SMALL_RECEIVE_MAX { ReceiveMemory::with_len(at_most) } else { ring.blocks().take() }
}

/// Whether `batch` has so many bytes or more.
pub(super) fn has_bytes(batch: &SendBatch, at_least: usize) -> bool {
    let mut len = 0;
    batch.iter().any(|bytes| {
        len += bytes.len();
        len >= at_least
    })
}

const _: () = assert!(SMALL_RECEIVE_MAX < BLOCK_SIZE);

/// Operations under way that accept one connection each. One operation that accepts all that come would know
/// no bound: while the shard is kept from running, strangers could have it hold as many descriptors as
/// they like.
const UNDER_WAY_MAX: usize = 32;

/// A listener, and what is under way on it.
pub(super) struct Listening {
    token: Token,
    /// The same listener as the node's, by a descriptor of its own.
    listener: Arc<TcpListener>,
    /// How many connections the shard takes.
    room: usize,
    under_way: Vec<OperationId>,
    /// Whether all that is under way was told to end.
    ending: bool,
    /// What the shard has not taken yet: at most what was under way.
    accepted: VecDeque<io::Result<OwnedFd>>,
    failures: Failures,
}

impl Listening {
    pub(super) fn new(token: Token, listener: TcpListener) -> Self {
        Self {
            token,
            listener: Arc::new(listener),
            room: 0,
            under_way: Vec::new(),
            ending: false,
            accepted: VecDeque::new(),
            failures: Failures::default(),
        }
    }

    pub(super) fn accept(&mut self, ring: &mut Ring, at_most: usize) {
        self.room = at_most;
        self.balance(ring);
    }

    /// Has as much under way as there is room for, but for what waits to be taken.
    fn balance(&mut self, ring: &mut Ring) {
        let wanted = self.room.saturating_sub(self.accepted.len()).min(UNDER_WAY_MAX);
        if self.under_way.is_empty() {
            self.ending = false;
        }
        if self.ending {
            return;
        }
        if self.under_way.len() > wanted {
            // All of them, and as many as are wanted begin anew then. The kernel tells of a connection to one
            // operation alone: if it is that which was ended, the others do not know that there is one.
            self.ending = true;
            self.under_way.iter().for_each(|&id| ring.cancel(id));
            return;
        }
        // What fails (for want of descriptors, say) fails again at once. So that has to be taken first.
        if self.accepted.back().is_some_and(Result::is_err) {
            return;
        }
        while self.under_way.len() < wanted {
            let listener = Arc::clone(&self.listener);
            self.under_way.push(ring.start(self.token.0, Work::Accept { listener }));
        }
    }

    /// An operation has ended.
    pub(super) fn ended(&mut self, ring: &mut Ring, id: OperationId, connection: io::Result<OwnedFd>) {
        let Some(index) = self.under_way.iter().position(|&under_way| under_way == id) else { return };
        self.under_way.swap_remove(index);
        match connection {
            Ok(connection) => {
                self.failures.succeeded();
                self.accepted.push_back(Ok(connection));
            }
            Err(error) if self.ending && error.raw_os_error() == Some(libc::ECANCELED) => {}
            Err(error) => {
                // One failure is as good as many of the same.
                let is_first = self.accepted.back().is_none_or(Result::is_ok);
                if let Some(error) = self.failures.failed(error).err().filter(|_| is_first) {
                    self.accepted.push_back(Err(error));
                }
            }
        }
        self.balance(ring);
    }

    /// Whether [`Listening::take`] gives something.
    pub(super) fn has_some(&self) -> bool {
        self.room > 0 && !self.accepted.is_empty()
    }

    /// The next connection, if there is room for one.
    pub(super) fn take(&mut self, ring: &mut Ring) -> Option<io::Result<(Link, SocketAddr)>> {
        if self.room == 0 {
            return None;
        }
        let connection = self.accepted.pop_front()?;
        self.room -= 1;
        self.balance(ring);
        Some(connection.and_then(|descriptor| {
            let stream = TcpStream::from(descriptor);
            let address = sys::peer_name(&stream)?;
            Ok((Link::accepted(stream, address), address))
        }))
    }

    /// What is under way is to end. What comes of it all the same is closed.
    pub(super) fn abandon(self, ring: &mut Ring) {
        self.under_way.iter().for_each(|&id| ring.cancel(id));
    }

    /// Ends what is under way, and waits for that: whoever listens next is to get what comes from here on.
    pub(super) fn release(self, ring: &mut Ring) {
        self.under_way.iter().for_each(|&id| ring.cancel(id));
        for id in self.under_way {
            let _ = stop(ring, id);
        }
    }

    #[cfg(test)]
    pub(super) fn not_taken(&self) -> usize {
        self.accepted.len()
    }
}

/// How often an operation is made again that failed through no fault of its connection.
const FAILURES_MAX: u32 = 1000;

/// Failures in a row.
#[derive(Default)]
pub(super) struct Failures(u32);

impl Failures {
    /// An operation has failed. `Ok` where it is to be made again: its connection is not to blame.
    pub(super) fn failed(&mut self, error: io::Error) -> io::Result<()> {
        self.0 += 1;
        if is_passing(&error) && self.0 < FAILURES_MAX { Ok(()) } else { Err(error) }
    }

    /// An operation has succeeded.
    pub(super) fn succeeded(&mut self) {
        self.0 = 0;
    }
}

/// Whether an operation failed because it was ended or interrupted, for want of memory, or because this socket can't send
/// without a copy: the next send is made with one.
pub(super) fn is_passing(error: &io::Error) -> bool {
    matches!(
        error.raw_os_error(),
        Some(libc::ECANCELED | libc::EINTR | libc::EAGAIN | libc::ENOBUFS | libc::ENOMEM | libc::EOPNOTSUPP)
    )
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn what_passes_is_tried_again_but_not_for_ever() {
        let interrupted = || io::Error::from_raw_os_error(libc::EINTR);
        let mut failures = Failures::default();
        assert!(failures.failed(io::Error::from_raw_os_error(libc::ECONNRESET)).is_err());
        failures.succeeded();
        assert!((1..FAILURES_MAX).all(|_| failures.failed(interrupted()).is_ok()));
        assert!(failures.failed(interrupted()).is_err());
        failures.succeeded();
        assert!(failures.failed(interrupted()).is_ok());
    }
}
