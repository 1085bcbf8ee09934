//! A node's validated settings, and the rules for what a reload may change.

#[cfg(all(target_os = "linux", feature = "hand-off"))]
use std::net::SocketAddr;

use replink_frame::ReplicaId;
use thiserror::Error;

use super::NodeOptions;
use crate::Endpoint;
#[cfg(all(target_os = "linux", feature = "hand-off"))]
use crate::config::Address;
use crate::config::{Config, UnusableConfig};
use crate::debug::debug_as_display;
use crate::mesh::{CommandPolicy, MeshSettings};

/// A configuration with the values derived from it. A reload replaces it as a whole.
pub(super) struct Settings {
    pub(super) config: Config,
    pub(super) endpoint: Endpoint,
    pub(super) mesh: MeshSettings,
    pub(super) commands: CommandPolicy,
    /// The embedder's override of the configured release.
    release: Option<u32>,
    /// Whether the listener was supplied or inherited, so that the configured listen address does not apply.
    pub(super) has_external_listener: bool,
}

/// The error returned by [`Handle::reload`](super::Handle::reload). The old configuration stays in force.
#[derive(Error, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReloadError {
    /// The new configuration is invalid or does not contain this replica.
    #[error("not reloaded, the old configuration stays in force: {0}")]
    Config(#[from] UnusableConfig),
    /// The new configuration changes the named setting, which requires a restart.
    #[error("not reloaded, the old configuration stays in force: {0} can't change while running; restart")]
    Fixed(&'static str),
    /// The node is shutting down or handing off.
    #[error("not reloaded: the node is stopping")]
    Stopping,
}

debug_as_display!(ReloadError);

impl Settings {
    pub(super) fn new(
        config: Config,
        options: &NodeOptions,
        incarnation: u64,
    ) -> Result<Self, UnusableConfig> {
        Self::build(config, options.replica, options.release, incarnation, options.commands)
    }

    fn build(
        config: Config,
        replica: ReplicaId,
        release: Option<u32>,
        incarnation: u64,
        commands: CommandPolicy,
    ) -> Result<Self, UnusableConfig> {
        let endpoint = config.endpoint(replica, release, incarnation)?;
        let config = Config { release: release.unwrap_or(config.release), ..config };
        let mesh = config.mesh_settings(commands);
        Ok(Self { config, endpoint, mesh, commands, release, has_external_listener: false })
    }

    /// Records that the listener does not come from the configuration.
    pub(super) fn with_external_listener(self) -> Self {
        Self { has_external_listener: true, ..self }
    }

    /// Records that the listener was inherited at `address`, and warns if the configuration differs.
    #[cfg(all(target_os = "linux", feature = "hand-off"))]
    pub(super) fn with_inherited_listener(self, address: SocketAddr) -> Self {
        let replica = self.endpoint.local().replica;
        let configured = self.config.listen_address(replica).filter(|configured| match configured {
            Address::Ip(ip) => (ip.ip(), ip.port()) != (address.ip(), address.port()),
            name => name.port() != address.port(),
        });
        let Some(configured) = configured else { return self };
        tracing::warn!(
            %replica,
        "still listening at {address} and not at {configured}: changing the listen address requires a restart"
        );
        self.with_external_listener()
    }

    /// Returns the settings after a reload of `config`.
    pub(super) fn reloaded(&self, config: Config) -> Result<Self, ReloadError> {
        let reloaded = self.check_reload(config)?;
        Ok(Self { has_external_listener: self.has_external_listener, ..reloaded })
    }

    fn check_reload(&self, config: Config) -> Result<Self, ReloadError> {
        let local = self.endpoint.local();
        let old = &self.config;
        if config.node(local.replica).is_none() {
            // Report the missing replica, not the change of listen address that follows from it.
            return Ok(Self::build(config, local.replica, self.release, local.incarnation, self.commands)?);
        }
        let names_other_replica = |config: &Config| config.replica_id.is_some_and(|id| id != local.replica);
        // The kernel has no way to return a socket to automatic sizing, and new links inherit from the listener.
        let mut sizes = old.link.socket_sizes().into_iter().zip(config.link.socket_sizes());
        let unsets_size = sizes.any(|((_, old), (_, new))| old.is_some() && new.is_none());
        let fixed = [
            ("cluster.replica_id", names_other_replica(&config) && !names_other_replica(old)),
            ("cluster.name", old.cluster != config.cluster),
            ("cluster.release", self.release.is_none() && old.release != config.release),
            ("cluster.auth.app", old.auth.app != config.auth.app),
            ("cluster.auth.enabled", old.auth.enabled != config.auth.enabled),
            ("cluster.link.lanes", old.link.lanes != config.link.lanes),
            // Each shard's default lane is fixed when the shard is created.
            ("cluster.auth.version where there are lanes", old.lanes() != config.lanes()),
            ("cluster.link.busy_poll", old.link.busy_poll != config.link.busy_poll),
            ("cluster.link.driver", old.link.driver != config.link.driver),
            ("a socket option of cluster.link that is being unset", unsets_size),
            (
                "the address that this replica listens on",
                !self.has_external_listener
                    && old.listen_address(local.replica) != config.listen_address(local.replica),
            ),
        ];
        if let Some((setting, _)) = fixed.into_iter().find(|&(_, changes)| changes) {
            return Err(ReloadError::Fixed(setting));
        }
        Ok(Self::build(config, local.replica, self.release, local.incarnation, self.commands)?)
    }
}
