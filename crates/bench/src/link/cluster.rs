//! The cluster configuration used in measurements.

use std::io;
use std::net::TcpListener;

use replink_transport::config::{Config, ConfigBuilder, Policy};
use replink_transport::frame::ReplicaId;
use replink_transport::handshake::Secret;
use replink_transport::{Endpoint, incarnation, secret_bytes};
use zeroize::Zeroizing;

use super::ReplicaLink;
use crate::Failure;
use crate::loopback::listener;

/// A loopback cluster with a random shared secret and a bound listener for each replica.
#[derive(Debug)]
pub struct Cluster {
    config: Config,
    listeners: Vec<TcpListener>,
}

impl Cluster {
    /// Configures `replicas` replicas with `lanes` links per pair. Applies the settings of `link`, then
    /// `customize`.
    ///
    /// # Errors
    ///
    /// Fails if a listener cannot be bound, or the configuration is invalid or needs an unavailable feature.
    pub fn new(
        replicas: u8,
        link: &ReplicaLink,
        lanes: u16,
        customize: impl FnOnce(ConfigBuilder) -> ConfigBuilder,
    ) -> Result<Self, Failure> {
        let listeners = (0..replicas).map(|_| listener()).collect::<io::Result<Vec<_>>>()?;
        let policy = |wanted| if wanted { Policy::Required } else { Policy::Off };
        let mut config = Config::builder("bench")
            .shared_secret(Secret::new(Zeroizing::new(secret_bytes()?.to_vec()))?)
            .sealed(policy(link.sealed))
            .forward_secrecy(policy(link.forward_secrecy))
            .lanes(lanes)
            // Twice the default, or 512 KiB of the smallest frames. Fewer, larger writes wake an idle
            // receiver less often.
            .send_queue_frames(2048)
            .driver(link.driver.in_config())
            .busy_poll(link.busy_poll);
        for (id, port) in (0..).zip(&listeners) {
            config = config.node(ReplicaId(id), port.local_addr()?);
        }
        Ok(Self { config: customize(config).build()?, listeners })
    }

    /// Returns the configuration that all replicas share.
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// Returns the number of replicas.
    pub fn replicas(&self) -> u8 {
        u8::try_from(self.listeners.len()).unwrap_or(u8::MAX)
    }

    /// Returns a duplicate of `replica`'s listening socket.
    ///
    /// # Errors
    ///
    /// Fails if there is no such replica, or the socket cannot be duplicated.
    pub fn listener(&self, replica: u8) -> io::Result<TcpListener> {
        let port = self.listeners.get(usize::from(replica));
        port.ok_or(io::ErrorKind::NotFound)?.try_clone()
    }

    /// Returns an endpoint for `replica`, for running handshakes without a node.
    ///
    /// # Errors
    ///
    /// Fails if there is no such replica, or an incarnation cannot be generated.
    pub fn endpoint(&self, replica: u8) -> Result<Endpoint, Failure> {
        Ok(self.config.endpoint(ReplicaId(replica), 0, incarnation()?)?)
    }
}
