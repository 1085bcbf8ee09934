//! Writes to stdout and stderr.
//!
//! One-shot commands use [`print()`], which blocks until the text is written. A replica must never block on
//! its output, so it uses an [`Output`]. Both accept only [`Text`], in which control characters are escaped.

mod queue;
mod text;
mod writer;

use std::fs::File;
use std::io::{self, IsTerminal, Write};
use std::os::fd::AsFd;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use queue::Queue;
pub(crate) use text::{Color, Text};

/// How long an exiting replica waits for its queued lines to be written.
pub(crate) const FLUSH_MAX: Duration = Duration::from_millis(500);

/// A non-blocking line writer that any thread can use.
///
/// Lines pass through a bounded queue to a writer thread, so the caller never blocks, even if the pipe is
/// full or closed. Lines that do not fit or cannot be written are dropped and counted. The count is reported
/// in the output once writing works again.
#[derive(Clone)]
pub(crate) struct Output(Arc<Queue>);

impl Output {
    /// Starts a writer for stdout. `notice` formats the line that reports the number of dropped lines.
    pub(crate) fn stdout(notice: impl Fn(u64) -> Text + Send + 'static) -> io::Result<Self> {
        Self::start("events", duplicate(&io::stdout())?, notice)
    }

    /// Starts a writer for stderr. `notice` formats the line that reports the number of dropped lines.
    pub(crate) fn stderr(notice: impl Fn(u64) -> Text + Send + 'static) -> io::Result<Self> {
        Self::start("log", duplicate(&io::stderr())?, notice)
    }

    fn start(
        name: &str,
        to: impl Write + Send + 'static,
        notice: impl Fn(u64) -> Text + Send + 'static,
    ) -> io::Result<Self> {
        let queue = Arc::new(Queue::default());
        let output = Self(Arc::clone(&queue));
        thread::Builder::new()
            .name(format!("write-{name}"))
            .spawn(move || writer::run(&queue, to, |count| format!("{}\n", notice(count))))?;
        Ok(output)
    }

    /// Queues `text` with a trailing newline, or drops and counts it.
    pub(crate) fn write(&self, text: &Text) {
        self.0.push(&[text.as_str().as_bytes(), b"\n"].concat());
    }

    /// Returns the total number of dropped lines.
    pub(crate) fn dropped(&self) -> u64 {
        self.0.dropped()
    }

    /// Waits until all queued lines are written, or until `timeout` has passed.
    pub(crate) fn flush(&self, timeout: Duration) {
        self.0.wait_until_written(timeout);
    }
}

/// Duplicates the descriptor, so that a blocked write does not hold the standard library's stream lock.
fn duplicate(stream: &impl AsFd) -> io::Result<File> {
    stream.as_fd().try_clone_to_owned().map(File::from)
}

/// Returns whether to use colours: `stream` is a terminal and `NO_COLOR` is unset or empty.
pub(crate) fn is_colored(stream: &impl IsTerminal) -> bool {
    stream.is_terminal() && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
}

/// Returns whether stdout and stderr are the same terminal, pipe or file.
pub(crate) fn is_one_stream() -> bool {
    let identity =
        |stream: &dyn AsFd| rustix::fs::fstat(stream).ok().map(|status| (status.st_dev, status.st_ino));
    identity(&io::stdout()) == identity(&io::stderr())
}

/// Returns whether stdout and stderr are the same terminal.
pub(crate) fn is_one_terminal() -> bool {
    io::stdout().is_terminal() && is_one_stream()
}

/// Writes `text` and a newline to stdout, blocking until they are written.
///
/// It makes a single write. A reader such as `grep -q` may leave after the first, and a second would then
/// fail.
pub(crate) fn print(text: &Text) -> io::Result<()> {
    let mut stdout = io::stdout().lock();
    stdout.write_all(format!("{text}\n").as_bytes()).and_then(|()| stdout.flush())
}

/// Writes `bytes` to stdout unchanged and unbuffered, so that no copy of a secret stays in memory.
/// Use it only for bytes that this program generated.
pub(crate) fn print_unbuffered(bytes: &[u8]) -> io::Result<()> {
    duplicate(&io::stdout())?.write_all(bytes)
}
