//! [`CloseTimers`]: the deadlines of a `LiveLink` that is closing (C-3, D-14).
//!
//! | Timer | Starts | Lasts | Progress moves it | When it expires |
//! |---|---|---|---|---|
//! | [`Close`](Timer::Close) | when this end begins its goodbye | `leave_max` | yes | The link ends as unanswered. |
//! | [`WriteError`](Timer::WriteError) | when a write fails, in place of `Close` | [`LINGER_TIME_MAX`] | no | Reading stops. Buffered frames are still delivered. |
//! | [`Linger`](Timer::Linger) | at the peer's last frame | as `Close` after a goodbye, and [`LINGER_TIME_MAX`] after a fault | after a goodbye | The link ends for the peer's reason. |
//! | [`Grace`](Timer::Grace) | once, if the caller was not receiving when one of the first two expired | [`LINGER_TIME_MAX`] | it stops | As for that timer. |
//!
//! The link's [`Drain`] decides how far progress moves a timer. Its *cutoff* comes from the settings, and
//! limits every timer.

use std::time::{Duration, Instant};

use super::drain::{Drain, Progress};
use crate::proto::exchange::LINGER_TIME_MAX;

#[derive(Clone, Copy)]
pub(super) enum Timer {
    /// The peer must take this end's frames, and answer its goodbye.
    Close,
    /// The stream is still read, because the peer may have sent a reason.
    WriteError,
    /// This end must write its own goodbye, and the stream must end.
    Linger,
    /// The peer may have answered in time, and its last frames and its goodbye are then waiting.
    Grace,
}

impl Timer {
    const COUNT: usize = 4;
}

#[derive(Debug)]
pub(super) struct CloseTimers {
    deadlines: [Option<Instant>; Timer::COUNT],
    /// When the caller last asked for input, or the deadline that it is waiting for. It decides on
    /// [`Timer::Grace`].
    attended_at: Option<Instant>,
    pub(super) drain: Drain,
}

impl CloseTimers {
    pub(super) fn new() -> Self {
        Self { deadlines: [None; Timer::COUNT], attended_at: None, drain: Drain::new() }
    }

    /// Returns when a running timer expires.
    #[inline]
    pub(super) fn get(&self, timer: Timer) -> Option<Instant> {
        self.deadlines[timer as usize].map(|deadline| self.drain.limit(deadline))
    }

    pub(super) fn set(&mut self, timer: Timer, deadline: Instant) {
        self.deadlines[timer as usize] = Some(deadline);
    }

    fn stop(&mut self, timer: Timer) {
        self.deadlines[timer as usize] = None;
    }

    /// Returns when the sending side must give up, or `None` while the link is open.
    #[inline]
    pub(super) fn send_deadline(&self) -> Option<Instant> {
        self.get(Timer::WriteError).or_else(|| self.get(Timer::Close))
    }

    /// Returns when the receiving side must give up, given that its caller asks for input `now`.
    #[cold]
    pub(super) fn receive_deadline(&mut self, now: Instant) -> Option<Instant> {
        let deadline = self.send_deadline()?;
        if self.get(Timer::Grace).is_none() {
            if now < deadline {
                self.attended_at = Some(now);
                return Some(deadline);
            }
            let was_receiving = self.attended_at.is_some_and(|at| now <= at + LINGER_TIME_MAX);
            self.set(Timer::Grace, if was_receiving { deadline } else { now + LINGER_TIME_MAX });
        }
        self.get(Timer::Grace)
    }

    /// Records that the caller waits for input `until` then.
    pub(super) fn handle_wait(&mut self, until: Instant) {
        self.attended_at = Some(until);
    }

    /// Returns the end of a short wait for the peer's last bytes. It never extends a graceful close.
    pub(super) fn short_wait(&self, now: Instant) -> Instant {
        let until = now + LINGER_TIME_MAX;
        self.send_deadline().map_or(until, |deadline| deadline.min(until))
    }

    /// Replaces [`Timer::Close`] with [`Timer::WriteError`].
    pub(super) fn handle_write_error(&mut self, read_until: Instant) {
        self.stop(Timer::Close);
        self.set(Timer::WriteError, read_until);
    }

    /// Restarts the time limit of a close that has made `progress` at `now`, as far as D-14 allows.
    #[inline]
    pub(super) fn extend(&mut self, progress: Progress, leave_max: Duration, now: Instant) {
        let Some(before) = self.deadlines[Timer::Close as usize] else { return };
        let Some(extended) = self.drain.extension(progress, leave_max, now) else { return };
        self.move_close(|deadline| deadline.max(extended));
        if extended > before {
            self.stop(Timer::Grace);
            self.attended_at = Some(now);
        }
    }

    /// Ends the close by `latest`, unless it makes further progress.
    #[cold]
    pub(super) fn shorten(&mut self, latest: Instant) {
        self.move_close(|deadline| deadline.min(latest));
    }

    fn move_close(&mut self, change: impl Fn(Instant) -> Instant) {
        for timer in [Timer::Close, Timer::Linger] {
            let deadline = &mut self.deadlines[timer as usize];
            *deadline = deadline.map(&change);
        }
    }

    /// Returns whether the settings have refused the link for so long that it must deliver nothing more
    /// (D-14).
    #[cold]
    pub(super) fn is_cut_off(&self, now: Instant) -> bool {
        self.drain.cutoff().is_some_and(|at| at <= now)
    }
}
