//! `Network`: creates groups, and takes the adapter's items from a cluster's incoming traffic.

/// Defines an adapter's `Network`, given a `Group` in scope.
///
/// Only an adapter can implement its openraft's traits, so each has its own `Group`. `Network::group` returns
/// that type, so each also needs its own `Network`.
#[doc(hidden)]
#[macro_export]
macro_rules! define_network {
    () => {
        use std::fmt;

        use replink_tokio::{Cluster, HistoryId, Incoming, Received};
        use $crate::Encoding;
        use $crate::internals::Router;

        /// Carries the RPCs of any number of Raft groups over one [`Cluster`]. Clones share their groups.
        #[derive(Clone)]
        pub struct Network {
            router: Router,
        }

        impl Network {
            /// Creates a network without groups. Give the cluster's [`Incoming`] to [`serve`](Self::serve),
            /// or each of its items to [`handle`](Self::handle).
            pub fn new(cluster: Cluster) -> Self {
                Self { router: Router::new(cluster) }
            }

            /// Sets the encoding for the groups that are created from the returned network.
            pub fn encoding(mut self, encoding: Encoding) -> Self {
                self.router.encoding = encoding;
                self
            }

            /// Returns the network of one Raft group, for `Raft::new`. The group must have the same `id` on
            /// all replicas.
            pub fn group(&self, id: u64) -> Group {
                Group::new(self.router.clone(), id)
            }

            /// Names the history to which this replica's logs belong, for all groups and clones of this
            /// network.
            ///
            /// Draw a [`HistoryId`] when you found a cluster, and commit it to the log. Set it before
            /// `Raft::new` if the disk has one, and otherwise when it is applied. A restore writes a new
            /// one to every disk before any node starts: a node that had to get it from the log would be
            /// refused first.
            ///
            /// While the group that drives the roster applies entries of earlier terms, a history that
            /// differs from its leader's does not take effect. Replaying an old entry therefore does not
            /// lock the node out.
            ///
            /// Replicas of different histories refuse each other's RPCs, and both log that. A replica with
            /// `None`, which is the default, works with any other. [`Group::drive_roster`] puts the
            /// history into the cluster's roster.
            pub fn set_history(&self, history: Option<HistoryId>) {
                self.router.set_history(history);
            }

            /// Takes an item if it is meant for the adapter, and otherwise returns it. This never waits.
            ///
            /// The adapter takes the requests that start with the bytes `FF 52 66 74`, so the application's
            /// own must not.
            ///
            /// While a group [drives the roster](Group::drive_roster), the adapter also takes requests to
            /// join. It returns [`Received::Removed`], but first starts the cluster's shutdown.
            pub fn handle(&self, received: Received) -> Option<Received> {
                self.router.handle(received)
            }

            /// [Handles](Self::handle) every item until the cluster stops, and calls `other` with those that
            /// are not for the adapter. `other` must not block. Pass `drop` if the application has no
            /// traffic of its own.
            pub async fn serve(self, mut incoming: Incoming, mut other: impl FnMut(Received)) {
                while let Some(received) = incoming.recv().await {
                    if let Some(received) = self.handle(received) {
                        other(received);
                    }
                }
            }
        }

        impl fmt::Debug for Network {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Debug::fmt(&self.router, f)
            }
        }
    };
}
