//! [`Application`]: sends numbered frames, and records what its links deliver and report.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use replink_transport::handshake::Peer;
use replink_transport::{OwnedFrame, SendError};

use crate::support::frames::{frame, number};

/// The time between two frames without a backlog. So a later frame reveals every loss.
pub(super) const TRICKLE_INTERVAL: Duration = Duration::from_millis(25);

/// The most frames that are queued at once. On a busy machine, more would hold up the thread's handshakes for
/// seconds.
const BURST_MAX: u32 = 256;

/// Frames that are sent as fast as the link takes them.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Backlog {
    pub(crate) frames: u32,
    pub(crate) body_len: usize,
}

impl Backlog {
    /// Fills the sockets and the send queue of a direct connection, with hundreds of frames in each receive.
    pub(crate) const SMALL_FRAMES: Self = Self { frames: 20_000, body_len: 64 };
    /// Also fills the sockets of a relay.
    pub(crate) const LARGE_FRAMES: Self = Self { frames: 4000, body_len: 4096 };
    /// Fits into the sockets, and leaves the send queue empty.
    pub(crate) const IN_THE_SOCKETS: Self = Self { frames: 4000, body_len: 64 };
}

/// Which link an application on compio gives up, and how.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct GiveUp {
    pub(crate) link: u64,
    /// Whether it calls `close`. Otherwise it drops the link.
    pub(crate) closes: bool,
}

/// One replica's application. It outlives a restart, as if its state were on disk.
#[derive(Clone, Default)]
pub(super) struct Application(Arc<Mutex<State>>);

#[derive(Default)]
pub(crate) struct State {
    pub(crate) backlog: Backlog,
    /// The time that the application takes for each frame that it receives.
    pub(crate) work: Duration,
    /// The number of the next frame to send.
    pub(crate) sent: u32,
    /// Whether a full send queue has refused a frame.
    pub(super) was_full: bool,
    /// The number of the frame that should arrive next.
    pub(crate) expected: u32,
    /// Every link that has come up.
    pub(crate) links: Vec<u64>,
    /// Those of them that have not ended.
    pub(crate) open: BTreeSet<u64>,
    /// The incarnation of the peer on the newest link.
    pub(crate) peer_incarnation: u64,
    /// The peer's frames that were skipped.
    pub(crate) gaps: Vec<Range<u32>>,
    /// The value of `sent` when the application was last told that frames may be lost. It would then resend
    /// those before.
    pub(crate) sent_at_report: Option<u32>,
    /// The number of links that have ended, or come up, without a renewal.
    pub(crate) reports: usize,
    /// The number of times that the application has learned of a loss, or has caused one. A graceful close
    /// is none.
    pub(crate) losses: usize,
    /// Asks an application on compio to give up one of its links.
    pub(crate) give_up: Option<GiveUp>,
    /// The first delivery that has broken a promise.
    pub(super) fault: Option<String>,
    /// What has happened, for the output of a failed test.
    pub(super) log: Vec<(Instant, String)>,
    /// Whether a loss has been reported since the last frame.
    expects_gap: bool,
    trickled_at: Option<Instant>,
}

impl Application {
    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    /// Passes the frames that are due to `queue`, until it refuses one.
    pub(super) fn send(&mut self, queue: impl Fn(OwnedFrame) -> Result<(), SendError>) {
        if self.backlog.frames == 0 && self.trickled_at.is_none_or(|at| at.elapsed() >= TRICKLE_INTERVAL) {
            self.trickled_at = Some(Instant::now());
            self.backlog = Backlog { frames: 1, body_len: 0 };
        }
        for _ in 0..self.backlog.frames.min(BURST_MAX) {
            if let Err(error) = queue(frame(self.sent, self.backlog.body_len)) {
                self.was_full |= error.is_backpressure();
                break;
            }
            self.sent += 1;
            self.backlog.frames -= 1;
        }
    }

    /// Returns how long the caller must work on the frame.
    pub(super) fn handle_frame(&mut self, link: u64, frame: &OwnedFrame) -> Duration {
        let number = number(frame);
        if number != self.expected {
            let surprise = format!("link {link} delivers frame {number} instead of {}", self.expected);
            self.note(&surprise);
            if number > self.expected && self.expects_gap {
                self.gaps.push(self.expected..number);
            } else {
                self.fault.get_or_insert(surprise);
            }
        }
        self.expected = number + 1;
        self.expects_gap = false;
        self.work
    }

    pub(super) fn handle_up(&mut self, link: u64, peer: &Peer) {
        self.note(format_args!("link {link} is up"));
        self.links.push(link);
        self.open.insert(link);
        self.peer_incarnation = peer.incarnation;
    }

    pub(super) fn handle_end(&mut self, link: u64, how: impl Display) {
        if self.open.remove(&link) {
            self.note(format_args!("link {link} has ended: {how}"));
        }
    }

    /// Records that the application has been told that frames may be lost, in either direction.
    pub(super) fn handle_report(&mut self) {
        self.note("frames may be lost");
        self.sent_at_report = Some(self.sent);
        self.expects_gap = true;
        self.reports += 1;
    }

    /// Like [`State::handle_report`], for an end that is not graceful.
    pub(super) fn handle_loss(&mut self) {
        self.handle_report();
        self.losses += 1;
    }

    /// Records that a successor takes over. It has seen none of the events so far.
    #[cfg(target_os = "linux")]
    pub(super) fn handle_hand_off(&mut self, has_lost_links: bool) {
        self.note(format_args!("has handed off, and lost links: {has_lost_links}"));
        self.losses += usize::from(has_lost_links);
        self.expects_gap &= !has_lost_links;
    }

    pub(crate) fn note(&mut self, what: impl Display) {
        self.log.push((Instant::now(), format!("{what} (sent {}, expects {})", self.sent, self.expected)));
    }
}
