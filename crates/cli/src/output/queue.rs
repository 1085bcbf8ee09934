//! The bounded queue between the threads that produce lines and the writer thread.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The queue's limits. They hold minutes of normal output, or seconds of output under attack.
const BYTES_MAX: usize = 1 << 20;
const LINES_MAX: u64 = 8192;

/// A queue of lines with many producers and one consumer.
#[derive(Default)]
pub(super) struct Queue {
    state: Mutex<State>,
    /// Notified when lines are added.
    filled: Condvar,
    /// Notified when the writer has written everything.
    written: Condvar,
    dropped: AtomicU64,
}

#[derive(Default)]
struct State {
    bytes: Vec<u8>,
    lines: u64,
    /// Whether the writer is still writing the batch it last took.
    writing: bool,
    /// The number of dropped lines that no notice has reported yet.
    unreported: u64,
}

impl Queue {
    /// Appends complete lines, or drops them if they do not fit. Never waits for the writer.
    pub(super) fn push(&self, text: &[u8]) {
        let lines = count(text);
        let mut state = self.lock();
        if state.bytes.len() + text.len() > BYTES_MAX || state.lines + lines > LINES_MAX {
            state.unreported += lines;
            self.dropped.fetch_add(lines, Ordering::Relaxed);
            return;
        }
        state.bytes.extend_from_slice(text);
        state.lines += lines;
        drop(state);
        self.filled.notify_one();
    }

    /// Waits for lines and swaps them into `written`, whose allocation the queue reuses.
    pub(super) fn take(&self, written: &mut Vec<u8>) {
        written.clear();
        let mut state = self.lock();
        state.writing = false;
        if state.bytes.is_empty() {
            self.written.notify_all();
        }
        let empty = |state: &mut State| state.bytes.is_empty();
        let mut state = self.filled.wait_while(state, empty).unwrap_or_else(PoisonError::into_inner);
        std::mem::swap(&mut state.bytes, written);
        (state.lines, state.writing) = (0, true);
    }

    /// Counts the lines in `text` as dropped after a failed write.
    pub(super) fn count_lost(&self, text: &[u8]) {
        let lines = count(text);
        self.lock().unreported += lines;
        self.dropped.fetch_add(lines, Ordering::Relaxed);
    }

    /// Returns and resets the number of unreported dropped lines.
    pub(super) fn take_unreported(&self) -> u64 {
        std::mem::take(&mut self.lock().unreported)
    }

    /// Restores `count` after the notice that reports it could not be written.
    pub(super) fn restore_unreported(&self, count: u64) {
        self.lock().unreported += count;
    }

    pub(super) fn dropped(&self) -> u64 {
        self.dropped.load(Ordering::Relaxed)
    }

    pub(super) fn wait_until_written(&self, timeout: Duration) {
        let pending = |state: &mut State| state.writing || !state.bytes.is_empty();
        let _ = self.written.wait_timeout_while(self.lock(), timeout, pending);
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Counts the newlines in `text`.
pub(super) fn count(text: &[u8]) -> u64 {
    memchr::memchr_iter(b'\n', text).count() as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_queue_drops_and_counts_lines_without_blocking() {
        let by_lines = Queue::default();
        for _ in 0..LINES_MAX + 5 {
            by_lines.push(b"line\n");
        }
        assert_eq!((by_lines.dropped(), by_lines.take_unreported(), by_lines.take_unreported()), (5, 5, 0));
        let mut batch = Vec::new();
        by_lines.take(&mut batch);
        assert_eq!(count(&batch), LINES_MAX);

        let by_bytes = Queue::default();
        by_bytes.push(&[&vec![b'x'; BYTES_MAX - 1][..], b"\n"].concat());
        by_bytes.push(b"two\nlines\n");
        assert_eq!(by_bytes.dropped(), 2);
        by_bytes.take(&mut batch);
        by_bytes.push(b"room again\n");
        assert_eq!((batch.len(), by_bytes.dropped()), (BYTES_MAX, 2));
    }
}
