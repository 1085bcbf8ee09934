//! Helpers that both system drivers use to report results: the completion queues and the check for unread
//! data.

use std::collections::VecDeque;
use std::net::TcpStream;
use std::time::{Duration, Instant};

use super::{Completion, Released, SHORT_RECEIVE_MAX, Token, system_calls};

/// The completions that the shard has not taken yet.
pub(super) struct CompletionQueues<S> {
    /// For [`Driver::next`](super::Driver::next).
    short: VecDeque<Completion<S>>,
    /// For [`Driver::next_received`](super::Driver::next_received).
    received: VecDeque<Completion<S>>,
}

impl<S> Default for CompletionQueues<S> {
    fn default() -> Self {
        Self { short: VecDeque::new(), received: VecDeque::new() }
    }
}

impl<S> CompletionQueues<S> {
    pub(super) fn push(&mut self, completion: Completion<S>) {
        let is_long = match &completion {
            Completion::Received { memory, .. } => memory.room() > SHORT_RECEIVE_MAX,
            _ => false,
        };
        let queue = if is_long { &mut self.received } else { &mut self.short };
        queue.push_back(completion);
    }

    pub(super) fn next(&mut self) -> Option<Completion<S>> {
        self.short.pop_front()
    }

    pub(super) fn next_received(&mut self) -> Option<Completion<S>> {
        self.received.pop_front()
    }

    /// Whether [`CompletionQueues::next`] gives something.
    pub(super) fn has_next(&self) -> bool {
        !self.short.is_empty()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.short.is_empty() && self.received.is_empty()
    }

    #[cfg(test)]
    pub(super) fn iter(&self) -> impl Iterator<Item = &Completion<S>> {
        self.short.iter().chain(&self.received)
    }

    /// Discards the completions of sockets whose registration was dropped.
    pub(super) fn forget(&mut self, departed: &[Token]) {
        let is_registered = |completion: &Completion<S>| !departed.contains(&completion.token());
        self.short.retain(is_registered);
        self.received.retain(is_registered);
    }

    /// Moves the completions of `token` into `released`.
    pub(super) fn release(&mut self, token: Token, released: &mut Released) {
        for queue in [&mut self.short, &mut self.received] {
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

/// How often to report connections that still have unread data.
pub(super) const UNREAD_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Periodically reports connections that have unread data.
///
/// The kernel reports new data, but not data that is already waiting. If the application stops reading, the
/// peer's send buffer fills and nothing new arrives. Without this check the shard would consider that peer
/// silent.
pub(super) struct UnreadCheck {
    last_check: Instant,
    interval: Duration,
}

impl UnreadCheck {
    /// Creates a check that runs at most once per `interval`.
    pub(super) fn new(interval: Duration) -> Self {
        Self { last_check: Instant::now(), interval }
    }

    /// If the interval has passed, appends the readable sockets among `waiting` to `arrived`. If `waiting` is
    /// empty, it does not even read the clock. Returns whether it has checked.
    pub(super) fn report<'a>(
        &mut self,
        waiting: impl Iterator<Item = (Token, &'a TcpStream)>,
        arrived: &mut Vec<Token>,
    ) -> bool {
        let mut waiting = waiting.peekable();
        if waiting.peek().is_none() || self.last_check.elapsed() < self.interval {
            return false;
        }
        self.last_check = Instant::now();
        while waiting.peek().is_some() {
            system_calls::collect_readable(&mut waiting, arrived);
        }
        true
    }
}
