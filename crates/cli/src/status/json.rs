//! Renders a replica's status as JSON. The field names are a public interface.

use std::fmt::{self, Display};
use std::time::{SystemTime, UNIX_EPOCH};

use serde_json::{Value, json};

use crate::scrape::{ClosingLinks, Failure, Link, Membership, ReplicaMetrics};

/// Displays the status as one JSON object.
///
/// The links are serialized one at a time. A `Value` that held all of them would take many times the memory
/// of its text.
pub(super) struct Json<'a> {
    pub(super) metrics: &'a ReplicaMetrics,
    pub(super) now: SystemTime,
}

impl Display for Json<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let metrics = self.metrics;
        write!(
            formatter,
            r#"{{"answered":true,"replica":{},"version":{},"healthy":{},"ready":{},"links":["#,
            json!(metrics.replica),
            json!(metrics.version),
            json!(metrics.healthy),
            json!(metrics.ready),
        )?;
        for (index, link) in metrics.links.iter().enumerate() {
            write!(formatter, "{}{}", if index == 0 { "" } else { "," }, self.link(link))?;
        }
        formatter.write_str(r#"],"closing_links":["#)?;
        for (index, links) in metrics.closing_links.iter().enumerate() {
            write!(formatter, "{}{}", if index == 0 { "" } else { "," }, closing(links))?;
        }
        write!(formatter, r#"],"keys_not_offered":{}"#, json!(metrics.keys_not_offered()))?;
        write!(
            formatter,
            r#","keys_offered":{},"security_findings":{},"last_reload_successful":{}"#,
            json!(metrics.keys_offered()),
            json!(metrics.findings),
            json!(metrics.last_reload_successful),
        )?;
        if metrics.membership.version.is_some() {
            write!(formatter, r#","membership":{}"#, membership(&metrics.membership))?;
        }
        formatter.write_str("}")
    }
}

impl Json<'_> {
    #[expect(clippy::cast_precision_loss, reason = "milliseconds are shown as floating-point numbers")]
    fn link(&self, link: &Link) -> Value {
        // `humantime` panics on a time before the epoch.
        let up_since =
            link.up_for.and_then(|up_for| self.now.checked_sub(up_for)).filter(|time| *time >= UNIX_EPOCH);
        json!({
            "peer": link.peer,
            "lane": link.lane,
            "up": link.is_up,
            "up_since": up_since.map(|since| humantime::format_rfc3339_millis(since).to_string()),
            "round_trip_ms": link.round_trip.map(|time| time.as_micros() as f64 / 1e3),
            "silent_seconds": self.metrics.silence(link).map(|silence| silence.as_secs_f64()),
            "frame_wait_seconds": link.frame_wait.map(|wait| wait.as_secs_f64()),
            "sealed": link.is_sealed,
            "inside_tls": link.is_up.then_some(link.is_inside_tls),
            "forward_secret": link.is_forward_secret,
            "post_quantum": link.is_post_quantum,
            "key_id": link.key_id,
            "queue_frames": link.queue_frames,
            "queue_bytes": link.queue_bytes,
            "waits_for_credit": link.waits_for_credit,
            "last_refusal": self.metrics.last_refusals.get(&link.peer).map(failure),
            "last_down": link.last_down.as_ref().map(failure),
            "recent_losses": link.recent_losses.as_ref().map(|(count, reason)| json!({"count": count, "reason": reason})),
        })
    }
}

fn membership(membership: &Membership) -> Value {
    let learned: Vec<_> =
        membership.learned.iter().map(|(peer, is_up)| json!({"peer": peer, "up": is_up})).collect();
    json!({
        "version": membership.version,
        "learned_version": membership.learned_version,
        "learned": learned,
        "removed_at": membership.removed_at,
        "joins": membership.joins,
        "refused_joins": membership.refused_joins,
        "other_history_peers": membership.other_history_peers,
    })
}

fn closing(links: &ClosingLinks) -> Value {
    json!({"peer": links.peer, "lane": links.lane, "key_id": links.key_id, "count": links.count})
}

fn failure(failure: &Failure) -> Value {
    json!({"by": failure.by, "reason": failure.reason, "seconds_ago": failure.ago.as_secs_f64()})
}
