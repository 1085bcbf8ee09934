//! [`Round`]: waits for the work with one peer that has begun, and for none that begins later (M-56).
//!
//! Under steady load a peer is never idle. Each step therefore notes what is unfinished when the step begins,
//! and waits only for that. A pause makes one round in each stage in which it reads, and a shutdown makes one
//! before it stops accepting items.

use crate::internals::base::{Phase, Stage, Token};
use crate::internals::calls::Conversations;
use crate::internals::context::Context;
use crate::internals::lanes::Lanes;
use crate::internals::session::Session;

/// What the round waits for. The steps follow each other in this order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub(super) enum Round {
    /// The answer to a ping. It arrives behind everything that the peer sent before it saw the flags of this
    /// stage.
    Pong,
    /// The rest of an item that is arriving in pieces. It may be a request.
    Pieces,
    /// The end of the requests with lower tokens than this.
    Requests(Token),
    /// The links to take the queued items, which include the replies to those requests.
    Queues,
    /// The peer to confirm those items.
    Receipts,
    #[default]
    Done,
}

impl Round {
    /// Begins the round of the current phase. Every session must have asked for a pong.
    pub(super) fn begin(cx: &Context) -> Self {
        match cx.phase() {
            Phase::Pausing(Stage::Backlog | Stage::Quiet | Stage::Announce) => Self::Pong,
            // A shutdown refuses the requests that are still on their way.
            Phase::Draining(_) => Self::Requests(cx.next_token()),
            _ => Self::Done,
        }
    }

    /// Takes the steps that are due. A flush must follow, because a step may ask for a pong.
    pub(super) fn advance(&mut self, lanes: &mut Lanes, conversations: &Conversations, cx: &Context) {
        loop {
            *self = match *self {
                Self::Pong if lanes.sessions().all(Session::has_pong) => {
                    lanes.sessions_mut().for_each(|session| session.reassembly_mut().mark());
                    Self::Pieces
                }
                Self::Pieces if !lanes.sessions().any(|session| session.reassembly().is_marked()) => {
                    Self::Requests(cx.next_token())
                }
                Self::Requests(end) if !awaits_requests(end, conversations, cx) => {
                    lanes.sessions_mut().for_each(|session| session.outbox_mut().mark());
                    Self::Queues
                }
                Self::Queues if lanes.poll_sessions(|session| session.outbox_mut().poll_marks_passed()) => {
                    // A shutdown asks for receipts only once it accepts no more items.
                    if matches!(cx.phase(), Phase::Draining(_)) { Self::Done } else { Self::Receipts }
                }
                Self::Receipts if lanes.poll_sessions(Session::poll_confirmed) => Self::Done,
                _ => return,
            };
        }
    }
}

/// Returns whether the round must wait for a request with a lower token than `end`.
fn awaits_requests(end: Token, conversations: &Conversations, cx: &Context) -> bool {
    let awaits_calls = match cx.phase() {
        Phase::Pausing(Stage::Backlog) => conversations.has_call_before(cx.pause().first_token),
        // The peer holds its requests back now, and its reply to a new call may depend on one: a leader
        // commits a forwarded write by appending it here. Only a new stream is worth that risk,
        // because it cannot end in a hurry.
        Phase::Pausing(Stage::Quiet) => {
            conversations.has_call_before(cx.pause().first_token)
                || conversations.has_streaming_call_before(end)
        }
        Phase::Pausing(_) => conversations.has_accepted_call_before(end),
        _ => conversations.has_call_before(end),
    };
    awaits_calls || conversations.is_serving(&(..end))
}
