//! [`Pace`]: decides whether a frame should wait for others, to share their write.

/// Counts the frames that the server queues in each *interval*. An interval ends when the link starts a read
/// that must wait for data, or when the link's task runs.
///
/// A frame that waits for others wakes the link's task, which costs compio a turn and a system call. That is
/// wasted while requests and replies come one at a time. So if the last interval had one frame, the first of
/// the next is written at once. If more follow after all, they share one further write.
#[derive(Default)]
pub(super) struct Pace {
    /// The frames of the current interval.
    frames: u8,
    /// Whether the last interval with any frame had just one.
    was_single: bool,
}

impl Pace {
    /// Counts a frame, and returns whether to write it at once.
    #[inline]
    pub(super) fn handle_frame(&mut self) -> bool {
        self.frames = self.frames.saturating_add(1);
        self.frames == 1 && self.was_single
    }

    pub(super) fn handle_wait(&mut self) {
        if self.frames > 0 {
            self.was_single = self.frames == 1;
            self.frames = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_frame_that_follows_a_single_one_is_written_at_once() {
        let mut pace = Pace::default();
        let at_once = [1, 1, 0, 300, 2, 1, 1].map(|frames| {
            let at_once = (0..frames).filter(|_| pace.handle_frame()).count();
            pace.handle_wait();
            at_once
        });
        assert_eq!(at_once, [0, 1, 0, 1, 0, 0, 1]);
    }
}
