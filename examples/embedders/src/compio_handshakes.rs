//! Drives the sans-I/O handshake of [`exchange`](replink_transport::exchange) with compio's operations, which
//! own their buffers. Handshake frames are small, so they are copied. Links lend their buffers instead.

use std::cell::RefCell;
use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use compio::BufResult;
use compio::buf::{IntoInner, IoBuf};
use compio::io::{AsyncRead, AsyncWrite};
use compio::net::TcpStream;
use compio::time::timeout_at;
use replink_transport::exchange::{Accepted, Accepting, Dialing, Exchange, Want};
use replink_transport::frame::{HEADER_SIZE, ReplicaId};
use replink_transport::gate::{Gate, Slot};
use replink_transport::handshake::{Authenticated, ChannelBinding, DialTarget};
use replink_transport::{Endpoint, fresh};

use crate::Failure;

/// Dials `addresses` until one of them authenticates as `peer`, on lane 0.
///
/// # Errors
///
/// Fails if none does within `timeout`.
pub async fn dial(
    endpoint: &Endpoint,
    peer: ReplicaId,
    addresses: Vec<SocketAddr>,
    timeout: Duration,
) -> Result<Authenticated<TcpStream>, Failure> {
    let now = Instant::now();
    let deadline = now + timeout;
    let mut dialing = Dialing::new(endpoint, DialTarget::new(peer), addresses, deadline, now);
    loop {
        drive(&mut dialing).await;
        let Want::Connect { address } = dialing.want() else { break };
        match timeout_at(dialing.until(), TcpStream::connect(address)).await {
            Ok(Ok(stream)) => dialing.connected(stream, ChannelBinding::None, fresh()?, Instant::now()),
            Ok(Err(error)) => dialing.failed(error, Instant::now()),
            Err(_elapsed) => dialing.timed_out(Instant::now()),
        }
    }
    Ok(dialing.finish()?)
}

/// Runs the acceptor's side of the handshake on `stream`, which `gate` has admitted to `slot`.
///
/// # Errors
///
/// Fails if the peer does not authenticate in time. A rejected peer has been sent the reason.
pub async fn accept(
    endpoint: &Endpoint,
    stream: TcpStream,
    gate: &RefCell<Gate>,
    slot: Slot,
) -> Result<Authenticated<TcpStream>, Failure> {
    let result = run_acceptor(endpoint, stream, gate, &slot).await;
    // The gate counts the connection as unauthenticated until it gets the slot back.
    match &result {
        Ok(link) => gate.borrow_mut().authenticated(slot, link, Instant::now()),
        Err(_) => gate.borrow_mut().release(slot),
    }
    result
}

async fn run_acceptor(
    endpoint: &Endpoint,
    stream: TcpStream,
    gate: &RefCell<Gate>,
    slot: &Slot,
) -> Result<Authenticated<TcpStream>, Failure> {
    let mut accepting = Accepting::admitted(stream, endpoint, ChannelBinding::None, slot);
    drive(&mut accepting).await;
    if matches!(accepting.want(), Want::Answer) {
        // Without random bytes there can be no answer, and `finish` reports a failure.
        if let Ok(randomness) = fresh() {
            let availability = gate.borrow().availability(slot, Instant::now());
            accepting.answer(availability, randomness, Instant::now());
            drive(&mut accepting).await;
        }
    }
    match accepting.finish() {
        Accepted::Proved(verified) => Ok(verified.admit()),
        // No key is configured (H-12).
        Accepted::Unproved(link) => Ok(link),
        Accepted::Rejected(mut leaving) => {
            // Tell the peer why.
            drive(&mut leaving).await;
            Err(leaving.finish().into())
        }
        Accepted::Failed(failure) => Err(failure.into()),
    }
}

/// The result of an I/O operation that completed in time.
enum Completion {
    Written(usize),
    Read(Vec<u8>),
}

/// Performs the I/O that `exchange` asks for, until it finishes or needs the caller to connect or answer.
async fn drive(exchange: &mut impl Exchange<Link = TcpStream>) {
    loop {
        let deadline = exchange.until();
        let outcome = match exchange.want() {
            Want::Connect { .. } | Want::Answer | Want::Done => return,
            Want::EndSending { link } => {
                // The connection is being closed anyway, so a failure changes nothing.
                let _ = timeout_at(deadline, link.shutdown()).await;
                exchange.sending_ended();
                continue;
            }
            Want::Write { link, bytes } => timeout_at(deadline, write(link, bytes)).await,
            Want::Read { link, at_most } | Want::Discard { link, at_most } => {
                timeout_at(deadline, read(link, at_most)).await
            }
        };
        let now = Instant::now();
        match outcome {
            Ok(Ok(Completion::Written(count))) => exchange.written(count, now),
            Ok(Ok(Completion::Read(bytes))) => exchange.received(&bytes, now),
            Ok(Err(error)) if error.kind() == io::ErrorKind::Interrupted => {}
            Ok(Err(error)) => exchange.failed(error, now),
            Err(_elapsed) => exchange.timed_out(now),
        }
    }
}

async fn write(stream: &mut TcpStream, bytes: &[u8]) -> io::Result<Completion> {
    let BufResult(result, _buffer) = stream.write(bytes.to_vec()).await;
    result.map(Completion::Written)
}

async fn read(stream: &mut TcpStream, at_most: usize) -> io::Result<Completion> {
    let len = at_most.min(HEADER_SIZE);
    // compio fills a vector up to its capacity, which may exceed `len`. The slice sets an exact limit.
    let buffer = vec![0; len].slice(..len);
    let BufResult(result, buffer) = stream.read(buffer).await;
    let count = result?;
    let mut bytes = buffer.into_inner();
    bytes.truncate(count);
    Ok(Completion::Read(bytes))
}
