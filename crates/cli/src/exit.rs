//! Ends a command with its report or with an error message.

use std::fmt::Display;
use std::io::{self, Write};
use std::process::ExitCode;

use crate::log;
use crate::output::{self, Text};

/// Reports a one-line `problem` on stderr and returns exit code 1.
pub(crate) fn fail(problem: impl Display) -> ExitCode {
    fail_with(Text::line(problem))
}

/// Reports a `problem` of any number of lines on stderr and returns exit code 1.
pub(crate) fn fail_with(problem: Text) -> ExitCode {
    print_problem(problem);
    ExitCode::FAILURE
}

/// Reports `problem` on stderr. Write errors are ignored.
pub(crate) fn print_problem(problem: Text) {
    if !log::fail(&problem) {
        drop(writeln!(io::stderr(), "{}", problem.prefixed("replink: ")));
    }
}

/// Prints a command's report and returns `code`, or a failure if the report could not be written.
pub(crate) fn report(text: &Text, code: ExitCode) -> ExitCode {
    match output::print(text) {
        Ok(()) => code,
        Err(error) => fail(format_args!("can't write the report: {error}")),
    }
}
