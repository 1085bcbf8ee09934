//! Ends a command with its report or with an error message.

use std::fmt::Display;
use std::io::{self, Write};
use std::process::ExitCode;

use crate::{log, output};

/// Reports `problem` on stderr and returns exit code 1. Write errors are ignored.
pub(crate) fn fail(problem: impl Display) -> ExitCode {
    let problem = problem.to_string();
    if !log::fail(&problem) {
        drop(writeln!(io::stderr(), "replink: {problem}"));
    }
    ExitCode::FAILURE
}

/// Prints a command's report and returns `code`, or a failure if the report could not be written.
pub(crate) fn report(text: &str, code: ExitCode) -> ExitCode {
    match output::print_line(text) {
        Ok(()) => code,
        Err(error) => fail(format_args!("can't write the report: {error}")),
    }
}
