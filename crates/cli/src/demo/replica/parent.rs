//! A demo replica's pipes to its parent process, which reads the reports in `demo::progress`.

use std::{io, process, thread};

use serde_json::{Value, json};

use crate::output::{Text, print};

/// Makes this process exit when its stdin closes. The parent holds the other end until it exits or is killed.
pub(super) fn exit_with_parent() -> io::Result<()> {
    let watch = || {
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        process::exit(1);
    };
    thread::Builder::new().spawn(watch).map(drop)
}

/// Sends `event` to the parent process as a JSON line. Write errors are ignored, because the parent reads
/// until it kills this process.
pub(super) fn report(event: &Value) {
    let _ = print(&Text::line(event));
}

/// Builds the report of a fatal error.
pub(super) fn failed(message: &str) -> Value {
    json!({"event": "failed", "message": message})
}
