//! [`ReloadWarnings`]: what an endpoint logs about a reload that may be a mistake.

use replink_frame::ReplicaId;
use replink_handshake::Peer;

use crate::config::Config;
use crate::proto::mesh::CommandPolicy;
use crate::report::reload_checks::DroppedKeyCheck;
use crate::report::warning::Warning;

/// They are found under the endpoint's locks. They are logged afterwards, because a log may block.
#[derive(Debug)]
#[must_use = "log them"]
pub struct ReloadWarnings {
    replica: ReplicaId,
    dropped_key: Option<Warning>,
    has_moved: bool,
}

impl ReloadWarnings {
    pub(super) fn new(
        replica: ReplicaId,
        before: &Config,
        after: &Config,
        links: &[Peer],
        dropped_key: &mut DroppedKeyCheck,
    ) -> Self {
        let address = |config: &Config| config.node(replica).map(|node| node.address.clone());
        let has_moved = address(before) != address(after) || before.listen != after.listen;
        let before = before.mesh_settings(CommandPolicy::default());
        let after = after.mesh_settings(CommandPolicy::default());
        Self { replica, dropped_key: dropped_key.handle_reload(&before, &after, links), has_moved }
    }

    /// Logs the warnings through `tracing`.
    pub fn log(self) {
        if let Some(warning) = &self.dropped_key {
            log_warning(self.replica, warning);
        }
        if self.has_moved {
            tracing::warn!(
                replica = %self.replica,
                kind = "own_address",
                "the reload changed this replica's own address, in the roster or in cluster.listen; unless the server \
                 moves its listener by itself, restart it"
            );
        }
    }
}

pub(super) fn log_warning(replica: ReplicaId, warning: &Warning) {
    tracing::warn!(%replica, kind = warning.kind(), "{warning}");
}
