//! [`Application`]: starts random operations, takes the inbox, and runs the tasks that the layer wakes.

use std::time::Duration;

use bytes::Bytes;
use replink_frame::ReplicaId;
use replink_requests::Class;
use replink_requests::ErrorKind;
use replink_requests::internals::{CallOptions, Delivery, Mode, Token};
use replink_sim::internals::network::{HostId, MILLISECOND, SECOND};

use super::ledger::Route;
use super::payload::{self, Content, ItemId};
use super::plan::draw_len;
use super::shell::Shell;
use super::task::{Context, Task, note_error};
use crate::defects::Defect;
use crate::hosts::REPLICAS;
use crate::rules::{Broken, broken};

/// The time limits of requests. With the last, a request that the layer forgets never ends.
const TIMEOUTS: [u64; 4] = [15 * MILLISECOND, 400 * MILLISECOND, 3_600 * SECOND, 3_600 * SECOND];

/// The most that a sender that cannot wait may queue for one peer and class, with a margin.
const FLOOD_MAX: usize = 10 << 20;

/// The size of the requests that outrun a peer. It exceeds the backlog and what a link takes at once.
const OUTRUN_SIZE: usize = 7 << 20;

/// The most that a leader requests in order to fill the queue for a stalled peer.
const BACKLOG_SIZE_MAX: usize = 2 << 20;

/// The number of requests that then wait for that queue.
const BACKLOG_WAITERS: usize = 4;

#[derive(Debug, Default)]
pub(super) struct Application {
    tasks: Vec<Task>,
    /// Until when it takes nothing from the inbox.
    pub(super) stalled_until: u64,
    /// Whether it may leave a request unanswered until [`Application::hurry`].
    pub(super) may_hold_requests: bool,
    /// The peer whose queue has refused a message, and has not reported capacity since.
    refused_by: Option<ReplicaId>,
}

impl Application {
    /// Returns when the application continues by itself.
    pub(super) fn due(&self, now: u64) -> u64 {
        let timers = self.tasks.iter().flat_map(|task| [task.resumes_at, task.cancels_at]).flatten();
        timers.chain((self.stalled_until > now).then_some(self.stalled_until)).min().unwrap_or(u64::MAX)
    }

    /// Ends every delay of the application's own making.
    pub(super) fn hurry(&mut self, now: u64) {
        (self.stalled_until, self.may_hold_requests) = (0, false);
        self.tasks.iter_mut().filter_map(|task| task.resumes_at.as_mut()).for_each(|at| *at = now.min(*at));
    }

    /// Returns whether any task will continue without the layer.
    pub(super) fn is_delaying(&self) -> bool {
        self.tasks.iter().any(|task| task.resumes_at.is_some())
    }

    /// Returns the number of requests for a quorum that wait for their queues.
    fn unaccepted_for_quorum(&self, shell: &mut Shell) -> usize {
        self.tasks.iter().filter(|task| task.is_unaccepted_for_quorum(shell)).count()
    }

    /// Checks that nothing waits for the layer.
    pub(super) fn check_idle(&self) -> Result<(), Broken> {
        match (self.tasks.first(), self.refused_by) {
            (Some(task), _) => Err(broken!(Waiters, "a task has not ended: {task}")),
            (_, Some(peer)) => Err(broken!(Waiters, "the queue for {peer} has not reported capacity")),
            _ => Ok(()),
        }
    }

    /// Takes the inbox and runs the tasks, until all of them wait.
    pub(super) fn run(&mut self, cx: &mut Context<'_>) -> Result<(), Broken> {
        self.tasks.iter().try_for_each(|task| task.check_deadline(cx))?;
        if self.stalled_until <= cx.now {
            self.take_inbox(cx)?;
        }
        self.wake_tasks(cx);
        loop {
            let mut index = 0;
            while let Some(task) = self.tasks.get_mut(index) {
                if task.run(cx)? {
                    self.tasks.remove(index);
                } else {
                    index += 1;
                }
            }
            if !self.wake_tasks(cx) {
                return Ok(());
            }
        }
    }

    /// Schedules the tasks whose tokens are ready. Returns whether there were any tokens.
    fn wake_tasks(&mut self, cx: &mut Context<'_>) -> bool {
        let ready: Vec<_> = cx.shell.layer.take_ready().collect();
        for &token in &ready {
            if self.refused_by.take_if(|peer| token == Token::capacity(*peer)).is_some() {
                cx.ledger.count("capacity reported");
            }
            for task in self.tasks.iter_mut().filter(|task| task.waits_for(token)) {
                if !(cx.ledger.has(Defect::WakeUpLost) && task.is_responder()) {
                    // A slow executor can make a sender miss its turn.
                    let delay = if cx.random.once_in(16) { cx.random.pick(&[5, 300]) } else { 0 };
                    task.resumes_at = Some(cx.now + delay * MILLISECOND);
                }
            }
        }
        !ready.is_empty()
    }

    // ---- Receiving ----

    pub(super) fn take_inbox(&mut self, cx: &mut Context<'_>) -> Result<(), Broken> {
        while let Some(delivery) = cx.shell.layer.take_delivery() {
            match delivery {
                Delivery::Message(peer, payload) => {
                    deliver(peer, None, &payload, cx)?;
                    if cx.ledger.has(Defect::MessageDeliveredTwice) {
                        deliver(peer, None, &payload, cx)?;
                    }
                }
                Delivery::Request(token, mode, payload) => {
                    let item = deliver(token.peer(), Some(mode), &payload, cx)?;
                    let at = match cx.random.below(12) {
                        0 if self.may_hold_requests => u64::MAX,
                        1 | 2 => cx.now + cx.random.pick(&[3, 50, 500]) * MILLISECOND,
                        _ => cx.now,
                    };
                    self.spawn(Task::serve(item, token, at), cx);
                }
                Delivery::Up(peer) => {
                    cx.ledger.note(format_args!("process {}: PeerUp({peer})", cx.shell.id.0));
                }
                Delivery::Down(peer) => {
                    self.refused_by.take_if(|refused_by| *refused_by == peer);
                    cx.ledger.report_down(cx.shell.id, cx.shell.host, HostId(peer.0))?;
                }
            }
            Self::take_run(cx)?;
        }
        Ok(())
    }

    /// Takes some or all of the messages that follow in a run, as the tokio shell does.
    fn take_run(cx: &mut Context<'_>) -> Result<(), Broken> {
        let Some(mut run) = cx.shell.layer.begin_run() else { return Ok(()) };
        let count = cx.random.pick(&[0, 1, 3, usize::MAX]);
        let peer = run.peer();
        for payload in std::iter::from_fn(|| run.has_message().then(|| run.take_message())).take(count) {
            deliver(peer, None, &payload, cx)?;
        }
        cx.shell.layer.end_run(run);
        Ok(())
    }

    /// Stops taking messages and requests for good.
    pub(super) fn close_inbox(&mut self, cx: &mut Context<'_>) -> Result<(), Broken> {
        if cx.random.once_in(2) {
            self.take_inbox(cx)?;
        }
        cx.shell.layer.close_inbox();
        cx.ledger.life(cx.shell.id).is_deaf = true;
        self.refused_by = None;
        Ok(())
    }

    // ---- Sending ----

    /// Starts a few operations of one kind.
    pub(super) fn start_burst(&mut self, cx: &mut Context<'_>) -> Result<(), Broken> {
        let route = draw_route(cx);
        let (kind, count) = (cx.random.below(10), cx.random.pick(&[1, 1, 1, 2, 6]));
        // A burst of long messages fills a queue, so that later senders wait.
        let is_long = count > 2 && cx.random.once_in(3);
        for _ in 0..count {
            let len = if is_long { cx.len_max } else { draw_len(cx.random, cx.len_max) };
            let len =
                if route.class == Class::Urgent && !cx.random.once_in(8) { len.min(2_000) } else { len };
            match kind {
                0 | 1 => _ = try_send(route, len, cx),
                2..=4 => self.send(route, len, cx)?,
                5 => broadcast(route.class, len, cx),
                6 if route.class != Class::Bulk => {
                    let delay = cx.random.pick(&[0, 0, 1, 10, 200]) * MILLISECOND;
                    self.request_for_quorum(route, len, delay, cx)?;
                }
                _ => self.request(route, len, cx)?,
            }
            cx.shell.after_call(cx.now);
        }
        Ok(())
    }

    /// Sends without waiting until the queue is full.
    pub(super) fn flood(&mut self, cx: &mut Context<'_>) -> Result<(), Broken> {
        let route = Route { class: cx.random.pick(&[Class::Ordered, Class::Bulk]), ..draw_route(cx) };
        for _ in 0..FLOOD_MAX / cx.len_max {
            match try_send(route, cx.len_max, cx) {
                Ok(()) => {}
                Err(ErrorKind::QueueFull) if !cx.ledger.life(cx.shell.id).is_deaf => {
                    self.refused_by = Some(ReplicaId(route.to.0));
                    return Ok(());
                }
                Err(_) => return Ok(()),
            }
        }
        Err(broken!(Memory, "one queue has accepted {FLOOD_MAX} bytes"))
    }

    /// Leaves requests behind faster than a peer can take them, with a few messages among them.
    pub(super) fn outrun(&mut self, cx: &mut Context<'_>) -> Result<(), Broken> {
        let route = Route { class: Class::Ordered, ..draw_route(cx) };
        for _ in 0..OUTRUN_SIZE / cx.len_max {
            let delay = if cx.random.once_in(8) { MILLISECOND } else { 0 };
            self.request_for_quorum(route, cx.len_max, delay, cx)?;
            match cx.random.below(12) {
                0 => _ = try_send(route, payload::LEN_MIN, cx),
                1 => self.send(route, payload::LEN_MIN, cx)?,
                _ => {}
            }
            cx.shell.after_call(cx.now);
        }
        Ok(())
    }

    /// Makes requests for a quorum that takes long, until some of them wait for the queue to `to`.
    pub(super) fn build_backlog(&mut self, to: HostId, cx: &mut Context<'_>) -> Result<(), Broken> {
        let route = Route { from: cx.shell.host, to, class: Class::Ordered };
        for _ in 0..BACKLOG_SIZE_MAX / cx.len_max {
            if self.unaccepted_for_quorum(cx.shell) >= BACKLOG_WAITERS {
                break;
            }
            let delay = cx.random.pick(&[0, 200, 2_000, 2_000]) * MILLISECOND;
            self.request_for_quorum(route, cx.len_max, delay, cx)?;
            cx.shell.after_call(cx.now);
        }
        Ok(())
    }

    fn send(&mut self, route: Route, len: usize, cx: &mut Context<'_>) -> Result<(), Broken> {
        let (item, payload) = offer(route, None, len, cx);
        self.start(Task::send(item, ReplicaId(route.to.0), route.class, payload, cx.now), cx)
    }

    fn request(&mut self, route: Route, len: usize, cx: &mut Context<'_>) -> Result<(), Broken> {
        let mode = cx.random.pick(&[Mode::Single, Mode::Single, Mode::Single, Mode::Stream, Mode::Push]);
        let (timeout, waits) = (cx.random.pick(&TIMEOUTS), !cx.random.once_in(4));
        start_call(route, len, mode, timeout, waits, None, cx).map_or(Ok(()), |task| self.start(task, cx))
    }

    /// Makes one request of `request_all`, and leaves it behind unless it has ended after `delay`.
    fn request_for_quorum(
        &mut self,
        route: Route,
        len: usize,
        delay: u64,
        cx: &mut Context<'_>,
    ) -> Result<(), Broken> {
        let timeout = cx.random.pick(&TIMEOUTS);
        let group = (!cx.ledger.has(Defect::QuorumUndeclared)).then(|| cx.shell.layer.group_token());
        let Some(mut task) = start_call(route, len, Mode::Single, timeout, true, group, cx) else {
            return Ok(());
        };
        task.reach_quorum_at(cx.now + delay, group, cx.shell);
        if !task.run(cx)? {
            self.tasks.push(task);
        }
        Ok(())
    }

    /// Runs a new task at once, and keeps it if it has to wait.
    fn start(&mut self, mut task: Task, cx: &mut Context<'_>) -> Result<(), Broken> {
        if !task.run(cx)? {
            self.spawn(task, cx);
        }
        Ok(())
    }

    fn spawn(&mut self, mut task: Task, cx: &mut Context<'_>) {
        task.cancels_at = cx.random.once_in(8).then(|| cx.now + cx.random.pick(&[1, 10, 200]) * MILLISECOND);
        self.tasks.push(task);
    }
}

fn draw_route(cx: &mut Context<'_>) -> Route {
    let from = cx.shell.host;
    let to = HostId((from.0 + cx.random.pick(&[1, 2])) % REPLICAS);
    Route { from, to, class: cx.random.pick(&[Class::Ordered, Class::Ordered, Class::Bulk, Class::Urgent]) }
}

fn offer(route: Route, mode: Option<Mode>, len: usize, cx: &mut Context<'_>) -> (ItemId, Bytes) {
    let item = cx.ledger.offer(cx.shell.id, route, mode, len);
    (item, payload::write(item, Content::Item, len))
}

/// Starts a request. Returns its task, unless the layer refuses it.
fn start_call(
    route: Route,
    len: usize,
    mode: Mode,
    timeout: u64,
    waits: bool,
    notifies: Option<Token>,
    cx: &mut Context<'_>,
) -> Option<Task> {
    let options =
        CallOptions { class: route.class, mode, timeout: Duration::from_nanos(timeout), waits, notifies };
    let (item, payload) = offer(route, Some(mode), len, cx);
    let result = cx.shell.layer.request(ReplicaId(route.to.0), payload, &options, cx.shell.instant(cx.now));
    let token = result.inspect_err(|error| note_error(item, error, cx)).ok()?;
    cx.ledger.accept(item);
    cx.ledger.call(item).waits_until = Some(cx.now + timeout);
    Some(Task::call(item, token, mode, timeout, cx.now))
}

fn try_send(route: Route, len: usize, cx: &mut Context<'_>) -> Result<(), ErrorKind> {
    let (item, payload) = offer(route, None, len, cx);
    let result = cx.shell.layer.try_send(ReplicaId(route.to.0), route.class, payload);
    match &result {
        Ok(()) => cx.ledger.accept(item),
        Err(error) => note_error(item, error, cx),
    }
    result.map_err(|error| error.kind())
}

/// Broadcasts one payload. The ledger has an item for each member, and the payload names the first.
fn broadcast(class: Class, len: usize, cx: &mut Context<'_>) {
    let (sender, from) = (cx.shell.id, cx.shell.host);
    let members: Vec<_> = cx.shell.layer.members().map(|(peer, _)| peer).collect();
    let payload = payload::write(cx.ledger.next_item(), Content::Item, len);
    let offer = |peer: ReplicaId| {
        (peer, cx.ledger.offer(sender, Route { from, to: HostId(peer.0), class }, None, len))
    };
    let items: Vec<_> = members.into_iter().map(offer).collect();
    let errors = cx.shell.layer.broadcast(class, &payload);
    for (peer, item) in items {
        match errors.iter().find(|error| error.peer() == peer) {
            None => cx.ledger.accept(item),
            Some(error) => note_error(item, error, cx),
        }
    }
}

fn deliver(
    peer: ReplicaId,
    mode: Option<Mode>,
    payload: &[u8],
    cx: &mut Context<'_>,
) -> Result<ItemId, Broken> {
    cx.ledger.deliver(cx.shell.id, (HostId(peer.0), cx.shell.host), mode, payload)
}
