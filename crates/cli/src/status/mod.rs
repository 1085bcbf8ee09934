//! `replink status`: shows the links of a running replica, using only its metrics.

mod answer;
mod findings;
mod json;
mod table;
mod watch;

use std::process::ExitCode;

use self::answer::Answer;
use crate::arguments::StatusOptions;
use crate::exit::{self, fail};

pub(crate) fn run(options: &StatusOptions) -> ExitCode {
    if options.watch {
        return watch::run(options);
    }
    let answer = Answer::fetch(&options.metrics);
    let code = answer.exit_code(options.expect);
    match &answer.0 {
        Err(problem) if !options.json => {
            fail(problem);
            code
        }
        _ => exit::report(&answer.text(options.json), code),
    }
}
