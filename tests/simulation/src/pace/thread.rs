//! [`Thread`]: the loop of one shard, which can be suspended in the middle of a poll.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use replink_sim::internals::network::Network;
use replink_sim::internals::thread::ShardThread;
use replink_transport::internals::testing::check_shard;
use replink_transport::{Event, ReplicaId};

use super::embedder::Embedder;

/// The loop is a future, because the events of a poll borrow the shard while other threads run.
pub(super) struct Thread {
    /// `None` once the shard has stopped.
    future: Option<Pin<Box<dyn Future<Output = ()>>>>,
    turn: Rc<Turn>,
    pub(super) replica: ReplicaId,
    /// Until when its machine is paused.
    pub(super) suspended_until: u64,
}

/// What the loop and the scheduler say to each other.
#[derive(Default)]
struct Turn {
    wanted_at: Cell<u64>,
    is_granted: Cell<bool>,
}

impl Turn {
    /// Waits until the scheduler grants a turn, which it does from the time that `at` returns.
    async fn wait(&self, at: impl Fn() -> u64) {
        poll_fn(|_| {
            if self.is_granted.take() {
                return Poll::Ready(());
            }
            self.wanted_at.set(at());
            Poll::Pending
        })
        .await;
    }
}

impl Thread {
    pub(super) fn new(thread: ShardThread, server: &Rc<RefCell<impl Embedder>>, network: &Network) -> Self {
        let turn = Rc::<Turn>::default();
        let future = serve(thread, Rc::clone(server), network.clone(), Rc::clone(&turn));
        Self {
            future: Some(Box::pin(future)),
            turn,
            replica: server.borrow().handle().replica(),
            suspended_until: 0,
        }
    }

    /// Returns from when the thread can run.
    pub(super) fn due_at(&mut self) -> u64 {
        self.poll();
        if self.is_stopped() { u64::MAX } else { self.turn.wanted_at.get().max(self.suspended_until) }
    }

    /// Runs the thread until it waits again.
    pub(super) fn run(&mut self) {
        self.turn.is_granted.set(true);
        self.poll();
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.future.is_none()
    }

    fn poll(&mut self) {
        self.future
            .take_if(|future| future.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_ready());
    }
}

async fn serve(
    mut thread: ShardThread,
    server: Rc<RefCell<impl Embedder>>,
    network: Network,
    turn: Rc<Turn>,
) {
    let now = || network.lock().now();
    while !thread.shard.is_stopped() {
        // A frame that was queued since the last poll may show only in the timeout.
        let has_work = || thread.shard.timeout() == Some(Duration::ZERO);
        turn.wait(|| if has_work() { thread.busy_until } else { thread.poll_at() }).await;
        let pace = server.borrow().pace();
        let began = now();
        let mut events = thread.shard.poll(pace.timeout).unwrap();
        let mut frames = 0;
        for _ in 0..pace.events_per_poll {
            let Some(event) = events.next() else { break };
            server.borrow_mut().handle_event(&event);
            let is_frame = matches!(event, Event::Frame { .. });
            frames += u64::from(is_frame);
            if is_frame && pace.frame_time > 0 {
                let done_at = now() + pace.frame_time;
                turn.wait(|| done_at).await;
            }
        }
        server.borrow_mut().handle_poll(now() - began);
        check_shard(&thread.shard);
        let due = (began + pace.tick).max(now() + frames * pace.store_time);
        thread.busy_until = due + server.borrow_mut().next_delay(frames);
        thread.wait((pace.tick > 0).then_some(Duration::ZERO));
    }
}
