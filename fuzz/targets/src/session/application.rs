//! [`Application`]: plays the user of the message layer, and checks what the layer returns.
//!
//! It calls the layer in any order that `Cluster` or `Messenger` could. The fuzzer's input chooses that
//! order: the `decode` functions turn the bytes of a [`Step`] into operations. A change to them changes the
//! meaning of the corpus.

use std::collections::BTreeSet;
use std::task::Poll;
use std::time::Instant;

use bytes::Bytes;
use replink_frame::ReplicaId;
use replink_requests::Class;
use replink_requests::internals::{CallOptions, Delivery, Layer, Mode, Reason, Token, Waiter};
use replink_requests::{ErrorKind, PeerError};

use super::remote::{MAIN_LANE_BYTE, payload};
use super::{PEERS, Reached, Step, duration, pick};

/// The most tasks in progress. The limit keeps a run fast, because each task is checked after every step.
const TASKS_MAX: usize = 32;

/// Something that the application has started and not finished. A real application would hold a future for
/// it.
struct Task {
    state: State,
    /// The task's place among the senders that wait for a full queue.
    waiter: Waiter,
}

/// What a [`Task`] is doing. A *call* is a request that this replica has made.
enum State {
    /// A message waits for room in its queue.
    Sending { peer: ReplicaId, class: Class, message: Bytes },
    /// A call waits for its single reply. Other calls have no fixed deadline.
    SingleCall { token: Token, deadline: Instant },
    /// A call reads its streamed reply.
    StreamCall(Token),
    /// A call writes its body, and gets a single reply.
    PushCall(Token),
    /// A peer's request has been delivered.
    Received(Token, Mode),
    /// The reply to a peer's request is being streamed.
    WritingReply(Token),
    /// The body of a peer's request is being read.
    ReadingBody(Token),
}

/// How the application sends a message.
#[derive(Clone, Copy)]
enum SendMethod {
    /// To one peer. It fails if the queue is full.
    Try,
    /// To one peer. It waits if the queue is full.
    Wait,
    Broadcast,
}

impl SendMethod {
    fn decode(step: Step) -> Self {
        pick(&[Self::Try, Self::Wait, Self::Broadcast], step.arguments[0])
    }
}

/// Returns the options of a new call.
fn decode_call_options(step: Step) -> CallOptions {
    let [mode, timeout, _] = step.arguments;
    CallOptions {
        class: step.class(),
        mode: pick(&[Mode::Single, Mode::Stream, Mode::Push], mode),
        timeout: duration(timeout),
        waits: !step.is_unusual(),
        notifies: None,
    }
}

/// A use of the layer that continues a [`Task`].
enum Operation {
    /// Try again to queue a message.
    RetrySend {
        peer: ReplicaId,
        class: Class,
        message: Bytes,
    },
    /// Ask whether a call's request has been queued.
    PollAccepted(Token),
    /// Drop a call if its request has been queued, as a caller does that needs no reply.
    DropIfAccepted(Token),
    /// Leave a call's request behind, as a caller does that has its quorum.
    LeaveBehind(Token),
    /// Stop waiting to write the body of a call, and poll for its reply.
    PollPushReply(Token),
    /// Start to stream the reply to a peer's request.
    StartReplyStream(Token),
    /// Start to read the body of a peer's request.
    StartReadingBody(Token),
    /// Answer a peer's request, and wait if the queue is full.
    Reply(Token),
    /// Answer a peer's request, and fail if the queue is full.
    TryReply(Token),
    ReadPart(Token),
    WritePart(Token),
    /// End a stream.
    EndStream(Token),
}

impl Operation {
    /// Chooses one of the operations that `state` allows. The step's *unusual* flag selects the rarer of two.
    fn decode(state: &State, step: Step) -> Self {
        // Whether a task that could use a stream goes to its single reply instead.
        let skips_stream = step.arguments[1] % 2 == 1;
        match *state {
            State::Sending { peer, class, ref message } => {
                Self::RetrySend { peer, class, message: message.clone() }
            }

            State::SingleCall { token, .. } if step.is_unusual() => Self::DropIfAccepted(token),
            State::SingleCall { token, .. } if step.arguments[1] % 4 == 2 => Self::LeaveBehind(token),
            State::SingleCall { token, .. } => Self::PollAccepted(token),

            State::Received(token, Mode::Stream) if !skips_stream => Self::StartReplyStream(token),
            State::Received(token, Mode::Push) if !skips_stream => Self::StartReadingBody(token),
            State::Received(token, _) if step.is_unusual() => Self::TryReply(token),
            State::Received(token, _) => Self::Reply(token),

            State::ReadingBody(token) if skips_stream => Self::Reply(token),
            State::ReadingBody(token) | State::StreamCall(token) => Self::ReadPart(token),

            State::PushCall(token) if skips_stream => Self::PollPushReply(token),
            State::PushCall(token) | State::WritingReply(token) if step.is_unusual() => {
                Self::EndStream(token)
            }
            State::PushCall(token) | State::WritingReply(token) => Self::WritePart(token),
        }
    }
}

#[derive(Default)]
pub(super) struct Application {
    /// Oldest first.
    tasks: Vec<Task>,
    /// The peers whose last event was `Up`.
    up: BTreeSet<ReplicaId>,
    /// The streams whose last read was pending, and that the layer has not woken since.
    sleeping_readers: BTreeSet<Token>,
    /// Every token that the layer has given to a request in either direction.
    tokens: BTreeSet<Token>,
    is_inbox_closed: bool,
}

impl Application {
    pub(super) fn open_count(&self) -> usize {
        self.tasks.len()
    }

    // The actions of the input.

    /// Sends a message.
    pub(super) fn send(&mut self, layer: &mut Layer, step: Step, reached: &mut Reached) {
        let peer = step.peer();
        let class = step.class();
        let mut message = payload(step.size(), false);
        let mut waiter = Waiter::default();
        let polled = match SendMethod::decode(step) {
            SendMethod::Try => layer.poll_send(peer, class, &mut message, None),
            SendMethod::Wait => layer.poll_send(peer, class, &mut message, Some(&mut waiter)),
            SendMethod::Broadcast => {
                for error in layer.broadcast(class, &message) {
                    count_refusal(&error, reached);
                }
                return;
            }
        };
        match polled {
            Poll::Ready(Ok(())) => {}
            Poll::Ready(Err(error)) => count_refusal(&error, reached),
            Poll::Pending => {
                assert!(waiter.token().is_some(), "only a sender with a waiter waits");
                reached.waits += 1;
                self.add_task(layer, State::Sending { peer, class, message }, waiter);
            }
        }
    }

    /// Starts a call.
    pub(super) fn request(&mut self, layer: &mut Layer, step: Step, now: Instant, reached: &mut Reached) {
        let options = decode_call_options(step);
        let token = match layer.request(step.peer(), payload(step.size(), false), &options, now) {
            Ok(token) => token,
            Err(error) => return count_refusal(&error, reached),
        };
        assert_eq!(token.peer(), step.peer());
        self.record_token(token);
        let state = match options.mode {
            Mode::Single => State::SingleCall { token, deadline: now + options.timeout },
            Mode::Stream => State::StreamCall(token),
            Mode::Push => State::PushCall(token),
        };
        self.add_task(layer, state, Waiter::default());
    }

    /// Takes an entry of the inbox. Returns `false` if there is none.
    pub(super) fn take(&mut self, layer: &mut Layer, reached: &mut Reached) -> bool {
        let has_deliveries = layer.has_deliveries();
        let delivery = layer.take_delivery();
        assert_eq!(has_deliveries, delivery.is_some());
        let Some(delivery) = delivery else {
            // With an empty inbox, the events so far must add up to the state of each peer.
            let is_current = |peer| layer.is_up(peer) == self.up.contains(&peer);
            assert!(self.is_inbox_closed || PEERS.into_iter().all(is_current), "an event is missing");
            return false;
        };
        assert!(!self.is_inbox_closed, "a closed inbox delivers an entry");
        match delivery {
            Delivery::Up(peer) => assert!(self.up.insert(peer), "`Up` follows `Up`"),
            Delivery::Down(peer) => assert!(self.up.remove(&peer), "`Down` does not follow `Up`"),
            Delivery::Message(peer, payload) => {
                reached.messages += 1;
                self.check_sender_is_up(peer, &payload);
            }
            Delivery::Request(token, mode, payload) => {
                reached.requests += 1;
                self.check_sender_is_up(token.peer(), &payload);
                self.record_token(token);
                self.add_task(layer, State::Received(token, mode), Waiter::default());
            }
        }
        true
    }

    pub(super) fn close_inbox(&mut self, layer: &mut Layer) {
        self.is_inbox_closed = true;
        layer.close_inbox();
    }

    /// Performs one [`Operation`] on the task that the step's first argument selects.
    pub(super) fn advance(&mut self, layer: &mut Layer, step: Step, now: Instant, reached: &mut Reached) {
        let Some(index) = self.select_task(step.arguments[0]) else { return };
        let Task { state, waiter } = &mut self.tasks[index];
        let mut payload = payload(step.size(), false);
        if let State::Received(token, _) = *state {
            // Any result is valid, but the layer must not panic.
            let _ = layer.remaining(token, now);
        }
        let has_ended = match Operation::decode(state, step) {
            Operation::RetrySend { peer, class, mut message } => {
                layer.poll_send(peer, class, &mut message, Some(waiter)).is_ready()
            }
            Operation::PollAccepted(token) => {
                let _ = layer.poll_accepted(token);
                false
            }
            Operation::DropIfAccepted(token) => layer.poll_accepted(token).is_ready(),
            Operation::LeaveBehind(token) => {
                layer.leave_behind(token);
                true
            }
            Operation::PollPushReply(token) => {
                layer.cancel_send(waiter);
                layer.poll_push_result(token, now).is_ready()
            }
            Operation::StartReplyStream(token) => {
                layer.cancel_send(waiter); // An earlier `Reply` may still wait.
                *state = State::WritingReply(token);
                layer.stream_reply(token).is_err()
            }
            Operation::StartReadingBody(token) => {
                layer.cancel_send(waiter);
                *state = State::ReadingBody(token);
                layer.read_body(token).is_err()
            }
            Operation::Reply(token) => layer.poll_send_reply(token, &mut payload, Some(waiter)).is_ready(),
            Operation::TryReply(token) => layer.poll_send_reply(token, &mut payload, None).is_ready(),
            Operation::ReadPart(token) => self.read_part(layer, token, now, reached),
            Operation::WritePart(token) => write_part(layer, token, Some(&payload), waiter, now, reached),
            Operation::EndStream(token) => write_part(layer, token, None, waiter, now, reached),
        };
        if has_ended {
            self.drop_task(layer, index);
        }
    }

    /// Reads a part of a stream. Returns whether the stream has failed. One that has ended normally stays
    /// open, so that later steps can read past its end.
    fn read_part(&mut self, layer: &mut Layer, token: Token, now: Instant, reached: &mut Reached) -> bool {
        let Poll::Ready(result) = layer.poll_read(token, now) else {
            self.sleeping_readers.insert(token);
            return false;
        };
        self.sleeping_readers.remove(&token);
        if let Ok(Some(_)) = result {
            reached.parts_read += 1;
        }
        result.is_err()
    }

    /// Drops the task that `choice` selects.
    pub(super) fn abandon(&mut self, layer: &mut Layer, choice: u8) {
        if let Some(index) = self.select_task(choice) {
            self.drop_task(layer, index);
        }
    }

    // The checks after each step, and at the end.

    /// Takes the tokens that the layer has woken, and finishes the calls with a single reply among them.
    pub(super) fn wake(&mut self, layer: &mut Layer, reached: &mut Reached) {
        let ready: Vec<_> = layer.take_ready().collect();
        for woken in ready {
            self.sleeping_readers.remove(&woken);
            let is_woken_call =
                |task: &Task| matches!(task.state, State::SingleCall { token, .. } if token == woken);
            let Some(index) = self.tasks.iter().position(is_woken_call) else { continue };
            match layer.take_result(woken).expect("a request is ready only when it has ended") {
                Ok(_) => reached.replies += 1,
                Err(error) => reached.timeouts += usize::from(error.kind() == ErrorKind::Timeout),
            }
            assert!(layer.take_result(woken).is_none(), "a request ends twice");
            self.tasks.remove(index);
        }
    }

    /// Panics if a call is overdue, or if a call or a reader could continue but has not been woken.
    pub(super) fn check_waiters(&self, layer: &mut Layer, now: Instant) {
        for task in &self.tasks {
            if let State::SingleCall { token, deadline } = task.state {
                assert!(layer.take_result(token).is_none(), "a request has ended without waking its caller");
                assert!(now < deadline, "a request has outlived its deadline");
                assert!(layer.timeout().is_some_and(|timeout| timeout <= deadline), "a request has no timer");
            }
        }
        for &stream in &self.sleeping_readers {
            assert!(layer.poll_read(stream, now).is_pending(), "a reader was not woken");
        }
    }

    /// Checks that no task waits in a layer that has stopped, and drops them all.
    pub(super) fn finish(&mut self, layer: &mut Layer, now: Instant, reached: &mut Reached) {
        while self.take(layer, reached) {}
        while let Some(Task { state, waiter }) = self.tasks.last_mut() {
            let has_ended = match *state {
                State::Sending { peer, class, ref mut message } => {
                    layer.poll_send(peer, class, message, Some(waiter)).is_ready()
                }
                // `wake` has removed every such call that has ended.
                State::SingleCall { .. } => false,
                State::PushCall(token) => layer.poll_push_result(token, now).is_ready(),
                State::StreamCall(token) | State::ReadingBody(token) => loop {
                    match layer.poll_read(token, now) {
                        Poll::Ready(Ok(Some(_))) => {}
                        end => break end.is_ready(),
                    }
                },
                State::WritingReply(token) => layer.poll_write(token, None, waiter, now).is_ready(),
                State::Received(token, _) => {
                    layer.poll_send_reply(token, &mut Bytes::new(), Some(waiter)).is_ready()
                }
            };
            assert!(has_ended, "a task still waits after the layer has stopped");
            self.drop_task(layer, self.tasks.len() - 1);
        }
    }

    /// `Up` and `Down` describe only the main lane. The fake peer marks that lane's payloads with their first
    /// byte.
    fn check_sender_is_up(&self, peer: ReplicaId, payload: &Bytes) {
        if payload.first() == Some(&MAIN_LANE_BYTE) {
            assert!(self.up.contains(&peer), "an item arrives while its peer is down");
        }
    }

    fn record_token(&mut self, token: Token) {
        let is_new = self.tokens.insert(token);
        assert!(is_new, "two requests have the same token, or one is delivered twice");
    }

    // The list of tasks.

    /// Returns the index of the task that is `choice` places before the newest, wrapping around.
    fn select_task(&self, choice: u8) -> Option<usize> {
        let newest = self.tasks.len().checked_sub(1)?;
        Some(newest - usize::from(choice) % self.tasks.len())
    }

    /// Adds a task, and drops the oldest if there are too many.
    fn add_task(&mut self, layer: &mut Layer, state: State, waiter: Waiter) {
        self.tasks.push(Task { state, waiter });
        if self.tasks.len() > TASKS_MAX {
            self.drop_task(layer, 0);
        }
    }

    /// Does what `Cluster` does when the application drops a future, a request or a stream.
    fn drop_task(&mut self, layer: &mut Layer, index: usize) {
        let Task { state, mut waiter } = self.tasks.remove(index);
        layer.cancel_send(&mut waiter);
        match state {
            State::Sending { .. } => {}
            State::SingleCall { token, .. } | State::StreamCall(token) | State::PushCall(token) => {
                self.close(layer, token);
            }
            State::Received(token, _) => layer.refuse(token, Reason::Dropped),
            State::WritingReply(token) | State::ReadingBody(token) => {
                layer.refuse(token, Reason::Dropped);
                self.close(layer, token);
            }
        }
    }

    fn close(&mut self, layer: &mut Layer, token: Token) {
        layer.close(token);
        self.sleeping_readers.remove(&token);
    }
}

/// Writes a part of a stream or, with `None`, its end. Returns whether the stream has failed.
fn write_part(
    layer: &mut Layer,
    token: Token,
    part: Option<&Bytes>,
    waiter: &mut Waiter,
    now: Instant,
    reached: &mut Reached,
) -> bool {
    let Poll::Ready(result) = layer.poll_write(token, part, waiter, now) else { return false };
    if result.is_ok() {
        reached.parts_written += 1;
    }
    result.is_err()
}

fn count_refusal(error: &PeerError, reached: &mut Reached) {
    assert!(!error.may_have_arrived(), "an item that was refused cannot arrive");
    reached.queue_full += usize::from(error.kind() == ErrorKind::QueueFull);
}
