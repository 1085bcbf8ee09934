//! [`IoBudget`]: limits what a shard reads and writes before it turns to its other work.
//!
//! The shard learns the size of an operation from its completion, so the last one may exceed the limit.
//! [`PollBudget`](super::PollBudget) limits the time for frames, and each of its slices gets a new budget.

/// The most receives handled in one slice of a poll, so that timers and commands are not
/// starved. That is about 4 MiB. A poll that reads as much within its first slice ends early, and earns no
/// longer one.
pub(super) const RECEIVES_PER_POLL: u32 = 64;

/// What a short poll reads, and what it writes.
const SHORT_POLL_BYTES: usize = 256 * 1024;

/// What the present poll may still read and write.
pub(super) struct IoBudget {
    /// This is never zero, so each poll may start an operation in each direction.
    bytes_max: usize,
    /// Whether `bytes_max` is [`NodeOptions::poll_bytes`](crate::NodeOptions::poll_bytes), which no absence
    /// extends.
    pub(super) is_fixed: bool,
    receives_left: u32,
    read_left: usize,
    write_left: usize,
    /// The time of the latest poll that has read all of its bytes, in nanoseconds since the node's epoch.
    pub(super) used_up_at: Option<u64>,
}

impl IoBudget {
    pub(super) fn new(poll_bytes: Option<usize>) -> Self {
        let bytes_max = poll_bytes.unwrap_or(SHORT_POLL_BYTES).max(1);
        let is_fixed = poll_bytes.is_some();
        Self {
            bytes_max,
            is_fixed,
            receives_left: 0,
            read_left: bytes_max,
            write_left: bytes_max,
            used_up_at: None,
        }
    }

    #[inline]
    pub(super) fn begin_reading(&mut self) {
        self.receives_left = RECEIVES_PER_POLL;
        self.renew_read_bytes();
    }

    #[inline]
    pub(super) fn renew_read_bytes(&mut self) {
        self.read_left = self.bytes_max;
    }

    /// Returns whether the poll may take another receive, and counts it if so.
    #[inline]
    pub(super) fn take_receive(&mut self) -> bool {
        if self.receives_left == 0 || self.has_read_its_bytes() {
            return false;
        }
        self.receives_left -= 1;
        true
    }

    /// Rounds to the nearest whole receive. Otherwise four that fall just short of the limit would be
    /// followed by a fifth, and the poll would be a quarter too long.
    #[inline]
    pub(super) fn count_read(&mut self, len: usize) {
        let left = self.read_left.saturating_sub(len);
        self.read_left = if left < len / 2 { 0 } else { left };
    }

    #[inline]
    pub(super) fn has_read_its_bytes(&self) -> bool {
        self.read_left == 0
    }

    #[inline]
    pub(super) fn begin_writing(&mut self) {
        self.write_left = self.bytes_max;
    }

    #[inline]
    pub(super) fn count_written(&mut self, len: usize) {
        self.write_left = self.write_left.saturating_sub(len);
    }

    #[inline]
    pub(super) fn has_written_its_bytes(&self) -> bool {
        self.write_left == 0
    }
}
