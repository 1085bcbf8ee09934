//! The local node's identity.

use replink_frame::{ClusterId, ReplicaId};

use crate::App;

/// The identity that this node presents to its peers.
///
/// Callers may build this struct with a literal, so it will never gain a field.
#[derive(Clone, Debug)]
#[expect(clippy::exhaustive_structs, reason = "released code builds it with a literal")]
pub struct Local {
    /// The name of the embedding product.
    pub app: App,
    /// The cluster id; see [`crate::cluster_id`].
    pub cluster: ClusterId,
    /// This node's replica id.
    pub replica: ReplicaId,
    /// The embedder's software release. Version 1 does not send it.
    pub release: u32,
    /// A nonzero random number drawn once at process start (section 2). Peers use it to distinguish two
    /// processes that run as the same replica.
    pub incarnation: u64,
}

impl Local {
    /// Creates an identity whose release and incarnation are 0.
    pub fn new(app: App, cluster: ClusterId, replica: ReplicaId) -> Self {
        Self { app, cluster, replica, release: 0, incarnation: 0 }
    }

    /// Sets the software release.
    pub fn release(self, release: u32) -> Self {
        Self { release, ..self }
    }

    /// Sets the incarnation.
    pub fn incarnation(self, incarnation: u64) -> Self {
        Self { incarnation, ..self }
    }
}
