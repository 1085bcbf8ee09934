//! The writer thread, which drains a [`Queue`] to a file descriptor.

use std::io::{self, ErrorKind, Write};
use std::thread;
use std::time::Duration;

use super::queue::Queue;

/// How long to sleep when a non-blocking descriptor returns `WouldBlock`.
const RETRY_DELAY: Duration = Duration::from_millis(10);

/// The largest atomic write to a pipe on Linux. Larger writes could interleave when the events and the log
/// share one pipe.
const PIPE_BUF: usize = 4096;

/// Writes queued lines for the life of the process.
pub(super) fn run(queue: &Queue, mut to: impl Write, notice: impl Fn(u64) -> String) {
    let (mut batch, mut torn) = (Vec::new(), false);
    loop {
        queue.take(&mut batch);
        write_batch(queue, &mut to, &mut torn, &batch, &notice);
    }
}

/// Writes `batch`, followed by a notice if lines were dropped earlier. Lines that cannot be written count as
/// dropped.
///
/// `torn` records that an earlier write failed in the middle of a line.
fn write_batch(
    queue: &Queue,
    to: &mut impl Write,
    torn: &mut bool,
    batch: &[u8],
    notice: impl Fn(u64) -> String,
) {
    let mut write = |text: &[u8]| {
        if *torn && write_all(to, b"\n").is_ok() {
            *torn = false;
        }
        // Terminate a torn line first, or the next line would be appended to it.
        let written = if *torn { Err(0) } else { write_all(to, text) };
        if let Err(written @ 1..) = written {
            *torn = text[written - 1] != b'\n';
        }
        written
    };
    if let Err(written) = write(batch) {
        return queue.count_lost(&batch[written..]);
    }
    let dropped = queue.take_unreported();
    if dropped > 0 && write(notice(dropped).as_bytes()).is_err() {
        queue.restore_unreported(dropped);
    }
}

/// Writes all of `text`. On failure, returns the number of bytes written.
fn write_all(to: &mut impl Write, text: &[u8]) -> Result<(), usize> {
    let mut written = 0;
    while written < text.len() {
        match to.write(whole_lines(&text[written..])) {
            Ok(0) => return Err(written),
            Ok(count) => written += count,
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) if error.kind() == ErrorKind::WouldBlock => thread::sleep(RETRY_DELAY),
            Err(_) => return Err(written),
        }
    }
    to.flush().or_else(|error: io::Error| match error.kind() {
        ErrorKind::Interrupted | ErrorKind::WouldBlock => Ok(()),
        _ => Err(written),
    })
}

/// Returns the leading lines that fit in [`PIPE_BUF`], or the first line if it is longer than that.
fn whole_lines(text: &[u8]) -> &[u8] {
    if text.len() <= PIPE_BUF {
        return text;
    }
    let is_end = |&byte: &u8| byte == b'\n';
    let end = text[..PIPE_BUF].iter().rposition(is_end).or_else(|| text.iter().position(is_end));
    end.map_or(text, |end| &text[..=end])
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    /// A writer that follows a script: each entry is the byte count or the error of one `write`.
    struct Scripted {
        script: VecDeque<Result<usize, ErrorKind>>,
        taken: Vec<u8>,
    }

    impl Write for Scripted {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            let count = self.script.pop_front().unwrap_or(Ok(usize::MAX))?.min(bytes.len());
            self.taken.extend_from_slice(&bytes[..count]);
            Ok(count)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn lost_lines_are_counted_and_reported_once() {
        let queue = Queue::default();
        let full = Err(ErrorKind::StorageFull);
        let script = VecDeque::from([
            // First batch: partial writes and retryable errors, then the disk fills up in the second line.
            Ok(2),
            Err(ErrorKind::Interrupted),
            Err(ErrorKind::WouldBlock),
            Ok(4),
            full,
            // Second batch: even the newline for the torn line fails.
            full,
        ]);
        let mut to = Scripted { script, taken: Vec::new() };
        let mut torn = false;
        let notice = |count| format!("{count} dropped\n");
        for batch in [&b"one\ntwo\nthree\n"[..], b"four\n", b"five\n", b"six\n"] {
            write_batch(&queue, &mut to, &mut torn, batch, notice);
        }
        assert_eq!(String::from_utf8(to.taken).unwrap(), "one\ntw\nfive\n3 dropped\nsix\n");
        assert_eq!(queue.dropped(), 3);
    }

    #[test]
    fn writes_are_split_at_line_boundaries() {
        let lines = [1000, 3000, 95, 5000, 10].map(|len| "x".repeat(len) + "\n");
        let text = lines.concat();
        let (mut rest, mut pieces) = (text.as_bytes(), Vec::new());
        while !rest.is_empty() {
            pieces.push(whole_lines(rest).len());
            rest = &rest[pieces[pieces.len() - 1]..];
        }
        assert_eq!(pieces, [1001 + 3001, 96, 5001, 11]);
    }

    #[test]
    fn failed_notice_is_retried_after_the_next_batch() {
        let queue = Queue::default();
        queue.count_lost(b"gone\n");
        let script = VecDeque::from([Ok(usize::MAX), Err(ErrorKind::BrokenPipe)]);
        let mut to = Scripted { script, taken: Vec::new() };
        for batch in [&b"one\n"[..], b"two\n", b"three\n"] {
            write_batch(&queue, &mut to, &mut false, batch, |count| format!("{count} dropped\n"));
        }
        assert_eq!(String::from_utf8(to.taken).unwrap(), "one\ntwo\n1 dropped\nthree\n");
    }
}
