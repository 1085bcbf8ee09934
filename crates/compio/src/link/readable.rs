//! [`Readable`]: a wait until a socket has something to read.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use compio::driver::op::{Interest, PollOnce};
use compio::net::TcpStream;
use compio::runtime::{Submit, submit};

use crate::operation::prepare_cancellation;

/// Completes when the socket has bytes, an error or the end of its stream.
///
/// It takes nothing from the socket, so dropping it loses nothing. A read operation would need a buffer of
/// its own and a cancel token, which add about a quarter to the instructions of a small round trip.
pub(super) struct Readable {
    operation: Submit<PollOnce<TcpStream>>,
    is_in_flight: bool,
}

impl Readable {
    pub(super) fn new(socket: &TcpStream) -> Self {
        Self { operation: submit(PollOnce::new(socket.clone(), Interest::Readable)), is_in_flight: false }
    }

    /// This must not be called again once it has returned `Ready`.
    pub(super) fn poll(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.operation).poll(context);
        self.is_in_flight = polled.is_pending();
        polled.map(|completed| completed.0.map(drop))
    }
}

impl Drop for Readable {
    #[inline]
    fn drop(&mut self) {
        if self.is_in_flight {
            prepare_cancellation();
        }
    }
}
