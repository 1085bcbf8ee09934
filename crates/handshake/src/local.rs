use replink_frame::{ClusterId, ReplicaId};

use crate::App;

/// Who this node is, as it tells its peers.
///
/// Callers may build this struct with a literal, so it will never gain a field.
#[derive(Clone, Debug)]
#[expect(clippy::exhaustive_structs, reason = "released code builds it with a literal")]
pub struct Local {
    /// The embedding product.
    pub app: App,
    /// The cluster, see [`crate::cluster_id`].
    pub cluster: ClusterId,
    /// This node's number in it.
    pub replica: ReplicaId,
    /// The embedder's software release; not sent in version 1.
    pub release: u32,
    /// A random number drawn once when this process started (section 2), and not 0: by it peers tell two processes of one
    /// replica apart.
    pub incarnation: u64,
}

impl Local {
    /// Replica `replica`, of release 0, whose process has drawn no number yet.
    pub fn new(app: App, cluster: ClusterId, replica: ReplicaId) -> Self {
        Self { app, cluster, replica, release: 0, incarnation: 0 }
    }

    /// The same with this release.
    pub fn release(self, release: u32) -> Self {
        Self { release, ..self }
    }

    /// The same with this process's number.
    pub fn incarnation(self, incarnation: u64) -> Self {
        Self { incarnation, ..self }
    }
}
