//! What a replica's metrics say of its links.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use serde_json::{Value, json};

use crate::scrape::{Sample, Samples};

/// A replica and every link that it should have.
#[derive(Clone, PartialEq, Debug)]
pub(super) struct Report {
    pub(super) replica: Option<u8>,
    pub(super) version: Option<String>,
    pub(super) healthy: Option<bool>,
    pub(super) ready: Option<bool>,
    pub(super) links: Vec<Link>,
    /// The ids of keys that open this replica and that it does not offer, whether a link has them or not.
    pub(super) keys_not_offered: Vec<String>,
}

/// One link that there should be. What the metrics do not say is `None`.
#[derive(Clone, PartialEq, Debug)]
pub(super) struct Link {
    pub(super) peer: u8,
    pub(super) lane: u16,
    pub(super) is_up: bool,
    pub(super) up_for: Option<Duration>,
    pub(super) round_trip: Option<Duration>,
    pub(super) is_sealed: Option<bool>,
    pub(super) is_forward_secret: Option<bool>,
    pub(super) key_id: Option<String>,
    pub(super) queue_frames: Option<u64>,
    pub(super) queue_bytes: Option<u64>,
    /// The last attempt to make a link with this peer that came to nothing.
    pub(super) last_refusal: Option<Trouble>,
    /// How the last link ended that was in this place.
    pub(super) last_down: Option<Trouble>,
}

/// What stood in the way of a link.
#[derive(Clone, PartialEq, Debug)]
pub(super) struct Trouble {
    /// `us` or `peer`, where one of them refused the other.
    pub(super) by: Option<String>,
    pub(super) reason: String,
    pub(super) ago: Duration,
}

impl Report {
    pub(super) fn of(samples: &Samples) -> Self {
        let build = samples.all("replink_build_info").next();
        let is = |name| samples.value(name, &[]).map(|value| value != 0.0);
        let mut links: BTreeMap<(u8, u16), Link> = BTreeMap::new();
        for sample in samples.all("replink_peer_up") {
            if let Some(link) = link(samples, sample) {
                links.insert((link.peer, link.lane), link);
            }
        }
        let keys = samples.all("replink_key_links").filter(|key| key.has(&[("offered", "false")]));
        Self {
            replica: build.and_then(|build| build.parsed("replica")),
            version: build.and_then(|build| text(build, "version")),
            healthy: is("replink_healthy"),
            ready: is("replink_ready"),
            links: links.into_values().collect(),
            keys_not_offered: keys.filter_map(|key| text(key, "key_id")).collect(),
        }
    }

    pub(super) fn links_up(&self) -> usize {
        self.links.iter().filter(|link| link.is_up).count()
    }

    pub(super) fn json(&self, now: SystemTime) -> Value {
        json!({
            "answered": true,
            "replica": self.replica,
            "version": self.version,
            "healthy": self.healthy,
            "ready": self.ready,
            "links": self.links.iter().map(|link| link.json(now)).collect::<Vec<_>>(),
            "keys_not_offered": self.keys_not_offered,
        })
    }
}

impl Link {
    #[expect(clippy::cast_precision_loss, reason = "milliseconds are shown as floating-point numbers")]
    fn json(&self, now: SystemTime) -> Value {
        let up_since = self.up_for.and_then(|up_for| now.checked_sub(up_for));
        json!({
            "peer": self.peer,
            "lane": self.lane,
            "up": self.is_up,
            "up_since": up_since.map(|since| humantime::format_rfc3339_millis(since).to_string()),
            "round_trip_ms": self.round_trip.map(|time| time.as_micros() as f64 / 1e3),
            "sealed": self.is_sealed,
            "forward_secret": self.is_forward_secret,
            "key_id": self.key_id,
            "queue_frames": self.queue_frames,
            "queue_bytes": self.queue_bytes,
            "last_refusal": self.last_refusal.as_ref().map(Trouble::json),
            "last_down": self.last_down.as_ref().map(Trouble::json),
        })
    }
}

impl Trouble {
    fn json(&self) -> Value {
        json!({"by": self.by, "reason": self.reason, "seconds_ago": self.ago.as_secs_f64()})
    }

    fn of(sample: &Sample) -> Option<Self> {
        let (by, reason) = (text(sample, "by"), text(sample, "reason")?);
        Some(Self { by, reason, ago: seconds(sample.value)? })
    }
}

/// The link that `up` tells of, with all that there is about its peer and lane.
fn link(samples: &Samples, up: &Sample) -> Option<Link> {
    let place = [("peer", up.label("peer")?), ("lane", up.label("lane")?)];
    let value = |name| samples.value(name, &place);
    let time = |name| value(name).and_then(seconds);
    let info = samples.all("replink_link_info").find(|info| info.has(&place));
    let refusals = samples.all("replink_peer_last_refusal_seconds").filter(|last| last.has(&place[..1]));
    let downs = samples.all("replink_peer_last_down_seconds").filter(|last| last.has(&place));
    let last = |one: &Trouble, other: &Trouble| one.ago.cmp(&other.ago);
    Some(Link {
        peer: up.parsed("peer")?,
        lane: up.parsed("lane")?,
        is_up: up.value != 0.0,
        up_for: time("replink_link_up_seconds"),
        round_trip: time("replink_link_round_trip_seconds"),
        is_sealed: info.and_then(|info| info.parsed("sealed")),
        is_forward_secret: info.and_then(|info| info.parsed("forward_secret")),
        key_id: info.and_then(|info| text(info, "key_id")),
        queue_frames: value("replink_link_queue_frames").and_then(count),
        queue_bytes: value("replink_link_queue_bytes").and_then(count),
        last_refusal: refusals.filter_map(Trouble::of).min_by(last),
        last_down: downs.filter_map(Trouble::of).min_by(last),
    })
}

/// What a label says. Whoever answers decides what that is: it must not reach into the terminal.
fn text(sample: &Sample, label: &str) -> Option<String> {
    const LENGTH_MAX: usize = 64;
    let shown =
        |found: char| if crate::output::is_control(found) { char::REPLACEMENT_CHARACTER } else { found };
    Some(sample.label(label)?.chars().take(LENGTH_MAX).map(shown).collect())
}

fn seconds(value: f64) -> Option<Duration> {
    Duration::try_from_secs_f64(value).ok()
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "whole numbers, and within bounds"
)]
fn count(value: f64) -> Option<u64> {
    (0.0..1e18).contains(&value).then_some(value as u64)
}
