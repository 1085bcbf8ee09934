//! [`InFlight`]: an operation that can be cancelled without losing its result.

use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};

use compio::BufResult;
use compio::runtime::{CancelToken, ErrorExt, FutureExt};

use crate::Duplex;
use crate::operation::{Operation, prepare_cancellation};

/// A write, which owns its buffer `B`.
///
/// Dropping a compio operation loses its buffer, and whatever it has transferred. So the link stores each
/// operation until it completes, and callers only poll it.
pub(super) struct InFlight<B> {
    operation: Operation<'static, BufResult<usize, B>>,
    /// Only an operation on a socket has one. A stream such as a TLS session would keep the token in its
    /// wakers, and the token would keep the runtime from ever being freed.
    token: Option<CancelToken>,
}

impl<B> InFlight<B> {
    pub(super) fn new(stream: &Duplex, operation: Operation<'static, BufResult<usize, B>>) -> Self {
        Self { operation, token: stream.socket().map(|_| CancelToken::new()) }
    }

    /// Makes an operation on a socket complete soon. If it has transferred nothing, its error is
    /// `Interrupted`.
    pub(super) fn cancel(&self) {
        if let Some(token) = &self.token {
            prepare_cancellation();
            token.clone().cancel();
        }
    }

    pub(super) fn poll(&mut self, context: &mut Context<'_>) -> Poll<BufResult<usize, B>> {
        let Some(token) = &self.token else { return Pin::new(&mut self.operation).poll(context) };
        pin!((&mut self.operation).with_cancel(token.clone())).poll(context).map(|result| match result {
            BufResult(Err(error), buffer) if error.is_cancelled() && token.is_cancelled() => {
                BufResult(Err(io::ErrorKind::Interrupted.into()), buffer)
            }
            result => result,
        })
    }
}
