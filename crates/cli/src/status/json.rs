//! Renders a replica's status as JSON. The field names are a public interface.

use std::time::{SystemTime, UNIX_EPOCH};

use jiff::Timestamp;
use serde::ser::{Serialize, SerializeMap, Serializer};
use serde_json::{Value, json};

use crate::output::Text;
use crate::scrape::{ClosingLinks, Failure, Link, Membership, ReplicaMetrics};

/// Renders `value` as one line of JSON.
pub(super) fn line(value: &impl Serialize) -> Text {
    Text::line(serde_json::to_string(value).expect("every key is a string"))
}

/// Serializes the status as one JSON object.
pub(super) struct Json<'a> {
    pub(super) metrics: &'a ReplicaMetrics,
    pub(super) now: SystemTime,
}

impl Serialize for Json<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let metrics = self.metrics;
        let mut object = serializer.serialize_map(None)?;
        object.serialize_entry("answered", &true)?;
        object.serialize_entry("replica", &metrics.replica)?;
        object.serialize_entry("version", &metrics.version)?;
        object.serialize_entry("healthy", &metrics.healthy)?;
        object.serialize_entry("ready", &metrics.ready)?;
        object.serialize_entry("links", &Array(metrics.links.iter().map(|link| self.link(link))))?;
        object.serialize_entry("closing_links", &Array(metrics.closing_links.iter().map(closing)))?;
        object.serialize_entry("keys_not_offered", &metrics.keys_not_offered())?;
        object.serialize_entry("keys_offered", &metrics.keys_offered())?;
        object.serialize_entry("security_findings", &metrics.findings)?;
        object.serialize_entry("last_reload_successful", &metrics.last_reload_successful)?;
        if metrics.membership.version.is_some() {
            object.serialize_entry("membership", &membership(&metrics.membership))?;
        }
        object.end()
    }
}

/// Serializes an iterator's items one at a time. A `Value` that held all of them would take many times the
/// memory of its text.
struct Array<I>(I);

impl<I: Iterator<Item = Value> + Clone> Serialize for Array<I> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.0.clone())
    }
}

impl Json<'_> {
    #[expect(clippy::cast_precision_loss, reason = "milliseconds are shown as floating-point numbers")]
    fn link(&self, link: &Link) -> Value {
        // The link's age comes from the replica's metrics, and may be absurd.
        let up_since =
            link.up_for.and_then(|up_for| self.now.checked_sub(up_for)).filter(|time| *time >= UNIX_EPOCH);
        let up_since = up_since.and_then(|since| Timestamp::try_from(since).ok());
        json!({
            "peer": link.peer,
            "lane": link.lane,
            "up": link.is_up,
            "up_since": up_since.map(|since| format!("{since:.3}")),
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
