//! Sets up `tracing` to write one line per event to stderr, through a non-blocking [`Output`].

use std::env;
use std::io::{self, Write};
use std::sync::{OnceLock, mpsc};

use replink_transport::internals::{LOGGED_EVENT, in_one_line};
use thiserror::Error;
use tracing::Subscriber;
use tracing_subscriber::filter::{Targets, filter_fn};
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Layer, Registry, fmt};

pub(crate) use tracing_subscriber::filter::LevelFilter;

use crate::arguments::LogFormat;
use crate::output::{Color, FLUSH_MAX, Output, Text, is_colored};

/// The variables that set the log filter. The first non-empty one wins.
const VARIABLES: [&str; 2] = ["REPLINK_LOG", RUST_LOG];

/// Other programs read this variable too, with a richer syntax, so an invalid value is only a warning.
const RUST_LOG: &str = "RUST_LOG";

/// The log's output and format, set by [`start`].
static OUTPUT: OnceLock<(Output, LogFormat)> = OnceLock::new();

#[derive(Error, Debug)]
pub(crate) enum LogError {
    #[error(
        "{variable}: {value:?} is not a log level; use off, error, warn, info, debug or trace, optionally per \
         target, as in warn,replink_transport=debug"
    )]
    Level { variable: &'static str, value: String },
    #[error("can't write logs: {0}")]
    Output(#[from] io::Error),
}

/// Installs the global subscriber and the panic hook. `REPLINK_LOG` or `RUST_LOG` overrides the `default`
/// level.
///
/// If the log's reader already sees the events of `serve` (`shows_events`), the lines that repeat an event
/// are omitted, unless a variable sets the level.
pub(crate) fn start(format: LogFormat, default: LevelFilter, shows_events: bool) -> Result<(), LogError> {
    let (filter, ignored) = match filter_from_environment(default) {
        Err(error @ LogError::Level { variable: RUST_LOG, .. }) => (None, Some(error)),
        filter => (filter?, None),
    };
    let omits_events = shows_events && filter.is_none();
    let once = filter_fn(move |line| !omits_events || line.name() != LOGGED_EVENT);
    let filter = filter.unwrap_or_else(|| Targets::new().with_default(default));
    let colored = format == LogFormat::Text && is_colored(&io::stderr());
    let output = Output::stderr(move |count| color_level(notice(format, count), colored))?;
    let (output, _) = OUTPUT.get_or_init(|| (output, format));
    let to_output = move || LineWriter(move |line| output.write(&color_level(line, colored)));
    tracing_subscriber::registry().with(layer(format, to_output)).with(once).with(filter).init();
    std::panic::set_hook(Box::new(|panic| {
        tracing::error!("{panic}");
        output.flush(FLUSH_MAX);
    }));
    if let Some(error) = ignored {
        tracing::warn!("{error}. It is ignored because it may be meant for another program");
    }
    Ok(())
}

/// Returns the log's output, or `None` before [`start`].
pub(crate) fn output() -> Option<&'static Output> {
    OUTPUT.get().map(|(output, _)| output)
}

/// Writes the reason for a failed command, regardless of the log level. Returns `false` before [`start`].
pub(crate) fn fail(problem: &Text) -> bool {
    let Some((output, format)) = OUTPUT.get() else { return false };
    match format {
        LogFormat::Text => output.write(&problem.clone().prefixed("replink: ")),
        LogFormat::Json => output.write(&capture(*format, || tracing::error!("{problem}"))),
    }
    true
}

fn filter_from_environment(default: LevelFilter) -> Result<Option<Targets>, LogError> {
    for variable in VARIABLES {
        let value = env::var_os(variable).unwrap_or_default();
        if value.is_empty() {
            continue;
        }
        let filter = value.to_str().and_then(|text| parse(text, default));
        let value = || value.to_string_lossy().into_owned();
        return filter.map(Some).ok_or_else(|| LogError::Level { variable, value: value() });
    }
    Ok(None)
}

/// Parses a comma-separated list of `LEVEL` and `TARGET=LEVEL`. The parser of [`Targets`] is not used because
/// it takes a misspelled level for a target name.
fn parse(text: &str, default: LevelFilter) -> Option<Targets> {
    let level = |text: &str| Some(text.trim()).filter(|text| !text.is_empty())?.parse::<LevelFilter>().ok();
    text.split(',').try_fold(Targets::new().with_default(default), |targets, part| {
        match part.split_once('=') {
            Some((target, target_level)) => Some(targets.with_target(target.trim(), level(target_level)?)),
            None => Some(targets.with_default(level(part)?)),
        }
    })
}

fn layer<S, W>(format: LogFormat, writer: W) -> Box<dyn Layer<S> + Send + Sync>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    W: for<'a> MakeWriter<'a> + Send + Sync + 'static,
{
    let layer = fmt::layer().with_target(false).with_writer(writer).log_internal_errors(false);
    match format {
        LogFormat::Text => layer.with_ansi(false).boxed(),
        LogFormat::Json => layer.json().boxed(),
    }
}

/// Colours the level of a text log line. The formatter's own colours are turned off, because they could not
/// be distinguished from escape sequences in the logged values.
fn color_level(line: Text, colored: bool) -> Text {
    let (level, color) = match line.as_str().split_whitespace().nth(1).filter(|_| colored) {
        Some("ERROR") => ("ERROR", Color::Red),
        Some("WARN") => ("WARN", Color::Yellow),
        Some("INFO") => ("INFO", Color::Green),
        Some("DEBUG") => ("DEBUG", Color::Blue),
        _ => return line,
    };
    line.highlight(level, color)
}

/// Formats the warning that `count` log lines were dropped.
fn notice(format: LogFormat, count: u64) -> Text {
    capture(format, || {
        tracing::warn!(
            "{count} log lines were dropped because stderr was not read in time or could not be written"
        );
    })
}

/// Returns the formatted event that `emit` logs, bypassing the global subscriber and its filter.
fn capture(format: LogFormat, emit: impl FnOnce()) -> Text {
    let (sender, lines) = mpsc::channel();
    let to_channel = move || {
        let sender = sender.clone();
        LineWriter(move |line: Text| drop(sender.send(line)))
    };
    tracing::subscriber::with_default(Registry::default().with(layer(format, to_channel)), emit);
    Text::lines(lines.try_iter())
}

/// A writer that passes each event to a callback as a single line. The formatter makes one write per event.
struct LineWriter<F>(F);

impl<F: Fn(Text)> Write for LineWriter<F> {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(event);
        (self.0)(Text::line(in_one_line(text.trim_end_matches('\n'))));
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filter_accepts_only_valid_levels() {
        for (text, shown) in [
            ("debug", "debug"),
            (" WARN ", "warn"),
            ("off", "off"),
            ("info,replink_transport=trace", "replink_transport=trace,info"),
            ("replink_transport=debug", "replink_transport=debug,error"),
        ] {
            let parsed = parse(text, LevelFilter::ERROR).unwrap().to_string().to_lowercase();
            assert_eq!(parsed, shown, "{text}");
        }
        for text in ["loud", "", "info,", "a=loud", "a=", "debug,loud"] {
            assert!(parse(text, LevelFilter::ERROR).is_none(), "{text}");
        }
    }

    #[test]
    fn multi_line_message_is_logged_as_one_line() {
        let text = capture(LogFormat::Text, || tracing::warn!("not reloaded:\nline 3: what\nline 4: where"))
            .to_string();
        assert!(text.ends_with("not reloaded: line 3: what; line 4: where"), "{text:?}");
    }

    #[test]
    fn control_characters_in_messages_and_fields_are_escaped() {
        let hostile = "\r\x1b[8m\u{9b}\x0b\u{202e}";
        for format in [LogFormat::Text, LogFormat::Json] {
            let text = capture(format, || tracing::warn!(path = %hostile, "{hostile}"));
            assert!(!text.as_str().contains(char::is_control), "{text:?}");
        }
    }

    #[test]
    fn dropped_lines_notice_uses_the_log_format() {
        let text = notice(LogFormat::Text, 7).to_string();
        assert!(text.contains("WARN") && text.contains("7 log lines were dropped"), "{text}");
        assert!(!text.contains('\n'));
        let json: serde_json::Value = serde_json::from_str(&notice(LogFormat::Json, 7).to_string()).unwrap();
        assert_eq!(json["level"], "WARN");
    }
}
