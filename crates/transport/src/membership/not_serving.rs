//! [`NotServing`]: why a replica must turn its clients away.

use thiserror::Error;

/// The error returned by [`Handle::may_serve`](crate::node::Handle::may_serve). Its text is for an operator.
#[derive(Error, Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum NotServing {
    /// The replica's log is incomplete ([I-12](crate::protocol#i-12)).
    #[error("this replica is catching up with the log; wait for it before you stop another replica")]
    CatchingUp,
    /// The replica [is contested](crate::node::MembershipStats::is_contested).
    #[error(
        "another history of this cluster counts this replica as a member; if you have restored this replica, stop the \
         replicas of the other history; if it has founded a second cluster on an empty disk, stop it"
    )]
    Contested,
    /// The replica's own log or a peer has shown that it was removed.
    #[error("this replica was removed from the cluster; stop it, or join again with an empty log")]
    Removed,
}
