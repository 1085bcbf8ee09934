//! [`ReadLimit`]: keeps openraft 0.9 from reading many more entries than the next batch holds.
//!
//! For each call, openraft reads all of the up to `max_payload_entries` that a follower lacks. A call sends one batch, so the reads
//! would grow with the square of the backlog. The error `PayloadTooLarge` limits the reads of the next few calls.

/// The number of calls for which openraft keeps a limit, heartbeats included.
const CALLS_PER_LIMIT: u32 = 10;

/// A limit is renewed when this many calls are left, because the last one may be a heartbeat.
const RENEWAL_MARGIN: u32 = 1;

/// The limit that openraft has for one follower.
#[derive(Default)]
pub(crate) struct ReadLimit {
    entries: usize,
    calls_left: u32,
    /// The index of the last entry that openraft has offered so far.
    backlog_end: u64,
}

/// The entries of one call, and its batch.
#[derive(Clone, Copy)]
pub(crate) struct Offer {
    pub(crate) offered: usize,
    pub(crate) last_index: u64,
    pub(crate) sent: usize,
    /// Whether the batch could have been twice as large.
    pub(crate) has_room: bool,
    /// Whether the batch holds all entries of the call that sent it. A later call may offer entries that have arrived since.
    pub(crate) was_whole: bool,
}

impl ReadLimit {
    /// Counts a call, and returns the limit under which openraft has read its entries.
    pub(crate) fn begin_call(&mut self) -> Option<usize> {
        self.calls_left = self.calls_left.checked_sub(1)?;
        Some(self.entries)
    }

    /// Returns the new limit that openraft must get, if any. `limit` is the result of [`begin_call`](Self::begin_call).
    pub(crate) fn revise(&mut self, limit: Option<usize>, offer: Offer) -> Option<usize> {
        let Offer { offered, last_index, sent, has_room, was_whole } = offer;
        self.backlog_end = self.backlog_end.max(last_index);
        let is_at_limit = limit == Some(offered);
        self.entries = if limit.is_some_and(|limit| offered > limit) {
            // The caller ignores limits, and would never get a response if it got another.
            return None;
        } else if offered > 2 * sent {
            if was_whole && has_room {
                // The batch is small only because the log had no more. Its length says nothing about the next batch.
                return None;
            }
            sent
        } else if is_at_limit && sent == offered && has_room {
            // The entries have become smaller. A larger step would read too many if large and small ones alternate.
            2 * sent
        } else if is_at_limit && self.calls_left <= RENEWAL_MARGIN && last_index < self.backlog_end {
            offered
        } else {
            return None;
        };
        self.calls_left = CALLS_PER_LIMIT;
        Some(self.entries)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BATCH_SIZE: usize = 256;

    /// Sends entries of these `sizes` as openraft would. Returns the number of entries read, and of batches.
    fn replicate(sizes: &[usize]) -> (usize, usize) {
        let mut read_limit = ReadLimit::default();
        let mut next = 0;
        let mut reads = 0;
        let mut batches = 0;
        let mut in_flight = None;
        while next < sizes.len() {
            let limit = read_limit.begin_call();
            let offered = limit.unwrap_or(usize::MAX).min(sizes.len() - next);
            reads += offered;
            let size = |count: usize| sizes[next..next + count].iter().sum::<usize>();
            let fitting = (2..=offered).take_while(|&count| size(count) <= BATCH_SIZE).last().unwrap_or(1);
            let sent = *in_flight.get_or_insert(fitting);
            let last_index = (next + offered) as u64;
            let has_room = 2 * size(sent) <= BATCH_SIZE;
            let offer = Offer { offered, last_index, sent, has_room, was_whole: sent == offered };
            if read_limit.revise(limit, offer).is_none() {
                in_flight = None;
                next += sent;
                batches += 1;
            }
        }
        (reads, batches)
    }

    #[test]
    fn the_reads_grow_with_the_backlog_and_not_with_its_square() {
        for size in [1, 2, 10, 65, 200, 1000] {
            let (reads, _) = replicate(&[size; 300]);
            assert!(reads <= 3 * 300, "{reads} reads of size {size}");
        }
        let (reads, _) = replicate(&[300, 1].repeat(150));
        assert!(reads <= 4 * 300, "{reads} reads of alternating sizes");
    }

    #[test]
    fn one_large_entry_does_not_keep_the_later_batches_small() {
        let mut sizes = [1; 300];
        sizes[0] = 1000;
        let (_, batches) = replicate(&sizes);
        assert!(batches <= 10, "{batches} batches");
    }

    #[test]
    fn entries_that_arrive_during_a_small_batch_are_not_limited_by_its_length() {
        let offer = Offer { offered: 101, last_index: 101, sent: 1, has_room: true, was_whole: true };
        assert_eq!(ReadLimit::default().revise(None, offer), None);
    }

    #[test]
    fn a_caller_that_ignores_the_limit_gets_no_other() {
        let mut read_limit = ReadLimit::default();
        let offer = Offer { offered: 100, last_index: 100, sent: 3, has_room: false, was_whole: false };
        for expected in [Some(3), None] {
            let limit = read_limit.begin_call();
            assert_eq!(read_limit.revise(limit, offer), expected);
        }
    }
}
