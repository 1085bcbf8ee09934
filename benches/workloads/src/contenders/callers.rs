//! The calling tasks of the request workload, which all contenders on tokio share.

use std::future;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use super::messages::Messages;
use crate::job::REQUEST_SIZE;
use crate::meter::{METER, is_timed};
use crate::testbed::spawn_task;

/// Every request has a time limit, because replink's requests always have one.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_mins(1);

/// Starts `count` tasks. Each passes a request to `call`, checks that the reply is an echo, and repeats.
pub(super) fn spawn<F: Future<Output = Result<Bytes>> + Send>(
    count: usize,
    call: impl Fn(Bytes) -> F + Clone + Send + 'static,
) {
    for task in 0..count {
        let (call, request) = (call.clone(), Messages::new(REQUEST_SIZE).get(task as u64).clone());
        spawn_task(async move {
            // The tasks start at different numbers, so that every batch has some timed requests.
            for sequence in task as u64.. {
                let start = is_timed(count, sequence).then(Instant::now);
                let reply = call(request.clone()).await?;
                ensure!(reply == request, "task {task} received the reply to another request");
                METER.complete(start);
            }
            Ok(())
        });
    }
}

/// Starts `count` calling tasks that share one ordered connection, as an RPC client written by hand does.
///
/// Returns the requests to write to the connection, and the waiting callers to pass its replies to.
pub(super) fn spawn_multiplexed(count: usize) -> (impl Stream<Item = Bytes> + Send + Unpin, Waiting) {
    let (calls, mut queue) = mpsc::unbounded_channel();
    spawn(count, move |request| {
        let (caller, reply) = oneshot::channel();
        let queued = calls.send((request, caller));
        async move {
            queued?;
            Ok(timeout(REQUEST_TIMEOUT, reply).await??)
        }
    });
    let (callers, waiting) = mpsc::unbounded_channel();
    // tokio's budget would end each batch after 128 requests.
    let calls = stream::poll_fn(move |context| match queue.try_recv() {
        Ok(call) => Some(call).into(),
        Err(_) => queue.poll_recv(context),
    });
    let requests = calls
        .filter_map(move |(request, caller)| future::ready(callers.send(caller).is_ok().then_some(request)));
    (requests, Waiting(waiting))
}

/// The callers whose requests have been written, oldest first.
pub(super) struct Waiting(mpsc::UnboundedReceiver<oneshot::Sender<Bytes>>);

impl Waiting {
    /// Passes `reply` to the caller that has waited longest.
    pub(super) fn answer(&mut self, reply: Bytes) -> Result<()> {
        let caller = self.0.try_recv().context("a reply has no request")?;
        caller.send(reply).ok().context("a request timed out")
    }
}
