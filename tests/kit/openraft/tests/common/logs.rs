//! Captures the warnings of one test. All of its nodes run on the test's thread.

use std::cell::RefCell;
use std::io;
use std::sync::Once;

thread_local! {
    /// `None` unless this thread's test has called [`capture`].
    static LINES: RefCell<Option<Vec<String>>> = const { RefCell::new(None) };
}

struct Writer;

impl io::Write for Writer {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        LINES.with_borrow_mut(|lines| {
            if let Some(lines) = lines {
                lines.push(String::from_utf8_lossy(line).into_owned());
            }
        });
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Starts to capture, and forgets earlier lines.
pub(crate) fn capture() {
    // The subscriber is global, because `tracing` caches for all threads whether a call site is enabled.
    static INSTALL: Once = Once::new();
    INSTALL.call_once(|| {
        tracing_subscriber::fmt().with_max_level(tracing::Level::WARN).with_writer(|| Writer).init();
    });
    LINES.set(Some(Vec::new()));
}

/// Returns the number of captured lines that contain `text`.
pub(crate) fn count(text: &str) -> usize {
    LINES.with_borrow(|lines| lines.as_ref().unwrap().iter().filter(|line| line.contains(text)).count())
}
