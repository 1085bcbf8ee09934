//! Decides which lanes of an endpoint count as down.
//!
//! The server does not say which lanes it needs, or that one of its threads hangs. Both are inferred from how
//! long ago something last happened.

use std::time::{Duration, Instant};

use replink_frame::GoodbyeReason;

use super::lane::{Entry, Lane};
use crate::config::Config;
use crate::proto::live::limits::ARRIVING_INTERVAL;
use crate::proto::mesh::{DownReason, Loss};

/// Stands in for a `heartbeat_timeout` of zero, as it does in a node's health check.
const DEFAULT_STALL_LIMIT: Duration = Duration::from_secs(5);

/// How long a server has to dial a lane again, at least. It is below the minute after which `ReplinkPeerDown`
/// fires.
const REDIAL_TIME_MIN: Duration = Duration::from_secs(30);

/// Returns whether the thread of `link` has not run it for so long that its peer gives it up.
pub(super) fn is_stalled(link: &Entry, config: &Config, now: Instant) -> bool {
    let timeout = config.link.heartbeat_timeout;
    let limit = if timeout.is_zero() { DEFAULT_STALL_LIMIT } else { timeout };
    // A link that runs reports at least once in each `ARRIVING_INTERVAL`.
    now.saturating_duration_since(link.reported_at) > limit.saturating_add(ARRIVING_INTERVAL)
}

/// Returns whether the servers still seem to want a link on `lane`, which has none.
pub(super) fn is_missed(lane: &Lane, config: &Config, now: Instant) -> bool {
    let attempt = config.link.reconnect_max.saturating_add(config.auth.handshake_timeout);
    let redial_time = attempt.saturating_mul(2).max(REDIAL_TIME_MIN);
    lane.missed_at.is_some_and(|at| now.saturating_duration_since(at) < redial_time)
}

/// Returns whether one of the servers has closed a link because it is done with it.
pub(super) fn is_deliberate(reason: DownReason) -> bool {
    match reason {
        DownReason::Left(goodbye) | DownReason::Ended(goodbye) => {
            matches!(goodbye, GoodbyeReason::SHUTDOWN | GoodbyeReason::OPERATOR)
        }
        _ => reason == DownReason::Lost(Loss::Unanswered),
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use replink_frame::ReplicaId;
    use replink_handshake::Secret;

    use super::*;

    #[test]
    fn a_failed_lane_is_missed_until_a_redial_is_overdue() {
        let builder = Config::builder("orders").node(ReplicaId(0), SocketAddr::from(([127, 0, 0, 1], 7400)));
        let mut config = builder
            .shared_secret(Secret::new(b"a-secret-for-tests-32-bytes-or-more".to_vec()).unwrap())
            .build()
            .unwrap();
        let failed_at = Instant::now();
        let lane = Lane { missed_at: Some(failed_at), ..Lane::default() };
        let after = |seconds| failed_at + Duration::from_secs(seconds);
        assert!(is_missed(&lane, &config, after(29)));
        assert!(!is_missed(&lane, &config, after(31)));
        config.link.reconnect_max = Duration::from_secs(60);
        assert!(is_missed(&lane, &config, after(90)));
    }
}
