//! Ends the process when a thread or a task fails.

use std::process;

use anyhow::Result;

pub(crate) fn exit_on_error<T>(result: Result<T>) -> T {
    result.unwrap_or_else(|error| {
        eprintln!("Error: {error:#}");
        process::exit(1);
    })
}
