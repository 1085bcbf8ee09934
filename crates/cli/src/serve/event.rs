//! The events that `serve` prints, and their JSON and text forms. Event and field names are a public
//! interface.

use std::fmt::{Display, Write as _};
use std::net::SocketAddr;

use replink_transport::frame::{Command, Flags, ReplicaId};
use replink_transport::internals::in_one_line;
use replink_transport::node::{LinkDown, LinkUp, Refusal, Reloaded, Unreachable};
use serde_json::{Value, json};

use crate::labels::{incarnation_text, status_name};

/// The name of each variant of [`Line`].
pub(crate) const NAMES: [&str; 8] =
    ["listening", "up", "down", "unreachable", "rejected", "frame", "warning", "reloaded"];

/// The kinds of warning that `serve` adds to those of the node.
pub(crate) mod kinds {
    pub(crate) const ACKNOWLEDGEMENTS: &str = "acknowledgements";
    pub(crate) const CONFIGURATION: &str = "configuration";
    pub(crate) const EVENTS_DROPPED: &str = "events_dropped";
    pub(crate) const METRICS_ADDRESS: &str = "metrics_address";
    pub(crate) const NOT_RELOADED: &str = "not_reloaded";
}

/// One event, printed as one line.
pub(super) enum Line<'a> {
    /// The node accepts connections.
    Listening { address: SocketAddr },
    /// A link completed its handshake and belongs to `shard`.
    Up { up: &'a LinkUp, shard: usize },
    /// A link went down.
    Down(&'a LinkDown),
    /// Dialing a peer failed.
    Unreachable(&'a Unreachable),
    /// This replica or the peer rejected a handshake.
    Rejected(&'a Refusal),
    /// A frame arrived. Printed only with `--print-frames`.
    Frame { peer: ReplicaId, command: Command, size: u32 },
    /// A condition that needs the operator's attention. `kind` is a stable one-word category.
    Warning { kind: &'a str, message: &'a str },
    /// A new configuration is active.
    Reloaded(&'a Reloaded),
}

impl Line<'_> {
    /// Returns the event as JSON: its name, time and replica, then its own fields.
    pub(super) fn json(&self, time: &impl Display, replica: ReplicaId) -> Value {
        let mut line = json!({"event": self.name(), "time": time.to_string(), "replica": replica.0});
        if let (Value::Object(line), Value::Object(fields)) = (&mut line, self.fields()) {
            line.extend(fields);
        }
        line
    }

    /// Returns the event as text: its time and name, then `key=value` for each field.
    pub(super) fn text(&self, time: &impl Display, replica: ReplicaId) -> String {
        let mut line = format!("{time} {} replica={replica}", self.name());
        let Value::Object(fields) = self.fields() else { return line };
        for (key, value) in &fields {
            let _ = match value {
                Value::String(text) => write!(line, " {key}={}", in_one_line(text)),
                other => write!(line, " {key}={other}"),
            };
        }
        // On a terminal this line replaces that of the log, which has the advice.
        if let Self::Unreachable(Unreachable { reason, status: None, .. }) = self {
            let _ = write!(line, "; {}", reason.advice());
        }
        line
    }

    fn name(&self) -> &'static str {
        let [listening, up, down, unreachable, rejected, frame, warning, reloaded] = NAMES;
        match self {
            Self::Listening { .. } => listening,
            Self::Up { .. } => up,
            Self::Down(_) => down,
            Self::Unreachable(_) => unreachable,
            Self::Rejected(_) => rejected,
            Self::Frame { .. } => frame,
            Self::Warning { .. } => warning,
            Self::Reloaded(_) => reloaded,
        }
    }

    fn fields(&self) -> Value {
        match self {
            Self::Listening { address } => json!({"address": address.to_string()}),
            Self::Up { up: LinkUp { peer, address, .. }, shard } => json!({
                "peer": peer.replica.0,
                "address": address.to_string(),
                "version": peer.version.number(),
                "sealed": peer.flags.contains(Flags::SEALED),
                "forward_secret": peer.flags.contains(Flags::EPHEMERAL),
                "post_quantum": peer.flags.contains(Flags::POST_QUANTUM),
                "key_id": peer.authentication.key_id().map(|id| id.to_string()),
                "lane": peer.lane,
                "shard": shard,
                "incarnation": incarnation_text(peer),
            }),
            Self::Down(down) => json!({
                "peer": down.peer.replica.0,
                "lane": down.peer.lane,
                "address": down.address.to_string(),
                "reason": down.reason.name(),
                "explanation": down.reason.to_string(),
                "undelivered": down.undelivered,
            }),
            Self::Unreachable(unreachable) => json!({
                "peer": unreachable.peer.0,
                "lane": unreachable.lane,
                "address": unreachable.address.map(|address| address.to_string()),
                "reason": unreachable.reason.name(),
                "status": unreachable.status.map(status_name),
                "since": unreachable.since.as_secs_f64(),
                "attempts": unreachable.attempts,
                "explanation": unreachable.explanation,
            }),
            Self::Rejected(refusal) => json!({
                "address": refusal.address.to_string(),
                "peer": refusal.peer.map(|peer| peer.0),
                "status": status_name(refusal.status),
                "authenticated": refusal.authenticated,
                "by": refusal.by.as_str(),
                "explanation": refusal.explanation,
            }),
            Self::Frame { peer, command, size } => {
                json!({"peer": peer.0, "command": command.0, "size": size})
            }
            Self::Warning { kind, message } => json!({"kind": kind, "message": message}),
            Self::Reloaded(reloaded) => json!({
                "changed": reloaded.changed,
                "offered_keys": Vec::from_iter(reloaded.offered_keys.iter().map(ToString::to_string)),
                "accepted_keys": Vec::from_iter(reloaded.accepted_keys.iter().map(ToString::to_string)),
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn multi_line_message_is_printed_as_one_line() {
        let warning =
            Line::Warning { kind: "not_reloaded", message: "not reloaded:\nline 3: what\nline 4: where" };
        let text = warning.text(&"now", ReplicaId(1));
        let message = "not reloaded: line 3: what; line 4: where";
        assert_eq!(text, format!("now warning replica=1 kind=not_reloaded message={message}"));
    }
}
