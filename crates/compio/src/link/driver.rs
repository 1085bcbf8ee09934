//! [`Driver`]: runs a link's reads, writes and timers as its [`LiveLink`] directs.
//!
//! Two parties poll a driver: the *caller* of `receive`, and the link's own *task*. An operation wakes only the party that
//! polled it last, so exactly one party is responsible for each operation.
//!
//! - **Writes** always wake the task. A caller may start one, which saves a turn of the runtime. A frame that is likely to
//!   stay alone skips the task, and goes to the socket at once (see [`Pace`]).
//! - **Reads** wake the caller, so that a frame reaches it directly. But the caller may stop receiving, or drop its
//!   future. So the task takes the reads back at its next *tick*, within [`TAKEOVER_DELAY`]. It keeps them until a frame
//!   arrives, or until the caller polls again.
//!
//! On a stream that is no socket, reads always wake the task. A caller's waker can carry one of compio's cancel tokens,
//! which would cancel the operations that such a stream starts for itself.

use std::cell::Cell;
use std::task::{Context, Poll, Waker, ready};
use std::time::{Duration, Instant};
use std::{io, mem};

use replink_transport::codec::{Inbound, Outbound};
use replink_transport::frame::GoodbyeReason;
use replink_transport::live::{Input, LinkEnd, LiveLink};
use replink_transport::mesh::ARRIVING_INTERVAL;
use replink_transport::{Bytes, GenericHeader, SendCause, SendError};

use super::pace::Pace;
use super::reader::Reader;
use super::writer::Writer;
use crate::Duplex;
use crate::settings::Current;

/// The longest time between two ticks.
const TICK_MAX: Duration = ARRIVING_INTERVAL;

/// The longest that the reads stay with a caller who may have gone. The peer's pings get no answer meanwhile.
const TAKEOVER_DELAY: Duration = Duration::from_millis(20);

/// The number of reads after which a link yields. On compio's polling driver, a read of a busy socket never waits.
const READS_BEFORE_YIELD: u8 = 16;

/// The number of reads of a backlog after which the answers leave, and the next read goes through the runtime.
const BACKLOG_READS_MAX: u8 = 12;

/// The number of sends between two checks for an overdue tick. Each check reads the clock.
const TICK_CHECK_SENDS: u8 = 8;

/// Ready when a frame has arrived, or the link has ended. The box lets each frame's result travel in registers.
pub(super) type Polled = Poll<Result<(), Box<LinkEnd>>>;

/// All of a link that can move to another thread, apart from its socket and its `Inbound`.
pub(super) struct Parts {
    pub(super) rules: LiveLink,
    pub(super) outbound: Outbound,
    pub(super) settings: Current,
}

pub(super) struct Driver {
    pub(super) stream: Duplex,
    rules: LiveLink,
    settings: Current,
    reader: Reader,
    writer: Writer,
    mode: Mode,
    /// The value of `Writer::written` at which the last application frame has been written.
    frames_end: u64,
    tick_at: Instant,
    task: Waker,
    /// Whether the task has been woken for a queued frame, and has not run yet.
    is_task_woken: bool,
    caller: Option<Waker>,
    /// The tasks that wait for room in the queue, or for a flush.
    senders: Vec<Waker>,
    /// The reads since the link last waited or yielded.
    reads: u8,
    pace: Pace,
    /// A wrapping count of the polls of `send`.
    sends: u8,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    CallerReads,
    TaskReads,
    /// The task has found a frame, and nothing is read until the caller takes it.
    FrameWaits,
    /// The caller has dropped the link. The task reads, and discards the frames.
    Abandoned,
    /// The link is about to move, and starts no operation.
    Detaching,
}

impl Driver {
    pub(super) fn new(stream: Duplex, Parts { rules, outbound, settings }: Parts) -> Self {
        let writer = Writer::new(outbound);
        Self {
            stream,
            rules,
            settings,
            reader: Reader::default(),
            frames_end: writer.end_of_queue(),
            writer,
            mode: Mode::TaskReads,
            tick_at: Instant::now(),
            // A new task runs without being woken, and then polls every operation again.
            task: Waker::noop().clone(),
            is_task_woken: true,
            caller: None,
            senders: Vec::new(),
            reads: 0,
            pace: Pace::default(),
            sends: 0,
        }
    }

    /// Does the task's work. Returns the time of the next tick, or how the link has ended.
    pub(super) fn run_task(
        &mut self,
        inbound: &mut Inbound,
        context: &mut Context<'_>,
    ) -> Result<Instant, Box<LinkEnd>> {
        self.task.clone_from(context.waker());
        self.is_task_woken = false;
        self.pace.handle_wait();
        let now = Instant::now();
        if self.mode == Mode::Detaching {
            return Ok(now + TICK_MAX);
        }
        if self.tick_at <= now {
            self.tick(now);
        }
        self.write();
        while matches!(self.mode, Mode::TaskReads | Mode::Abandoned)
            && self.poll_input(inbound, context)?.is_ready()
        {
            if self.mode == Mode::Abandoned {
                inbound.take();
            } else {
                self.mode = Mode::FrameWaits;
                self.wake_caller();
            }
        }
        Ok(self.tick_at)
    }

    fn tick(&mut self, now: Instant) {
        let settings = self.settings.get();
        self.rules.reload(&settings.endpoint, settings.endpoint.heartbeat(), now);
        let ping_at = self.rules.handle_timer(now);
        let close_at = self.rules.close_deadline();
        let due = [ping_at, close_at.filter(|&at| at > now)];
        self.tick_at = due.into_iter().flatten().fold(now + TICK_MAX, Instant::min);
        match self.mode {
            Mode::CallerReads => self.mode = Mode::TaskReads,
            // The link ends only once the caller has taken its frames. Senders must not wait for that.
            Mode::FrameWaits if close_at.is_some_and(|at| at <= now) && self.can_write() => {
                self.rules.handle_write_error(io::ErrorKind::TimedOut, now);
            }
            _ => {}
        }
        // Senders learn of a close, and the wakers of those that have given up are freed.
        self.wake_senders();
    }

    /// Makes the task tick at `at`, or earlier.
    fn tick_by(&mut self, at: Instant) {
        if at < self.tick_at {
            self.tick_at = at;
            self.task.wake_by_ref();
        }
    }

    /// Waits until `inbound` holds an application frame for the caller.
    pub(super) fn poll_frame(&mut self, inbound: &mut Inbound, context: &mut Context<'_>) -> Polled {
        if self.mode != Mode::CallerReads {
            self.mode = Mode::CallerReads;
            self.tick_by(Instant::now() + TAKEOVER_DELAY);
        }
        let result = if self.stream.socket().is_some() {
            self.poll_input(inbound, context)
        } else {
            let task = self.task.clone();
            let result = self.poll_input(inbound, &mut Context::from_waker(&task));
            if result.is_pending() {
                self.mode = Mode::TaskReads;
            }
            result
        };
        if result.is_pending()
            && !self.caller.as_ref().is_some_and(|caller| caller.will_wake(context.waker()))
        {
            self.caller = Some(context.waker().clone());
        }
        result
    }

    /// Reads until `inbound` holds an application frame, or the link ends.
    fn poll_input(&mut self, inbound: &mut Inbound, context: &mut Context<'_>) -> Polled {
        loop {
            if self.reader.poll(inbound, &mut self.rules, context).is_pending() {
                ready!(self.poll_idle(inbound));
            }
            // The rules read the clock for every few frames, and the driver uses the same readings.
            let time = Cell::new(None);
            let clock = || {
                let now = Instant::now();
                time.set(Some(now));
                now
            };
            let input = self.rules.input(inbound, clock);
            match input {
                Input::Frame if time.get().is_some_and(|now| self.tick_at <= now) => {
                    return self.yield_for_tick(context);
                }
                Input::Frame => return Poll::Ready(Ok(())),
                Input::End(end) => return Poll::Ready(Err(Box::new(end))),
                Input::Read | Input::Discard | Input::Wait => {}
            }
            self.reads += 1;
            let may_read_on = matches!(input, Input::Read) && self.reads <= BACKLOG_READS_MAX;
            if may_read_on && self.reader.read_backlog(&self.stream, inbound, &mut self.rules) {
                continue;
            }
            // Answers leave before the link waits for more input.
            self.write();
            match input {
                _ if self.reads > READS_BEFORE_YIELD => {
                    context.waker().wake_by_ref();
                    ready!(self.poll_idle(inbound));
                }
                Input::Read => self.reader.start(&self.stream, inbound),
                Input::Discard => self.reader.start_discarding(&self.stream),
                _ => ready!(self.poll_idle(inbound)),
            }
        }
    }

    /// Lets the task tick before the caller gets its frame. A caller that works through a backlog never waits, so nothing
    /// else would get to send the pings.
    #[cold]
    fn yield_for_tick(&mut self, context: &mut Context<'_>) -> Polled {
        self.write();
        self.task.wake_by_ref();
        context.waker().wake_by_ref();
        Poll::Pending
    }

    /// Checks the timers of a link that is about to wait. Ready if that has ended the link.
    fn poll_idle(&mut self, inbound: &mut Inbound) -> Poll<()> {
        // Polling the same read again is no new wait, and does not show that the runtime has had a turn.
        if mem::take(&mut self.reads) > 0 {
            self.pace.handle_wait();
        }
        let due = self.rules.handle_idle(inbound, Instant::now());
        if self.rules.has_ended() {
            return Poll::Ready(());
        }
        if self.rules.has_output() {
            self.write();
        }
        if let Some(due) = due {
            self.tick_by(due);
        }
        Poll::Pending
    }

    /// Starts or continues the writes, on behalf of the task.
    fn write(&mut self) {
        if self.mode == Mode::Detaching {
            return;
        }
        let written = self.writer.written();
        let could_write = self.can_write();
        let _ = self.writer.poll_all(&self.stream, &mut self.rules, &mut Context::from_waker(&self.task));
        if self.writer.written() != written {
            self.wake_senders();
        }
        if could_write && !self.can_write() {
            // The receiving side may be waiting for the goodbye to leave, or has a new deadline.
            self.tick_by(Instant::now());
        }
    }

    fn can_write(&self) -> bool {
        self.rules.refusal().is_none() || self.rules.has_output()
    }

    /// Makes a sender yield once if the task's tick is overdue. A sender that always finds room never waits, so the runtime
    /// would neither run its timers nor complete this link's read, and the peer would seem silent.
    #[inline]
    pub(super) fn poll_turn(&mut self, context: &mut Context<'_>) -> Poll<()> {
        self.sends = self.sends.wrapping_add(1);
        if !self.sends.is_multiple_of(TICK_CHECK_SENDS) || Instant::now() < self.tick_at {
            return Poll::Ready(());
        }
        self.task.wake_by_ref();
        context.waker().wake_by_ref();
        Poll::Pending
    }

    pub(super) fn queue(&mut self, header: &GenericHeader, body: Bytes) -> Result<(), SendError> {
        if let Some(cause) = self.rules.refusal() {
            return Err(SendError::new(*header, body, cause));
        }
        self.writer.outbound.push(header, body)?;
        self.frames_end = self.writer.end_of_queue();
        let is_alone = self.pace.handle_frame();
        if self.is_task_woken || !self.writer.is_idle() || (is_alone && self.write_at_once()) {
            return Ok(());
        }
        // The task runs once the caller waits for something, and then writes all that it has queued together.
        self.is_task_woken = true;
        self.task.wake_by_ref();
        Ok(())
    }

    /// Returns whether the socket has accepted the whole queue without the task's help.
    fn write_at_once(&mut self) -> bool {
        let Some(socket) = self.stream.socket().filter(|_| self.mode != Mode::Detaching) else {
            return false;
        };
        let is_done = self.writer.write_at_once(socket, &mut self.rules);
        if !self.can_write() {
            self.tick_by(Instant::now()); // The receiving side has a new deadline.
        }
        is_done
    }

    /// Returns the position that [`Driver::written`] reaches when the frames queued so far have been written.
    pub(super) fn frames_end(&self) -> u64 {
        self.frames_end
    }

    pub(super) fn written(&self) -> u64 {
        self.writer.written()
    }

    /// Returns why the queued frames will never be written, if that is so.
    pub(super) fn failure(&self) -> Option<SendCause> {
        self.rules.refusal().filter(|cause| matches!(cause, SendCause::Failed(_)))
    }

    /// Wakes `sender` after the next write, or at the next tick.
    pub(super) fn register_sender(&mut self, sender: &Waker) {
        if !self.senders.iter().any(|waiting| waiting.will_wake(sender)) {
            self.senders.push(sender.clone());
        }
    }

    pub(super) fn leave(&mut self, reason: GoodbyeReason) {
        let now = Instant::now();
        self.rules.leave(reason, now);
        self.tick_by(now);
    }

    /// Leaves the link to its task, which closes it gracefully.
    pub(super) fn abandon(&mut self) {
        self.mode = Mode::Abandoned;
        self.leave(GoodbyeReason::SHUTDOWN);
        self.task.wake_by_ref();
    }

    /// Stops the operations in flight, and waits until they have returned their buffers and byte counts.
    pub(super) fn poll_stopped(&mut self, inbound: &mut Inbound, context: &mut Context<'_>) -> Poll<()> {
        if self.mode != Mode::Detaching {
            self.mode = Mode::Detaching;
            self.reader.cancel();
            self.writer.cancel();
        }
        let read = self.reader.poll(inbound, &mut self.rules, context);
        ready!(self.writer.poll_in_flight(&mut self.rules, context));
        read
    }

    /// Closes the stream, unless its descriptor has a duplicate. Every party wakes up, and finds the driver gone.
    pub(super) fn into_parts(mut self) -> Parts {
        self.wake_caller();
        self.wake_senders();
        self.task.wake();
        Parts { rules: self.rules, outbound: self.writer.outbound, settings: self.settings }
    }

    fn wake_caller(&mut self) {
        if let Some(caller) = self.caller.take() {
            caller.wake();
        }
    }

    fn wake_senders(&mut self) {
        self.senders.drain(..).for_each(Waker::wake);
    }
}
