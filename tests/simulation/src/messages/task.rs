//! [`Task`]: one operation of an application, as a future would run it. It continues only when the layer
//! wakes it.

use std::fmt;
use std::task::Poll;

use bytes::Bytes;
use replink_frame::ReplicaId;
use replink_requests::Class;
use replink_requests::internals::{Mode, Phase, Reason, Token, Waiter};
use replink_requests::{ErrorKind, PeerError};
use replink_sim::Random;
use replink_sim::internals::network::MILLISECOND;

use super::ledger::Ledger;
use super::payload::{self, Content, ItemId};
use super::plan::draw_len;
use super::shell::Shell;
use crate::defects::Defect;
use crate::rules::{Broken, broken};

/// M-63: the cost of the waiting items up to which a running layer must keep a request that is left behind.
const BACKLOG_MAX: u64 = 4 << 20;

/// What an application works with.
pub(super) struct Context<'a> {
    pub(super) shell: &'a mut Shell,
    pub(super) ledger: &'a mut Ledger,
    pub(super) random: &'a mut Random,
    pub(super) now: u64,
    /// The longest payload that the application may make.
    pub(super) len_max: usize,
}

#[derive(Debug)]
pub(super) struct Task {
    item: ItemId,
    work: Work,
    waiter: Waiter,
    /// When the task continues, or `None` while it waits for the layer.
    pub(super) resumes_at: Option<u64>,
    /// When the application gives the task up.
    pub(super) cancels_at: Option<u64>,
    /// Set if it then leaves the request behind, as a caller does that has its quorum.
    quorum: Option<Quorum>,
}

/// What a task knows about a request that is one of several for a quorum.
#[derive(Clone, Copy, Debug)]
struct Quorum {
    /// The token with which the layer wakes the caller, if not the request's own.
    group: Option<Token>,
    /// Whether the request had to wait for its queue.
    has_waited: bool,
}

#[derive(Debug)]
enum Work {
    Send {
        to: ReplicaId,
        class: Class,
        payload: Bytes,
    },
    /// A request of this replica. `timeout` applies to each wait.
    Call {
        token: Token,
        timeout: u64,
        step: Step,
    },
    /// A request of a peer.
    Serve {
        token: Token,
        step: Step,
    },
}

/// The next thing that one end does with a request.
#[derive(Debug)]
enum Step {
    AwaitAcceptance,
    AwaitReply,
    /// The responder decides what to do.
    Decide,
    Reply(Bytes),
    Read,
    /// Writes `next`, and then `left` more parts. `None` is the end of the stream.
    Write {
        next: Option<Bytes>,
        left: usize,
    },
}

/// The result of one step.
enum Progress {
    /// The task waits for the layer.
    Blocked,
    Moved,
    Done,
}

impl Task {
    fn new(item: ItemId, work: Work, resumes_at: u64) -> Self {
        Self {
            item,
            work,
            waiter: Waiter::default(),
            resumes_at: Some(resumes_at),
            cancels_at: None,
            quorum: None,
        }
    }

    /// Creates a task that waits to send a message.
    pub(super) fn send(item: ItemId, to: ReplicaId, class: Class, payload: Bytes, now: u64) -> Self {
        Self::new(item, Work::Send { to, class, payload }, now)
    }

    /// Creates the task of a request that the layer has just started.
    pub(super) fn call(item: ItemId, token: Token, mode: Mode, timeout: u64, now: u64) -> Self {
        let step = if mode == Mode::Single { Step::AwaitReply } else { Step::AwaitAcceptance };
        Self::new(item, Work::Call { token, timeout, step }, now)
    }

    /// Creates a task that starts to answer a request at the time `at`.
    pub(super) fn serve(item: ItemId, token: Token, at: u64) -> Self {
        Self::new(item, Work::Serve { token, step: Step::Decide }, at)
    }

    /// Makes a caller that has just started its request in `group` leave it behind at the time `at`.
    pub(super) fn reach_quorum_at(&mut self, at: u64, group: Option<Token>, shell: &mut Shell) {
        self.cancels_at = Some(at);
        self.quorum = Some(Quorum { group, has_waited: self.is_unaccepted_call(shell) });
    }

    /// Returns whether this is a request for a quorum that still waits for its queue.
    pub(super) fn is_unaccepted_for_quorum(&self, shell: &mut Shell) -> bool {
        self.quorum.is_some() && self.is_unaccepted_call(shell)
    }

    fn is_unaccepted_call(&self, shell: &mut Shell) -> bool {
        matches!(self.work, Work::Call { token, .. } if shell.layer.poll_accepted(token).is_pending())
    }

    pub(super) fn is_responder(&self) -> bool {
        matches!(self.work, Work::Serve { .. })
    }

    /// Returns whether the layer wakes this task with `ready`.
    pub(super) fn waits_for(&self, ready: Token) -> bool {
        let is_own =
            matches!(self.work, Work::Call { token, .. } | Work::Serve { token, .. } if token == ready);
        let other = self.waiter.token().or(self.quorum.and_then(|quorum| quorum.group));
        self.resumes_at.is_none() && other.map_or(is_own, |other| other == ready)
    }

    /// Checks that a caller is not left waiting after its time limit.
    pub(super) fn check_deadline(&self, cx: &mut Context<'_>) -> Result<(), Broken> {
        let Work::Call { step, .. } = &self.work else { return Ok(()) };
        let call = cx.ledger.call(self.item);
        // The responder extends the limit of a body whenever it has read some.
        let is_exact = call.mode != Mode::Push || matches!(step, Step::AwaitAcceptance);
        let is_late = call.waits_until.is_some_and(|until| cx.now > until.max(cx.shell.thread.busy_until));
        if self.resumes_at.is_none() && is_exact && is_late {
            return Err(broken!(Requests, "{call:?} has not ended at {} ns", cx.now));
        }
        Ok(())
    }

    /// Runs the task until it waits. Returns whether it has ended.
    pub(super) fn run(&mut self, cx: &mut Context<'_>) -> Result<bool, Broken> {
        if self.cancels_at.is_some_and(|at| at <= cx.now) {
            cx.ledger.note(format_args!("process {}: gives up {:?}", cx.shell.id.0, self.item));
            match (&self.work, self.quorum) {
                (&Work::Call { token, .. }, Some(quorum)) => match cx.shell.layer.take_result(token) {
                    None => leave_behind(self.item, token, cx),
                    Some(Err(error)) => quorum.note_failure(self.item, &error, cx),
                    Some(Ok(_)) => {}
                },
                _ => cx.ledger.count("operation cancelled"),
            }
            self.end(cx);
            return Ok(true);
        }
        while self.resumes_at.is_some_and(|at| at <= cx.now) {
            let progress = self.step(cx)?;
            cx.shell.after_call(cx.now);
            match progress {
                Progress::Blocked => self.resumes_at = None,
                Progress::Moved if cx.random.once_in(12) => {
                    self.resumes_at = Some(cx.now + cx.random.pick(&[1, 20, 300]) * MILLISECOND);
                }
                Progress::Moved => {}
                Progress::Done => {
                    self.end(cx);
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// Releases what the task has in the layer, as the destructors of the real shell do.
    fn end(&mut self, cx: &mut Context<'_>) {
        cx.shell.layer.cancel_send(&mut self.waiter);
        match self.work {
            Work::Send { .. } => {}
            Work::Call { token, .. } => {
                cx.ledger.call(self.item).waits_until = None;
                if !(cx.ledger.has(Defect::CallsNeverClosed) && cx.ledger.call(self.item).is_finished) {
                    cx.shell.layer.close(token);
                }
            }
            Work::Serve { token, .. } => {
                cx.shell.layer.close(token);
                cx.shell.layer.refuse(token, Reason::Dropped);
            }
        }
    }

    fn step(&mut self, cx: &mut Context<'_>) -> Result<Progress, Broken> {
        let (item, waiter) = (self.item, &mut self.waiter);
        let polled = match &mut self.work {
            Work::Send { to, class, payload } => {
                let polled = cx.shell.layer.poll_send(*to, *class, payload, Some(waiter));
                match polled {
                    Poll::Pending => cx.ledger.count("sender waits"),
                    Poll::Ready(Ok(())) => cx.ledger.accept(item),
                    Poll::Ready(Err(_)) => {}
                }
                polled.map_ok(|()| Progress::Done)
            }
            Work::Call { token, timeout, step } => {
                let polled = step.run(item, *token, waiter, cx)?;
                let waits_until = &mut cx.ledger.call(item).waits_until;
                match &polled {
                    Poll::Pending => _ = waits_until.get_or_insert(cx.now + *timeout),
                    Poll::Ready(Ok(_)) => *waits_until = None,
                    Poll::Ready(Err(error)) => check_call_error(item, error, cx)?,
                }
                polled.map_ok(|has_ended| step.follow_call(has_ended, item, cx))
            }
            Work::Serve { token, step } => step
                .run(item, *token, waiter, cx)?
                .map_ok(|has_ended| step.follow_service(has_ended, item, cx)),
        };
        Ok(match polled {
            Poll::Pending => Progress::Blocked,
            Poll::Ready(Ok(progress)) => progress,
            Poll::Ready(Err(error)) => {
                note_error(item, &error, cx);
                if let Some(quorum) = self.quorum {
                    quorum.note_failure(item, &error, cx);
                }
                Progress::Done
            }
        })
    }
}

impl Quorum {
    /// Tells the ledger if the request has failed with its session.
    fn note_failure(self, item: ItemId, error: &PeerError, cx: &mut Context<'_>) {
        if error.kind() != ErrorKind::PeerDown {
            return;
        }
        cx.ledger.interrupt(item);
        if self.has_waited && error.may_have_arrived() {
            cx.ledger.count("a request for a quorum waits, and then fails");
            // The layer may have left it behind itself.
            cx.ledger.life(cx.shell.id).may_skip[usize::from(error.peer().0)] = true;
        }
    }
}

/// Omits the payloads.
impl fmt::Display for Task {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (role, step) = match &self.work {
            Work::Send { .. } => ("sender", None),
            Work::Call { step, .. } => ("caller", Some(step)),
            Work::Serve { step, .. } => ("responder", Some(step)),
        };
        let activity = match step {
            None | Some(Step::AwaitAcceptance) => "queueing it",
            Some(Step::AwaitReply) => "awaiting the reply",
            Some(Step::Decide | Step::Reply(_)) => "replying",
            Some(Step::Read) => "reading",
            Some(Step::Write { .. }) => "writing",
        };
        write!(f, "the {role} of {:?} is {activity}, with {:?}", self.item, self.waiter)
    }
}

/// The result of a call of the layer. `Ok` holds whether the step has ended, or is to be repeated.
type Polled = Poll<Result<bool, PeerError>>;

impl Step {
    fn write(item: ItemId, cx: &mut Context<'_>) -> Self {
        let mut step = Self::Write { next: None, left: cx.random.pick(&[0, 1, 3, 10]) };
        step.prepare_part(item, cx);
        step
    }

    fn reply(item: ItemId, cx: &mut Context<'_>) -> Self {
        let named = if cx.ledger.has(Defect::RepliesMixedUp) { ItemId(item.0 ^ 1) } else { item };
        let is_checked_as_part = cx.ledger.call(item).mode == Mode::Stream;
        let len = draw_len(cx.random, cx.len_max);
        Self::Reply(payload::write(if is_checked_as_part { item } else { named }, Content::Reply, len))
    }

    fn prepare_part(&mut self, item: ItemId, cx: &mut Context<'_>) {
        let Self::Write { next, left } = self else { return };
        *next = left.checked_sub(1).map(|fewer| {
            *left = fewer;
            let content = Content::Part(cx.ledger.call(item).parts_written);
            cx.ledger.life(cx.shell.id).meter.offer((item, content), cx.now);
            // Every fourth stream has long parts, which fill its window.
            let len = if item.0.is_multiple_of(4) { cx.len_max / 2 } else { draw_len(cx.random, cx.len_max) };
            payload::write(item, content, len)
        });
    }

    /// Calls the layer once, and checks the result.
    fn run(
        &mut self,
        item: ItemId,
        token: Token,
        waiter: &mut Waiter,
        cx: &mut Context<'_>,
    ) -> Result<Polled, Broken> {
        let (now, mode) = (cx.shell.instant(cx.now), cx.ledger.call(item).mode);
        Ok(match self {
            Self::AwaitAcceptance => cx.shell.layer.poll_accepted(token).map_ok(|()| true),
            Self::AwaitReply => await_reply(item, token, cx)?,
            Self::Decide => match cx.random.below(8) {
                0 => {
                    cx.shell.layer.refuse(token, Reason::Dropped);
                    Poll::Ready(Ok(true))
                }
                choice if choice == 1 || mode == Mode::Single => {
                    *self = Self::reply(item, cx);
                    Poll::Ready(Ok(false))
                }
                _ if mode == Mode::Stream => {
                    *self = Self::write(item, cx);
                    respond(item, token, cx, |shell| Poll::Ready(shell.layer.stream_reply(token)))?
                        .map_ok(|()| false)
                }
                _ => {
                    *self = Self::Read;
                    respond(item, token, cx, |shell| Poll::Ready(shell.layer.read_body(token)))?
                        .map_ok(|()| false)
                }
            },
            Self::Reply(payload) => {
                let waiter = (waiter.token().is_some() || cx.random.once_in(2)).then_some(waiter);
                let polled =
                    respond(item, token, cx, |shell| shell.layer.poll_send_reply(token, payload, waiter))?;
                cx.ledger.call(item).is_answered = matches!(polled, Poll::Ready(Ok(())));
                polled.map_ok(|()| true)
            }
            Self::Read => read(item, token, cx)?,
            Self::Write { next, .. } => {
                let (polled, is_last) =
                    (cx.shell.layer.poll_write(token, next.as_ref(), waiter, now), next.is_none());
                match polled {
                    Poll::Pending => cx.ledger.count("writer waits"),
                    Poll::Ready(Ok(())) if is_last => cx.ledger.call(item).is_finished = true,
                    Poll::Ready(Ok(())) => {
                        cx.ledger.call(item).parts_written += 1;
                        self.prepare_part(item, cx);
                    }
                    // The responder has stopped reading the body, perhaps because it has replied.
                    Poll::Ready(Err(ref error))
                        if mode == Mode::Push && error.kind() == ErrorKind::StreamClosed =>
                    {
                        cx.shell.layer.cancel_send(waiter);
                        return Ok(Poll::Ready(Ok(true)));
                    }
                    Poll::Ready(Err(_)) => {}
                }
                polled.map_ok(|()| is_last)
            }
        })
    }

    /// Moves a caller on to its next step, if this one has ended.
    fn follow_call(&mut self, has_ended: bool, item: ItemId, cx: &mut Context<'_>) -> Progress {
        match self {
            _ if !has_ended => {}
            Self::AwaitAcceptance if cx.ledger.call(item).mode == Mode::Stream => *self = Self::Read,
            Self::AwaitAcceptance => *self = Self::write(item, cx),
            Self::Write { .. } => *self = Self::AwaitReply,
            _ => return Progress::Done,
        }
        Progress::Moved
    }

    /// Moves a responder on to its next step, if this one has ended.
    fn follow_service(&mut self, has_ended: bool, item: ItemId, cx: &mut Context<'_>) -> Progress {
        match self {
            _ if !has_ended => {}
            Self::Read => *self = Self::reply(item, cx),
            _ => return Progress::Done,
        }
        Progress::Moved
    }
}

/// Leaves a request behind that has not ended. From now on, the ledger expects it like a message.
fn leave_behind(item: ItemId, token: Token, cx: &mut Context<'_>) {
    let layer = &mut cx.shell.layer;
    cx.ledger.count("a request is left behind");
    let mut is_skippable = false;
    if layer.poll_accepted(token).is_pending() {
        cx.ledger.count("a waiting request is left behind");
        let may_be_full = layer.usage(token.peer()).outbox + cx.len_max as u64 + 64 > BACKLOG_MAX;
        // A drain lowers the capacity of the queues.
        let may_be_limited = layer.phase() != Phase::Running;
        // After one skip, a waiting sender is enough for the next.
        let may_skip = &mut cx.ledger.life(cx.shell.id).may_skip[usize::from(token.peer().0)];
        *may_skip |= may_be_full || may_be_limited;
        is_skippable = *may_skip;
    }
    cx.ledger.leave_behind(item, is_skippable);
    if cx.ledger.has(Defect::LeftRequestCancelled) {
        layer.close(token);
    } else {
        layer.leave_behind(token);
    }
    cx.shell.after_call(cx.now);
}

fn await_reply(item: ItemId, token: Token, cx: &mut Context<'_>) -> Result<Polled, Broken> {
    let (now, call) = (cx.shell.instant(cx.now), cx.ledger.call(item));
    let polled = match call.mode {
        Mode::Push => cx.shell.layer.poll_push_result(token, now),
        _ => cx.shell.layer.take_result(token).map_or(Poll::Pending, Poll::Ready),
    };
    if polled.is_ready() && cx.shell.layer.take_result(token).is_some() {
        return Err(broken!(Requests, "{call:?} has ended twice"));
    }
    if let Poll::Ready(Ok(reply)) = &polled {
        call.check_reply(reply)?;
        cx.ledger.count("reply arrives");
    }
    Ok(polled.map_ok(|_| true))
}

fn read(item: ItemId, token: Token, cx: &mut Context<'_>) -> Result<Polled, Broken> {
    let polled = match cx.shell.layer.poll_read(token, cx.shell.instant(cx.now)) {
        Poll::Ready(Err(_)) if cx.ledger.has(Defect::BrokenStreamEnds) => Poll::Ready(Ok(None)),
        polled => polled,
    };
    match &polled {
        Poll::Ready(Ok(Some(part))) => cx.ledger.read_part(item, part)?,
        Poll::Ready(Ok(None)) => {
            let call = cx.ledger.call(item);
            let label =
                if call.mode == Mode::Push { "body is complete" } else { "streamed reply is complete" };
            call.check_complete()?;
            cx.ledger.count(label);
        }
        _ => {}
    }
    Ok(polled.map_ok(|part| part.is_none()))
}

/// Makes a responder's call. If the request was still open, checks the time that the layer said it had.
fn respond(
    item: ItemId,
    token: Token,
    cx: &mut Context<'_>,
    call: impl FnOnce(&mut Shell) -> Poll<Result<(), PeerError>>,
) -> Result<Poll<Result<(), PeerError>>, Broken> {
    let divisor = if cx.ledger.has(Defect::RemainingHalved) { 2 } else { 1 };
    let remaining = cx.shell.layer.remaining(token, cx.shell.instant(cx.now));
    let polled = call(cx.shell);
    if !matches!(polled, Poll::Ready(Err(_))) {
        cx.ledger.call(item).check_remaining(remaining.map(|remaining| remaining / divisor), cx.now)?;
    }
    Ok(polled)
}

/// Checks the error with which a request of this replica has ended.
fn check_call_error(item: ItemId, error: &PeerError, cx: &mut Context<'_>) -> Result<(), Broken> {
    let call = cx.ledger.call(item);
    match error.kind() {
        ErrorKind::Timeout if call.waits_until.is_some_and(|until| cx.now < until) => {
            return Err(broken!(Requests, "{call:?} timed out early, at {} ns", cx.now));
        }
        ErrorKind::PeerDown => cx.ledger.check_disruption(format_args!("{item:?} failed: {error}"))?,
        _ => {}
    }
    if error.may_have_arrived() && !cx.ledger.has(Defect::ArrivalDenied) {
        return Ok(());
    }
    cx.ledger.count("request has certainly not arrived");
    cx.ledger.withdraw(item)
}

pub(super) fn note_error(item: ItemId, error: &PeerError, cx: &Context<'_>) {
    cx.ledger.note(format_args!("process {}: {item:?} fails: {:?}", cx.shell.id.0, error.kind()));
    cx.ledger.count(match error.kind() {
        ErrorKind::UnknownPeer => "error: unknown peer",
        ErrorKind::PeerDown => "error: peer down",
        ErrorKind::QueueFull => "error: queue full",
        ErrorKind::TooLarge => "error: too large",
        ErrorKind::Timeout => "error: timeout",
        ErrorKind::Dropped => "error: dropped",
        ErrorKind::Refused => "error: refused",
        ErrorKind::StreamClosed => "error: stream closed",
        ErrorKind::Stopped => "error: stopped",
        _ => "error: something else",
    });
}
