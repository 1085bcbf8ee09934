//! Two tables that match replies to requests, for programs that cannot use the messenger.
//!
//! Use them for links without a node, for requests with your own commands and header fields, or to stream an
//! answer. They do no I/O and use no clock or threads; frames, links and times are arguments.
//!
//! | Role | Type | Inputs |
//! |---|---|---|
//! | Requester | [`Requests`] | replies, `Down` and `Renewed` events, the time |
//! | Responder | [`Answers`] | requests, `Down`, `Renewed` and `Drained` events |
//!
//! A request is an application frame with one of the two [`Commands`] and a *mark*: 24 bytes at
//! [`MARK_OFFSET`] in `reserved_command` that identify the request. The body and the other application fields
//! of the header are untouched.
//!
//! # Guarantees
//!
//! - An answer reaches its own request or none. It must arrive on the request's link, or that link's renewal,
//!   and name the requesting table. Answers to requests from before a restart or a link failure are dropped.
//! - Every started request ends exactly once: with an answer, by [`Requests::cancel`], at its deadline
//!   ([`Requests::expire`]), or with its link ([`Requests::link_down`]).
//! - Memory is bounded on both sides.
//! - The answers on one link are sent in the order in which they were given, even under backpressure.
//!
//! # Sending a request
//!
//! Call [`start`](Requests::start), then send the frame, and [`cancel`](Requests::cancel) if sending fails.
//! This order is safe against a concurrent link failure: a request started before the `Down` event fails with
//! the link, and one started after it cannot be sent. For the same reason, send through the `LinkSender` of
//! the link that was passed to `start`. Threads share the table behind a mutex, which need not be held while
//! sending.
//!
//! Each request carries a *waiter* of the caller's choice, which is returned with the answer. Here it is the
//! sender of a oneshot channel.
//!
//! ```
//! use std::sync::{Mutex, PoisonError};
//! use std::time::{Duration, Instant};
//!
//! use bytes::Bytes;
//! use replink_requests::tables::{Reply, RequestOptions, Requests, Route};
//! use replink_transport::OwnedFrame;
//! use replink_transport::frame::{GenericHeader, ReplicaId};
//! use replink_transport::node::{Event, Handle};
//! use tokio::sync::oneshot;
//!
//! /// Each waiter receives the answer, or is dropped if the request fails.
//! type Table = Mutex<Requests<oneshot::Sender<OwnedFrame>>>;
//!
//! async fn ask(handle: &Handle, table: &Table, peer: ReplicaId, body: Bytes) -> Option<OwnedFrame> {
//!     let lock = || table.lock().unwrap_or_else(PoisonError::into_inner);
//!     let sender = handle.sender(peer, 0)?;
//!     let route = Route::new(sender.link(), peer, 0);
//!     let deadline = Instant::now() + Duration::from_secs(1);
//!     let options = RequestOptions::until(deadline);
//!     let (answer, waits) = oneshot::channel();
//!     let mut header = GenericHeader::new(handle.cluster(), lock().commands().request(), body.len());
//!     drop(lock().expire(Instant::now())); // frees the slots of timed-out requests
//!     let request = lock().start(route, &mut header, options, answer).ok()?;
//!     if sender.queue(&header, body).is_err() {
//!         lock().cancel(request);
//!     }
//!     tokio::time::timeout_at(deadline.into(), waits).await.ok()?.ok()
//! }
//!
//! /// Handles every event of a shard.
//! fn on_event(table: &Table, event: Event<'_>) {
//!     let mut table = table.lock().unwrap_or_else(PoisonError::into_inner);
//!     match event {
//!         Event::Frame { link, peer, lane, frame } if frame.header().command == table.commands().reply() => {
//!             if let Ok(Reply::Whole(answer)) = table.take(Route::new(link, peer, lane), frame.header()) {
//!                 let _ = answer.send(frame.into_owned()); // fails only if the caller has stopped waiting
//!             }
//!         }
//!         Event::Down(down) => drop(table.link_down(down.link)),
//!         Event::Renewed { link, by, .. } => table.link_renewed(link, by),
//!         _ => {}
//!     }
//!     drop(table.expire(Instant::now()));
//! }
//! # fn main() {}
//! ```
//!
//! # Large answers
//!
//! An answer that exceeds one frame, or would delay other traffic, is sent as a *stream* of parts. Request it
//! on a separate lane (`handle.sender(peer, 1)`) with a window ([`RequestOptions::parts`]). The responder
//! keeps no more parts in flight than the window and the link's send queue allow, so a stream neither delays
//! other lanes nor overruns a slow requester.
//!
//! The requester receives the parts in order, reports each one that it has processed
//! ([`Requests::consumed`]), and sends the resulting window updates ([`Requests::flush`]). The responder
//! starts a stream ([`Answers::stream`]) and sends parts whenever there is capacity ([`Answers::part`]).
//!
//! An incomplete stream is always reported: by the link going down, by [`Reply::Refused`], or by
//! [`Reply::Broken`] if parts are missing.
//!
//! # Hot upgrades
//!
//! A process that takes over links starts with empty tables, and its [`Requests`] has a new `life`. Finish
//! outstanding work before the hand-off:
//!
//! - As a requester, [cancel all requests](Requests::cancel_all), [flush](Requests::flush), and repeat them
//!   in the new process. An answer that had not begun may still arrive there. If it is a stream,
//!   [`Requests::cancel_foreign`] stops it.
//! - As a responder, refuse the open requests, [abort all streams](Answers::abort_all), and wait until
//!   [`Answers::kept`] is 0. Otherwise the peers wait until their deadlines.
//!
//! Hand the links off soon afterwards. If a whole window of parts reaches the old process in between, the new
//! one never sees that stream, and the responder keeps it until the link goes down.

mod answers;
mod commands;
mod error;
mod requests;
mod route;

pub use answers::{
    AnswerLimits, AnswerStats, Answered, Answers, IncomingRequest, PartError, RequestFrame, StreamId,
    Unanswered, UnansweredCause,
};
pub use commands::Commands;
pub use error::{Unmatched, Unsent};
pub use requests::{Reply, RequestOptions, RequestStats, Requests, TooMany};
pub use route::Route;

pub use crate::mark::MARK_OFFSET;
