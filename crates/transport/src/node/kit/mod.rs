//! What a node does only for the cluster kit: its message layer and its membership.
//!
//! A server that sends its own frames and lists its replicas in `cluster.toml` needs none of this.

pub(super) mod departures;
pub(crate) mod host;
pub(super) mod introductions;
pub(crate) mod layer;
pub(super) mod parked;
