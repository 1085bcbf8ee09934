//! The sending side. An item goes from a [`Queue`] of the [`Outbox`], through the [`Transmitter`], to the
//! link.

mod backlog;
mod credit;
mod line;
mod outbox;
mod pacer;
mod packs;
mod places;
mod queue;
mod share;
mod transmitter;

pub(crate) use outbox::{Framing, Outbox, QueueId, Restraint};
pub(crate) use pacer::Pacer;
pub(crate) use places::Queued;
pub(crate) use queue::{Admission, PeerLimits, QUEUE_MAX, Queue, WAIT_THRESHOLD};
pub(crate) use transmitter::Transmitter;
