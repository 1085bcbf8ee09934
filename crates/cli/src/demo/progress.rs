//! Follows the replicas' reports, draws the progress bar, and detects failure.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressStyle};
use serde_json::Value;

use super::cluster::{Cluster, Report};
use super::error::DemoError;
use crate::build_profile::unoptimized_warning;
use crate::output::{self, Text};

/// The longest time without progress. It is generous because a backup syncs its file before the last
/// acknowledgement.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// How long to wait, after one replica reports a failure, to learn that another one has died.
const EXIT_REPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// Waits until every backup has acknowledged the whole file.
pub(super) fn watch(cluster: &mut Cluster, size: u64) -> Result<(), DemoError> {
    let bar = ProgressBar::new(size);
    if let Ok(style) = ProgressStyle::with_template("{bar:40} {bytes}/{total_bytes} {bytes_per_sec}") {
        bar.set_style(style);
    }
    let mut last_progress = Instant::now();
    loop {
        let left = STALL_TIMEOUT.saturating_sub(last_progress.elapsed());
        let Some((replica, report)) = cluster.next_report(left) else {
            return Err(DemoError::Stalled { seconds: STALL_TIMEOUT.as_secs() });
        };
        let event = match report {
            Report::Ended => {
                return Err(DemoError::Died { replica, status: cluster.exit_status(replica) });
            }
            Report::Interrupted => return Err(DemoError::Interrupted),
            Report::Event(event) => event,
        };
        let number = |key: &str| event.get(key).and_then(Value::as_u64).unwrap_or(0);
        match event.get("event").and_then(Value::as_str) {
            // Only the primary reports progress, and only an increase resets the timeout.
            Some("progress") => {
                let acknowledged = number("acknowledged");
                if acknowledged > bar.position() {
                    bar.set_position(acknowledged);
                    last_progress = Instant::now();
                }
            }
            Some("replicated") => {
                bar.finish_and_clear();
                let (bytes, micros) = (number("bytes"), number("micros").max(1));
                let caveat = unoptimized_warning("demo").map_or_default(|text| format!(" ({text})"));
                return print(&format!(
                    "every backup wrote and acknowledged {bytes} bytes in {:.3} s: {:.1} MB/s to each{caveat}",
                    as_f64(micros) / 1e6,
                    as_f64(bytes) / as_f64(micros)
                ));
            }
            Some("failed") => return Err(first_cause(cluster, replica, &event)),
            _ => {}
        }
    }
}

/// Returns the error to show after `replica` has sent the report `failure`.
///
/// A replica that dies without a report makes the others fail, so it is the better explanation. One that has
/// reported a failure of its own exits as expected.
fn first_cause(cluster: &mut Cluster, replica: u8, failure: &Value) -> DemoError {
    let mut failed = BTreeSet::from([replica]);
    // The deadline is fixed, because the other replicas keep sending reports.
    let deadline = Instant::now() + EXIT_REPORT_TIMEOUT;
    let left = || deadline.saturating_duration_since(Instant::now());
    while let Some((other, report)) = cluster.next_report(left()) {
        match report {
            Report::Event(event) if event["event"] == "failed" => {
                failed.insert(other);
            }
            Report::Ended if !failed.contains(&other) => {
                return DemoError::Died { replica: other, status: cluster.exit_status(other) };
            }
            Report::Interrupted => return DemoError::Interrupted,
            Report::Ended | Report::Event(_) => {}
        }
    }
    let message = failure["message"].as_str().unwrap_or("failed").to_owned();
    DemoError::Replica { replica, message }
}

/// Prints one line of the demo's narration.
pub(super) fn print(line: &str) -> Result<(), DemoError> {
    output::print(&Text::line(line)).map_err(DemoError::io("can't write to stdout"))
}

#[expect(clippy::cast_precision_loss, reason = "the value is only displayed")]
fn as_f64(value: u64) -> f64 {
    value as f64
}
