//! [`ReloadWarnings`]: what an endpoint logs about a reload, and about the mistakes that it may contain.

use replink_frame::ReplicaId;
use replink_handshake::Peer;

use crate::config::Config;
use crate::proto::mesh::CommandPolicy;
use crate::report::reload_checks::DroppedKeyCheck;
use crate::report::reloaded::Reloaded;
use crate::report::warning::Warning;

/// They are found under the endpoint's locks. They are logged afterwards, because a log may block.
#[derive(Debug)]
#[must_use = "log them"]
pub struct ReloadWarnings {
    replica: ReplicaId,
    reloaded: Reloaded,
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
        let reloaded = Reloaded::new(before, after);
        let before = before.mesh_settings(CommandPolicy::default());
        let after = after.mesh_settings(CommandPolicy::default());
        Self { replica, reloaded, dropped_key: dropped_key.handle_reload(&before, &after, links), has_moved }
    }

    /// Logs the reload and its warnings through `tracing`.
    pub fn log(self) {
        self.reloaded.log(self.replica);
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

#[cfg(test)]
mod tests {
    use std::fs;
    use std::net::SocketAddr;

    use replink_handshake::Secret;
    use tracing::Dispatch;
    use tracing::subscriber::{NoSubscriber, with_default};

    use super::*;

    #[test]
    fn a_reload_that_changes_nothing_logs_the_keys() {
        let address = SocketAddr::from(([127, 0, 0, 1], 7400));
        let secret = Secret::new(b"a-secret-for-tests-32-bytes-or-more".to_vec()).unwrap();
        let config = Config::builder("orders").node(ReplicaId(0), address).shared_secret(secret);
        let config = config.build().unwrap();
        let reload =
            ReloadWarnings::new(ReplicaId(0), &config, &config, &[], &mut DroppedKeyCheck::default());

        // With only one subscriber, `tracing` lets another test's thread disable the line for all threads.
        let _second = Dispatch::new(NoSubscriber::new());
        let file = tempfile::NamedTempFile::new().unwrap();
        let subscriber = tracing_subscriber::fmt().with_ansi(false).with_writer(file.reopen().unwrap());
        with_default(subscriber.finish(), || reload.log());

        let log = fs::read_to_string(file.path()).unwrap();
        let id = config.auth.keys.unwrap().ids().next().unwrap();
        assert!(log.contains(&format!("offered_keys=\"{id}\" accepted_keys=\"{id}\"")), "{log}");
    }
}
