//! [`Queue`]: the bounded queue of requests in front of one group's task.

use std::sync::Arc;

use replink_tokio::{Bytes, Responder};
use serde::Serialize;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::wire::{Encoding, Header, IN_FLIGHT_BYTES_MAX, Kind, Refusal};

/// The bytes of appends that one group may leave unanswered. It holds several streams, because a leader may
/// abandon one. A single append takes at most half, so that any size is accepted behind a full pipeline.
const APPEND_BYTES_MAX: usize = 4 * IN_FLIGHT_BYTES_MAX;

/// The same limit for all other requests. They have their own, so that a backlog of appends refuses no
/// heartbeat.
const OTHER_BYTES_MAX: usize = 256 * REQUEST_COST_MIN;

/// The least that a request counts towards a limit, which bounds their number.
const REQUEST_COST_MIN: usize = 16 * 1024;

/// The entrance to a group's task.
pub(crate) struct Queue {
    requests: UnboundedSender<Request>,
    append_bytes: Arc<Semaphore>,
    other_bytes: Arc<Semaphore>,
}

pub(crate) struct Request {
    pub(crate) header: Header,
    /// The whole request, including its header.
    pub(crate) bytes: Bytes,
    pub(crate) reply: Reply,
}

/// The duty to answer a request. The request counts towards its queue's limit until this is dropped.
pub(crate) struct Reply {
    pub(crate) responder: Responder,
    encoding: Encoding,
    _permit: OwnedSemaphorePermit,
}

impl Queue {
    pub(crate) fn new() -> (Self, UnboundedReceiver<Request>) {
        let (requests, receiver) = unbounded_channel();
        let [append_bytes, other_bytes] =
            [APPEND_BYTES_MAX, OTHER_BYTES_MAX].map(Semaphore::new).map(Arc::new);
        (Self { requests, append_bytes, other_bytes }, receiver)
    }

    pub(crate) fn push(
        &self,
        header: Header,
        bytes: Bytes,
        responder: Responder,
    ) -> Result<(), (Responder, Refusal)> {
        let (available, max) = match header.kind {
            Kind::Append => (&self.append_bytes, APPEND_BYTES_MAX),
            _ => (&self.other_bytes, OTHER_BYTES_MAX),
        };
        let cost = u32::try_from(bytes.len().clamp(REQUEST_COST_MIN, max / 2)).unwrap_or(u32::MAX);
        let Ok(permit) = Arc::clone(available).try_acquire_many_owned(cost) else {
            return Err((responder, Refusal::Busy));
        };
        let reply = Reply { responder, encoding: header.encoding, _permit: permit };
        self.requests
            .send(Request { header, bytes, reply })
            .map_err(|error| (error.0.reply.responder, Refusal::NoGroup))
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.requests.is_closed()
    }
}

impl Reply {
    pub(crate) fn send<T: Serialize>(
        self,
        response: Result<T, Refusal>,
    ) -> impl Future<Output = ()> + Send + use<T> {
        let reply = response.map_or_else(Refusal::reply, |response| {
            self.encoding.reply(&response).unwrap_or_else(|_| Refusal::Malformed.reply())
        });
        async move {
            let Self { responder, _permit, .. } = self;
            let _ = responder.reply(&reply).await; // If the link is down, the requester has its own error.
        }
    }

    /// Sends the response of a `Raft`, which has none only if it has stopped.
    pub(crate) fn send_response<T: Serialize>(
        self,
        response: Option<T>,
    ) -> impl Future<Output = ()> + Send + use<T> {
        self.send(response.ok_or(Refusal::NoGroup))
    }
}
