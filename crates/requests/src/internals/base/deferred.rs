//! [`Deferred`]: the effects of a layer that run the application's code.

use std::sync::Arc;

use bytes::Bytes;
use replink_frame::{Command, ReplicaId};
use replink_transport::internals::LinkQueue;

use super::loss::Loss;

/// A record for the log.
#[derive(Debug)]
pub(crate) enum Warning {
    Lost { loss: Loss, suppressed: u64 },
    Unconfirmed { items: u64 },
    Denied { command: Command, suppressed: u64 },
}

/// Payloads to drop, and records to log. A payload's destructor or a log writer may call the layer's shell,
/// so the shell must release its lock before it calls [`Deferred::run`].
#[must_use = "the warnings are logged only by `run`"]
#[derive(Default)]
pub struct Deferred {
    /// Most calls of a layer discard one payload at most, and that needs no allocation.
    payload: Option<Bytes>,
    rest: Option<Box<Rest>>,
}

#[derive(Default)]
struct Rest {
    payloads: Vec<Bytes>,
    /// Links that have ended. The last reference to one drops the payloads in its queue.
    links: Vec<Arc<dyn LinkQueue>>,
    /// Each has the local replica and the peer.
    warnings: Vec<(ReplicaId, ReplicaId, Warning)>,
}

impl Deferred {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.payload.is_none() && self.rest.is_none()
    }

    #[inline]
    pub(crate) fn discard(&mut self, payload: Bytes) {
        match self.payload {
            None => self.payload = Some(payload),
            Some(_) => self.rest.get_or_insert_default().payloads.push(payload),
        }
    }

    pub(crate) fn discard_link(&mut self, link: Arc<dyn LinkQueue>) {
        self.rest.get_or_insert_default().links.push(link);
    }

    pub(crate) fn warn(&mut self, replica: ReplicaId, peer: ReplicaId, warning: Warning) {
        self.rest.get_or_insert_default().warnings.push((replica, peer, warning));
    }

    /// Takes the records out, for a caller that must not log. The returned function logs them.
    pub fn take_log(&mut self) -> Option<impl FnOnce() + Send + use<>> {
        let warnings = std::mem::take(&mut self.rest.as_mut()?.warnings);
        (!warnings.is_empty()).then_some(move || log_all(&warnings))
    }

    /// Logs the records, and drops the payloads.
    #[inline]
    pub fn run(self) {
        let Self { payload, rest } = self;
        if let Some(rest) = rest {
            rest.run();
        }
        drop(payload);
    }
}

impl Rest {
    fn run(self) {
        log_all(&self.warnings);
    }
}

fn log_all(warnings: &[(ReplicaId, ReplicaId, Warning)]) {
    for (replica, peer, warning) in warnings {
        warning.log(*replica, *peer);
    }
}

impl std::fmt::Debug for Deferred {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let warnings = self.rest.as_ref().map_or(&[][..], |rest| &rest.warnings);
        f.debug_struct("Deferred").field("warnings", &warnings).finish_non_exhaustive()
    }
}

impl Warning {
    #[cold]
    fn log(&self, replica: ReplicaId, peer: ReplicaId) {
        match self {
            Self::Lost { loss, suppressed } => {
                tracing::warn!(%replica, %peer, suppressed, "messages were lost, so the peer counts as reconnected: {loss}");
            }
            Self::Unconfirmed { items } => {
                tracing::warn!(%replica, %peer, items, "the link closed before the peer had confirmed all items");
            }
            Self::Denied { command, suppressed } => tracing::warn!(
                %replica,
                %peer,
                suppressed,
                "discarded an item, because the peer's role may not send {command}; compare its role in cluster.nodes on both ends"
            ),
        }
    }
}
