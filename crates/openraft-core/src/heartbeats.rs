//! The rule for heartbeats: they never wait for a follower's reply, batch or snapshot, and they stop when the
//! leader stalls. [`crate::undecodable`] has the one other reason to stop them.
//!
//! openraft 0.9 sends a follower no heartbeat while a batch or a snapshot is on its way, so the adapter sends
//! [`ExtraHeartbeats`]. Each one needs a fresh sign of life from the leader's `Raft`, whose task waits for
//! its disk. It names no entry and no commit, and nobody reads its reply. So it can neither confirm a
//! position in the log nor extend the leader's lease.
//!
//! On any version, a follower may take heartbeats but answer them only after a flush or an installation.
//! [`Unanswered`] keeps those from filling the group's queue, which would then refuse the next.

use std::collections::VecDeque;
use std::fmt::Display;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use replink_tokio::{Bytes, PeerError};
use tokio::sync::oneshot;
use tokio::time::sleep;

use crate::target::Target;
use crate::types::Value;
use crate::wire::Kind;

/// The number of later heartbeats after which a follower may give up on answering one. The group's queue
/// holds four times as many.
const UNANSWERED_MAX: usize = 64;

/// How often a snapshot's sender looks for its group's `Raft`, which may send before it is served.
const UNSERVED_INTERVAL: Duration = Duration::from_millis(50);

/// The leader's side, for one follower.
#[derive(Default)]
pub struct ExtraHeartbeats {
    /// The only one that is still open. Dropping it would cancel it, even if it has not left yet.
    latest: Option<BoxFuture<'static, Result<Bytes, PeerError>>>,
}

impl ExtraHeartbeats {
    /// Queues a heartbeat from the owner of `vote`. The append or the snapshot meets any fault too, and
    /// reports it.
    pub(crate) fn send(
        &mut self,
        target: &Target<impl Value + Display>,
        vote: &impl Value,
        timeout: Duration,
    ) {
        let without_prev_and_commit = (vote, None::<()>, None::<()>);
        let request = target.encode_single(Kind::Heartbeat, &without_prev_and_commit);
        let Ok(call) = request.and_then(|request| target.call(request, timeout)) else { return };
        let mut reply = call.urgent().into_future();
        // The first poll queues the request.
        let is_open = tokio::task::unconstrained(&mut reply).now_or_never().is_none();
        self.latest = is_open.then_some(reply);
    }

    /// Sends a heartbeat in each interval in which the group's `Raft` says that it leads.
    pub async fn repeat(target: Target<impl Value + Display>, vote: impl Value, timeout: Duration) -> ! {
        let mut heartbeats = Self::default();
        loop {
            let Some(raft) = target.router.served_raft(target.group) else {
                sleep(UNSERVED_INTERVAL).await;
                continue;
            };
            sleep(raft.timing().heartbeat_interval).await;
            if raft.is_leader().await {
                heartbeats.send(&target, &vote, timeout);
            }
        }
    }
}

/// The follower's side, for one group: its latest heartbeats, oldest first.
#[derive(Default)]
pub(crate) struct Unanswered(VecDeque<oneshot::Sender<!>>);

impl Unanswered {
    /// Notes a new heartbeat. The future completes once so many have followed it that its sender no longer
    /// waits.
    pub(crate) fn push(&mut self) -> impl Future<Output = ()> + Send + use<> {
        if self.0.len() == UNANSWERED_MAX {
            self.0.pop_front();
        }
        let (sender, outdated) = oneshot::channel();
        self.0.push_back(sender);
        outdated.map(drop)
    }
}
