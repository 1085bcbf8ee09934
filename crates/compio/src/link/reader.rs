//! [`Reader`]: the one read that a link has in progress.
//!
//! On a socket, the link waits until it is [`Readable`], and then reads with a plain system call. Any other stream gets a
//! read operation, which owns its buffer until it completes.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Instant;
use std::{io, mem};

use compio::BufResult;
use compio::net::TcpStream;
use replink_transport::codec::Inbound;
use replink_transport::internals::IDLE_READ_LEN;
use replink_transport::live::LiveLink;
use replink_transport::memory::ReceiveMemory;
use replink_transport::own_links::internals::Traffic;
use rustix::io::Errno;
use rustix::net::{RecvFlags, recv};

use super::readable::Readable;
use crate::duplex::Duplex;
use crate::operation::Operation;
use crate::sys::Room;

#[derive(Default)]
pub(super) struct Reader {
    state: State,
    is_discarding: bool,
    /// Whether the last read of a socket filled its buffer, so that the socket probably holds more.
    has_backlog: bool,
    /// Whether the driver has reported the socket as readable since the last [`Reader::take_wake_up`].
    was_woken: bool,
    reads: u64,
    read_bytes: u64,
}

#[derive(Default)]
enum State {
    #[default]
    Idle,
    /// The stream is a socket.
    Waiting(Readable),
    /// The stream is no socket.
    Reading(Operation<'static, BufResult<usize, Room>>),
}

impl Reader {
    #[inline]
    pub(super) fn is_idle(&self) -> bool {
        matches!(self.state, State::Idle)
    }

    /// Starts a read into the codec's own buffers, so that nothing is copied.
    pub(super) fn start(&mut self, stream: &Duplex, inbound: &mut Inbound) {
        self.state = if let Some(socket) = stream.socket() {
            State::Waiting(Readable::new(socket))
        } else if self.needs_own_buffer(inbound) {
            State::Reading(stream.read(Room::new(ReceiveMemory::with_len(IDLE_READ_LEN))))
        } else {
            State::Reading(stream.read(Room::new(inbound.lend())))
        };
    }

    /// Starts a read whose bytes are dropped, as are those of all later reads.
    pub(super) fn start_discarding(&mut self, stream: &Duplex, inbound: &mut Inbound) {
        self.is_discarding = true;
        self.start(stream, inbound);
    }

    /// Returns whether to read into a small buffer outside the codec. An idle link must not allocate a block for a heartbeat.
    fn needs_own_buffer(&self, inbound: &Inbound) -> bool {
        self.is_discarding || inbound.holds_nothing()
    }

    /// Reads a socket's backlog without a wait. Returns whether that gave a result.
    ///
    /// The codec reads one large record at a time. With a wait before each, the link would write each answer alone.
    pub(super) fn read_backlog(
        &mut self,
        stream: &Duplex,
        inbound: &mut Inbound,
        rules: &mut LiveLink,
    ) -> bool {
        let Some(socket) = stream.socket().filter(|_| self.has_backlog) else { return false };
        let result = self.read_into_codec(socket, inbound);
        self.handle_socket_result(result, inbound, rules)
    }

    /// Waits for the read in progress, if there is one, and gives its result to the codec and the rules.
    ///
    /// A socket may turn out to have nothing. The rules then ask for another read.
    pub(super) fn poll(
        &mut self,
        stream: &Duplex,
        inbound: &mut Inbound,
        rules: &mut LiveLink,
        context: &mut Context<'_>,
    ) -> Poll<()> {
        match &mut self.state {
            State::Idle => {}
            State::Waiting(readable) => {
                let waited = ready!(readable.poll(context));
                self.state = State::Idle;
                if let Err(error) = waited {
                    self.handle_result(Err(error), inbound, rules);
                } else if let Some(socket) = stream.socket() {
                    self.was_woken = true;
                    let result = self.read_socket(socket, inbound);
                    self.handle_socket_result(result, inbound, rules);
                }
            }
            State::Reading(read) => {
                let BufResult(result, room) = ready!(Pin::new(read).poll(context));
                self.state = State::Idle;
                if !self.is_discarding {
                    inbound.take_back(room.memory, *result.as_ref().unwrap_or(&0));
                }
                self.handle_result(result, inbound, rules);
            }
        }
        Poll::Ready(())
    }

    fn read_socket(&mut self, socket: &TcpStream, inbound: &mut Inbound) -> Result<usize, Errno> {
        if !self.needs_own_buffer(inbound) {
            return self.read_into_codec(socket, inbound);
        }
        let mut bytes = [0; IDLE_READ_LEN];
        let count = self.read_into(socket, &mut bytes)?;
        if !self.is_discarding {
            let taken = inbound.push(&bytes[..count]);
            assert_eq!(taken, count, "a codec without a buffer takes a whole idle read");
        }
        Ok(count)
    }

    fn read_into_codec(&mut self, socket: &TcpStream, inbound: &mut Inbound) -> Result<usize, Errno> {
        let [body, ahead] = inbound.room();
        let count = self.read_into(socket, if body.is_empty() { ahead } else { body })?;
        inbound.received(count);
        Ok(count)
    }

    fn read_into(&mut self, socket: &TcpStream, space: &mut [u8]) -> Result<usize, Errno> {
        let result = recv(socket, &mut *space, RecvFlags::DONTWAIT).map(|(count, _)| count);
        self.has_backlog = result == Ok(space.len());
        result
    }

    /// Returns `false` if the socket had nothing.
    fn handle_socket_result(
        &mut self,
        result: Result<usize, Errno>,
        inbound: &mut Inbound,
        rules: &mut LiveLink,
    ) -> bool {
        if result == Err(Errno::WOULDBLOCK) {
            return false;
        }
        self.handle_result(result.map_err(Into::into), inbound, rules);
        true
    }

    fn handle_result(&mut self, result: io::Result<usize>, inbound: &mut Inbound, rules: &mut LiveLink) {
        if let Ok(count @ 1..) = result {
            self.reads += 1;
            self.read_bytes += count as u64;
        }
        rules.handle_read(result, inbound, Instant::now);
    }

    /// Returns whether the driver has reported the socket as readable since the last call.
    pub(super) fn take_wake_up(&mut self) -> bool {
        mem::take(&mut self.was_woken)
    }

    /// Moves the counts since the last call into `traffic`.
    pub(super) fn take_counts(&mut self, traffic: &mut Traffic) {
        traffic.reads = mem::take(&mut self.reads);
        traffic.read_bytes = mem::take(&mut self.read_bytes);
    }

    /// Ends the wait for a socket. No bytes are lost, because they are still in the socket.
    pub(super) fn stop_waiting(&mut self) {
        if let State::Waiting(_) = self.state {
            self.state = State::Idle;
        }
    }
}
