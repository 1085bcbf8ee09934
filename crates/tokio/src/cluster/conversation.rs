//! [`Conversation`]: the ownership of a request or a stream.

use std::sync::Arc;

use bytes::Bytes;
use replink_requests::PeerError;
use replink_requests::internals::Token;

use super::Codec;
use super::shared::Shared;

/// A request or a stream in the layer. Dropping it cancels the request, or closes the stream.
pub(super) struct Conversation {
    pub(super) shared: Arc<Shared>,
    pub(super) token: Token,
    is_closed: bool,
}

impl Conversation {
    pub(super) fn new(shared: Arc<Shared>, token: Token) -> Self {
        Self { shared, token, is_closed: false }
    }

    /// Records that the layer has forgotten the request, because its result was taken.
    #[inline]
    pub(super) fn mark_closed(&mut self) {
        self.is_closed = true;
    }

    #[inline]
    pub(super) fn close(&mut self) {
        if !std::mem::replace(&mut self.is_closed, true) {
            self.shared.with(|state| state.close(self.token));
        }
    }

    #[inline]
    pub(super) fn decode_reply<C: Codec>(&self, payload: Bytes) -> Result<C::Reply, PeerError> {
        C::decode_reply(payload).map_err(|error| self.shared.decode_error(self.token.peer(), error))
    }
}

impl Drop for Conversation {
    #[inline]
    fn drop(&mut self) {
        self.close();
    }
}
