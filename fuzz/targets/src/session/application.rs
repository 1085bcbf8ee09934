//! [`Application`]: makes the layer's calls in any order that a shell allows, and checks what it gets back.

use std::collections::BTreeSet;
use std::task::Poll;
use std::time::Instant;

use bytes::Bytes;
use replink_frame::ReplicaId;
use replink_requests::internals::{CallOptions, Class, Delivery, Layer, Mode, Reason, Token, Turn};
use replink_requests::{ErrorKind, PeerError};

use super::remote::{MAIN_LANE_BYTE, payload};
use super::{PEERS, Reached, Step, duration, pick};

/// The most operations in progress. Each is checked after every step.
const OPEN_MAX: usize = 32;

/// An operation in progress.
enum Operation {
    /// A message that waits for its turn.
    Message(ReplicaId, Class, Bytes),
    /// A request of this replica. Only one with a single reply has a fixed deadline.
    Call(Token, Mode, Instant),
    /// A request of a peer.
    Request(Token, Mode),
    /// A request of a peer whose reply is being written, or whose body is being read.
    Stream(Token, Mode),
}

struct Open {
    operation: Operation,
    turn: Turn,
}

#[derive(Default)]
pub(super) struct Application {
    open: Vec<Open>,
    /// The peers whose last event was `Up`.
    up: BTreeSet<ReplicaId>,
    /// The streams that had no part, and have not been woken since.
    sleeping: BTreeSet<Token>,
    /// Every token that the layer has given to a request in either direction.
    tokens: BTreeSet<Token>,
    is_inbox_closed: bool,
}

impl Application {
    pub(super) fn open_count(&self) -> usize {
        self.open.len()
    }

    /// Sends a message. The first argument selects one that fails at once, one that waits, or a broadcast.
    pub(super) fn send(&mut self, layer: &mut Layer, step: Step, reached: &mut Reached) {
        let (peer, class, mut message) = (step.peer(), step.class(), payload(step.size(), false));
        let mut turn = Turn::default();
        let errors = match step.arguments[0] % 3 {
            2 => layer.broadcast(class, &message),
            form => match layer.poll_send(peer, class, &mut message, (form == 1).then_some(&mut turn)) {
                Poll::Ready(result) => result.err().into_iter().collect(),
                Poll::Pending => {
                    assert!(turn.token().is_some(), "only a sender with a turn waits");
                    reached.waits += 1;
                    return self.add(layer, Operation::Message(peer, class, message), turn);
                }
            },
        };
        errors.iter().for_each(|error| count_refusal(error, reached));
    }

    /// Starts a request. The arguments are its mode, its timeout and its size.
    pub(super) fn request(&mut self, layer: &mut Layer, step: Step, now: Instant, reached: &mut Reached) {
        let mode = pick(&[Mode::Single, Mode::Stream, Mode::Push], step.arguments[0]);
        let (class, timeout, waits) = (step.class(), duration(step.arguments[1]), !step.is_unusual());
        let options = CallOptions { class, mode, timeout, waits, notifies: None };
        match layer.request(step.peer(), payload(step.size(), false), &options, now) {
            Ok(token) => {
                assert!(token.peer() == step.peer() && self.tokens.insert(token));
                self.add(layer, Operation::Call(token, mode, now + timeout), Turn::default());
            }
            Err(error) => count_refusal(&error, reached),
        }
    }

    /// Takes an entry of the inbox. Returns `false` if there is none.
    pub(super) fn take(&mut self, layer: &mut Layer, reached: &mut Reached) -> bool {
        let (expected, delivery) = (layer.has_deliveries(), layer.poll_delivery());
        assert_eq!(expected, delivery.is_some());
        assert!(delivery.is_none() || !self.is_inbox_closed);
        let (peer, payload) = match delivery {
            None => {
                let is_current = |peer| layer.is_up(peer) == self.up.contains(&peer);
                assert!(self.is_inbox_closed || PEERS.into_iter().all(is_current), "an event is missing");
                return false;
            }
            Some(Delivery::Up(peer)) => {
                assert!(self.up.insert(peer), "`Up` follows `Up`");
                return true;
            }
            Some(Delivery::Down(peer)) => {
                assert!(self.up.remove(&peer), "`Down` does not follow `Up`");
                return true;
            }
            Some(Delivery::Message(peer, payload)) => {
                reached.messages += 1;
                (peer, payload)
            }
            Some(Delivery::Request(token, mode, payload)) => {
                reached.requests += 1;
                assert!(self.tokens.insert(token), "a request is delivered twice");
                self.add(layer, Operation::Request(token, mode), Turn::default());
                (token.peer(), payload)
            }
        };
        let is_of_main_lane = payload.first() == Some(&MAIN_LANE_BYTE);
        assert!(!is_of_main_lane || self.up.contains(&peer), "an item arrives while its peer is down");
        true
    }

    pub(super) fn close_inbox(&mut self, layer: &mut Layer) {
        self.is_inbox_closed = true;
        layer.close_inbox();
    }

    /// Continues the operation that the first argument selects. The unusual form ends a stream, and a nonzero second
    /// argument turns to the reply.
    pub(super) fn advance(&mut self, layer: &mut Layer, step: Step, now: Instant, reached: &mut Reached) {
        let Some(index) = self.select(step.arguments[0]) else { return };
        let Open { operation, turn } = &mut self.open[index];
        let (mut payload, wants_reply) = (payload(step.size(), false), step.arguments[1] % 2 == 1);
        let has_ended = match *operation {
            Operation::Message(peer, class, ref mut message) => {
                layer.poll_send(peer, class, message, Some(turn)).is_ready()
            }
            Operation::Call(token, Mode::Single, _) => {
                layer.poll_accepted(token).is_ready() && step.is_unusual()
            }
            Operation::Call(token, Mode::Push, _) if wants_reply => {
                layer.leave(turn);
                layer.poll_push_reply(token, now).is_ready()
            }
            Operation::Request(token, mode) if mode != Mode::Single && !wants_reply => {
                layer.leave(turn);
                let started =
                    if mode == Mode::Push { layer.read_body(token) } else { layer.stream_reply(token) };
                *operation = Operation::Stream(token, mode);
                started.is_err()
            }
            Operation::Stream(token, Mode::Push) if wants_reply => {
                layer.poll_reply(token, &mut payload, Some(turn)).is_ready()
            }
            Operation::Request(token, _) => {
                let _ = layer.remaining(token, now);
                layer.poll_reply(token, &mut payload, Some(turn).filter(|_| !step.is_unusual())).is_ready()
            }
            Operation::Call(token, Mode::Stream, _) | Operation::Stream(token, Mode::Push) => {
                let polled = layer.poll_read(token, now);
                reached.parts_read += usize::from(matches!(polled, Poll::Ready(Ok(Some(_)))));
                if polled.is_pending() {
                    self.sleeping.insert(token);
                } else {
                    self.sleeping.remove(&token);
                }
                matches!(polled, Poll::Ready(Err(_)))
            }
            Operation::Call(token, Mode::Push, _) | Operation::Stream(token, _) => {
                let polled = layer.poll_write(token, (!step.is_unusual()).then_some(&payload), turn, now);
                reached.parts_written += usize::from(matches!(polled, Poll::Ready(Ok(()))));
                matches!(polled, Poll::Ready(Err(_)))
            }
        };
        if has_ended {
            self.remove(layer, index);
        }
    }

    pub(super) fn abandon(&mut self, layer: &mut Layer, choice: u8) {
        if let Some(index) = self.select(choice) {
            self.remove(layer, index);
        }
    }

    /// Takes the ready tokens, and the results of the requests among them.
    pub(super) fn wake(&mut self, layer: &mut Layer, reached: &mut Reached) {
        for token in layer.poll_ready().collect::<Vec<_>>() {
            self.sleeping.remove(&token);
            let is_call =
                |open: &Open| matches!(open.operation, Operation::Call(own, Mode::Single, _) if own == token);
            let Some(index) = self.open.iter().position(is_call) else { continue };
            match layer.take_reply(token).expect("a request is ready only when it has ended") {
                Ok(_) => reached.replies += 1,
                Err(error) => reached.timeouts += usize::from(error.kind() == ErrorKind::Timeout),
            }
            assert!(layer.take_reply(token).is_none(), "a request ends twice");
            self.open.remove(index);
        }
    }

    /// Panics if a request is overdue, or if a request or a reader could continue but has not been woken.
    pub(super) fn check_waiters(&self, layer: &mut Layer, now: Instant) {
        for open in &self.open {
            if let Operation::Call(token, Mode::Single, deadline) = open.operation {
                assert!(layer.take_reply(token).is_none(), "a request has ended without waking its caller");
                assert!(now < deadline, "a request has outlived its deadline");
                assert!(layer.timeout().is_some_and(|timeout| timeout <= deadline), "a request has no timer");
            }
        }
        for &stream in &self.sleeping {
            assert!(layer.poll_read(stream, now).is_pending(), "a reader was not woken");
        }
    }

    /// Checks that nothing waits in a layer that has stopped, and lets go of everything.
    pub(super) fn finish(&mut self, layer: &mut Layer, now: Instant, reached: &mut Reached) {
        while self.take(layer, reached) {}
        while let Some(Open { operation, turn }) = self.open.last_mut() {
            let has_ended = match *operation {
                Operation::Message(peer, class, ref mut message) => {
                    layer.poll_send(peer, class, message, Some(turn)).is_ready()
                }
                Operation::Call(_, Mode::Single, _) => false,
                Operation::Call(token, Mode::Push, _) => layer.poll_push_reply(token, now).is_ready(),
                Operation::Call(token, Mode::Stream, _) | Operation::Stream(token, Mode::Push) => loop {
                    match layer.poll_read(token, now) {
                        Poll::Ready(Ok(Some(_))) => {}
                        end => break end.is_ready(),
                    }
                },
                Operation::Stream(token, _) => layer.poll_write(token, None, turn, now).is_ready(),
                Operation::Request(token, _) => {
                    layer.poll_reply(token, &mut Bytes::new(), Some(turn)).is_ready()
                }
            };
            assert!(has_ended, "an operation still waits after the layer has stopped");
            self.remove(layer, self.open.len() - 1);
        }
    }

    /// Returns the index of an operation. 0 selects the newest.
    fn select(&self, choice: u8) -> Option<usize> {
        Some(self.open.len().checked_sub(1)? - usize::from(choice) % self.open.len())
    }

    fn add(&mut self, layer: &mut Layer, operation: Operation, turn: Turn) {
        self.open.push(Open { operation, turn });
        if self.open.len() > OPEN_MAX {
            self.remove(layer, 0);
        }
    }

    /// Does what a shell does when the application drops an operation.
    fn remove(&mut self, layer: &mut Layer, index: usize) {
        let Open { operation, mut turn } = self.open.remove(index);
        layer.leave(&mut turn);
        if let Operation::Request(token, _) | Operation::Stream(token, _) = operation {
            layer.refuse(token, Reason::Dropped);
        }
        if let Operation::Call(token, ..) | Operation::Stream(token, _) = operation {
            layer.close(token);
            self.sleeping.remove(&token);
        }
    }
}

fn count_refusal(error: &PeerError, reached: &mut Reached) {
    assert!(!error.may_have_arrived(), "an item that was refused cannot arrive");
    reached.queue_full += usize::from(error.kind() == ErrorKind::QueueFull);
}
