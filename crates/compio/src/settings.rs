//! [`Settings`]: what links use of one configuration, and [`Current`], through which they learn of the next.

use std::io;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};

use compio::net::TcpStream;
use replink_transport::config::{Address, UnusableConfig};
use replink_transport::gate::Terms;
use replink_transport::internals::enable_keepalive;
use replink_transport::node::ReloadError;
use replink_transport::{Config, Endpoint, ReplicaId};

#[derive(Debug)]
pub(crate) struct Settings {
    pub(crate) endpoint: Endpoint,
    pub(crate) terms: Terms,
    /// The peers' addresses, for which the gate reserves slots.
    pub(crate) addresses: Vec<IpAddr>,
    is_authenticated: bool,
}

impl Settings {
    pub(crate) fn new(config: &Config, replica: ReplicaId, incarnation: u64) -> Result<Self, UnusableConfig> {
        // A lookup could block the thread, so a peer with a host name gets no reserved slots.
        let peers = config.nodes.iter().filter(|node| node.id != replica);
        let addresses = peers.filter_map(|node| match &node.address {
            Address::Ip(address) => Some(address.ip()),
            _ => None,
        });
        Ok(Self {
            endpoint: config.endpoint(replica, None, incarnation)?,
            terms: Terms::from(&config.auth),
            addresses: addresses.collect(),
            is_authenticated: config.auth.enabled,
        })
    }

    /// Returns the settings of the same process under `config`.
    pub(crate) fn reloaded(&self, config: &Config) -> Result<Self, ReloadError> {
        let local = self.endpoint.local();
        let fixed = [
            ("cluster.name", local.cluster != config.cluster),
            ("cluster.auth.app", local.app != config.auth.app),
            ("cluster.auth.enabled", self.is_authenticated != config.auth.enabled),
        ];
        if let Some((setting, _)) = fixed.into_iter().find(|&(_, changes)| changes) {
            return Err(ReloadError::Fixed(setting));
        }
        Ok(Self::new(config, local.replica, local.incarnation)?)
    }

    /// Sets the options of a link's socket.
    pub(crate) fn configure(&self, socket: &TcpStream) -> io::Result<()> {
        socket.set_nodelay(true)?;
        // Without heartbeats, nothing else would notice that the peer's host has vanished.
        enable_keepalive(socket)?;
        self.endpoint.socket_options().apply(socket)
    }
}

/// The settings in force. Clones refer to the same value, on any thread.
#[derive(Clone, Debug)]
pub(crate) struct Current(Arc<Mutex<Arc<Settings>>>);

impl Current {
    pub(crate) fn new(settings: Settings) -> Self {
        Self(Arc::new(Mutex::new(Arc::new(settings))))
    }

    pub(crate) fn get(&self) -> Arc<Settings> {
        Arc::clone(&self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    pub(crate) fn set(&self, settings: Settings) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Arc::new(settings);
    }
}
