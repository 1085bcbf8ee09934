//! The task that polls a cluster's shard, and moves items between the links and the application.

use std::future::{Future, poll_fn};
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use replink_transport::driver::Driver;
use replink_transport::frame::{ClusterId, ReplicaId};
use replink_transport::node::Event;

use super::ErrorKind;
use super::inbox::Delivery;
use super::options::EventHook;
use super::peer::{FrameContext, Lane, Peer};
use super::session::SessionSettings;
use super::shared::{Phase, Shared, lock};
use crate::AsyncShard;
use crate::timer::Timer;

/// The pause between polls during a hand-off. Frames are left untaken then, so the shard always reports work.
const HAND_OFF_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// The bytes after which the task lets the application run. The application then takes the payloads while they are in the cache,
/// and the allocator reuses their memory. Reading a whole window at once takes three times the CPU.
const RECEIVE_BATCH_BYTES: usize = 64 * 1024;

pub(super) struct Task {
    shared: Arc<Shared>,
    cluster: ClusterId,
    /// The ID of the newest session. It starts at a random number.
    last_session: u64,
    on_event: Option<EventHook>,
    /// The phase as of the last flush.
    phase: Phase,
    grace_timer: Timer,
    /// Two empty lists whose allocations are reused.
    unflushed: Vec<ReplicaId>,
    deliveries: Vec<Delivery>,
}

impl Task {
    pub(super) fn new(
        shared: Arc<Shared>,
        cluster: ClusterId,
        random: u64,
        on_event: Option<EventHook>,
    ) -> Self {
        Self {
            shared,
            cluster,
            last_session: random >> 1, // It never wraps around to 0.
            on_event,
            phase: Phase::Running,
            grace_timer: Timer::default(),
            unflushed: Vec::new(),
            deliveries: Vec::new(),
        }
    }

    /// Runs until the node has shut down or handed off.
    pub(super) async fn run<D: Driver>(mut self, mut shard: AsyncShard<D>) {
        while !shard.is_stopped() {
            if let Err(error) = self.step(&mut shard).await {
                tracing::error!("the cluster has stopped, because polling its sockets failed: {error}");
                break;
            }
        }
        drop(shard); // Release the port before reporting that the cluster has stopped.
    }

    /// Waits until the shard has work, flushing the peers meanwhile, and handles the shard's events.
    async fn step<D: Driver>(&mut self, shard: &mut AsyncShard<D>) -> io::Result<()> {
        let mut polled = pin!(shard.poll());
        let mut events = poll_fn(|context| {
            self.flush(context);
            if self.phase == Phase::Paused { Poll::Pending } else { polled.as_mut().poll(context) }
        })
        .await?;
        if self.phase == Phase::HandingOff {
            tokio::time::sleep(HAND_OFF_POLL_INTERVAL).await;
            return Ok(());
        }
        let mut received = 0;
        while received < RECEIVE_BATCH_BYTES
            && let Some(event) = events.next()
        {
            if let Event::Frame { frame, .. } = &event {
                received += frame.header().size.get() as usize;
            }
            self.handle_event(event);
        }
        if received >= RECEIVE_BATCH_BYTES {
            yield_to_ready_tasks().await;
        }
        Ok(())
    }

    /// Flushes the peers, and ends a grace period if it is over.
    fn flush(&mut self, context: &mut Context<'_>) {
        self.phase = self.shared.poll_flush(context, &mut self.unflushed);
        let (deadline, next) = match self.phase {
            Phase::Draining(deadline) => (deadline, Phase::Closing),
            Phase::Pausing(deadline) => (deadline, Phase::Paused),
            _ => return,
        };
        let is_over =
            self.shared.watch_idle() || self.grace_timer.poll_deadline(deadline, context).is_ready();
        if is_over && self.shared.advance(|phase| (phase == self.phase).then_some(next)) {
            self.phase = next;
            if next == Phase::Closing {
                self.shared.flush_all(|peer| peer.is_closed = true);
                self.shared.node.shutdown();
            }
        }
    }

    fn handle_event(&mut self, event: Event<'_>) {
        if let Some(hook) = &mut self.on_event {
            hook(&event);
        }
        self.dispatch(event);
        self.deliveries.drain(..).for_each(|delivery| self.shared.deliver(delivery));
    }

    /// Passes an event to its peer. Returns `None` for a lane that the cluster does not use.
    fn dispatch(&mut self, event: Event<'_>) -> Option<()> {
        let write = self.phase.write();
        match event {
            Event::Frame { peer, lane, frame, .. } => {
                let (lane, frame) = (Lane::from_index(lane)?, frame.into_owned());
                let refuses_requests = matches!(self.phase, Phase::Draining(_) | Phase::Closing);
                let context = FrameContext { node: &*self.shared.node, refuses_requests };
                self.shared.flush(peer, write, |peer| {
                    peer.handle_frame(lane, (&frame.header, frame.body), &context, &mut self.deliveries);
                });
            }
            Event::Up(up) => {
                let (id, lane, settings) =
                    (up.peer.replica, Lane::from_index(up.peer.lane)?, self.next_session());
                let sender = self.shared.node.sender(up.link, id, up.peer.lane);
                self.shared.flush(id, write, |peer| {
                    peer.handle_up((lane, up.link), sender, settings, &mut self.deliveries);
                });
            }
            Event::Down(down) => {
                let (id, lane) = (down.peer.replica, Lane::from_index(down.peer.lane)?);
                let error =
                    if self.phase == Phase::Closing { ErrorKind::Stopped } else { ErrorKind::PeerDown };
                let settings = self.next_session();
                self.shared.flush(id, write, |peer| {
                    peer.handle_down((lane, down.link), error, settings, &mut self.deliveries);
                });
            }
            Event::Renewed { peer, lane, by, .. } => {
                let (lane, payload_max) = (Lane::from_index(lane)?, self.shared.payload_max());
                self.shared.flush(peer, write, |peer| peer.handle_renewed(lane, by, payload_max));
            }
            Event::Drained { peer, .. } => self.shared.flush(peer, write, |_| {}),
            Event::Reloaded(_) => {
                // The reload may have come through the node's `Handle`.
                self.shared
                    .set_roster(self.shared.node.stats().peers.iter().map(|stats| stats.peer).collect());
            }
            // The node logs rejects and warnings itself, and with one shard no link moves.
            _ => {}
        }
        Some(())
    }

    fn next_session(&mut self) -> SessionSettings {
        self.last_session += 1;
        SessionSettings {
            id: self.last_session,
            cluster: self.cluster,
            payload_max: self.shared.payload_max(),
        }
    }
}

/// Ends every wait. This also runs if the task panics or its runtime shuts down.
impl Drop for Task {
    fn drop(&mut self) {
        self.shared.advance(|_| Some(Phase::Stopped));
        self.shared.flush_all(Peer::stop);
        let receiver = lock(&self.shared.inbox).close();
        receiver.into_iter().for_each(Waker::wake);
    }
}

/// Lets the tasks that are ready run first. Unlike tokio's `yield_now`, it does not wait for a poll of the sockets.
async fn yield_to_ready_tasks() {
    let mut has_yielded = false;
    poll_fn(|context| {
        if std::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}
