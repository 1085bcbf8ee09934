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

/// The result of a handshake.
pub type Proved = Result<Authenticated<TcpStream>, Failure>;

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
) -> Proved {
    let (target, now) = (DialTarget::new(peer), Instant::now());
    let mut dialing = Dialing::new(endpoint, target, addresses, now + timeout, now);
    loop {
        drive(&mut dialing).await;
        let Want::Connect { address } = dialing.want() else { break };
        match timeout_at(dialing.until(), TcpStream::connect(address)).await {
            Ok(Ok(stream)) => dialing.connected(stream, ChannelBinding::None, fresh()?, Instant::now()),
            Ok(Err(error)) => dialing.failed(error, Instant::now()),
            Err(_) => dialing.timed_out(Instant::now()),
        }
    }
    Ok(dialing.finish()?)
}

/// Runs the acceptor's side of the handshake on `stream`, which `gate` has admitted to `slot`.
///
/// # Errors
///
/// Fails if the peer does not authenticate in time. A rejected peer has been sent the reason.
pub async fn accept(endpoint: &Endpoint, stream: TcpStream, gate: &RefCell<Gate>, slot: Slot) -> Proved {
    let mut accepting = Accepting::new(stream, endpoint, ChannelBinding::None, slot.deadline());
    drive(&mut accepting).await;
    if let (Want::Answer, Ok(fresh)) = (accepting.want(), fresh()) {
        let availability = gate.borrow().availability(&slot, Instant::now());
        accepting.answer(availability, fresh, Instant::now());
        drive(&mut accepting).await;
    }
    let failure = match accepting.finish() {
        Accepted::Proved(verified) => return Ok(authenticated(verified.admit(), gate, slot)),
        Accepted::Unproved(link) => return Ok(authenticated(link, gate, slot)), // no key is configured (H-12)
        Accepted::Rejected(mut leaving) => {
            drive(&mut leaving).await; // send the reject
            leaving.finish().into()
        }
        Accepted::Failed(failure) => failure.into(),
    };
    gate.borrow_mut().release(slot);
    Err(failure)
}

fn authenticated<L>(link: Authenticated<L>, gate: &RefCell<Gate>, slot: Slot) -> Authenticated<L> {
    gate.borrow_mut().authenticated(slot, &link, Instant::now());
    link
}

/// The result of a completed I/O operation.
enum Completion {
    Written(usize),
    /// The number of bytes read, and the buffer that holds them.
    Read(usize, Vec<u8>),
}

/// Performs the I/O that `exchange` asks for, until it finishes or needs the caller to connect or answer.
async fn drive(exchange: &mut impl Exchange<Link = TcpStream>) {
    loop {
        let until = exchange.until();
        let done = match exchange.want() {
            Want::Connect { .. } | Want::Answer | Want::Done => return,
            Want::EndSending { link } => {
                let _ = timeout_at(until, link.shutdown()).await; // best effort
                exchange.sending_ended();
                continue;
            }
            Want::Write { link, bytes } => timeout_at(until, link.write(bytes.to_vec()))
                .await
                .map(|BufResult(written, _)| written.map(Completion::Written)),
            Want::Read { link, at_most } | Want::Discard { link, at_most } => {
                let len = at_most.min(HEADER_SIZE);
                timeout_at(until, link.read(vec![0; len].slice(..len))).await.map(
                    |BufResult(read, memory)| read.map(|count| Completion::Read(count, memory.into_inner())),
                )
            }
        };
        match done {
            Ok(Ok(Completion::Written(count))) => exchange.written(count, Instant::now()),
            Ok(Ok(Completion::Read(count, memory))) => exchange.received(&memory[..count], Instant::now()),
            Ok(Err(error)) if error.kind() == io::ErrorKind::Interrupted => {}
            Ok(Err(error)) => exchange.failed(error, Instant::now()),
            Err(_) => exchange.timed_out(Instant::now()),
        }
    }
}
