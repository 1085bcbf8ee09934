//! [`Source`]: the links that a [`Monitor`](crate::Monitor) reports.

use replink_transport::EndpointHandle;
use replink_transport::config::Config;
use replink_transport::frame::ReplicaId;
use replink_transport::node::{Handle, NodeStats};
use replink_transport::security::SecurityStatus;

use crate::NotReady;
use crate::health::Criteria;

#[derive(Clone)]
pub(crate) enum Source {
    Node(Handle),
    /// The links of a server that has no node.
    Endpoint(EndpointHandle),
}

impl Source {
    pub(crate) fn node(&self) -> Option<&Handle> {
        match self {
            Self::Node(node) => Some(node),
            Self::Endpoint(_) => None,
        }
    }

    pub(crate) fn replica(&self) -> ReplicaId {
        match self {
            Self::Node(node) => node.replica(),
            Self::Endpoint(endpoint) => endpoint.replica(),
        }
    }

    pub(crate) fn config(&self) -> Config {
        match self {
            Self::Node(node) => node.config(),
            Self::Endpoint(endpoint) => endpoint.config(),
        }
    }

    pub(crate) fn stats(&self) -> NodeStats {
        match self {
            Self::Node(node) => node.stats(),
            Self::Endpoint(endpoint) => endpoint.stats(),
        }
    }

    pub(crate) fn security_status(&self) -> SecurityStatus {
        match self {
            Self::Node(node) => node.security_status(),
            Self::Endpoint(endpoint) => endpoint.security_status(),
        }
    }

    pub(crate) fn ready(&self) -> Result<(), NotReady> {
        match self {
            Self::Node(node) => crate::ready(node),
            Self::Endpoint(endpoint) => {
                Criteria::new(&endpoint.config(), endpoint.replica()).ready(&endpoint.stats(), None)
            }
        }
    }
}
