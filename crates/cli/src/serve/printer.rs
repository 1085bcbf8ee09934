//! Prints the events of `serve` to stdout.

use std::io;

use jiff::Timestamp;
use replink_transport::frame::ReplicaId;
use replink_transport::internals::LOGGED_EVENT;
use replink_transport::node::Handle;
use replink_transport::security::SecurityWarning;

use super::event::{Line, kinds};
use crate::arguments::EventFormat;
use crate::output::{Output, Text};

/// Writes events to stdout from any thread, without blocking.
#[derive(Clone)]
pub(crate) struct Printer {
    output: Output,
    format: EventFormat,
    replica: ReplicaId,
}

impl Printer {
    pub(super) fn new(format: EventFormat, replica: ReplicaId) -> io::Result<Self> {
        let output = Output::stdout(move |count| {
            let message = format!(
                "{count} events were dropped because stdout was not read in time or could not be written; the \
                 metrics still count them"
            );
            let warning = Line::Warning { kind: kinds::EVENTS_DROPPED, message: &message };
            format_line(&warning, format, replica)
        })?;
        Ok(Self { output, format, replica })
    }

    pub(super) fn print(&self, line: &Line<'_>) {
        self.output.write(&format_line(line, self.format, self.replica));
    }

    /// Logs and prints a warning. Use this for warnings that the node has not logged itself.
    pub(super) fn warn(&self, kind: &str, message: &str) {
        tracing::warn!(name: LOGGED_EVENT, "{message}");
        self.print(&Line::Warning { kind, message });
    }

    /// Prints the security warnings of the active configuration. The node has already logged all of them
    /// except `RetiredKeyInUse`, which depends on the current links.
    pub(super) fn warn_of_security(&self, handle: &Handle) {
        for warning in handle.security_status().warnings() {
            if matches!(warning, SecurityWarning::RetiredKeyInUse { .. }) {
                tracing::warn!(name: LOGGED_EVENT, "{warning}");
            }
            self.print(&Line::Warning { kind: kinds::CONFIGURATION, message: &warning.to_string() });
        }
    }

    /// Returns the underlying output.
    pub(super) fn output(&self) -> &Output {
        &self.output
    }
}

fn format_line(line: &Line<'_>, format: EventFormat, replica: ReplicaId) -> Text {
    let time = format!("{:.6}", Timestamp::now());
    match format {
        EventFormat::Json => Text::line(line.json(&time, replica)),
        EventFormat::Text => Text::line(line.text(&time, replica)),
    }
}
