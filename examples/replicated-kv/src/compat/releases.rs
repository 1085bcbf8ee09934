//! Tracks which peers run an earlier release.
//!
//! This release ends each response with a mark, which earlier releases neither send nor read. A peer counts
//! as current until one of its responses lacks the mark. A hot upgrade or rollback keeps the link up, so no
//! event announces the change: a later response, or a failed call, has to reveal it.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;

use crate::peers::{CallError, MARK, PeerRequest, PeerResponse, Peers, exchange};

/// How long a peer may take to answer a probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The least time between two probes of one peer. Calls also fail because it is overloaded.
const PROBE_PAUSE: Duration = Duration::from_millis(250);

/// The peers that run an earlier release. Clones share their state.
#[derive(Clone)]
pub(crate) struct Releases {
    peers: Peers,
    earlier: watch::Sender<BTreeSet<u64>>,
    /// The peers with a probe in flight, or in the pause after it.
    probed: Arc<Mutex<BTreeSet<u64>>>,
}

impl Releases {
    pub(crate) fn new(peers: Peers) -> Self {
        Self { peers, earlier: watch::Sender::default(), probed: Arc::default() }
    }

    pub(super) fn is_earlier(&self, peer: u64) -> bool {
        self.earlier.borrow().contains(&peer)
    }

    /// Waits until `peer` turns out to run an earlier release.
    pub(super) async fn until_earlier(&self, peer: u64) {
        // `self` holds the sender, so the channel stays open.
        let _ = self.earlier.subscribe().wait_for(|earlier| earlier.contains(&peer)).await;
    }

    /// Finds out in the background which release `peer` runs, with a request that every release answers.
    pub(crate) fn probe(&self, peer: u64) {
        if !self.probed().insert(peer) {
            return;
        }
        let releases = self.clone();
        tokio::spawn(async move {
            // A probe of a peer that is down costs nothing, and must not hold up the one after its return.
            if !matches!(
                releases.call(peer, &PeerRequest::Status, PROBE_TIMEOUT).await,
                Err(CallError::NotSent)
            ) {
                sleep(PROBE_PAUSE).await;
            }
            releases.probed().remove(&peer);
        });
    }

    fn probed(&self) -> MutexGuard<'_, BTreeSet<u64>> {
        self.probed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends `request`, and records what the response says about the peer's release.
    pub(super) async fn call(
        &self,
        peer: u64,
        request: &PeerRequest,
        time_limit: Duration,
    ) -> Result<PeerResponse, CallError> {
        let body = exchange(&self.peers, peer, request, None, time_limit).await?;
        let (response, rest) = postcard::take_from_bytes(&body).map_err(|_| CallError::Malformed)?;
        let is_earlier = rest != MARK;
        if self
            .earlier
            .send_if_modified(|earlier| if is_earlier { earlier.insert(peer) } else { earlier.remove(&peer) })
        {
            tracing::info!("replica {peer} runs openraft {}", if is_earlier { "0.9" } else { "0.10" });
        }
        Ok(response)
    }
}
