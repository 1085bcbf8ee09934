//! The mesh's intervals and limits that cannot be configured.

use std::time::Duration;

/// The longest wait that a peer can request with `retry_after_ms`.
pub const RETRY_AFTER_MAX: Duration = Duration::from_secs(60);

/// The time limit of a graceful close ([C-3](crate::protocol#c-3)) when `heartbeat_timeout` is zero.
pub const LEAVE_MAX: Duration = Duration::from_secs(5);

/// The period over which links with a retired key are renewed, so that they do not all reconnect at once.
pub const RETIRE_SPREAD: Duration = Duration::from_secs(2);

/// The longest wait for all lanes of a peer, as long as they keep coming up one after another.
pub(super) const LANES_WAIT_MAX: Duration = Duration::from_secs(60);

/// The ping interval while a frame is arriving and heartbeats are off ([C-2](crate::protocol#c-2)). The
/// peer's own pings are queued behind that frame, so it needs these to know that this end is alive.
pub const ARRIVING_INTERVAL: Duration = Duration::from_secs(1);

/// The interval at which a warning about a persistent condition is repeated for the same peer.
#[doc(hidden)]
pub const WARN_AGAIN: Duration = Duration::from_secs(60);

/// The number of unanswered pings remembered per link. Older ones are forgotten.
#[doc(hidden)]
pub const PINGS_IN_FLIGHT_MAX: usize = 16;
