//! The settings for links over streams.

use std::time::Duration;

#[cfg(feature = "config")]
use replink_transport::config::{Config, UnusableConfig};
#[cfg(feature = "config")]
use replink_transport::frame::ReplicaId;
use replink_transport::gate::Terms;
use replink_transport::{DURATION_MAX, Endpoint, Heartbeat};

/// The local replica's identity, keys and timeouts for links over streams.
#[cfg_attr(feature = "config", doc = "```")]
#[cfg_attr(not(feature = "config"), doc = "```ignore")]
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use replink_tokio::StreamEndpoint;
/// use replink_tokio::transport::{config::Config, frame::ReplicaId, handshake::Secret, incarnation};
///
/// let config = Config::builder("orders") // or Config::load("cluster.toml")
///     .node(ReplicaId(0), "10.0.0.1:7400".parse::<std::net::SocketAddr>()?)
///     .node(ReplicaId(1), "10.0.0.2:7400".parse::<std::net::SocketAddr>()?)
///     .shared_secret(Secret::new(replink_tokio::transport::secret_bytes()?.to_vec())?)
///     .build()?;
/// let endpoint = StreamEndpoint::of(&config, ReplicaId(0), None, incarnation()?)?;
/// # let _ = endpoint;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct StreamEndpoint {
    pub(crate) endpoint: Endpoint,
    pub(crate) handshake_timeout: Duration,
    pub(crate) heartbeat: Heartbeat,
}

impl StreamEndpoint {
    /// Wraps `endpoint` with the default timeouts of `cluster.toml`.
    pub fn new(endpoint: Endpoint) -> Self {
        Self { endpoint, handshake_timeout: Terms::new().handshake_timeout, heartbeat: Heartbeat::default() }
    }

    /// Creates the endpoint of `replica` from `config`, including its optional and required link features.
    /// Logs the configuration's warnings, as [`Config::endpoint`] does.
    ///
    /// `release` is the embedder's software release; if given, it overrides [`Config::release`].
    /// `incarnation` is the [random number](replink_transport::incarnation) that this process drew at start.
    ///
    /// # Errors
    ///
    /// Returns [`UnusableConfig`] if this replica cannot run with `config`.
    #[cfg(feature = "config")]
    pub fn of(
        config: &Config,
        replica: ReplicaId,
        release: impl Into<Option<u32>>,
        incarnation: u64,
    ) -> Result<Self, UnusableConfig> {
        let endpoint = config.endpoint(replica, release, incarnation)?;
        Ok(Self::new(endpoint)
            .handshake_timeout(config.auth.handshake_timeout)
            .heartbeat(config.link.heartbeat_interval, config.link.heartbeat_timeout))
    }

    /// Sets the time limit for a whole handshake.
    pub fn handshake_timeout(self, timeout: Duration) -> Self {
        Self { handshake_timeout: timeout.min(DURATION_MAX), ..self }
    }

    /// Sets the heartbeat. A link pings its peer every `interval`, and ends if the peer is silent for
    /// `timeout`.
    ///
    /// If `timeout` is not longer than `interval`, five intervals are used instead. A zero `interval`
    /// disables both the pings and the silence check.
    pub fn heartbeat(self, interval: Duration, timeout: Duration) -> Self {
        Self { heartbeat: Heartbeat::new(interval, timeout), ..self }
    }

    /// Returns the endpoint used for handshakes.
    pub fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }
}

impl From<Endpoint> for StreamEndpoint {
    /// Equivalent to [`StreamEndpoint::new`].
    fn from(endpoint: Endpoint) -> Self {
        Self::new(endpoint)
    }
}
