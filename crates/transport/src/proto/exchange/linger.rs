//! Sending a reject, then lingering so that the peer can read it before the connection closes.

use std::fmt;
use std::io;
use std::mem;
use std::time::{Duration, Instant};

use replink_handshake::{Rejected, Rejection};

use super::frames::Outgoing;
use super::{Exchange, Step, Want};

/// The maximum number of bytes read and discarded from a rejected peer.
///
/// It exceeds what can be in flight while the reject travels: TCP's initial window, or a socket buffer. An
/// authenticating replica has nothing in flight, because it waits for the answer. Only a dialer without
/// authentication ([H-12](crate::protocol#h-12)) or an unrelated client does, and the latter must not keep
/// this end reading.
pub const LINGER_BYTES_MAX: usize = 256 * 1024;

/// The maximum time spent on a rejected peer.
pub const LINGER_TIME_MAX: Duration = Duration::from_millis(500);

/// Closes the connection of a rejected peer: writes the reject ([H-7](crate::protocol#h-7),
/// [H-9](crate::protocol#h-9)), shuts down the write side, and briefly discards incoming bytes. Closing with
/// unread bytes would reset the connection, and the reset could destroy the reject before the peer reads it.
#[must_use = "the reject is not sent unless this exchange is driven"]
pub struct Leaving<L> {
    state: State<L>,
    rejection: Rejection,
    until: Instant,
}

#[expect(clippy::large_enum_variant, reason = "boxing the frame would allocate for an unauthenticated peer")]
enum State<L> {
    SendingReject { link: L, outgoing: Outgoing },
    ShuttingDown { link: L },
    Discarding { link: L, discarded: usize },
    Done,
}

impl<L> Leaving<L> {
    /// Starts sending the reject. The exchange ends after [`LINGER_TIME_MAX`] or at `deadline`, whichever is
    /// first.
    pub fn new(rejected: Rejected<L>, deadline: Instant, now: Instant) -> Self {
        let (link, reply, rejection) = rejected.into_parts();
        let outgoing = Outgoing::new(Step::Challenge, &reply); // H-7: a reject is a challenge frame
        let state = State::SendingReject { link, outgoing };
        Self { state, rejection, until: deadline.min(now + LINGER_TIME_MAX) }
    }

    /// Returns why the peer is rejected.
    pub fn rejection(&self) -> &Rejection {
        &self.rejection
    }

    /// Drops the connection, even if the reject is not yet written, and returns why the peer was rejected.
    pub fn finish(self) -> Rejection {
        self.rejection
    }

    /// Drops the connection. Delivering the reject is best effort, so no outcome is an error.
    fn end(&mut self) {
        self.state = State::Done;
    }
}

impl<L> Exchange for Leaving<L> {
    type Link = L;

    fn want(&mut self) -> Want<'_, L> {
        match &mut self.state {
            State::SendingReject { link, outgoing } => Want::Write { link, bytes: outgoing.remaining() },
            State::ShuttingDown { link } => Want::EndSending { link },
            State::Discarding { link, discarded } => {
                Want::Discard { link, at_most: LINGER_BYTES_MAX - *discarded }
            }
            State::Done => Want::Done,
        }
    }

    fn until(&self) -> Instant {
        self.until
    }

    fn written(&mut self, count: usize, now: Instant) {
        let State::SendingReject { outgoing, .. } = &mut self.state else { return };
        outgoing.advance(count);
        if outgoing.is_written() {
            self.state = match mem::replace(&mut self.state, State::Done) {
                State::SendingReject { link, .. } => State::ShuttingDown { link },
                other => other,
            };
        } else if count == 0 {
            self.end();
        } else {
            self.timed_out(now);
        }
    }

    fn received(&mut self, bytes: &[u8], now: Instant) {
        let State::Discarding { discarded, .. } = &mut self.state else { return };
        *discarded = discarded.saturating_add(bytes.len());
        if bytes.is_empty() || *discarded >= LINGER_BYTES_MAX {
            self.end();
        } else {
            self.timed_out(now);
        }
    }

    fn sending_ended(&mut self) {
        self.state = match mem::replace(&mut self.state, State::Done) {
            State::ShuttingDown { link } => State::Discarding { link, discarded: 0 },
            other => other,
        };
    }

    fn failed(&mut self, _: io::Error, _: Instant) {
        self.end();
    }

    fn timed_out(&mut self, now: Instant) {
        if now >= self.until {
            self.end();
        }
    }
}

impl<L> fmt::Debug for Leaving<L> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Leaving").field("rejection", &self.rejection).finish_non_exhaustive()
    }
}
