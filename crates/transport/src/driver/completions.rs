//! What has come to an end and was not taken.
//! Connections on which something was left when they were received from.

use std::collections::VecDeque;
use std::net::TcpStream;
use std::time::{Duration, Instant};

use super::{Completion, Released, SHORT_RECEIVE_MAX, Token, system_calls};

/// Completions, in the two orders in which a shard takes them.
pub(super) struct Completed<S> {
    /// For [`Driver::next`](super::Driver::next).
    quick: VecDeque<Completion<S>>,
    /// For [`Driver::next_received`](super::Driver::next_received).
    received: VecDeque<Completion<S>>,
}

impl<S> Default for Completed<S> {
    fn default() -> Self {
        Self { quick: VecDeque::new(), received: VecDeque::new() }
    }
}

impl<S> Completed<S> {
    pub(super) fn push(&mut self, completion: Completion<S>) {
        let is_long = match &completion {
            Completion::Received { memory, .. } => memory.room() > SHORT_RECEIVE_MAX,
            _ => false,
        };
        let queue = if is_long { &mut self.received } else { &mut self.quick };
        queue.push_back(completion);
    }

    pub(super) fn next(&mut self) -> Option<Completion<S>> {
        self.quick.pop_front()
    }

    pub(super) fn next_received(&mut self) -> Option<Completion<S>> {
        self.received.pop_front()
    }

    /// Whether [`Completed::next`] gives something.
    pub(super) fn has_next(&self) -> bool {
        !self.quick.is_empty()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.quick.is_empty() && self.received.is_empty()
    }

    #[cfg(test)]
    pub(super) fn iter(&self) -> impl Iterator<Item = &Completion<S>> {
        self.quick.iter().chain(&self.received)
    }

    /// Nobody wants to know any more what has become of these.
    pub(super) fn forget(&mut self, departed: &[Token]) {
        let is_there = |completion: &Completion<S>| !departed.contains(&completion.token());
        self.quick.retain(is_there);
        self.received.retain(is_there);
    }

    /// Takes out what there is of one, which is released.
    pub(super) fn release(&mut self, token: Token, released: &mut Released) {
        for queue in [&mut self.quick, &mut self.received] {
            for completion in std::mem::take(queue) {
                match completion {
                    completion if completion.token() != token => queue.push_back(completion),
                    Completion::Received { memory, result, .. } => {
                        released.received = Some((memory, result.unwrap_or(0)));
                    }
                    Completion::Sent { batch, result, .. } => released.sent = Some((batch, result)),
                    Completion::Accepted { .. } | Completion::Connected { .. } => {}
                }
            }
        }
    }
}

/// How long something may lie in a socket until the shard is told of it once more.
pub(super) const TOLD_AFTER: Duration = Duration::from_millis(50);

/// The system tells of what comes, and not of what is there. So a shard whose embedder takes nothing for a while would
/// not know that a peer has something for it, and take it for silent: the peer may have no room for another word.
pub(super) struct LeftBehind {
    told: Instant,
    after: Duration,
}

impl LeftBehind {
    /// Tells again `after` a time.
    pub(super) fn new(after: Duration) -> Self {
        Self { told: Instant::now(), after }
    }

    /// Adds those of `waiting` to `arrived` that there is something on, if it is time to. Where nobody waits it costs
    /// nothing.
    pub(super) fn tell<'a>(
        &mut self,
        waiting: impl Iterator<Item = (Token, &'a TcpStream)>,
        arrived: &mut Vec<Token>,
    ) {
        let mut waiting = waiting.peekable();
        if waiting.peek().is_none() || self.told.elapsed() < self.after {
            return;
        }
        self.told = Instant::now();
        while waiting.peek().is_some() {
            system_calls::add_those_with_something(&mut waiting, arrived);
        }
    }
}
