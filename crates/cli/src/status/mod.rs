//! `replink status`: shows the links of a running replica, using only its metrics.

mod report;
mod table;
mod watch;

use std::io;
use std::process::ExitCode;
use std::time::{Duration, SystemTime};

use replink_transport::config::Address;
use serde_json::json;

use self::report::Report;
use self::table::Style;
use crate::arguments::{Expected, StatusOptions};
use crate::exit::{self, fail};
use crate::output::{self, Text};
use crate::scrape::{ScrapeError, scrape};

/// How long a replica has for its answer.
const PATIENCE: Duration = Duration::from_secs(5);

/// The exit code when the replica responds but does not meet `--expect`.
const NOT_AS_EXPECTED: u8 = 2;

/// The exit code where nobody answers, or no replica.
const NOT_REACHABLE: u8 = 3;

pub(crate) fn run(options: &StatusOptions) -> ExitCode {
    if options.watch {
        return watch::run(options);
    }
    let answer = Answer::ask(&options.metrics);
    let code = if answer.is(options.expect) { answer.exit_code() } else { ExitCode::from(NOT_AS_EXPECTED) };
    match &answer.0 {
        Err(problem) if !options.json => {
            fail(problem);
            code
        }
        _ => exit::report(&answer.text(options.json, Style::of_stdout()), code),
    }
}

/// What came of asking, or why nothing did.
struct Answer(Result<Report, String>);

impl Answer {
    fn ask(address: &Address) -> Self {
        let told = |error: ScrapeError| format!("no status from {address}: {error}");
        Self(scrape(address, PATIENCE).map(|samples| Report::of(&samples)).map_err(told))
    }

    /// Whether a replica that has answered is as expected.
    fn is(&self, expected: Option<Expected>) -> bool {
        let Ok(report) = &self.0 else { return true };
        let (is_healthy, is_ready) = (report.healthy == Some(true), report.ready == Some(true));
        match expected {
            None => true,
            Some(Expected::Healthy) => is_healthy,
            Some(Expected::Ready) => is_healthy && is_ready,
        }
    }

    fn exit_code(&self) -> ExitCode {
        if self.0.is_ok() { ExitCode::SUCCESS } else { ExitCode::from(NOT_REACHABLE) }
    }

    fn text(&self, is_json: bool, style: Style) -> Text {
        match &self.0 {
            Ok(report) if is_json => Text::line(report.json(SystemTime::now())),
            Ok(report) => table::text(report, style),
            Err(problem) if is_json => Text::line(json!({"answered": false, "problem": problem})),
            Err(problem) => style.lines([(problem.clone(), Some(comfy_table::Color::Red))]),
        }
    }
}

impl Style {
    /// As wide as the terminal, if it is one.
    fn of_stdout() -> Self {
        let size = rustix::termios::tcgetwinsize(io::stdout()).ok().filter(|size| size.ws_col > 0);
        Self { columns: size.map(|size| size.ws_col), is_colored: output::is_colored(&io::stdout()) }
    }
}
