//! A link on compio. The codecs lend their buffers to compio's operations, one read and one write at a time,
//! so frames are received and sent without an extra copy.

mod bell;
mod sender;

use std::fmt;
use std::rc::Rc;
use std::time::Instant;

use compio::BufResult;
use compio::buf::{IntoInner, IoBuf};
use compio::io::AsyncRead;
use compio::net::TcpStream;
use compio::runtime::{JoinHandle, spawn};
use compio::time::{timeout, timeout_at};
use replink_transport::config::LinkConfig;
use replink_transport::exchange::LINGER_TIME_MAX;
use replink_transport::handshake::{Authenticated, ControlMessage};
use replink_transport::memory::{Place, ReceiveMemory};
use replink_transport::mesh::{DownReason, LEAVE_MAX, Loss};
use replink_transport::{Admitted, Endpoint, Found, Inbound, Outbound, Received};

use crate::{Failure, log_problem};
pub use bell::Bell;
pub use sender::Sending;

const CLOSED: &str = "the peer closed the connection without a goodbye";

/// The receiving side of a link. A separate task writes to the same socket.
pub struct Link {
    inbound: Inbound,
    stream: TcpStream,
    /// When the peer last gave a sign of liveness (C-1).
    last_heard: Instant,
    sending: Rc<Sending>,
    writer: JoinHandle<Result<(), Failure>>,
}

impl Link {
    /// Opens a link after a successful handshake, and logs a warning for each protection that it lacks.
    ///
    /// # Errors
    ///
    /// Fails if the socket cannot be configured.
    pub fn open(
        link: Authenticated<TcpStream>,
        endpoint: &Endpoint,
        config: &LinkConfig,
    ) -> Result<Self, Failure> {
        for warning in endpoint.warnings(link.peer(), false) {
            log_problem(format_args!("replica {}", link.peer().replica), &warning);
        }
        let (stream, session) = link.into_parts();
        stream.set_nodelay(true)?; // small frames must not wait for Nagle's algorithm
        endpoint.socket_options().apply(&stream)?;
        let (receiving, sending) = session.split();
        let limits = endpoint.outbound_limits();
        let sending = Sending::new(Outbound::new(sending, limits), config);
        let writer = spawn(Rc::clone(&sending).write(stream.clone()));
        let inbound = Inbound::new(receiving, limits.frame_size);
        Ok(Self { inbound, stream, last_heard: Instant::now(), sending, writer })
    }

    /// Returns the link's sending side.
    pub fn sending(&self) -> Rc<Sending> {
        Rc::clone(&self.sending)
    }

    /// Returns the next frame, borrowed from the receive buffer, or `None` once the peer has closed the link
    /// gracefully.
    ///
    /// # Errors
    ///
    /// Fails if the link is lost or the peer violates the protocol. In the latter case the peer is sent a
    /// goodbye.
    pub async fn receive(&mut self) -> Result<Option<Admitted<'_>>, Failure> {
        loop {
            match self.inbound.find() {
                Ok(Some(Found::Frame(_))) => break,
                Ok(Some(Found::Control)) => match self.inbound.take() {
                    Some(Received::Control(ControlMessage::Ping { counter })) => self.sending.pong(counter),
                    Some(Received::Control(ControlMessage::Goodbye(reason))) => {
                        self.sending.leave(reason);
                        return Ok(None);
                    }
                    _ => {}
                },
                Ok(None) => {
                    if self.read().await? == 0 {
                        return if self.sending.closes_without_goodbye() {
                            Ok(None)
                        } else {
                            Err(CLOSED.into())
                        };
                    }
                }
                Err(error) => {
                    if let Some(owed) = DownReason::Lost(Loss::Violation(error)).owed() {
                        self.sending.leave(owed);
                        let _ = timeout(LINGER_TIME_MAX, &mut self.writer).await; // best effort
                    }
                    return Err(error.into());
                }
            }
        }
        Ok(match self.inbound.take() {
            Some(Received::Frame(frame)) => Some(frame),
            _ => None, // unreachable: `find` has just reported a frame
        })
    }

    /// Reads once into the buffers that the codec lends.
    async fn read(&mut self) -> Result<usize, Failure> {
        if self.inbound.take_liveness() {
            self.last_heard = Instant::now();
        }
        self.sending.set_arriving(!self.inbound.is_at_frame_boundary());
        let places = self.inbound.lend().into_places().map(|Place { bytes, range }| bytes.slice(range));
        let reading =
            timeout_at(self.last_heard + self.sending.read_timeout(), self.stream.read_vectored(places));
        let BufResult(received, places) = reading.await.map_err(|_| "the peer timed out")?;
        let received = received?;
        let places = places.map(|place| {
            let range = place.begin()..place.end().unwrap_or(place.begin());
            Place { bytes: place.into_inner(), range }
        });
        self.inbound.take_back(ReceiveMemory::from_places(places), received);
        Ok(received)
    }

    /// Waits until the goodbye and all frames queued before it have been written, whichever end began the
    /// close.
    ///
    /// # Errors
    ///
    /// Fails if a write fails or the peer does not read in time.
    pub async fn close(self) -> Result<(), Failure> {
        timeout(LEAVE_MAX, self.writer).await?.map_err(|_| "the writer task panicked")?
    }
}

impl fmt::Debug for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Link").field(self.inbound.peer()).finish()
    }
}
