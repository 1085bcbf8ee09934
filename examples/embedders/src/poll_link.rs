//! A link on a non-blocking socket and `poll`, to copy for a runtime that replink does not support.
//!
//! It uses only `exchange`, `codec` and `live`, which do no I/O. Your runtime would await the socket and a
//! timer where this code calls `wait`.
//!
//! The link has no task. It pings, answers pings and writes its backlog only during [`Link::receive`], so
//! keep calling that. It relies on heartbeats to notice a peer that has vanished. Dialing again, the limits
//! on pending connections, and reloads are the server's job: see "On other runtimes" in the manual's page on
//! links of your own.

use std::error::Error;
use std::io::{self, ErrorKind, IoSlice, IoSliceMut, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::time::Instant;

use replink_transport::codec::{Inbound, Outbound};
use replink_transport::exchange::{Accepted, Accepting, Dialing, Exchange, Want};
use replink_transport::frame::HEADER_SIZE;
use replink_transport::handshake::{Authenticated, Availability, ChannelBinding, DialTarget, Peer};
use replink_transport::live::{Input, LinkEnd, LiveLink, Output};
use replink_transport::mesh::ARRIVING_INTERVAL;
use replink_transport::{Bytes, Endpoint, GenericHeader, OwnedFrame, ReplicaId, SendCause, fresh};
use rustix::event::{PollFd, PollFlags, Timespec, poll};

type Failure = Box<dyn Error + Send + Sync>;

/// The most slices in one write.
const SLICES: usize = 64;

/// Authenticates a `socket` that is connected to `peer`. The `deadline` should be the configuration's
/// `handshake_timeout` away.
///
/// # Errors
///
/// Fails if the socket or the handshake does.
pub fn initiate(
    socket: TcpStream,
    endpoint: &Endpoint,
    peer: ReplicaId,
    deadline: Instant,
) -> Result<Link, Failure> {
    prepare(&socket, endpoint)?;
    let target = DialTarget::new(peer);
    let mut dialing = Dialing::on(socket, endpoint, target, ChannelBinding::None, deadline, fresh()?);
    drive(&mut dialing);
    Ok(Link::new(dialing.finish()?, endpoint))
}

/// Like [`initiate`], for an accepted `socket`.
///
/// # Errors
///
/// Fails if the socket or the handshake does.
pub fn accept(socket: TcpStream, endpoint: &Endpoint, deadline: Instant) -> Result<Link, Failure> {
    prepare(&socket, endpoint)?;
    let mut accepting = Accepting::new(socket, endpoint, ChannelBinding::None, deadline);
    drive(&mut accepting);
    if let Want::Answer = accepting.want() {
        accepting.answer(Availability::Open, fresh()?, Instant::now());
        drive(&mut accepting);
    }
    match accepting.finish() {
        Accepted::Proved(verified) => Ok(Link::new(verified.admit(), endpoint)),
        Accepted::Unproved(link) => Ok(Link::new(link, endpoint)),
        Accepted::Failed(failure) => Err(failure.into()),
        Accepted::Rejected(mut leaving) => {
            drive(&mut leaving); // This tells the dialer why.
            Err(leaving.finish().to_string().into())
        }
    }
}

fn prepare(socket: &TcpStream, endpoint: &Endpoint) -> io::Result<()> {
    socket.set_nonblocking(true)?;
    socket.set_nodelay(true)?;
    endpoint.socket_options().apply(socket)
}

/// Runs a handshake until it is done, or wants its answer.
fn drive(exchange: &mut impl Exchange<Link = TcpStream>) {
    let mut buffer = [0; HEADER_SIZE];
    loop {
        let until = exchange.until();
        let result = match exchange.want() {
            Want::Done | Want::Answer | Want::Connect { .. } => return,
            _ if until <= Instant::now() => {
                exchange.timed_out(Instant::now());
                Ok(())
            }
            Want::Write { link, bytes } => {
                wait(link, PollFlags::OUT, until);
                link.write(bytes).map(|count| exchange.written(count, Instant::now()))
            }
            Want::Read { link, at_most } | Want::Discard { link, at_most } => {
                wait(link, PollFlags::IN, until);
                let read = link.read(&mut buffer[..at_most.min(HEADER_SIZE)]);
                read.map(|count| exchange.received(&buffer[..count], Instant::now()))
            }
            Want::EndSending { link } => link.shutdown(Shutdown::Write).map(|()| exchange.sending_ended()),
        };
        if let Err(error) = result
            && !matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted)
        {
            exchange.failed(error, Instant::now());
        }
    }
}

/// Waits for one of the `events` of `socket`, at most `until` then. It may return early.
fn wait(socket: &TcpStream, events: PollFlags, until: Instant) {
    let timeout = Timespec::try_from(until.saturating_duration_since(Instant::now())).ok();
    let mut sockets = [PollFd::new(socket, events)];
    // `poll` reports a closed socket whatever it is asked for.
    let count = usize::from(!events.is_empty());
    let _ = poll(&mut sockets[..count], timeout.as_ref());
}

/// An authenticated link. Dropping it looks like a crash to the peer, so [close](Link::close) it.
#[derive(Debug)]
pub struct Link {
    socket: TcpStream,
    rules: LiveLink,
    inbound: Inbound,
    outbound: Outbound,
}

impl Link {
    fn new(link: Authenticated<TcpStream>, endpoint: &Endpoint) -> Self {
        let peer = *link.peer();
        for warning in endpoint.warnings(&peer, false) {
            tracing::warn!(peer = %peer.replica, "{warning}");
        }
        let (socket, session) = link.into_parts();
        let (receiving, sending) = session.split();
        let limits = endpoint.outbound_limits();
        Self {
            socket,
            rules: LiveLink::new(&peer, endpoint.heartbeat(), Instant::now()).with_endpoint(endpoint),
            inbound: Inbound::new(receiving, limits.frame_size),
            outbound: Outbound::new(sending, limits),
        }
    }

    /// Returns the authenticated peer, and the link's lane.
    pub fn peer(&self) -> &Peer {
        self.inbound.peer()
    }

    /// Queues a frame, and writes as much as the socket takes.
    ///
    /// # Errors
    ///
    /// Fails if the frame is invalid, the link is closing, or the queue is full. For a full queue, call
    /// [`Link::receive`], and then try again.
    pub fn send(&mut self, header: &GenericHeader, body: &Bytes) -> Result<(), SendCause> {
        self.write(); // This may make room.
        if let Some(cause) = self.rules.refusal() {
            return Err(cause);
        }
        self.outbound.push(header, body.clone()).map_err(|refused| refused.cause())?;
        self.write();
        Ok(())
    }

    /// Runs the link until a frame arrives. Returns `None` at the `deadline`, or once the frames that were
    /// queued have been written.
    ///
    /// # Errors
    ///
    /// Returns how the link has ended.
    pub fn receive(&mut self, deadline: Instant) -> Result<Option<OwnedFrame>, LinkEnd> {
        self.rules.handle_timer(Instant::now());
        let has_backlog = !self.outbound.is_empty();
        let mut has_read = false;
        loop {
            // The write comes first, because it may finish a close, and `input` then has the end.
            let mut events = self.write();
            let input = self.rules.input(&mut self.inbound, Instant::now);
            match input {
                Input::Frame => return Ok(Some(self.rules.take(&mut self.inbound).into_owned())),
                Input::End(end) => return Err(end),
                Input::Read | Input::Discard => events |= PollFlags::IN,
                Input::Wait => {}
            }
            // The peer is judged only after a read, because its bytes may have been waiting for this call.
            if has_read {
                let now = Instant::now();
                let due = self.rules.handle_idle(&mut self.inbound, now).unwrap_or(deadline);
                if deadline <= now || has_backlog && self.outbound.is_empty() {
                    self.write();
                    return Ok(None);
                }
                if !self.rules.has_output() || events.contains(PollFlags::OUT) {
                    wait(&self.socket, events, due.min(deadline));
                }
            }
            self.read(&input);
            has_read = true;
        }
    }

    /// Sends the queued frames and a goodbye, and discards what still arrives.
    ///
    /// # Errors
    ///
    /// See [`LiveLink::close_result`].
    pub fn close(mut self) -> Result<(), LinkEnd> {
        self.rules.close(Instant::now());
        loop {
            if let Err(end) = self.receive(Instant::now() + ARRIVING_INTERVAL) {
                return self.rules.close_result(end, &self.outbound);
            }
        }
    }

    /// Reads once, if `input` asks for that.
    fn read(&mut self, input: &Input) {
        let result = match input {
            Input::Read => {
                let read = self.socket.read_vectored(&mut self.inbound.room().map(IoSliceMut::new));
                read.inspect(|&count| self.inbound.received(count))
            }
            Input::Discard => self.socket.read(&mut [0; 4096]),
            _ => return,
        };
        if !result.as_ref().is_err_and(|error| error.kind() == ErrorKind::WouldBlock) {
            self.rules.handle_read(result, &mut self.inbound, Instant::now);
        }
    }

    /// Writes what is due. Returns the event to wait for if the socket is full.
    fn write(&mut self) -> PollFlags {
        loop {
            let result = match (self.rules.output(&mut self.outbound), self.outbound.is_empty()) {
                (Output::Stop, _) | (Output::Write, true) => return PollFlags::empty(),
                (Output::Finish, true) => {
                    self.socket.shutdown(Shutdown::Write).map(|()| self.rules.handle_finished())
                }
                (Output::Write | Output::Finish, false) => self.write_once(),
            };
            match result.map_err(|error| error.kind()) {
                Ok(()) | Err(ErrorKind::Interrupted) => {}
                Err(ErrorKind::WouldBlock) => return PollFlags::OUT,
                Err(kind) => self.rules.handle_write_error(kind, Instant::now()),
            }
        }
    }

    fn write_once(&mut self) -> io::Result<()> {
        let mut slices = [IoSlice::new(&[]); SLICES];
        let count = self.outbound.slices(&mut slices);
        let written = self.socket.write_vectored(&slices[..count])?;
        if written == 0 {
            return Err(ErrorKind::WriteZero.into());
        }
        self.outbound.advance(written);
        self.rules.handle_send_progress(Instant::now());
        Ok(())
    }
}
