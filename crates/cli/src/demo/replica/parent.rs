//! Reports from a demo replica to its parent process, which reads them in `demo::progress`.

use serde_json::{Value, json};

use crate::output::{Text, print};

/// Sends `event` to the parent process as a JSON line. Write errors are ignored, because the parent reads
/// until it kills this process.
pub(super) fn report(event: &Value) {
    let _ = print(&Text::line(event));
}

/// Builds the report of a fatal error.
pub(super) fn failed(message: &str) -> Value {
    json!({"event": "failed", "message": message})
}
