//! Ends the process when a thread or a task fails.

use std::process;

use anyhow::Result;

pub(crate) fn exit_on_error(result: Result<()>) {
    if let Err(error) = result {
        eprintln!("Error: {error:#}");
        process::exit(1);
    }
}
