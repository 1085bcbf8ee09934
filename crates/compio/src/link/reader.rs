//! [`Reader`]: the one read that a link has in flight.

use std::mem;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use compio::BufResult;
use replink_transport::codec::Inbound;
use replink_transport::internals::IDLE_READ_LEN;
use replink_transport::live::LiveLink;
use replink_transport::memory::ReceiveMemory;
use replink_transport::own_links::internals::Traffic;
use rustix::io::Errno;
use rustix::net::{RecvFlags, recv};

use super::in_flight::InFlight;
use crate::duplex::Duplex;
use crate::sys::Room;

#[derive(Default)]
pub(super) struct Reader {
    read: Option<InFlight<Room>>,
    is_discarding: bool,
    /// Whether the last read filled its buffer, so that the stream probably holds more.
    has_backlog: bool,
    reads: u64,
    read_bytes: u64,
}

impl Reader {
    #[inline]
    pub(super) fn is_idle(&self) -> bool {
        self.read.is_none()
    }

    /// Starts a read into the codec's own buffers, so that nothing is copied.
    pub(super) fn start(&mut self, stream: &Duplex, inbound: &mut Inbound) {
        let memory =
            if inbound.holds_nothing() { ReceiveMemory::with_len(IDLE_READ_LEN) } else { inbound.lend() };
        self.read = Some(InFlight::new(stream, stream.read(Room::new(memory))));
    }

    /// Reads a socket's backlog with a plain system call. Returns whether that gave a result.
    ///
    /// The codec reads one large record at a time. With an operation for each, the link would wait after every such frame,
    /// and write each answer alone.
    pub(super) fn read_backlog(
        &mut self,
        stream: &Duplex,
        inbound: &mut Inbound,
        rules: &mut LiveLink,
    ) -> bool {
        let Some(socket) = stream.socket().filter(|_| self.has_backlog) else { return false };
        let [body, ahead] = inbound.room();
        let space = if body.is_empty() { ahead } else { body };
        let result = recv(socket, &mut *space, RecvFlags::DONTWAIT).map(|(count, _)| count);
        self.has_backlog = result == Ok(space.len());
        if result == Err(Errno::WOULDBLOCK) {
            return false;
        }
        inbound.received(result.unwrap_or(0));
        self.count(result.unwrap_or(0));
        rules.handle_read(result.map_err(Into::into), inbound, Instant::now);
        true
    }

    pub(super) fn start_discarding(&mut self, stream: &Duplex) {
        self.is_discarding = true;
        self.read =
            Some(InFlight::new(stream, stream.read(Room::new(ReceiveMemory::with_len(IDLE_READ_LEN)))));
    }

    /// Waits for the read in flight, if there is one, and gives its result to the codec and the rules.
    pub(super) fn poll(
        &mut self,
        inbound: &mut Inbound,
        rules: &mut LiveLink,
        context: &mut Context<'_>,
    ) -> Poll<()> {
        let Some(read) = &mut self.read else { return Poll::Ready(()) };
        let BufResult(result, mut room) = ready!(read.poll(context));
        self.read = None;
        self.has_backlog = result.as_ref().is_ok_and(|&count| count == room.space().len());
        let count = *result.as_ref().unwrap_or(&0);
        self.count(count);
        if !self.is_discarding {
            inbound.take_back(room.memory, count);
        }
        rules.handle_read(result, inbound, Instant::now);
        Poll::Ready(())
    }

    fn count(&mut self, bytes: usize) {
        self.reads += u64::from(bytes > 0);
        self.read_bytes += bytes as u64;
    }

    /// Moves the counts since the last call into `traffic`.
    pub(super) fn take_counts(&mut self, traffic: &mut Traffic) {
        traffic.reads = mem::take(&mut self.reads);
        traffic.read_bytes = mem::take(&mut self.read_bytes);
    }

    pub(super) fn cancel(&self) {
        if let Some(read) = &self.read {
            read.cancel();
        }
    }
}
