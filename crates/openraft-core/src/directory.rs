//! `Directory`: where a Raft node is in the cluster.

/// Defines an adapter's `Directory` and its ready implementations, given openraft's `RaftTypeConfig` and
/// `BasicNode` in scope.
///
/// The trait's parameter is bound by a trait of openraft, so each version needs its own.
#[doc(hidden)]
#[macro_export]
macro_rules! define_directory {
    () => {
        use replink_tokio::ReplicaId;
        use replink_tokio::transport::config::Address;
        use $crate::{InConfig, Replica};

        /// Finds a node's slot and address in openraft's record of it.
        ///
        /// A node ID must never be reused. A slot, which is a [`ReplicaId`], may pass to a new node once the
        /// removal of the old one has committed. All replicas must give the same answers.
        ///
        /// Implement it if your server has its own way to find nodes. It must answer without waiting. Unless
        /// a group drives the roster, also give the cluster a link to each node, with `Cluster::set_members`.
        pub trait Directory<C: RaftTypeConfig>: Send + Sync + 'static {
            /// Returns where the node is. With `None`, the node gets no link and counts as unreachable, and
            /// the adapter asks again for each RPC. openraft's clients keep the first slot that they get.
            fn locate(&self, id: &C::NodeId, node: &C::Node) -> Option<Replica>;

            /// Creates the record of a node that asks to join, or refuses the node with `None`, as the
            /// default does. The record must keep the address and `joined` of `replica`. It may have
            /// another free slot.
            fn record(&self, _id: &C::NodeId, _replica: Replica) -> Option<C::Node> {
                None
            }
        }

        /// The [`Directory`] for `Node = Replica`, with node IDs of any type. It admits every node that asks
        /// to join.
        #[derive(Clone, Copy, Default, Debug)]
        pub struct InRecord;

        impl<C: RaftTypeConfig<Node = Replica>> Directory<C> for InRecord {
            fn locate(&self, _: &C::NodeId, node: &Replica) -> Option<Replica> {
                (*node != Replica::default()).then(|| node.clone())
            }

            fn record(&self, _: &C::NodeId, replica: Replica) -> Option<Replica> {
                Some(replica)
            }
        }

        /// The [`Directory`] for `Node = BasicNode`, whose node IDs are at most 255 and serve as slots.
        /// It cannot reuse a slot, and refuses nodes that ask to join.
        ///
        /// The links use the addresses in the log. If those belong to another protocol, use [`InConfig`].
        #[derive(Clone, Copy, Default, Debug)]
        pub struct IdAsSlot;

        impl<C: RaftTypeConfig<Node = BasicNode, NodeId: TryInto<u8>>> Directory<C> for IdAsSlot {
            fn locate(&self, id: &C::NodeId, node: &BasicNode) -> Option<Replica> {
                let slot = ReplicaId(id.clone().try_into().ok()?);
                Some(Replica::new(slot, node.addr.parse::<Address>().ok()?, 0))
            }
        }

        impl<C: RaftTypeConfig> Directory<C> for InConfig<C::NodeId> {
            fn locate(&self, id: &C::NodeId, _: &C::Node) -> Option<Replica> {
                self.get(id).cloned()
            }
        }
    };
}
