//! The task that polls the replica's only shard and dispatches incoming requests and replies.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use bytes::Bytes;
use replink_requests::{Answered, Answers, Asked, Question as Owed, Reply, Route, Unsent};
use replink_tokio::AsyncShard;
use replink_transport::frame::GenericHeader;
use replink_transport::node::{Event, Handle, To};
use tokio::sync::watch;

use super::{Answer, COMMANDS, Peers, Question, Serving, Unanswered};

/// What the shard task does with incoming frames.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Mode {
    /// Handle them.
    Serve,
    /// Do not poll, so that they stay in the sockets for the successor process.
    Pause,
    /// Poll again, which the node needs in order to hand its links to the successor.
    HandOver,
}

/// Polls the shard until its node is shut down or handed off. Each request runs on `handler` in its own task.
pub(crate) async fn run_shard(
    mut shard: AsyncShard,
    peers: Peers,
    serving: Serving,
    mut mode: watch::Receiver<Mode>,
) -> io::Result<()> {
    let answers = Answers::new(COMMANDS, replink_requests::AnswerLimits::default());
    let owed = Debts { handle: peers.handle.clone(), answers: Arc::new(Mutex::new(answers)) };
    let work = Work { peers, serving, owed };
    while !shard.is_stopped() {
        let now = *mode.borrow_and_update();
        if now == Mode::Pause {
            if mode.changed().await.is_err() {
                return Ok(());
            }
            continue;
        }
        tokio::select! {
            events = shard.poll() => {
                let mut events = events?;
                // During a hand-off Raft has already stopped. Peers then get an error and retry.
                while let Some(event) = events.next() {
                    work.event(event);
                }
            }
            Ok(()) = mode.changed() => {}
        }
        // Only free the entries: each caller has its own timer and has stopped waiting.
        drop(work.peers.table().expire(Instant::now()));
    }
    Ok(())
}

/// Routes the shard's events to the request handler and to waiting callers.
struct Work {
    peers: Peers,
    serving: Serving,
    owed: Debts,
}

impl Work {
    fn event(&self, event: Event<'_>) {
        match event {
            Event::Frame { link, peer, lane, frame } => {
                let (route, header, body) = (Route::new(link, peer, lane), frame.header(), frame.body());
                if COMMANDS.is_request(header) {
                    self.asked(route, header, body);
                } else if COMMANDS.is_reply(header) {
                    self.replied(route, header, body);
                }
            }
            Event::Down(down) => {
                self.owed.answers().link_down(down.link);
                for (_, waiter) in self.peers.table().link_down(down.link) {
                    let _ = waiter.send(Err(Unanswered::Lost));
                }
                tracing::info!("link to replica {} is down: {}", down.peer.replica, down.reason);
            }
            Event::Renewed { link, by, .. } => {
                self.peers.table().link_renewed(link, by);
                self.owed.answers().link_renewed(link, by, self.owed.sending());
            }
            Event::Drained { link, .. } => {
                self.owed.answers().drained(link, self.owed.sending());
            }
            Event::Up(up) => tracing::info!("link to replica {} is up", up.peer.replica),
            Event::Rejected(refusal) => tracing::warn!("{}", refusal.explanation),
            // The node logs warnings itself, and with one shard no link is ever moved.
            _ => {}
        }
    }

    fn asked(&self, route: Route, header: &GenericHeader, body: &[u8]) {
        let Ok(Asked::Question(question)) = self.owed.answers().take(route, header) else { return };
        let Ok(content) = postcard::from_bytes::<Question>(body) else {
            tracing::warn!("cannot decode a request from replica {}", route.peer);
            return;
        };
        let (serving, owed) = (self.serving.clone(), self.owed.clone());
        tokio::spawn(async move {
            match postcard::to_stdvec(&serving.answer(content).await) {
                Ok(body) => owed.answer(question, body.into()),
                Err(error) => tracing::error!("cannot encode a response: {error}"),
            }
        });
    }

    fn replied(&self, route: Route, header: &GenericHeader, body: &[u8]) {
        let (waiter, answer) = match self.peers.table().take(route, header) {
            Ok(Reply::Whole(waiter)) => {
                (waiter, postcard::from_bytes::<Answer>(body).map_err(|_| Unanswered::Unreadable))
            }
            Ok(Reply::Refused { waiter, .. } | Reply::Last { waiter, .. } | Reply::Broken { waiter }) => {
                (waiter, Err(Unanswered::Lost))
            }
            // The request has expired, or the reply is unsolicited.
            Ok(_) | Err(_) => return,
        };
        let _ = waiter.send(answer);
    }
}

/// Tracks the peers' unanswered requests and sends the replies. Clones share their state.
#[derive(Clone)]
struct Debts {
    handle: Handle,
    answers: Arc<Mutex<Answers>>,
}

impl Debts {
    /// Sends the reply to `request`. Can be called from any thread.
    fn answer(&self, question: Owed, body: Bytes) {
        let header = GenericHeader::new(self.handle.cluster(), COMMANDS.reply(), body.len());
        match self.answers().answer(question, header, body, self.sending()) {
            Ok(Answered::Sent | Answered::Kept | Answered::Dropped) => {}
            Err(error) => tracing::warn!("a response was dropped: {}", error.cause()),
        }
    }

    /// Returns a function that sends a frame on a route's link immediately, because the peer is waiting for
    /// it. If that link is being renewed, the frame goes out on its successor.
    fn sending(&self) -> impl FnMut(Route, &GenericHeader, Bytes) -> Result<(), Unsent> {
        move |route, header, body| {
            self.handle.send(To::back(route.link, route.peer, route.lane), header, body)?;
            Ok(())
        }
    }

    fn answers(&self) -> MutexGuard<'_, Answers> {
        self.answers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
