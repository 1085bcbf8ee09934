//! Drives the handshake and the frame codecs over any blocking stream.

use std::io::{self, IoSlice, Read, Write};
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use replink_transport::exchange::{AcceptFailure, Accepted, Accepting, Dialing, Exchange, Want};
use replink_transport::frame::{Command, GenericHeader, ReplicaId};
use replink_transport::handshake::{
    App, Authenticated, Availability, ChannelBinding, ControlMessage, DialTarget, ExportedKey, Key, KeyRing,
    Local, Peer, Secret, cluster_id,
};
use replink_transport::{
    Endpoint, EndpointSettings, Inbound, Outbound, OutboundLimits, OwnedFrame, Received, fresh, incarnation,
};

use crate::Failure;

const LIMITS: OutboundLimits =
    OutboundLimits { frame_size: 64 * 1024, queue_frames: 64, queue_bytes: 1024 * 1024 };

/// The name of the example's cluster.
pub const CLUSTER: &str = "orders";

/// Creates the endpoint of replica `replica` in a three-replica cluster that shares `secret`.
///
/// # Errors
///
/// Fails if the secret is too short or the OS random source fails.
pub fn replica(replica: u8, secret: &[u8]) -> Result<Endpoint, Failure> {
    let app = App::default();
    let key = Key::derive(&app, &Secret::new(secret.to_vec())?);
    let ring = Arc::new(KeyRing::new(key, []));
    let cluster = cluster_id(CLUSTER);
    let local = Local::new(app, cluster, ReplicaId(replica)).release(1).incarnation(incarnation()?);
    let roster = (0..3).map(ReplicaId).collect();
    let mut settings = EndpointSettings::new(local, Some(ring), roster);
    settings.limits = LIMITS;
    Ok(Endpoint::new(settings)?)
}

/// A blocking stream with a deadline, after which I/O fails with `TimedOut` or `WouldBlock`.
pub trait Stream: Read + Write {
    /// Returns the deadline for all I/O.
    fn deadline(&self) -> Instant;

    /// Sets the deadline for later I/O.
    fn set_deadline(&mut self, deadline: Instant);

    /// Shuts down the write side. Reading remains possible.
    fn end_sending(&mut self);
}

/// Runs the dialer's side of the handshake with replica `peer` over `stream`.
///
/// # Errors
///
/// Returns a [`DialFailure`](replink_transport::exchange::DialFailure) if the handshake fails.
pub fn initiate<S: Stream>(
    stream: S,
    endpoint: &Endpoint,
    peer: ReplicaId,
    binding: ChannelBinding,
) -> Result<Link<S>, Failure> {
    let (target, deadline) = (DialTarget::new(peer), stream.deadline());
    let mut dialing = Dialing::on(stream, endpoint, target, binding, deadline, fresh()?);
    drive(&mut dialing);
    Link::open(dialing.finish()?)
}

/// Runs the acceptor's side of the handshake over `stream`.
///
/// # Errors
///
/// Returns an [`AcceptFailure`] if the handshake fails. A rejected peer has been sent the reason.
pub fn accept<S: Stream>(
    stream: S,
    endpoint: &Endpoint,
    binding: ChannelBinding,
) -> Result<Link<S>, Failure> {
    let deadline = stream.deadline();
    let mut accepting = Accepting::new(stream, endpoint, binding, deadline);
    drive(&mut accepting);
    if let Want::Answer = accepting.want() {
        accepting.answer(Availability::Open, fresh()?, Instant::now());
        drive(&mut accepting);
    }
    match accepting.finish() {
        Accepted::Proved(verified) => Link::open(verified.admit()),
        // Cannot happen on an endpoint with a key, which requires every peer to authenticate.
        Accepted::Unproved(authenticated) => Link::open(authenticated),
        Accepted::Rejected(mut leaving) => {
            drive(&mut leaving); // H-7, H-9
            Err(AcceptFailure::from(leaving.finish()).into())
        }
        Accepted::Failed(failure) => Err(failure.into()),
    }
}

/// Performs the I/O that `exchange` asks for, until it finishes or needs a decision from the caller.
fn drive<S: Stream>(exchange: &mut impl Exchange<Link = S>) {
    let mut buffer = [0; 4096];
    loop {
        let until = exchange.until();
        let result = match exchange.want() {
            Want::Write { link, bytes } => {
                link.set_deadline(until);
                link.write(bytes).map(|count| exchange.written(count, Instant::now()))
            }
            Want::Read { link, at_most } | Want::Discard { link, at_most } => {
                link.set_deadline(until);
                let read = link.read(&mut buffer[..at_most.min(4096)]);
                read.map(|count| exchange.received(&buffer[..count], Instant::now()))
            }
            Want::EndSending { link } => {
                link.end_sending();
                exchange.sending_ended();
                Ok(())
            }
            Want::Connect { .. } | Want::Answer | Want::Done => return,
        };
        match result {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) if matches!(error.kind(), io::ErrorKind::TimedOut | io::ErrorKind::WouldBlock) => {
                exchange.timed_out(Instant::now());
            }
            Err(error) => exchange.failed(error, Instant::now()),
        }
    }
}

/// An authenticated link and its codecs.
#[derive(Debug)]
pub struct Link<S> {
    stream: S,
    peer: Peer,
    exported: ExportedKey,
    inbound: Inbound,
    outbound: Outbound,
}

impl<S: Stream> Link<S> {
    fn open(authenticated: Authenticated<S>) -> Result<Self, Failure> {
        let peer = *authenticated.peer();
        let (stream, session) = authenticated.into_parts();
        let exported = session.export("channel-binding example")?;
        let (receiving, sending) = session.split();
        let inbound = Inbound::new(receiving, LIMITS.frame_size);
        Ok(Self { stream, peer, exported, inbound, outbound: Outbound::new(sending, LIMITS) })
    }

    /// Returns the authenticated peer.
    pub fn peer(&self) -> &Peer {
        &self.peer
    }

    /// Returns a key that only the two ends of this link know.
    pub fn exported(&self) -> &ExportedKey {
        &self.exported
    }

    /// Sends a Prepare with the given body.
    ///
    /// # Errors
    ///
    /// Fails if the frame is too large or the stream fails.
    pub fn send(&mut self, body: impl Into<Bytes>) -> Result<(), Failure> {
        let body = body.into();
        let header = GenericHeader::new(cluster_id(CLUSTER), Command::PREPARE, body.len());
        self.outbound.push(&header, body)?;
        self.flush()
    }

    fn flush(&mut self) -> Result<(), Failure> {
        while !self.outbound.is_empty() {
            let mut slices = [IoSlice::new(&[]); 16];
            let count = self.outbound.slices(&mut slices);
            let written = self.stream.write_vectored(&slices[..count])?;
            if written == 0 {
                return Err(io::Error::from(io::ErrorKind::WriteZero).into());
            }
            self.outbound.advance(written);
        }
        // The TLS session may still be buffering some of the data.
        Ok(self.stream.flush()?)
    }

    /// Sets the deadline for later sends and receives. Initially the handshake's deadline applies.
    pub fn set_deadline(&mut self, deadline: Instant) {
        self.stream.set_deadline(deadline);
    }

    /// Waits for the peer's next frame, answering pings meanwhile.
    ///
    /// # Errors
    ///
    /// Fails if the link ends, the deadline passes or the peer violates the protocol.
    pub fn receive(&mut self) -> Result<OwnedFrame, Failure> {
        let mut chunk = [0; 4096];
        loop {
            match self.inbound.next()? {
                Some(Received::Frame(frame)) => return Ok(frame.into_owned()),
                Some(Received::Control(ControlMessage::Ping { counter })) => {
                    self.outbound.pong(counter); // C-1: a peer that gets no pong drops the link
                    self.flush()?;
                    continue;
                }
                Some(Received::Control(ControlMessage::Pong { .. })) => continue,
                Some(Received::Control(control)) => return Err(format!("the peer sent {control:?}").into()),
                None => {}
            }
            let count = self.stream.read(&mut chunk)?;
            if count == 0 {
                return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
            }
            let mut rest = &chunk[..count];
            // `push` stops short only while a complete frame fills its buffer, and this chunk is smaller.
            while !rest.is_empty() {
                rest = &rest[self.inbound.push(rest)..];
            }
        }
    }

    /// Returns the stream, so that the caller can close it.
    pub fn into_stream(self) -> S {
        self.stream
    }
}
