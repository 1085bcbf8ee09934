//! The task that polls the replica's only shard and dispatches incoming requests and replies.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use bytes::Bytes;
use replink_requests::{Answered, Answers, Asked, Question as PendingRequest, Reply, Route, Unsent};
use replink_tokio::AsyncShard;
use replink_transport::frame::GenericHeader;
use replink_transport::node::{Event, Handle, To};
use tokio::sync::watch;

use super::{COMMANDS, CallError, PeerRequest, PeerResponse, Peers, RequestHandler};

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
    handler: RequestHandler,
    mut mode: watch::Receiver<Mode>,
) -> io::Result<()> {
    let answers = Answers::new(COMMANDS, replink_requests::AnswerLimits::default());
    let replies = Replies { handle: peers.handle.clone(), answers: Arc::new(Mutex::new(answers)) };
    let dispatcher = Dispatcher { peers, handler, replies };
    while !shard.is_stopped() {
        let current = *mode.borrow_and_update();
        if current == Mode::Pause {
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
                    dispatcher.handle_event(event);
                }
            }
            Ok(()) = mode.changed() => {}
        }
        // Only free the entries: each caller has its own timer and has stopped waiting.
        drop(dispatcher.peers.table().expire(Instant::now()));
    }
    Ok(())
}

/// Routes the shard's events to the request handler and to waiting callers.
struct Dispatcher {
    peers: Peers,
    handler: RequestHandler,
    replies: Replies,
}

impl Dispatcher {
    fn handle_event(&self, event: Event<'_>) {
        match event {
            Event::Frame { link, peer, lane, frame } => {
                let (route, header, body) = (Route::new(link, peer, lane), frame.header(), frame.body());
                if COMMANDS.is_request(header) {
                    self.handle_request(route, header, body);
                } else if COMMANDS.is_reply(header) {
                    self.handle_reply(route, header, body);
                }
            }
            Event::Down(down) => {
                self.replies.answers().link_down(down.link);
                for (_, waiter) in self.peers.table().link_down(down.link) {
                    let _ = waiter.send(Err(CallError::Lost));
                }
                tracing::info!("link to replica {} is down: {}", down.peer.replica, down.reason);
            }
            Event::Renewed { link, by, .. } => {
                self.peers.table().link_renewed(link, by);
                self.replies.answers().link_renewed(link, by, self.replies.frame_sender());
            }
            Event::Drained { link, .. } => {
                self.replies.answers().drained(link, self.replies.frame_sender());
            }
            Event::Up(up) => tracing::info!("link to replica {} is up", up.peer.replica),
            Event::Rejected(refusal) => tracing::warn!("{}", refusal.explanation),
            // The node logs warnings itself, and with one shard no link is ever moved.
            _ => {}
        }
    }

    fn handle_request(&self, route: Route, header: &GenericHeader, body: &[u8]) {
        let Ok(Asked::Question(request)) = self.replies.answers().take(route, header) else { return };
        let Ok(content) = postcard::from_bytes::<PeerRequest>(body) else {
            tracing::warn!("cannot decode a request from replica {}", route.peer);
            return;
        };
        let (handler, replies) = (self.handler.clone(), self.replies.clone());
        tokio::spawn(async move {
            match postcard::to_stdvec(&handler.handle(content).await) {
                Ok(body) => replies.reply(request, body.into()),
                Err(error) => tracing::error!("cannot encode a response: {error}"),
            }
        });
    }

    fn handle_reply(&self, route: Route, header: &GenericHeader, body: &[u8]) {
        let (waiter, response) = match self.peers.table().take(route, header) {
            Ok(Reply::Whole(waiter)) => {
                (waiter, PeerResponse::decode(body).map_err(|_| CallError::Malformed))
            }
            Ok(Reply::Refused { waiter, .. } | Reply::Last { waiter, .. } | Reply::Broken { waiter }) => {
                (waiter, Err(CallError::Lost))
            }
            // The request has expired, or the reply is unsolicited.
            Ok(_) | Err(_) => return,
        };
        let _ = waiter.send(response);
    }
}

/// Tracks the peers' unanswered requests and sends the replies. Clones share their state.
#[derive(Clone)]
struct Replies {
    handle: Handle,
    answers: Arc<Mutex<Answers>>,
}

impl Replies {
    /// Sends the reply to `request`. Can be called from any thread.
    fn reply(&self, request: PendingRequest, body: Bytes) {
        let header = GenericHeader::new(self.handle.cluster(), COMMANDS.reply(), body.len());
        match self.answers().answer(request, header, body, self.frame_sender()) {
            Ok(Answered::Sent | Answered::Kept | Answered::Dropped) => {}
            Err(error) => tracing::warn!("a response was dropped: {}", error.cause()),
        }
    }

    /// Returns a function that sends a frame on a route's link immediately, because the peer is waiting for
    /// it. If that link is being renewed, the frame goes out on its successor.
    fn frame_sender(&self) -> impl FnMut(Route, &GenericHeader, Bytes) -> Result<(), Unsent> {
        move |route, header, body| {
            self.handle.send(To::back(route.link, route.peer, route.lane), header, body)?;
            Ok(())
        }
    }

    fn answers(&self) -> MutexGuard<'_, Answers> {
        self.answers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
