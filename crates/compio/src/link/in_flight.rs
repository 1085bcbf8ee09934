//! [`InFlight`]: an operation that can be cancelled without losing its result.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use compio::BufResult;
use compio::runtime::{CancelToken, ErrorExt, FutureExt, WithCancel};

use crate::duplex::Operation;

/// A read or a write, which owns its buffer `B`.
///
/// Dropping a compio operation loses its buffer, and whatever it has transferred. So the link stores each operation
/// until it completes, and callers only poll it.
pub(super) struct InFlight<B> {
    operation: WithCancel<Operation<BufResult<usize, B>>>,
    token: CancelToken,
}

impl<B> InFlight<B> {
    pub(super) fn new(operation: Operation<BufResult<usize, B>>) -> Self {
        let token = CancelToken::new();
        Self { operation: operation.with_cancel(token.clone()), token }
    }

    /// Makes an operation on a socket complete soon. If it has transferred nothing, its error is `Interrupted`.
    pub(super) fn cancel(&self) {
        self.token.clone().cancel();
    }

    pub(super) fn poll(&mut self, context: &mut Context<'_>) -> Poll<BufResult<usize, B>> {
        Pin::new(&mut self.operation).poll(context).map(|result| match result {
            BufResult(Err(error), buffer) if error.is_cancelled() && self.token.is_cancelled() => {
                BufResult(Err(io::ErrorKind::Interrupted.into()), buffer)
            }
            result => result,
        })
    }
}
